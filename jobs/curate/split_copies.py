"""Find the training records that are copies of a dataset's test or validation records, by stored measures.

A record is compared by its last image, which is the result of an edit. A text must be equal.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import _read_manifests, read_table
from nextscale.infra.outputs.splits import REASONS, SPLIT, TEST, VALIDATION
from nextscale.jobs.common.media.signatures import sign_cells, sign_image
from nextscale.jobs.curate.content_index import SCHEMA, ContentIndex

_COLUMNS = ["source", "sample_id", "reason", SPLIT, "sha256", "pictures", "luminance", "colours", "after"]
"""The columns of the measures that identify a record's content. Each family has only some of them."""

_NAMED = SCHEMA.append(pa.field("source", pa.string()))


def list_measures(folders: Sequence[str]) -> list[str]:
    """Return the URIs of the files of measures in some outputs of measuring stages."""
    pairs = zip(folders, _read_manifests(folders), strict=True)
    return [storage.join(folder, path) for folder, one in pairs for path in one.paths(".scores.parquet")]


def read_split_contents(uri: str, *splits: str) -> pa.Table:
    """Read the contents and names of the records in a file of measures that are in one of the splits."""
    if not _select_splits(read_table(uri, ["reason", SPLIT]), splits):
        return _NAMED.empty_table()
    return _tabulate(_select_splits(read_table(uri, _COLUMNS), splits))


def find_split_copies(folders: Sequence[str], *splits: str) -> dict[str, str]:
    """Map the name of each training record that has a copy in one of the splits to the name of that copy.

    Only the records of those splits are in memory together.

    Args:
        folders: the outputs of a family's measuring stage.
        splits: `TEST`, `VALIDATION` or both.
    """
    uris = list_measures(folders)
    apart = pa.concat_tables([_NAMED.empty_table(), *(read_split_contents(uri, *splits) for uri in uris)])
    if not len(apart):
        return {}
    index, found = ContentIndex(apart), dict[str, str]()
    for uri in uris:
        rows = read_table(uri, _COLUMNS)
        is_validation = pc.equal(rows[SPLIT], VALIDATION) if SPLIT in rows.column_names else pa.scalar(False)
        contents = _tabulate(
            rows.filter(pc.and_not(rows["reason"].is_null(), pc.fill_null(is_validation, False)))
        )
        theirs, own = index.match(contents)
        found.update(
            zip(
                contents["source"].take(own).to_pylist(),
                apart["source"].take(theirs).to_pylist(),
                strict=True,
            )
        )
    return found


def _select_splits(rows: pa.Table, splits: Iterable[str]) -> pa.Table:
    if SPLIT not in rows.column_names:
        return rows.slice(0, 0)
    is_measured = pc.is_in(rows["reason"], pa.array([None, REASONS[TEST]]))
    return rows.filter(pc.and_(is_measured, pc.is_in(rows[SPLIT], pa.array(splits))))


def _tabulate(rows: pa.Table) -> pa.Table:
    contents = [one | {"source": row["source"]} for row in rows.to_pylist() for one in _list_contents(row)]
    return pa.Table.from_pylist(contents, _NAMED)


def _list_contents(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the id of a measured record, which identifies a text, and the record's last image."""
    yield {"key": row["sample_id"]}
    checksums = row.get("sha256") or [one["sha256"] for one in row.get("pictures") or ()]
    signature = None
    if row.get("luminance"):
        luminance, colours = (np.frombuffer(row[name], np.uint8) for name in ("luminance", "colours"))
        signature = sign_cells(luminance.reshape(32, 32), colours.reshape(8, 8, 3))
    elif row.get("after"):
        signature = sign_image(Image.open(io.BytesIO(row["after"])).convert("RGB"))
    if checksum := checksums if isinstance(checksums, str) else checksums and checksums[-1]:
        yield {"key": int(checksum[:16], 16), "signature": signature}
