"""Find the corrected records whose sample ids have changed, because their texts or metadata were edited.

An action stores the content keys of its records (see `content_keys.py`). With each key, it stores the ids of
all records that had this key at the time. The other records are the corrected record's *siblings*, such as
other questions about one image, and never inherit its correction.

The result depends only on the corrections and on the current catalogues, and never on a home's history.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS, SPECS, TEXT_ONLY
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.content_keys import (
    KeyedRecord,
    compute_keys,
    is_among,
    make_key,
    parse_probe,
    read_keys,
    read_probes,
)
from nextscale.jobs.curate.corrections.log import Contents, Identity

_PAIRS = {one.pair_stage: SOURCE_SPECS[name].measuring_stage for name, one in SPECS.items() if one.pair_stage}
_PIECES = {
    one.piece_stage: SOURCE_SPECS[name].measuring_stage for name, one in SPECS.items() if one.piece_stage
}

MEASURED_BY = {
    **{
        one.measuring_stage: one.measuring_stage
        for name, one in SOURCE_SPECS.items()
        if name not in TEXT_ONLY
    },
    **_PAIRS,
    **_PIECES,
    **{
        one.written_stage: SOURCE_SPECS[BASE_FAMILY].measuring_stage
        for one in SPECS.values()
        if one.written_stage
    },
}
"""The stages whose records can be followed, each with the stage that has measured their images."""

_SHARING_IMAGES = [one.measuring_stage for one in SOURCE_SPECS.values() if one.rows_share_images]
"""The stages in which many rows of a table may have the same images, and differ only in their texts."""

_IN_TABLE, _UNORDERED = "-row", "-unordered"
"""The endings of a key that holds only within one table, and of a key that ignores the order of a pair."""


@dataclass(frozen=True)
class Listing:
    """The records in one output of a stage of `MEASURED_BY`, and the folder with their images' measures."""

    stage: str
    folder: str
    measures: str

    @cached_property
    def rows(self) -> pa.Table:
        """The `sample_id`, `source` and `probe` of each record. A derived record has its images' lowest."""
        if self.folder == self.measures:
            return self._images
        if self.stage in _PIECES:
            rows = read_table(
                storage.join(self.folder, CATALOGUE), ["sample_id", "source", "parents", "pictures"]
            )
            rows = rows.filter(rows["parents"].is_valid())
            return rows.append_column("probe", pa.repeat(pa.scalar(0, pa.uint64()), len(rows)))
        columns = ["sample_id", "source", "status", "task", "reference", "target"]
        rows = read_table(storage.join(self.folder, CATALOGUE), columns)
        if self._sides == ("source",):  # Only the kept rows have a document.
            rows = rows.filter(pc.equal(rows["status"], "kept"))
        images = self._images
        probes = (images["probe"].take(pc.index_in(rows[side], images["source"])) for side in self._sides)
        return rows.append_column("probe", pc.min_element_wise(*probes))

    def find(self, probes: Collection[int], known: Collection[int] = ()) -> Iterator[KeyedRecord]:
        """Yield the records that have one of the probes, except for those with a `known` sample id."""
        rows = self.rows.filter(is_among(self.rows["probe"], probes))
        rows = rows.filter(pc.invert(is_among(rows["sample_id"], known)))
        if self.stage in _PIECES:
            return map(_identify_piece, rows.to_pylist())
        if self.folder != self.measures:
            return self._derive_keys(rows)
        found = read_keys(self.folder, rows)
        return map(_limit_to_table, found) if self.stage in _SHARING_IMAGES else found

    @cached_property
    def _images(self) -> pa.Table:
        return read_probes(self.measures)

    @property
    def _sides(self) -> tuple[str, ...]:
        return ("reference", "target") if self.stage in _PAIRS else ("source",)

    def _derive_keys(self, rows: pa.Table) -> Iterator[KeyedRecord]:
        names = pa.array({name for side in self._sides for name in rows[side].to_pylist()}, pa.string())
        shown = self._images.filter(pc.is_in(self._images["source"], names))
        keys = {one.name: one.keys for one in read_keys(self.measures, shown)}
        for row in rows.to_pylist():
            own = []
            for parts in zip(*(keys.get(row[side], ()) for side in self._sides), strict=False):
                own.append(make_key(row["probe"], [*parts, row.get("task")]))
                own += [make_key(row["probe"], sorted(parts)) + _UNORDERED] if len(parts) > 1 else []
            yield KeyedRecord(row["sample_id"], row["source"], tuple(own))


def list_listings(family: str, folders: Mapping[str, Sequence[str]]) -> list[Listing]:
    """Return a family's listings among the finished outputs of the same drops, given by asset key."""
    return [
        Listing(stage, *pair)
        for stage, measured in MEASURED_BY.items()
        if stage.startswith(f"{family}/")
        for pair in zip(folders.get(stage, ()), folders.get(measured, ()), strict=False)
    ]


def read_contents(
    listings: Sequence[Listing], ids: Collection[int], followed: Mapping[int, int], *, is_text: bool = False
) -> Contents:
    """Return the `contents` of an action on the records with these current sample ids.

    Args:
        followed: the result of `follow_records`. These records are stored under their earlier ids.
        is_text: whether the action sets texts. A pair's text does not hold if its images change places.
    """
    own = (one.rows.filter(is_among(one.rows["sample_id"], ids)) for one in _iter_uncached(listings))
    probes = {probe for rows in own for probe in rows["probe"].drop_null().to_pylist()}
    groups = defaultdict[str, set[int]](set)
    for record in (record for one in _iter_uncached(listings) for record in one.find(probes)):
        for key in (key for key in record.keys if not (is_text and key.endswith(_UNORDERED))):
            groups[key].add(record.sample_id)
    return {
        key: tuple(sorted({format_id(followed.get(id_, id_)) for id_ in group}))
        for key, group in sorted(groups.items())
        if any(id_ in ids for id_ in group)
    }


def follow_records(listings: Sequence[Listing], identities: Mapping[int, Identity]) -> dict[int, int]:
    """Map the current sample id of each edited record to the id under which its correction is stored."""
    owners = defaultdict[str, list[int]](list)
    for id_, identity in identities.items():
        for key in identity.keys:
            owners[key].append(id_)
    probes, ranks = set(map(parse_probe, owners)), {id_: at for at, id_ in enumerate(identities)}
    followed = dict[int, int]()
    for listing in _iter_uncached(listings) if owners else ():
        candidates = defaultdict[int, set[KeyedRecord]](set)
        for record in listing.find(probes, list(identities)):
            for id_ in (id_ for key in record.keys for id_ in owners.get(key, ())):
                if record.sample_id not in identities[id_].group:
                    candidates[id_].add(record)
        present = set(listing.rows["sample_id"].to_pylist()) if candidates else set()
        for id_ in sorted(candidates, key=ranks.__getitem__):  # A later correction overrules an earlier one.
            followed |= dict.fromkeys(_choose(id_, identities[id_], candidates[id_], present), id_)
    return followed


def _iter_uncached(listings: Sequence[Listing]) -> Iterator[Listing]:
    """Yield a copy of each listing, so that its cached rows are freed before the next drop is read."""
    return (replace(one) for one in listings)


def _choose(id_: int, identity: Identity, candidates: Collection[KeyedRecord], present: set[int]) -> set[int]:
    """Return the ids of the candidates, which are new records with the same images, that are this record."""
    ids, is_row = {one.sample_id for one in candidates}, identity.keys[0].endswith(_IN_TABLE)
    if len(identity.group) == 1 and not is_row:
        return ids
    missing = identity.group - present
    # Deleting a row gives its name to the next row, so names prove nothing if rows are lacking.
    if id_ in present or (is_row and len(ids) < len(missing)):
        return set()
    if len(ids) == len(missing) == 1:
        return ids
    return {one.sample_id for one in candidates if one.name == identity.name}


def _identify_piece(row: Mapping[str, Any]) -> KeyedRecord:
    """Give a piece the keys of its own images. A whole record with the same images has other keys."""
    keys = (make_key(0, [key, "piece"]) for key in compute_keys(row))
    return KeyedRecord(row["sample_id"], row["source"], tuple(keys))


def _limit_to_table(record: KeyedRecord) -> KeyedRecord:
    """Add the table's name to the keys of a row, because another dataset may have the same images."""
    table, is_row, _ = record.name.rpartition("#")
    keys = (make_key(parse_probe(key), [key, table]) + _IN_TABLE for key in record.keys)
    return replace(record, keys=tuple(keys)) if is_row else record
