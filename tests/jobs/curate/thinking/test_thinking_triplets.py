"""Triplets of instruction, reasoning and picture in every schema, good and bad, through both stages."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from support import iter_documents

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.thinking import score, triplets
from nextscale.jobs.curate.thinking.settings import ThinkingFilters, TripletSettings
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import (
    Mix,
    Source,
    TripletJsonlSource,
    TripletParquetSource,
    TripletWebDatasetSource,
)
from nextscale.jobs.ingest.sources.shards import publish_shards

Triplet = tuple[bytes | None, str | None, object]
"""Picture, instruction, reasoning."""

LEAF = "A maple leaf in summer."
GREEN = "Maple leaves turn red in autumn only. In summer they are green:\na green leaf."


def png(seed: int, side: int = 80) -> bytes:
    buffer = io.BytesIO()
    pixels = np.random.default_rng(seed).integers(0, 256, (side, side, 3), np.uint8)
    Image.fromarray(pixels).save(buffer, "PNG")
    return buffer.getvalue()


TRIPLETS: list[tuple[Triplet, str | None]] = [
    ((png(0), LEAF, GREEN), None),
    ((png(0), "The same leaf.", GREEN), None),
    ((png(0), LEAF, f" {GREEN}\n"), "exact_duplicate"),
    ((png(1), LEAF, ""), "no_reasoning"),
    ((png(2), LEAF, None), "no_reasoning"),
    ((png(3), LEAF, LEAF.upper()), "only_repeats"),
    ((png(4), None, GREEN), "no_instruction"),
    ((png(5, 40), LEAF, GREEN), "small"),
    ((png(6)[:-900], LEAF, GREEN), "truncated"),
    ((b"hello", LEAF, GREEN), "not_an_image"),
    ((None, LEAF, GREEN), "no_image"),
]


def as_jsonl(folder: Path, rows: Sequence[Triplet]) -> Source:
    lines = []
    for number, (image, instruction, reasoning) in enumerate(rows):
        line: dict[str, Any] = {"instruction": instruction, "reasoning": reasoning, "licence": "CC0"}
        if image is not None:
            (folder / f"{number}.png").write_bytes(image)
            line["image"] = f"{number}.png"
        lines.append(json.dumps(line))
    (folder / "a.jsonl").write_text("\n".join(lines))
    return TripletJsonlSource(uri=str(folder))


def as_parquet(folder: Path, rows: Sequence[Triplet]) -> Source:
    images, prompts, thoughts = map(list, zip(*rows, strict=True))
    columns = {"image": pa.array(images, pa.binary()), "prompt": prompts, "thoughts": thoughts}
    pq.write_table(pa.table(columns | {"licence": ["CC0"] * len(rows)}), folder / "a.parquet")
    return TripletParquetSource(uri=str(folder), caption_column="prompt", reasoning_column="thoughts")


def as_tar(folder: Path, rows: Sequence[Triplet]) -> Source:
    with tarfile.open(folder / "a.tar", "w") as tar:
        for number, (image, instruction, reasoning) in enumerate(rows):
            texts = {"instruction": instruction, "reasoning": reasoning, "licence": "CC0"}
            for ending, data in (("png", image), ("json", json.dumps(texts).encode())):
                if data is not None:
                    header = tarfile.TarInfo(f"{number:03d}.{ending}")
                    header.size = len(data)
                    tar.addfile(header, io.BytesIO(data))
    return TripletWebDatasetSource(uri=str(folder))


def curate(folder: Path, source: Source, **filters: float) -> Path:
    publish_shards(Output(str(folder / "raw")), list_shards("thinking", source))
    limits = ThinkingFilters.model_validate(filters)
    measured = ScoreSettings(source=source, max_bytes=limits.max_bytes, max_pixels=limits.max_pixels)
    _run(score, "scored", folder, "raw/thinking", folder / "raw", measured)
    settings = TripletSettings(source=source, filters=limits)
    return _run(triplets, "triplets", folder, "thinking/scored", folder / "scored", settings)


def _run(job: Any, name: str, folder: Path, key: str, given: Path, settings: Any) -> Path:
    spec = JobSpec(
        asset=f"thinking/{name}",
        partition="thinking-0000",
        fingerprint="0" * 16,
        inputs={key: [str(given)]},
        output=str(folder / name),
        settings=settings,
        resources=Resources(workers=1),
    )
    job.run(spec, SilentReporter())
    return folder / name


@pytest.mark.integration
@pytest.mark.parametrize("write", [as_jsonl, as_parquet, as_tar])
def test_every_triplet_has_its_fate(
    tmp_path: Path, write: Callable[[Path, Sequence[Triplet]], Source]
) -> None:
    (tmp_path / "in").mkdir()
    folder = curate(tmp_path, write(tmp_path / "in", [triplet for triplet, _ in TRIPLETS]))
    rows = read_catalogue(str(folder)).to_pylist()
    assert [row["reason"] for row in rows] == [reason for _, reason in TRIPLETS]
    kept = {row["sample_id"]: row for row in rows if row["status"] == "kept"}
    assert {row["metadata"] for row in kept.values()} == {'{"licence":"CC0"}'}
    documents = {document.sample_id: (document, media) for document, media in iter_documents(str(folder))}
    assert documents.keys() == kept.keys()
    for id_, (document, media) in documents.items():
        instruction, reasoning, picture = document.segments
        assert (instruction.kind, reasoning.kind, picture.kind) == ("text", "text", "image")
        assert (instruction.text, instruction.loss) == (kept[id_]["instruction"], False)
        assert (reasoning.text, reasoning.loss) == (GREEN, True)
        assert picture.loss
        assert [*media.values()] == [png(0)]
    assert Output(str(folder)).pictures().keys() == {"documents", "funnel"}


def test_a_triplet_keeps_its_whitespace(tmp_path: Path) -> None:
    texts = [f"    {LEAF}\n", f"\n{GREEN}  "]
    (tmp_path / "in").mkdir()
    ((document, _),) = iter_documents(str(curate(tmp_path, as_jsonl(tmp_path / "in", [(png(0), *texts)]))))
    assert [one.text for one in document.segments[:2]] == texts


def test_a_changed_limit_keeps_others(tmp_path: Path) -> None:
    rows = [triplet for triplet, _ in TRIPLETS[:8]]
    (tmp_path / "in").mkdir()
    folder = curate(tmp_path, as_jsonl(tmp_path / "in", rows), min_side=40, min_new_words=0)
    reasons = read_catalogue(str(folder))["reason"].to_pylist()
    assert reasons == [
        None,
        None,
        "exact_duplicate",
        "no_reasoning",
        "no_reasoning",
        None,
        "no_instruction",
        None,
    ]


@pytest.mark.usefixtures("ray_session")
def test_parts_of_a_mix_have_their_own_keys(tmp_path: Path) -> None:
    parts = {}
    for name, write in (("lines", as_jsonl), ("tables", as_parquet)):
        (tmp_path / name).mkdir()
        parts[name] = write(tmp_path / name, [(png(len(name)), LEAF, GREEN)])
    folder = curate(tmp_path / "out", Mix[Any](parts=parts))
    assert read_catalogue(str(folder))["reasoning"].to_pylist() == [GREEN] * 2


@pytest.mark.parametrize(
    "form", [pa.large_string(), pa.string_view(), pa.dictionary(pa.int8(), pa.string()), pa.null()]
)
def test_reasoning_is_read_in_every_form_of_text(tmp_path: Path, form: pa.DataType) -> None:
    reasoning = pa.nulls(1) if pa.types.is_null(form) else pa.array([GREEN]).cast(form)
    table = {"image": pa.array([png(0)], pa.binary()), "instruction": [LEAF], "reasoning": reasoning}
    (tmp_path / "in").mkdir()
    pq.write_table(pa.table(table), tmp_path / "in" / "a.parquet")
    (row,) = read_catalogue(str(curate(tmp_path, TripletParquetSource(uri=str(tmp_path / "in"))))).to_pylist()
    assert row["reason"] == ("no_reasoning" if pa.types.is_null(form) else None)


@pytest.mark.parametrize(
    ("column", "values", "problem"),
    [
        ("thoughts", [GREEN], "no column 'reasoning'.* columns: image, instruction, thoughts"),
        ("reasoning", [7], "column 'reasoning' holds int64, not text"),
        ("reasoning", [b"bytes"], "column 'reasoning' holds binary, not text"),
    ],
)
def test_a_table_without_reasoning_is_one_clear_line(
    tmp_path: Path, column: str, values: list[Any], problem: str
) -> None:
    table = pa.table({"image": pa.array([png(0)], pa.binary()), "instruction": [LEAF], column: values})
    (tmp_path / "in").mkdir()
    pq.write_table(table, tmp_path / "in" / "a.parquet")
    with pytest.raises(UserError, match=problem):
        curate(tmp_path, TripletParquetSource(uri=str(tmp_path / "in")))


@pytest.mark.parametrize("reasoning", [7, ["a", "list"], {"a": "struct"}, True])
def test_reasoning_in_a_line_is_text_or_missing(tmp_path: Path, reasoning: object) -> None:
    (tmp_path / "in").mkdir()
    folder = curate(tmp_path, as_jsonl(tmp_path / "in", [(png(0), LEAF, reasoning)]))
    assert read_catalogue(str(folder))["reason"].to_pylist() == ["no_reasoning"]
