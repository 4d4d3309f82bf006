"""Token folders as extraction publishes them, with small random documents."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from support import publish_tokenizer

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.schemas import (
    DocumentTokens,
    SegmentTokens,
    choose_tokens_schema,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.pack.run import run
from nextscale.jobs.pack.settings import Packing, PackSettings
from nextscale.model.scales import square

SCHEDULE = square([1, 2], 8)
WriteTokens = Callable[..., str]


LONG = range(1 << 40, (1 << 40) + 100)
"""Ids of documents with a long text."""


@lru_cache(maxsize=4096)
def document(sample_id: int, family: str) -> tuple[DocumentTokens, int]:
    """A document that depends only on its id, and its number of positions; texts have no picture."""
    rng = np.random.default_rng(sample_id)
    length = rng.integers(1, 40) + (200 if sample_id in LONG else 0)
    ids = rng.integers(0, 1000, length).astype(np.uint32)
    text = SegmentTokens("text", True, ids)
    if family == "text":
        return DocumentTokens(sample_id, family, (text,)), len(ids)
    targets = rng.integers(0, 64, SCHEDULE.tokens).astype(np.uint16)
    inputs = rng.integers(0, 64, SCHEDULE.tokens).astype(np.uint16)
    image = SegmentTokens("image", True, np.empty(0, np.uint32), SCHEDULE.name, targets, inputs)
    return DocumentTokens(sample_id, family, (text, image)), len(ids) + SCHEDULE.tokens + 1


def pairs_of(tokens: int) -> int:
    """The number of pairs that the fixture writes for a document."""
    return tokens * (tokens + 1) // 2


@pytest.fixture(scope="module")
def tokenizer(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A finished `tokenizer/joint`."""
    return publish_tokenizer(tmp_path_factory.mktemp("tokenizer"))


@pytest.fixture
def write_tokens(tmp_path: Path) -> WriteTokens:
    """`write(partition, ids per file, family, ...)` -> the folder of a finished extraction.

    `origins` and `known`, further columns, are functions of a document's id.
    """

    def write(
        partition: str,
        files: Sequence[Sequence[int]],
        family: str = "t2i",
        tokenizer: str | None = "t",
        origins: Callable[[int], Sequence[int]] = lambda _: (),
        known: Callable[[int], dict[str, Any]] = lambda _: {},
        level: str | None = None,
    ) -> str:
        output = Output(str(tmp_path / "tokens" / family / partition))
        entries = []
        sums = {"documents": 0, "tokens": 0, "pairs": 0}
        for number, ids in enumerate(files):
            made = [document(i, family) for i in ids]
            rows = [
                to_row(d, tokens, pairs_of(tokens), origins(d.sample_id)) | known(d.sample_id)
                for d, tokens in made
            ]
            schema = with_metadata(
                choose_tokens_schema(rows), [SCHEDULE], {"tokenizer": tokenizer, "level": level}
            )
            table = pa.Table.from_pylist(rows, schema=schema)
            entries.append(output.publish_table(f"data/unit-{number}.parquet", table))
            sums["documents"] += len(rows)
            sums["tokens"] += sum(row["tokens"] for row in rows)
            sums["pairs"] += sum(row["pairs"] for row in rows)
        entries.append(output.publish_table("data/catalogue.parquet", pa.table({"x": [1]})))
        total = sum(map(len, files))
        output.commit(
            Manifest(
                asset=f"tokens/{family}",
                partition=partition,
                fingerprint="f",
                files=tuple(entries),
                counts=Counts(total=total, kept=total),
                metadata={"families": {family: sums}},
            )
        )
        return output.uri

    return write


@pytest.fixture
def pack_sides(tokenizer, tmp_path_factory, monkeypatch):
    for name in ("pack_fill", "packer_bars"):
        monkeypatch.setattr(f"nextscale.jobs.pack.run.{name}", lambda *_: b"")

    def do(folders, seed=0, earlier=None, ancestors=(), **packing):
        """Pack the token folders by family, and return the output, its metadata and the two sets of ids."""
        output = str(tmp_path_factory.mktemp("packs"))
        own = Packing(
            **{"max_tokens": 128, "held_out": 0.05, "min_held_out": 2, "repeat_scarce": True} | packing
        )
        section = PackSettings(
            stage_name="a", mixture=dict.fromkeys(folders, 1.0), packing=own, model=Model(preset="tiny")
        )
        inputs = {f"tokens/{family}": [folder] if folder else [] for family, folder in folders.items()}
        inputs |= {"tokenizer/joint": [tokenizer]} | ({"packs/before": [earlier]} if earlier else {})
        spec = JobSpec(
            asset="packs/a",
            fingerprint="f",
            seed=seed,
            inputs=inputs,
            output=output,
            settings=section,
            ancestors=ancestors,
        )
        manifest = run(spec, SilentReporter())
        readers = (PackReader([output], held_out) for held_out in (False, True))
        ids = [{one.sample_id for n in range(len(reader)) for one in reader[n]} for reader in readers]
        return output, manifest.metadata, *ids

    return do
