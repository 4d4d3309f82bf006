"""Find the training records that are copies of a dataset's test or validation records, by stored measures.

A record is compared by its last image, which is the result of an edit, and a clip by its middle frame. The
image may be resized, mirrored, cropped or framed. A text must be equal.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import _read_manifests, read_table
from nextscale.infra.outputs.splits import REASONS, SPLIT, TEST, VALIDATION
from nextscale.jobs.common.media.signatures import sign_cells, sign_image
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.content_index import SCHEMA, ContentIndex

_COLUMNS = [
    *("source", "sample_id", "reason", SPLIT, "sha256", "pictures", "luminance", "colours", "after"),
    *("entropy", "thumbnail", "descriptor"),
]
"""The columns of the measures that identify a record's content. Each family has only some of them."""

CONTENTS = pa.schema(
    [
        *SCHEMA,
        ("source", pa.string()),
        ("entropy", pa.float64()),
        ("thumbnail", pa.binary()),
        ("descriptor", pa.binary()),
    ]
)
"""The columns of a record's contents. The last three are those of an image's measures, or null."""

_BATCH_ROWS = 1 << 15
"""The number of contents that are searched for together. Their thumbnails take up to 100 MB."""


def list_measures(folders: Sequence[str]) -> list[str]:
    """Return the URIs of the files of measures in some outputs of measuring stages."""
    pairs = zip(folders, _read_manifests(folders), strict=True)
    return [storage.join(folder, path) for folder, one in pairs for path in one.paths(".scores.parquet")]


def read_split_contents(uri: str, *splits: str) -> pa.Table:
    """Read the contents and names of the records in a file of measures that are in one of the splits."""
    if not _select_splits(read_table(uri, ["reason", SPLIT]), splits):
        return CONTENTS.empty_table()
    return _tabulate(_select_splits(read_table(uri, _COLUMNS), splits))


def find_split_copies(folders: Sequence[str], *splits: str) -> dict[str, str]:
    """Map the name of each training record that has a copy in one of the splits to the name of that copy.

    Only the records of those splits are in memory together.

    Args:
        folders: the outputs of a family's measuring stage.
        splits: `TEST`, `VALIDATION` or both.
    """
    return {name: original for _, found in _search(folders, splits) for name, original in found.items()}


def find_copy_keys(folders: Sequence[str], *splits: str) -> npt.NDArray[np.uint64]:
    """Return the sample ids of the records that `find_split_copies` names, and the keys of their images."""
    found = (contents["key"].to_numpy() for contents, _ in _search(folders, splits))
    return np.concatenate([np.empty(0, np.uint64), *found])


def _search(folders: Sequence[str], splits: Sequence[str]) -> Iterator[tuple[pa.Table, dict[str, str]]]:
    uris = list_measures(folders)
    apart = pa.concat_tables([CONTENTS.empty_table(), *(read_split_contents(uri, *splits) for uri in uris)])
    return iter_copies(uris, apart)


def iter_copies(uris: Sequence[str], apart: pa.Table) -> Iterator[tuple[pa.Table, dict[str, str]]]:
    """Search files of measures for the training records that copy any of the `CONTENTS` in `apart`.

    Yields:
        The contents of some copies, and the name of the record that each of them copies, by its own name.
    """
    if not len(apart):
        return
    index = ContentIndex(apart)
    for contents in _read_training_contents(uris):
        theirs, own = index.match(contents)
        pairs = [*_pair_altered_copies(contents, apart), *zip(own.tolist(), theirs.tolist(), strict=True)]
        found = {contents["source"][row].as_py(): apart["source"][other].as_py() for row, other in pairs}
        yield contents.filter(pc.is_in(contents["source"], pa.array(found, pa.string()))), found


def _read_training_contents(uris: Sequence[str]) -> Iterator[pa.Table]:
    """Yield the contents of the usable training records in some files of measures, in batches."""
    batch: list[pa.Table] = []
    for uri in uris:
        rows = read_table(uri, _COLUMNS)
        is_validation = pc.equal(rows[SPLIT], VALIDATION) if SPLIT in rows.column_names else pa.scalar(False)
        batch.append(
            _tabulate(rows.filter(pc.and_not(rows["reason"].is_null(), pc.fill_null(is_validation, False))))
        )
        if sum(map(len, batch)) >= _BATCH_ROWS or uri == uris[-1]:
            yield pa.concat_tables(batch)
            batch = []


def _pair_altered_copies(contents: pa.Table, apart: pa.Table) -> list[tuple[int, int]]:
    """Return the row of each content that is a cropped or framed copy, with the row of its original."""
    # These modules load OpenCV, which the web UI and a packing without test records do not need.
    from nextscale.jobs.curate.pictures.altered_copies import Gallery, select_searchable
    from nextscale.jobs.curate.pictures.altered_search import find_originals

    own, theirs = select_searchable(contents), select_searchable(apart)
    if not own or not theirs:
        return []
    found = find_originals(Gallery.read(contents.take(own)), ArraySteps(), Gallery.read(apart.take(theirs)))
    return [(row, theirs[at]) for row, at in zip(own, found, strict=True) if at is not None]


def _select_splits(rows: pa.Table, splits: Iterable[str]) -> pa.Table:
    if SPLIT not in rows.column_names:
        return rows.slice(0, 0)
    is_measured = pc.is_in(rows["reason"], pa.array([None, REASONS[TEST]]))
    return rows.filter(pc.and_(is_measured, pc.is_in(rows[SPLIT], pa.array(splits))))


def _tabulate(rows: pa.Table) -> pa.Table:
    contents = [one | {"source": row["source"]} for row in rows.to_pylist() for one in _list_contents(row)]
    return pa.Table.from_pylist(contents, CONTENTS)


def _list_contents(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the id of a measured record, which identifies a text, and the record's last image."""
    yield {"key": row["sample_id"]}
    checksums = row.get("sha256") or [one["sha256"] for one in row.get("pictures") or ()]
    image: dict[str, Any] = {}
    if row.get("luminance"):
        luminance, colours = (np.frombuffer(row[name], np.uint8) for name in ("luminance", "colours"))
        image = {name: row.get(name) for name in ("entropy", "thumbnail", "descriptor")}
        image["signature"] = sign_cells(luminance.reshape(32, 32), colours.reshape(8, 8, 3))
    elif row.get("after"):
        after = Image.open(io.BytesIO(row["after"])).convert("RGB")
        image = {"signature": sign_image(after), "entropy": after.convert("L").entropy()}
        image["thumbnail"] = row["after"]
    if checksum := checksums if isinstance(checksums, str) else checksums and checksums[-1]:
        yield {"key": int(checksum[:16], 16)} | image
