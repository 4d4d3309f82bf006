"""Write what the workers of each stage would write for a large drop, without any image or network.

The drop is like a crawl in tars. Its images have captions of 14 words and no classes. Of every 100 images,
five are too small, one is an exact copy, one a near copy, one a semantic copy, and one is in an earlier drop.
Pixels, thumbnails' tails and codes are random, so they do not compress.

Shapes: N records, D width of an embedding.
"""

from __future__ import annotations

import hashlib
import io
import json
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import CATALOGUE, MEASURED_FIELDS, Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.jobs.common.formats.schemas import CONTENTS, TOKENS_SCHEMA, with_metadata
from nextscale.jobs.common.formats.tar_index import Member, TarIndex
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.catalogue import in_order, reject
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.curate.t2i.main_subject import columns as subjects
from nextscale.jobs.curate.t2i.tar_offsets import document_of
from nextscale.jobs.curate.text import score as text_score
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards

SHARD, WIDTH, SIMILARITY = 10_000, 384, 0.95

_EXACT, _NEAR, _SEMANTIC, _EARLIER = 10, 20, 30, 40
"""The position of each kind of copy among 100 consecutive records."""

_WORDS = pa.array(
    [
        "".join(one[: 3 + at % 6])
        for at, one in enumerate(np.random.default_rng(0).choice([*"etaoinshrdlu"], (5000, 8)))
    ]
)
_THUMBNAIL_BYTES, _CAPTION_TOKENS, _CODES = 2500, 20, 64
Image.radial_gradient("L").resize((96, 72)).convert("RGB").save(_file := io.BytesIO(), "JPEG")
_JPEG = _file.getvalue()


def list_shards(records: int) -> list[Shard]:
    """Return the shards of a drop."""
    starts = range(0, records, SHARD)
    return [
        Shard(f"{at // SHARD:06d}", (FileInfo(f"{at}.tar", 1, ""),), min(SHARD, records - at), at)
        for at in starts
    ]


def _to_binary(values_ND: npt.NDArray[Any]) -> pa.Array:
    data = pa.py_buffer(np.ascontiguousarray(values_ND))
    return pa.Array.from_buffers(pa.binary(values_ND[0].nbytes), len(values_ND), [None, data]).cast(
        pa.binary()
    )


def _draw_bytes(random: np.random.Generator, count: int, size: int) -> npt.NDArray[np.uint8]:
    return np.frombuffer(bytearray(random.bytes(count * size)), np.uint8).reshape(count, size)


def _draw_texts(random: np.random.Generator, count: int) -> pa.Array:
    words = (_WORDS.take(random.integers(len(_WORDS), size=count)) for _ in range(14))
    return pc.binary_join_element_wise(*words, " ")


def _identify(shard: Shard) -> dict[str, Any]:
    """Return the columns that identify a shard's records. An exact copy has the id of its original."""
    ids_N = np.random.default_rng([0, shard.start]).integers(2**64, size=shard.records, dtype=np.uint64)
    ids_N[_EXACT::100] = ids_N[_EXACT - 1 :: 100]
    return {
        "sample_id": ids_N,
        "source": [f"train-{shard.name}.tar#{row:06d}.jpg" for row in range(shard.records)],
        "shard": [shard.name] * shard.records,
        "sha256": [hashlib.sha256(one).hexdigest() for one in ids_N],
    }


def _tabulate(schema: pa.Schema, columns: dict[str, Any]) -> pa.Table:
    """Build a table, in which a single value is repeated and a missing column is null."""
    count, arrays = len(columns["sample_id"]), []
    for field in schema:
        values = columns.get(field.name)
        is_single = values is None or isinstance(values, (int, float, str))
        arrays.append(pa.repeat(pa.scalar(values, field.type), count) if is_single else values)
    return pa.table(arrays, schema=schema)


def _finish(unit: Unit[Any], entry: FileEntry, **metadata: Any) -> Receipt:
    counts = Counts(total=entry.rows, kept=entry.rows)
    return Receipt(unit=unit.name, files=(entry,), counts=counts, metadata=metadata)


def _draw_looks(shard: Shard, drop: int) -> dict[str, Any]:
    """Return the visual signatures of a shard of drop 0 or 1."""
    count, own, shared = (
        shard.records,
        *(np.random.default_rng([seed, shard.start]) for seed in (1 + drop, 3)),
    )
    looks_ND = _draw_bytes(own, count, 8 + 192 + 1024)
    looks_ND[_EARLIER::100] = _draw_bytes(shared, count // 100, looks_ND.shape[1])
    for copy in (_EXACT, _NEAR):
        looks_ND[copy::100] = looks_ND[copy - 1 :: 100]
    looks_ND[_NEAR::100, [0, 500]] ^= 1
    hashes_N, colours_ND, luminance_ND = np.split(looks_ND, [8, 200], axis=1)
    return {
        "perceptual_hash": hashes_N.copy().view(np.uint64)[:, 0],
        "colours": _to_binary(colours_ND),
        "luminance": _to_binary(luminance_ND),
    }


def score_images(spec: JobSpec[Any], unit: Unit[Shard]) -> Receipt:
    """Stand in for a unit of `t2i/scored`."""
    count, random = unit.payload.records, np.random.default_rng([4, unit.payload.start])
    thumbnails_ND = _draw_bytes(random, count, _THUMBNAIL_BYTES)
    thumbnails_ND[:, : len(_JPEG)] = np.frombuffer(_JPEG, np.uint8)
    columns = _identify(unit.payload) | _draw_looks(unit.payload, 1)
    columns |= {
        name: random.uniform(10, 90, count) for name in ("entropy", "sharpness", "contrast", "colourfulness")
    }
    columns |= {
        "bytes": random.integers(50_000, 150_000, count),
        "caption": _draw_texts(random, count),
        "metadata": [
            json.dumps({"license": "cc-by-4.0", "url": f"https://a.example/{one}"})
            for one in columns["sha256"]
        ],
        "width": np.where(np.arange(count) % 20 == 5, 100, random.integers(512, 1024, count)),
        "height": random.integers(512, 1024, count),
        "thumbnail": _to_binary(thumbnails_ND),
    }
    table = _tabulate(SCORES_SCHEMA, columns | {"format": "jpg", "border": 0.0, "frame": 0.0})
    return _finish(unit, Output(spec.output).publish_table(f"data/{unit.name}.scores.parquet", table))


def call_plugin(spec: JobSpec[Any], unit: Unit[Any]) -> Receipt:
    """Stand in for a unit of the score `unlicensed`."""
    columns = {name: [row[name] for row in unit.payload.rows] for name in ("sample_id", "source", "shard")}
    label = spec.settings.plugin._label
    schema = pa.schema([*MEASURED_FIELDS, ("unlicensed", pa.float64()), (label, pa.string())])
    table = _tabulate(schema, columns | {"unlicensed": 0.0, label: "cc-by"})
    return _finish(unit, Output(spec.output).publish_table(f"data/{unit.name}.values.parquet", table))


def write_tar(spec: JobSpec[Any], unit: Unit[Any]) -> Receipt:
    """Stand in for a unit of `t2i/captioned`, with an index whose images are all the same bytes."""
    path, members = f"data/{unit.name}.tar", []
    entry = Output(spec.output).publish(path, _JPEG, unit.size)
    image = Member.of("", _JPEG)._replace(tar=f"{spec.output}/{path}", tar_size=len(_JPEG))
    for row in sorted(unit.payload.rows, key=lambda row: row["sample_id"]):
        name = format_id(row["sample_id"])
        members.append(image._replace(name=f"{name}.0.jpg"))
        # Only the documents on the contact sheet are parsed. The others need only their size.
        text = (
            document_of(row).model_dump_json() if len(members) < 64 else f"{row['text']}{row['sha256']:400}"
        )
        members.append(Member.holding(f"{name}.json", text.encode()))
    TarIndex(f"{spec.output}/{path}", members, entry.identity).publish()
    return _finish(unit, entry)


def extract_tokens(spec: JobSpec[Any], unit: Unit[Any]) -> Receipt:
    """Stand in for a unit of `tokens/t2i`. Self-correction changes half of the codes."""
    count, random = unit.size, np.random.default_rng([5, *unit.name.encode()])
    (schedule,) = spec.settings.level.schedules()
    ids_N, codes = random.integers(2**64, size=count, dtype=np.uint64), schedule.tokens
    tokens, offsets_N = codes + _CAPTION_TOKENS + 2, np.arange(count + 1, dtype=np.int32)
    text = {"kind": "text", "length": _CAPTION_TOKENS, "loss": False}
    image = {"kind": "image", "length": codes, "schedule": schedule.name, "loss": True}
    contents = [ids_N + np.uint64(1), np.ones(count, bool), _to_binary(_draw_bytes(random, count, 80))]
    columns = {
        "sample_id": ids_N,
        "family": "t2i",
        "origins": pa.ListArray.from_arrays(offsets_N, ids_N),
        "segments": pa.repeat(pa.scalar([text, image], TOKENS_SCHEMA.field("segments").type), count),
        "text_ids": _to_binary(random.integers(256, size=(count, _CAPTION_TOKENS), dtype=np.uint32)),
        "targets": _to_binary(random.integers(_CODES, size=(count, codes), dtype=np.uint16)),
        "changed": _to_binary(np.full((count, codes // 8), 0x55, np.uint8)),
        "changed_values": _to_binary(random.integers(_CODES, size=(count, codes // 2), dtype=np.uint16)),
        "tokens": tokens,
        "pairs": tokens**2 // 2,
        "source": [f"{unit.name}#{row}" for row in range(count)],
        "contents": pa.ListArray.from_arrays(
            offsets_N, pa.StructArray.from_arrays(contents, fields=CONTENTS.type.value_type)
        ),
    }
    schema = with_metadata(TOKENS_SCHEMA.append(CONTENTS), [schedule], {"tokenizer": "", "level": "256"})
    entry = Output(spec.output).publish_table(f"data/{unit.name}.parquet", _tabulate(schema, columns), 1024)
    sums = {"documents": count, "tokens": count * tokens, "pairs": count * columns["pairs"]}
    return _finish(
        unit, entry, families={"t2i": sums}, schedules={schedule.name: count}, changed=[[1, 2]], refused=[]
    )


def draw_embeddings(shard: Shard) -> npt.NDArray[np.float16]:
    """Return clustered embeddings [N, D] of unit length. A copy's cosine is 0.01 above the threshold.

    The largest of the 10,000 clusters has a tenth of the images.
    """

    def normalise(vectors_ND: npt.NDArray[Any]) -> npt.NDArray[Any]:
        return np.asarray(vectors_ND / np.linalg.norm(vectors_ND, axis=1, keepdims=True))

    def draw(count: int) -> npt.NDArray[Any]:
        spectrum_D = np.arange(1, WIDTH + 1, dtype=np.float32) ** -0.5
        return normalise(random.standard_normal((count, WIDTH), np.float32) * spectrum_D)

    random, weights = np.random.default_rng(6), 1 / np.arange(1, 10_001)
    centres = 0.5 * draw(50)[random.integers(50, size=len(weights))] + 0.55 * draw(len(weights))
    random = np.random.default_rng([7, shard.start])
    chosen_N = random.choice(len(weights), shard.records, p=weights / weights.sum())
    vectors_ND = normalise(centres[chosen_N] + 0.67 * draw(shard.records))
    originals, away, cosine = vectors_ND[_SEMANTIC - 1 :: 100], draw(shard.records // 100), SIMILARITY + 0.01
    away = normalise(away - (away * originals).sum(axis=1, keepdims=True) * originals)
    vectors_ND[_SEMANTIC::100] = cosine * originals + (1 - cosine**2) ** 0.5 * away
    return vectors_ND.astype(np.float16)


def write_input(spec: JobSpec[Any], records: int) -> None:
    """Write a whole output that the measured steps only read."""
    output, shards, files, rows = Output(spec.output), list_shards(records), [], []
    for shard in shards if not spec.asset.startswith("raw/") else ():
        random, columns = np.random.default_rng([8, shard.start]), _identify(shard)
        if spec.asset == "t2i/deduplicated":
            columns = {"sample_id": ~columns["sample_id"]} | _draw_looks(shard, 0)
            rows.append(pa.table(columns))
        elif spec.asset == "t2i/captioned":
            files.append(output.publish(f"data/{shard.name}.tar", b"", shard.records))
        elif name := score_name(spec.asset):
            schema = pa.schema([*MEASURED_FIELDS, (name, pa.float64())])
            rows.append(_tabulate(schema, columns | {name: 0.0}))
        elif spec.asset == "text/scored":
            rows.append(_measure_texts(random, columns))
        else:
            columns |= {"embedding": _to_binary(draw_embeddings(shard)), "aesthetic": 5.0, "status": "kept"}
            columns |= dict.fromkeys(subjects.CROP, 100) | {subjects.PROMINENCE: random.random(shard.records)}
            more = [("aesthetic", pa.float64()), ("status", pa.string()), ("reason", pa.string())]
            table = _tabulate(pa.schema([*subjects.SCHEMA, *more]), columns)
            suffix = subjects.SUFFIX if spec.asset == "t2i/located" else ".embeddings.parquet"
            files.append(output.publish_table(f"data/{shard.name}{suffix}", table))
            rows.append(table.drop_columns("embedding"))
    if rows:
        path = "data/looks.parquet" if spec.asset == "t2i/deduplicated" else CATALOGUE
        files.append(output.publish_table(path, pa.concat_tables(rows), 1 << 14))
    commit(spec, [*files, publish_shards(output, shards)], Counts(total=records, kept=records), {})


def _measure_texts(random: np.random.Generator, columns: dict[str, Any]) -> pa.Table:
    count = len(columns["source"])
    signatures_ND = random.integers(2**32, size=(count, 128), dtype=np.uint32)
    signatures_ND[_NEAR::100, 10:] = signatures_ND[_NEAR - 1 :: 100, 10:]
    columns |= {field.name: 0.0 for field in text_score.SCORES_SCHEMA if pa.types.is_floating(field.type)}
    columns |= {"characters": random.integers(100, 9000, count), "words": 500, "stop_words": 9, "subset": ""}
    columns |= {"word_length": 5.0, "alphabetic": 1.0, "signature": _to_binary(signatures_ND)}
    table = _tabulate(text_score.SCORES_SCHEMA, columns | {"opening": _draw_texts(random, count)})
    return in_order(reject(table, [None] * count, [None] * count))
