"""From documents up to source records, and from records down to everything curation made from them.

Catalogue rows point to what they were made from in one of three ways: by the same `source`, by `reference`
and `target` (the sources of a pair's pictures), or by `parents` (sample ids). Stages are ordered inputs
first, so one pass over them is enough, in either direction. Different sources may use the same `source` name,
so a name is followed only from a stage to those that read it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cache

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import Home, catalogue_rows, input_folders, is_first
from nextscale.assets.lineage.match import Among, Condition, Row
from nextscale.infra.document import format_id, parse_id

PAIR = ("reference", "target")
PARENTS = "parents"

_Known = dict[str, frozenset[str]]
"""Source records, by the name of a row that was made from them."""


@dataclass(frozen=True)
class Fate:
    """The outcome of a record at a curation stage."""

    place: Place
    row: Row
    records: frozenset[str]
    """Locations of the source records that it is, or was made from."""
    plugins: tuple[str, ...] = ()
    """Those that the stage's output was made with."""

    @property
    def sample_id(self) -> str:
        """The sample id as users see it."""
        return format_id(self.row["sample_id"])


def ascend(home: Home, ids: Collection[int]) -> list[str]:
    """Sorted locations of the source records that the samples with these ids are, or were made from.

    Identical content in two places is one sample with two records.
    """
    wanted, records = set(ids), set[str]()
    names: dict[str, set[str]] = defaultdict(set)  # by the folder whose rows have these names
    for place in reversed(home.curated):
        conditions: dict[str, Condition] = {
            "sample_id": Among(wanted),
            "source": Among(names[place.folder]),
        }
        for row in catalogue_rows(place, conditions):
            if is_first(place):
                records.add(home.record(place, row["source"]))
            if row.get(PARENTS):
                wanted.update(parse_id(parent) for parent in row[PARENTS])
                continue
            made_from = [row[side] for side in PAIR] if PAIR[0] in row else [row["source"]]
            for folder in input_folders(place):
                names[folder].update(made_from)
    return sorted(records)


def descend(home: Home, records: Iterable[str], without: Collection[int] = ()) -> list[Fate]:
    """The outcomes of source records, and of everything made from them, stage by stage.

    Args:
        home: the published outputs.
        records: their locations, as returned by `ascend`.
        without: ids of other samples that were at these locations at some time.
    """
    records = list(records)
    names: dict[str, _Known] = defaultdict(dict)  # by the folder whose rows have these names
    by_id: _Known = {}
    fates, plugins = [], cache(home.plugins)
    for place in home.curated:
        known: _Known = {}
        if is_first(place):
            known = {name: frozenset({record}) for record in records for name in home.names(place, record)}
        for folder in input_folders(place):
            known |= names[folder]
        conditions: dict[str, Condition] = dict.fromkeys(("source", *PAIR), Among(known))
        for row in catalogue_rows(place, conditions | {PARENTS: Among(by_id)}):
            if row["sample_id"] in without:
                continue
            fate = Fate(place, row, _records_of(row, known, by_id), tuple(plugins(place.folder)))
            fates.append(fate)
            own = names[place.folder]
            own[row["source"]] = own.get(row["source"], frozenset()) | fate.records
            by_id[fate.sample_id] = by_id.get(fate.sample_id, frozenset()) | fate.records
    return fates


def _records_of(row: Row, by_source: _Known, by_id: _Known) -> frozenset[str]:
    """Which of the known source records a row goes back to."""
    sources = [row["source"], *(row[side] for side in PAIR if side in row)]
    found = [by_source.get(source) for source in sources]
    found += [by_id.get(parent) for parent in row.get(PARENTS) or ()]
    return frozenset[str]().union(*(records for records in found if records))
