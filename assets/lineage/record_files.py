"""Find the records that a file of a source belongs to, although the records are named after another file.

An image, such as the input of an edit, is found by its checksum. A caption or another sidecar is found by the
name that it shares with its record.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import CATALOGUE, LineageOutputs, files
from nextscale.assets.lineage.match import Among, Condition, Ending, Row, Showing, matching
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.places import place_of, roots, video_of

_SIDECARS = (*CAPTIONS, "json")
_ENDINGS = [spelling for one in (*PICTURES, *VIDEOS) for spelling in (one, one.upper())]


@dataclass(frozen=True)
class FileRecords:
    """The records that a file belongs to."""

    names: dict[int, str]
    """The name of each record, by sample id."""
    image_id: int | None = None
    """The id under which the file itself is forgotten, if it is an image after which no record is named."""


def find_file_records(home: LineageOutputs, text: str) -> FileRecords:
    """Return the records of the file that a path names, either in full or below a source's folder."""
    stages = {one.measuring_stage for one in SOURCE_SPECS.values()}
    places = [place for place in home.curated if place.asset.key in stages]
    if (location := locate_file(home, text)) is None:
        return FileRecords({})
    stem, ending = split(location)
    if ending in PICTURES:
        checksum = storage.sha256(location)
        rows = list(_iter_rows(places, {"sha256": Among([checksum]), "pictures": Showing(checksum)}))
        is_named = any(home.record(place, row["source"]) == location for place, row in rows)
        return FileRecords(_name_records(rows), None if is_named else int(checksum[:16], 16))
    if ending not in _SIDECARS:
        return FileRecords({})
    # The instruction of an edit may lie beside its input, or in a folder of its own.
    name = posixpath.basename(stem)
    rows = list(_iter_rows(places, {"source": Ending([name, *(f"{name}.{one}" for one in _ENDINGS)])}))
    located = [(video_of(home.record(place, row["source"])), (place, row)) for place, row in rows]
    beside = [hit for record, hit in located if stem in (record, split(record)[0])]
    nearby = {record for record, hit in located if SOURCE_SPECS[hit[0].asset.family].record_kind == "edit"}
    return FileRecords(_name_records(beside or [hit for one, hit in located if nearby == {one}]))


def locate_file(home: LineageOutputs, text: str) -> str | None:
    """Return the location of the only existing file in a source that a path stands for, or None."""
    if ".." in text.split("/") and not storage.is_absolute(text):
        text = storage.absolute(text)
    folders = tuple(f"{root.folder}/" for source in home.sources.values() for root in roots(source))
    below = [] if storage.is_absolute(text) else [place_of(source, text) for source in home.sources.values()]
    for candidates in ([storage.absolute(text)], below):
        inside = {one for one in candidates if one.startswith(folders) and ".." not in one.split("/")}
        if len(found := [one for one in inside if storage.exists(one)]) == 1:
            return found[0]
    return None


def _iter_rows(places: list[Place], conditions: dict[str, Condition]) -> Iterator[tuple[Place, Row]]:
    for place in places:
        for path in files(place, CATALOGUE):
            uri = storage.join(place.folder, path)
            yield from ((place, row) for row in matching(uri, conditions, ["sample_id", "source"]))


def _name_records(rows: list[tuple[Place, Row]]) -> dict[int, str]:
    return {row["sample_id"]: row["source"] for _, row in rows}
