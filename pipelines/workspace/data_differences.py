"""Compare the data behind two sets of packs, and count the differences by source record.

A photo with an edited caption is one changed record, although its document has a new sample id. A video
counts once for all its clips, and a photo once for all documents made from it. A new name is no change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Literal, get_args

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.locate import Place
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.pipelines.workspace.document_texts import SCHEMA, read_document_texts
from nextscale.pipelines.workspace.model_data import PackedData

Change = Literal["added", "removed", "changed"]

_HELD_OUT = ("held_out", "near_held_out")
_USABLE = pa.array([None, "over_mixture", *_HELD_OUT])
"""The reasons in a catalogue of packs with which a document still belongs to the data."""

_DERIVED = r"(#t=[0-9.]+-[0-9.]+|#edit-[0-9]+|#in-context)+$"
"""The suffixes that curation adds to a record's name for the documents that it makes from the record."""

_MAX_NAMED = 3


@dataclass(frozen=True)
class StoredDocument:
    """A curated document, with the output and the tar that hold it."""

    place: Place
    tar: str
    sample_id: int
    texts: list[str]
    is_held_out: bool


@dataclass(frozen=True)
class Difference:
    """A source record that differs, with the documents that only the old or only the new data has."""

    change: Change
    family: str
    source: str
    before: list[StoredDocument]
    after: list[StoredDocument]


def compare_data(old: PackedData, new: PackedData) -> list[Difference]:
    """Return the records that the new data has gained, lost or changed, sorted by family and name.

    Documents that extraction or packing has rejected are not part of the data.
    """
    usable = [_read_usable(one) for one in (old, new)]
    skipped = _find_unchanged_outputs(old, new, *(one["sample_id"] for one in usable))
    first, second = _read_documents(old, usable[0], skipped), _read_documents(new, usable[1], skipped)
    before, after = _group_missing(old, first, second), _group_missing(new, second, first)
    # A record that keeps some of its documents has changed. The rows of a table move when one is removed, so
    # the same name on the other side is not enough.
    staying = _find_staying(first, second, before) | _find_staying(second, first, after)
    found = []
    for name in sorted(before.keys() | after.keys()):
        lost, gained = before.get(name, []), after.get(name, [])
        change: Change = (
            "changed" if (lost and gained) or name in staying else "added" if gained else "removed"
        )
        family, _, source = name.partition("/")
        found.append(Difference(change, family, source, lost, gained))
    return found


def describe_differences(differences: Sequence[Difference]) -> list[str]:
    """Return a line for each kind of change, with the number of records and the first names."""
    groups: dict[str, list[str]] = {
        kind: [one.source for one in differences if one.change == kind] for kind in get_args(Change)
    }
    groups["changed and now held out, so that the held-out loss may be too low"] = [
        one.source
        for one in differences
        if any(not old.is_held_out for old in one.before) and any(new.is_held_out for new in one.after)
    ]
    lines = [
        f"{len(names):,} record{'s' * (len(names) > 1)} {kind}: {', '.join(names[:_MAX_NAMED])}"
        + ", ..." * (len(names) > _MAX_NAMED)
        for kind, names in groups.items()
        if names
    ]
    return lines or ["none in the images and texts of this stage"]


def _read_usable(data: PackedData) -> pa.Table:
    table = data.read_catalogue("sample_id", "reason")
    return table.filter(pc.is_in(table["reason"], _USABLE))


def _find_unchanged_outputs(
    old: PackedData, new: PackedData, had: pa.ChunkedArray, has: pa.ChunkedArray
) -> set[str]:
    """Return the folders of the outputs from which both sides use the same documents, given their ids."""
    differing = pa.array(np.setxor1d(had.to_numpy(), has.to_numpy()))
    shared = {one.folder for one in old.documents} & {one.folder for one in new.documents}
    ids = ((one, read_table(storage.join(one, CATALOGUE), ["sample_id"])["sample_id"]) for one in shared)
    return {folder for folder, own in ids if not pc.any(pc.is_in(own, differing)).as_py()}


def _read_documents(data: PackedData, usable: pa.Table, skipped: set[str]) -> pa.Table:
    """Read the usable documents outside the skipped outputs, each with its `record` and its `content`."""
    tables = []
    for number, place in enumerate(data.documents):
        assert place.manifest is not None
        table = (
            SCHEMA.empty_table()
            if place.folder in skipped
            else read_document_texts(place.folder, place.manifest)
        )
        names = pc.replace_substring_regex(table["source"], _DERIVED, "")
        table = table.append_column("record", pc.binary_join_element_wise(place.asset.family, names, "/"))
        tables.append(table.append_column("output", pa.repeat(number, len(table))))
    table = pa.concat_tables(tables)
    table = table.filter(pc.is_in(table["sample_id"], usable["sample_id"]))
    ids, held_out = table["sample_id"], usable.filter(pc.is_in(usable["reason"], pa.array(_HELD_OUT)))
    content = pc.binary_join_element_wise(ids.cast(pa.string()), pc.binary_join(table["texts"], "\0"), "\0")
    table = table.append_column("content", content.cast(pa.large_string()))
    return table.append_column("held_out", pc.is_in(ids, held_out["sample_id"]))


def _group_missing(data: PackedData, own: pa.Table, other: pa.Table) -> dict[str, list[StoredDocument]]:
    """Return the documents whose content the other side lacks, by record."""
    found = defaultdict(list)
    for row in own.filter(pc.invert(pc.is_in(own["content"], other["content"]))).to_pylist():
        place = data.documents[row["output"]]
        found[row["record"]].append(
            StoredDocument(place, row["tar"], row["sample_id"], row["texts"], row["held_out"])
        )
    return found


def _find_staying(own: pa.Table, other: pa.Table, records: Collection[str]) -> set[str]:
    """Return the given records that also have a document that both sides share."""
    rows = own.filter(pc.is_in(own["record"], pa.array(list(records), pa.string())))
    return set(rows.filter(pc.is_in(rows["content"], other["content"]))["record"].to_pylist())
