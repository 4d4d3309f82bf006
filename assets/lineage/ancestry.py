"""This module traces documents back to their source records, and records forward through curation.

A catalogue row refers to its inputs in one of three ways: by the same `source` name, by `reference` and
`target` (the names of a pair's images), or by `parents` (sample ids). The stages are in dependency order, so
one pass over them is enough in either direction. Different sources may use the same `source` name, so a name
is followed only from a stage to the stages that read it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cache

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import LineageOutputs, catalogue_rows, input_folders, is_first
from nextscale.assets.lineage.match import Among, Called, Condition, Row
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.jobs.ingest.sources.places import video_of

PAIR = ("reference", "target")
PARENTS = "parents"

_Known = dict[str, frozenset[str]]
"""A mapping from a catalogue row's name or sample id to the source records that the row was built from."""


@dataclass(frozen=True)
class Fate:
    """The outcome of a record at one curation stage: the stage's output and the record's catalogue row."""

    place: Place
    row: Row
    records: frozenset[str]
    """The locations of the source records that this row represents or was built from."""
    plugins: tuple[str, ...] = ()
    """The plug-ins that the stage's output was built with."""

    @property
    def sample_id(self) -> str:
        """The row's sample id, formatted as 16 hex digits."""
        return format_id(self.row["sample_id"])


def ascend(home: LineageOutputs, ids: Collection[int]) -> list[str]:
    """Trace sample ids back through curation, and return the sorted locations of their source records.

    Identical content in two locations is one sample with two records.
    """
    wanted, records = set(ids), set[str]()
    # The record names to look for in each output, by the output's folder.
    names: dict[str, set[str]] = defaultdict(set)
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
            made_from = (
                [row[side] for side in PAIR] if PAIR[0] in row else [row["source"], video_of(row["source"])]
            )
            for folder in input_folders(place):
                names[folder].update(made_from)
            if home.lacks_inputs(place):
                own = made_from if PAIR[0] in row else [_name_record(row["source"])]
                records.update(home.record(place, name) for name in own)
    return sorted(records)


def _name_record(name: str) -> str:
    """Return the name of the record that a piece of a page was cut from. A clip is a record itself."""
    return name.rpartition("#piece=")[0] or name


def descend(home: LineageOutputs, records: Iterable[str], without: Collection[int] = ()) -> list[Fate]:
    """Follow source records through curation, and return their catalogue rows from every stage.

    The rows of the samples that were derived from these records are included.

    Args:
        home: the finished outputs.
        records: the records' locations, as returned by `ascend`.
        without: the ids of samples to ignore, which were at the same locations at another time.
    """
    records = list(records)
    # The record names found so far in each output, by the output's folder.
    names: dict[str, _Known] = defaultdict(dict)
    by_id: _Known = {}
    fates, plugins = [], cache(home.plugins)
    for place in home.curated:
        known: _Known = {}
        if is_first(place) or home.lacks_inputs(place):
            known = {name: frozenset({record}) for record in records for name in home.names(place, record)}
        for folder in input_folders(place):
            known |= names[folder]
        conditions: dict[str, Condition] = {"source": Called(known), **dict.fromkeys(PAIR, Among(known))}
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
    """Return the locations of the known source records that a catalogue row was built from."""
    sources = [row["source"], video_of(row["source"]), *(row[side] for side in PAIR if side in row)]
    found = [by_source.get(source) for source in sources]
    found += [by_id.get(parent) for parent in row.get(PARENTS) or ()]
    return frozenset[str]().union(*(records for records in found if records))
