"""Find the files of forgotten records, so that a takedown holds when a record's other files change.

A file that a remaining record showed too, such as a site's logo or the input of several edits, is not taken
down with a record. It stays allowed unless the user forgets it by its own path.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa

from nextscale.assets.home.forgotten import LIST, read_forgotten
from nextscale.infra.families import SOURCE_SPECS, TEXT_ONLY, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest, read_table
from nextscale.jobs.curate.content_keys import is_among, list_stored_outputs
from nextscale.jobs.curate.forgotten import MATCHED_COLUMNS, SCHEMA, ForgottenImages, list_files

Row = dict[str, Any]

_SUFFIX = ".scores.parquet"


def find_own_files(home: str, ids: Collection[int], forgotten: Collection[int]) -> dict[int, Row]:
    """Return the values of the columns `files` and `names` for some of the `forgotten` sample ids."""
    entries, files, names = read_forgotten(home), dict[int, list[Row]](), set[str]()
    found: dict[int, Row] = {id_: {"files": [], "names": []} for id_ in ids}
    for family in families_with_records("edit", "dialogue", "page", "text") if ids else ():
        kind = SOURCE_SPECS[family].record_kind
        for row in _iter_rows(_list_outputs(home, family), ids):
            own = list_files(row)
            # A page that was taken down for one of its images may return without that image.
            if kind == "page" and any(int(one["sha256"][:16], 16) in forgotten for one in own):
                continue
            names.add(row["source"])
            if own:
                files[row["sample_id"]] = own
            if kind in ("page", "text"):  # The name of a table's row only gives its position.
                records = entries[format_id(row["sample_id"])].records
                found[row["sample_id"]]["names"] = [name for name in records if "#" not in name]
    every = [one for own in files.values() for one in own]
    shared, alike = _find_shared(home, every, forgotten, names) if every else (set(), set())
    for id_, own in files.items():
        found[id_]["files"] = [
            {"sha256": one["sha256"]} if one["sha256"] in alike else one
            for one in own
            if one["sha256"] not in shared
        ]
    return found


def _find_shared(
    home: str, files: Sequence[Row], forgotten: Collection[int], names: Collection[str]
) -> tuple[set[str], set[str]]:
    """Return the checksums of the files that remaining records show, and of the files they show copies of.

    Only the newest output of each drop before the last takedown counts. A later output may have the very
    record that has returned.
    """
    checksums, signed = {one["sha256"] for one in files}, [one for one in files if one.get("luminance")]
    matcher = ForgottenImages(pa.Table.from_pylist(signed, SCHEMA))
    shared, alike, end = set[str](), set[str](), storage.modified(storage.join(home, LIST))
    for family in (one for one in SOURCE_SPECS if one not in TEXT_ONLY):
        outputs = _list_outputs(home, family)
        before = [one for one in outputs if storage.modified(storage.join(one, MANIFEST)) <= end] or outputs
        newest = {folder.rpartition("/")[0]: folder for folder in reversed(before)}
        for row in _iter_rows(list(newest.values())):
            if row["sample_id"] in forgotten or row["source"] in names:
                continue
            for file in list_files(row):
                shared |= checksums & {file["sha256"]}
                copies = matcher.list_copies(file) if file.get("luminance") else ()
                alike.update(signed[number]["sha256"] for number in copies)
    return shared, alike


def _list_outputs(home: str, family: str) -> list[str]:
    return list_stored_outputs(storage.join(home, "curated", SOURCE_SPECS[family].measuring_stage))


def _iter_rows(folders: Sequence[str], ids: Collection[int] | None = None) -> Iterator[Mapping[str, Any]]:
    """Yield the measures of the records in some outputs, or only of the records with some ids."""
    for folder in folders:
        for path in read_manifest(folder).paths(_SUFFIX):
            table = read_table(storage.join(folder, path), MATCHED_COLUMNS)
            yield from (table if ids is None else table.filter(is_among(table["sample_id"], ids))).to_pylist()
