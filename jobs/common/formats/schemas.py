"""Define the Parquet schemas of tokens and packs, and convert between their rows and arrays.

Integer arrays are stored as little-endian *binary* columns, because a Parquet list of uint16 is physically
INT32 and twice as large. Self-correction inputs differ from the targets at only some positions, so they are
stored as a bit mask of the changed positions together with the changed values.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.splits import SPLIT
from nextscale.model.prompts.documents import _NO_CODES, _NO_IDS
from nextscale.model.prompts.documents import DocumentTokens as DocumentTokens
from nextscale.model.prompts.documents import SegmentTokens as SegmentTokens
from nextscale.model.scales import ScaleSchedule

SCHEDULES_KEY = b"nextscale.schedules"
"""The schema metadata key for a file's scale schedules.

The value is JSON that maps each schedule's name to {"cell": pixels, "grids": [[h, w], ...]}.
"""

PROVENANCE_KEY = b"nextscale.provenance"
"""The schema metadata key for a file's provenance: JSON with the tokenizer's hash, the seed and settings."""

FORMAT_KEY = b"nextscale.format"
"""The schema metadata key for a file's format version, which is stored as decimal digits."""

FORMAT = 4
"""The format version that this release writes. Version 4 added the columns that mixtures select by."""

FORMAT_WITH_VIEWS = 5
"""The format version of files with several views per image.

Only these files get this version, so that all other files keep their bytes.
"""

FORMAT_WITH_SPLITS = 6
"""The format version of token files with the column `split`, which a reader must not ignore."""

OLDEST_FORMAT = 2
"""The oldest format version that can be read."""

SEGMENT = pa.struct(
    [
        ("kind", pa.string()),  # text | image
        ("length", pa.int32()),  # number of text ids, or of image tokens over all scales
        ("schedule", pa.string()),  # an image's schedule, or `_MASKED_ANSWER` for such a text
        ("loss", pa.bool_()),
    ]
)

DOCUMENT_SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("family", pa.string()),
        # Hashes of the source images or videos. Documents with a common origin share content.
        ("origins", pa.list_(pa.uint64())),
        ("segments", pa.list_(SEGMENT)),
        ("text_ids", pa.binary()),  # uint32, all text segments in order
        # uint16 codes: view by view, all images in order, coarse scales first, row-major
        ("targets", pa.binary()),
        ("changed", pa.binary()),  # one bit per target, little bit order; set if the input differs
        ("changed_values", pa.binary()),  # uint16, the inputs at changed positions
        ("tokens", pa.int32()),  # positions in a packed sequence
        ("pairs", pa.int64()),  # (query, key) pairs that its attention mask allows
    ]
)
"""The columns of a tokenized document inside a pack."""

TOKENS_SCHEMA = pa.schema(
    [
        *DOCUMENT_SCHEMA,
        # These two columns replace `tokens` and `pairs` if the document is packed as a dialogue.
        ("dialogue_tokens", pa.int32()),
        ("dialogue_pairs", pa.int64()),  # Both are null if the text tokenizer has no chat markers.
        # Mixtures select documents by the record's name, its topic and its aesthetic score.
        ("source", pa.string()),
        ("topic", pa.string()),
        ("aesthetic", pa.float32()),
    ]
)
"""The columns of a tokenized document as extraction writes it, with extra columns for packing."""

CONTENTS = pa.field(
    "contents",
    pa.list_(pa.struct([("key", pa.uint64()), ("is_target", pa.bool_()), ("signature", pa.binary())])),
)
"""The column with a document's images and text, by which packing finds copies. Older token files lack it."""

_ADDED_IN = {"origins": 3} | dict.fromkeys(
    ("dialogue_tokens", "dialogue_pairs", "source", "topic", "aesthetic"), 4
)
"""The format version that introduced each column that the oldest format lacks."""

PACKS_SCHEMA = pa.schema(
    [
        ("pack", pa.int32()),
        # `repeat` counts the earlier copies of the same document in this packing.
        ("documents", pa.list_(pa.struct([*DOCUMENT_SCHEMA, pa.field("repeat", pa.int32())]))),
        ("tokens", pa.int32()),
        ("cost", pa.float64()),  # forward FLOPs according to the packing cost model
    ]
)


_MASKED_ANSWER = "masked_answer"
"""The mark of a masked answer. It uses a column that texts leave empty, so all files have one schema."""


def to_row(document: DocumentTokens, tokens: int, pairs: int, origins: Sequence[int] = ()) -> dict[str, Any]:
    """Convert a tokenized document to a row of `DOCUMENT_SCHEMA`.

    `origins` are sample ids that show which documents share content. They default to the document's own id,
    so that it shares content with no other document.
    """
    texts = [s for s in document.segments if s.kind == "text"]
    views = map(document.view, range(document.views))
    images = [s for view in views for s in view.segments if s.kind == "image"]
    targets = np.concatenate([_NO_CODES, *(s.targets for s in images)]).astype("<u2")
    inputs = np.concatenate([_NO_CODES, *(s.inputs for s in images)]).astype("<u2")
    changed = targets != inputs
    return {
        "sample_id": document.sample_id,
        "family": document.family,
        "origins": list(origins) or [document.sample_id],
        "segments": [
            {
                "kind": s.kind,
                "length": len(s.ids) if s.kind == "text" else len(s.targets),
                "schedule": _MASKED_ANSWER if s.is_masked_answer else s.schedule or None,
                "loss": s.loss,
            }
            for s in document.segments
        ],
        "text_ids": np.concatenate([_NO_IDS, *(s.ids for s in texts)]).astype("<u4").tobytes(),
        "targets": targets.tobytes(),
        "changed": np.packbits(changed, bitorder="little").tobytes(),
        "changed_values": inputs[changed].tobytes(),
        "tokens": tokens,
        "pairs": pairs,
    }


def from_row(row: dict[str, Any]) -> DocumentTokens:
    """Convert a Parquet row to a tokenized document. This is the inverse of `to_row`.

    Raises:
        ValueError: the lengths in the row are inconsistent.
    """
    ids = np.frombuffer(row["text_ids"], "<u4")
    targets = np.frombuffer(row["targets"], "<u2")
    bits, new = np.frombuffer(row["changed"], np.uint8), np.frombuffer(row["changed_values"], "<u2")
    changed = np.unpackbits(bits, bitorder="little").astype(bool)
    if len(bits) != -(-len(targets) // 8) or changed.sum() != len(new):
        raise ValueError(f"{len(bits)} mask bytes and {len(new)} changes do not fit {len(targets)} codes")
    inputs = targets.copy()
    inputs[np.flatnonzero(changed)] = new
    codes = sum(s["length"] for s in row["segments"] if s["kind"] == "image")
    views = len(targets) // codes if codes and targets.size and not len(targets) % codes else 1
    targets_VN, inputs_VN = (one.reshape(views, len(one) // views) for one in (targets, inputs))
    segments = []
    id_at = code_at = 0
    for s in row["segments"]:
        if s["kind"] == "text":
            own, is_masked = ids[id_at : id_at + s["length"]], s["schedule"] == _MASKED_ANSWER
            segments.append(SegmentTokens("text", s["loss"], own, is_masked_answer=is_masked))
            id_at += s["length"]
        else:
            place = slice(code_at, code_at + s["length"])
            segments.append(
                SegmentTokens.of_views(s["loss"], s["schedule"], targets_VN[:, place], inputs_VN[:, place])
            )
            code_at += s["length"]
    if (id_at, views * code_at) != (len(ids), len(targets)):
        raise ValueError(
            f"segments cover {id_at} text ids and {code_at} codes, not {len(ids)} and {len(targets)}"
        )
    return DocumentTokens(row["sample_id"], row["family"], tuple(segments), row.get("repeat", 0))


def choose_tokens_schema(rows: Sequence[dict[str, Any]]) -> pa.Schema:
    """Return `TOKENS_SCHEMA`, with the columns `contents` and `split` if any row has a value for them."""
    optional = (CONTENTS, pa.field(SPLIT, pa.string()))
    return pa.schema([*TOKENS_SCHEMA, *(one for one in optional if any(row.get(one.name) for row in rows))])


def with_metadata(
    schema: pa.Schema, schedules: Iterable[ScaleSchedule], provenance: dict[str, Any]
) -> pa.Schema:
    """Return a token or pack schema with the format version, scale schedules and provenance as metadata."""
    grids = {s.name: {"cell": s.cell, "grids": s.grids} for s in schedules}
    version = FORMAT_WITH_VIEWS if "views" in provenance else FORMAT
    return schema.with_metadata(
        {
            FORMAT_KEY: str(FORMAT_WITH_SPLITS if SPLIT in schema.names else version).encode(),
            SCHEDULES_KEY: json.dumps(grids, sort_keys=True).encode(),
            PROVENANCE_KEY: json.dumps(provenance, sort_keys=True).encode(),
        }
    )


def check_format(schema: pa.Schema, uri: str) -> None:
    """Check that this release can read the format version of a token or pack file.

    Raises:
        UserError: the format is from a newer release, or older than `OLDEST_FORMAT`. The message names the
            format and says what to do.
        ValueError: the format version is not a number.
    """
    found = read_format(schema)
    require_format(found, FORMAT_WITH_SPLITS, "this file of tokens or packs", uri)
    if found < OLDEST_FORMAT:
        what = f"tokens and packs in format {found}, but the oldest readable format is {OLDEST_FORMAT}"
        raise UserError(what, uri, "Run `nextscale run`: they are rebuilt from the curated documents")


def read_format(schema: pa.Schema) -> int:
    """Return the format version in a Parquet schema's metadata, or 1 if there is none."""
    return int((schema.metadata or {}).get(FORMAT_KEY, b"1"))


def lacking_columns(schema: pa.Schema, names: Iterable[str]) -> list[str]:
    """Return the columns among `names` that were introduced after the format version of a file."""
    return [name for name in names if _ADDED_IN.get(name, 0) > read_format(schema)]


def read_token_columns(parquet: pq.ParquetFile, names: Sequence[str], uri: str) -> pa.Table:
    """Read columns of `TOKENS_SCHEMA` from a token file of any supported format version.

    Columns that an earlier format lacks are filled in: each document is its own origin, and other values are
    null. The returned table has no schema metadata.

    Raises:
        UserError: the format version is not supported; see `check_format`.
        KeyError: the file lacks a column that its format version should have.
    """
    schema = parquet.schema_arrow
    check_format(schema, uri)
    lacking = lacking_columns(schema, names)
    stored = list(dict.fromkeys(["sample_id", *(name for name in names if name not in lacking)]))
    table = parquet.read(columns=stored, use_threads=False).replace_schema_metadata(None)
    for column in map(TOKENS_SCHEMA.field, lacking):
        if column.name == "origins":
            offsets = np.arange(len(table) + 1, dtype=np.int32)
            values = pa.ListArray.from_arrays(offsets, table["sample_id"].combine_chunks())
        else:
            values = pa.nulls(len(table), column.type)
        table = table.append_column(column, values)
    return table.select(names)


def read_schedules(schema: pa.Schema) -> dict[str, ScaleSchedule]:
    """Return the scale schedules stored in the metadata of a token or pack file, keyed by name."""
    found = json.loads(schema.metadata[SCHEDULES_KEY])
    return {
        name: ScaleSchedule(name, tuple((h, w) for h, w in entry["grids"]), entry["cell"])
        for name, entry in found.items()
    }


def read_provenance(schema: pa.Schema) -> dict[str, Any]:
    """Return the provenance stored in the metadata of a token or pack file."""
    found: dict[str, Any] = json.loads(schema.metadata[PROVENANCE_KEY])
    return found
