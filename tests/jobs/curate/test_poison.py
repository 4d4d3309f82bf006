"""Records that kill their worker, or on which the code fails, are set apart. Real processes."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from tests.pickling import pickle_by_value

from nextscale.infra.config.section import Section
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources, commit
from nextscale.infra.outputs.catalogue import Counts, count_rows
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.attempts import Attempts, Parts, Span
from nextscale.jobs.curate.stages import SUFFIX, Measures, measure
from nextscale.jobs.ingest.sources import TextRecord
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.settings import SceneTextsSource
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards
from nextscale.jobs.sample_data.scenes.source import list_shards

pickle_by_value(__name__)

RECORDS, SHARD = 60, 20
POISON = 27
SCHEMA = pa.schema(
    [("sample_id", pa.uint64()), *((name, pa.string()) for name in ("source", "reason", "detail", "text"))]
)


@dataclass(frozen=True)
class Numbers(Measures[TextRecord]):
    """The measures of texts that are their numbers. The text `deadly` cannot be read."""

    deadly: int | None = None

    def import_shard(self, shard: Shard, _key: int | None) -> Iterator[Draft]:
        for number in range(shard.start, shard.start + shard.records):
            if number == self.deadly:
                os.kill(os.getpid(), signal.SIGKILL)
            yield Draft(TextRecord(f"text-{number:02d}", str(number)))


def row(record: TextRecord, _shard: Shard, harm: str) -> dict[str, Any]:
    if record.text == str(POISON):
        if harm == "kills":
            os.kill(os.getpid(), signal.SIGKILL)
        if harm == "takes all memory":
            raise MemoryError
        if harm == "fails":
            raise RuntimeError("too\nodd")
    if harm == "fails always" and record.text:
        raise RuntimeError("too\nodd")
    number = int(record.source.rpartition("-")[2])
    return {"sample_id": number, **{name: getattr(record, name) for name in SCHEMA.names[1:]}}


def split(record: TextRecord, harm: str) -> Iterator[TextRecord]:
    """The record itself. A deadly one is opened in vain, one that `fails later` has a second part."""
    if record.text == str(POISON) and harm == "kills when opened":
        os.kill(os.getpid(), signal.SIGKILL)
    yield record
    if record.text == str(POISON) and harm == "fails later":
        raise RuntimeError("too odd")


def measured(folder: Path, harm: str = "", deadly: int | None = None) -> tuple[Counts, list[dict[str, Any]]]:
    """The counts and the catalogue of a drop of three shards."""
    listing = Output(str(folder / "raw"))
    source = SceneTextsSource(count=RECORDS, shard_records=SHARD)
    publish_shards(listing, list_shards(source, ()))
    spec = JobSpec[Section](
        asset="text/scored",
        fingerprint="f",
        inputs={"raw/text": [listing.uri]},
        output=str(folder / "out"),
        settings=Section(),
        resources=Resources(workers=2),
    )
    measures = Numbers(
        TextRecord,
        source,
        100,
        partial(row, harm=harm),
        SCHEMA,
        split=partial(split, harm=harm),
        deadly=deadly,
    )
    catalogue, files = measure(spec, SilentReporter(), measures, "texts")
    return commit(spec, files, count_rows(catalogue), {}).counts, catalogue.to_pylist()


@pytest.mark.parametrize(
    ("harm", "reason"),
    [
        ("fails", "unexpected_error"),
        pytest.param("kills", "worker_died", marks=pytest.mark.chaos),
        pytest.param("kills when opened", "worker_died", marks=pytest.mark.chaos),
        pytest.param("takes all memory", "worker_died", marks=pytest.mark.chaos),
    ],
)
def test_the_record_is_errored_and_all_others_are_as_without_it(
    ray_session: None, tmp_path: Path, harm: str, reason: str
) -> None:
    undisturbed, whole = measured(tmp_path / "whole")
    assert undisturbed == Counts(total=RECORDS, kept=RECORDS)
    counts, rows = measured(tmp_path / "harmed", harm)
    assert counts == Counts(total=RECORDS, kept=RECORDS - 1, errored=1)
    assert (rows[POISON]["status"], rows[POISON]["reason"]) == ("errored", reason)
    assert [one for one in rows if one["status"] == "kept"] == [*whole[:POISON], *whole[POISON + 1 :]]
    stored = read_table(str(tmp_path / f"harmed/out/data/000000{SUFFIX}"))
    assert stored.equals(read_table(str(tmp_path / f"whole/out/data/000000{SUFFIX}")))
    assert not (tmp_path / "harmed/out/parts").exists()


def test_parts_of_a_record_before_a_fault_are_kept(ray_session: None, tmp_path: Path) -> None:
    counts, rows = measured(tmp_path, "fails later")
    assert counts == Counts(total=RECORDS + 1, kept=RECORDS, errored=1)
    assert sorted(row["status"] for row in rows if row["source"] == f"text-{POISON}") == ["errored", "kept"]


def test_a_fault_that_hits_every_record_ends_the_run_and_leaves_nothing_done(
    ray_session: None, tmp_path: Path
) -> None:
    with pytest.raises(UserError, match=f"{RECORDS} of {RECORDS} texts .*RuntimeError: too odd"):
        measured(tmp_path, "fails always")
    counts, _ = measured(tmp_path)  # the fault is fixed
    assert counts == Counts(total=RECORDS, kept=RECORDS)


def test_records_given_up_are_tried_again_in_the_next_run(tmp_path: Path) -> None:
    output, whole = Output(str(tmp_path)), Span(0, 3)

    def work(session: str, deadly: int | None) -> list[pa.Table]:
        """Let workers die on one record until it is given up."""
        while True:
            attempts = Attempts(output, "unit", session)

            def do(span: Span) -> pa.Table:
                if deadly is not None and span.start <= deadly < span.end:
                    raise InterruptedError  # nothing that the worker knows of outlives it
                return pa.table({"record": range(span.start, span.end)})

            try:
                return attempts.work(whole, Parts(output, "unit", same, same), do, lambda _: do(Span(9, 10)))
            except InterruptedError:
                continue

    assert [table["record"].to_pylist() for table in work("first", 1)] == [[0], [9], [2]]
    assert [table["record"].to_pylist() for table in work("second", None)] == [[0], [1], [2]]


def same(table: pa.Table) -> pa.Table:
    return table


@pytest.mark.chaos
def test_a_shard_that_cannot_be_read_loses_its_own_records_alone(ray_session: None, tmp_path: Path) -> None:
    counts, rows = measured(tmp_path, deadly=POISON)
    assert counts == Counts(total=RECORDS, kept=RECORDS - SHARD, errored=SHARD)
    assert {one["reason"] for one in rows if one["status"] == "errored"} == {"worker_died"}
