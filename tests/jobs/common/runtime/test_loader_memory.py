"""The loaders of a machine's trainings stay within a quarter of its memory."""

import gc
import multiprocessing
import pickle
import tracemalloc
from contextlib import closing

import numpy as np
import pyarrow as pa
import pytest
from tests.main_memory import set_memory

from nextscale.infra.hardware.loader_memory import choose_cache_bytes
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.jobs.common.formats.schemas import (
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.runtime.prefetch import load_ahead, spare_cores
from nextscale.model.scales import square

MIB, GIB, PACKS = 2**20, 2**30, 16


@pytest.fixture(autouse=True)
def _many_cores(monkeypatch):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(32)), raising=False)


@pytest.fixture(scope="module")
def packs(tmp_path_factory):
    """A folder of packs that take 1 MiB each, in a row group each. A document's id is its pack's number."""
    output, schedule = Output(str(tmp_path_factory.mktemp("packs"))), square([1], cell=8)
    rows = []
    for number in range(PACKS):
        text = SegmentTokens("text", True, np.full(MIB // 4, number, np.uint32))
        document = to_row(DocumentTokens(number, "text", (text,)), 1, 0) | {"repeat": 0}
        rows.append({"pack": number, "documents": [document], "tokens": 1, "cost": 0.0})
    table = pa.Table.from_pylist(rows, schema=with_metadata(PACKS_SCHEMA, [schedule], {}))
    entry = output.publish_table("data/packs-00000.parquet", table, 1)
    output.commit(Manifest(asset="packs/a", partition=None, fingerprint="0", files=(entry,), counts=Counts()))
    return output.uri


@pytest.mark.parametrize(
    ("gib", "limit", "trainers", "loaders"),
    [
        (512, "max", 1, 16),
        (32, "max", 1, 10),
        (32, "max", 2, 5),
        (512, str(12 * GIB), 1, 4),
        (12, str(2**63 - 4096), 1, 4),
        (16, "max", 8, 1),
    ],
)
def test_loaders_are_limited_by_the_machine_the_container_and_the_other_trainers(
    monkeypatch, tmp_path, gib, limit, trainers, loaders
):
    (tmp_path / "limit").write_text(f"{limit}\n")
    set_memory(monkeypatch, gib, [tmp_path / "missing", tmp_path / "limit"])
    monkeypatch.setenv("LOCAL_WORLD_SIZE", str(trainers))
    assert spare_cores() == loaders
    assert trainers * loaders * choose_cache_bytes() <= gib * GIB / 12


@pytest.mark.parametrize(("cache_mib", "held_mib"), [(256, PACKS), (4.5, 4), (0.1, 1)])
def test_a_reader_caches_no_more_bytes_than_it_may_but_keeps_one_group(
    monkeypatch, packs, cache_mib, held_mib
):
    set_memory(monkeypatch, gib=12 * cache_mib / 1024)
    reader = PackReader([packs])
    assert PackReader([packs])[0]  # The first read imports modules.
    gc.collect()
    before = pa.total_allocated_bytes()
    tracemalloc.start()
    try:
        ids = [reader[number][0].sample_id for number in [*range(PACKS), 0]]
        held = tracemalloc.get_traced_memory()[0] + pa.total_allocated_bytes() - before
    finally:
        tracemalloc.stop()
    assert ids == [*range(PACKS), 0]
    assert held / MIB == pytest.approx(held_mib, abs=0.5)


def test_a_reader_is_sent_to_its_loaders_without_its_cache(packs):
    reader = PackReader([packs])
    expected = reader[3]
    assert len(sent := pickle.dumps(reader)) < MIB / 10
    assert pickle.loads(sent)[3][0].sample_id == expected[0].sample_id == 3


@pytest.mark.integration
@pytest.mark.parametrize(("result_bytes", "loaders"), [(1, 2), (4 * MIB, 1)])
def test_fewer_loaders_start_if_their_results_are_large(monkeypatch, result_bytes, loaders):
    set_memory(monkeypatch, gib=6.05)
    before = set(multiprocessing.active_children())
    with closing(load_ahead(bytes, iter([result_bytes, 2, 3]), workers=2)) as loaded:
        assert len(next(loaded)) == result_bytes
        assert len(set(multiprocessing.active_children()) - before) == loaders
        assert list(map(len, loaded)) == [2, 3]
