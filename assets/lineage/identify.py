"""This module resolves an id that a user typed to a sample, a source record or a pack."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from unicodedata import is_normalized, normalize

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.embedded_images import find_embedded_images
from nextscale.assets.lineage.home import LineageOutputs, catalogue_rows, is_first
from nextscale.assets.lineage.match import Called, Condition, Ending, Row, Within
from nextscale.assets.lineage.record_files import find_file_records
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.forgotten import list_files
from nextscale.jobs.ingest.sources.places import video_of

DIGITS = 16
LEAST_DIGITS = 6
_SHOWN = 3

ID = re.compile(rf"[0-9a-fA-F]{{{LEAST_DIGITS},{DIGITS}}}")
"""The pattern for a sample id in hex, or for a prefix of it with at least `LEAST_DIGITS` digits."""

Hit = tuple[Place, Row, Sequence[str]]
"""A search result: a stage's output, a row of its catalogue, and the user's texts that match the row."""

FORMS = (
    f"A sample id has {DIGITS} hex digits, and the first {LEAST_DIGITS} are enough; a record is a file's "
    "path or name, with #<member> if the file holds several; a pack is packs/<stage>#<number>, a checkpoint "
    "training/<stage>"
)


def as_pack(text: str) -> tuple[str, int] | None:
    """Parse `packs/<stage>#<number>` into the asset key and the pack number, or return None for other ids.

    Only the form of the text is checked, and not whether the pack exists.

    Raises:
        UserError: the text is empty, or starts with `packs/` but has no number.
    """
    if not text:
        raise UserError("an id is empty", "ID", FORMS)
    if found := re.fullmatch(r"(packs/[^#]+)#(\d{1,10})", text):
        return found[1], int(found[2])
    if text.startswith("packs/"):
        raise UserError("no pack number", text, f"Add one: {text.partition('#')[0]}#0")
    return None


def find_samples(home: LineageOutputs, texts: Iterable[str]) -> dict[str, set[int]]:
    """Return the sample ids that match each text. A text without a match gets an empty set.

    A text is tried as a sample id or its prefix, and then as a record's location or name. Last, it is tried
    as an image inside records or as another file of records, and matches all records that have the file.

    Raises:
        UserError: a text is ambiguous.
    """
    found = _find(home, texts)
    # macOS stores an accented letter as two characters, while keyboards type one, so try the other form too.
    others = {text: normalize("NFC" if is_normalized("NFD", text) else "NFD", text) for text in found}
    if left := [text for text, ids in found.items() if not ids and others[text] != text]:
        again = _find(home, [others[text] for text in left])
        found |= {text: again[others[text]] for text in left}
    return found


def _find(home: LineageOutputs, texts: Iterable[str]) -> dict[str, set[int]]:
    """Return the sample ids that match each text, without trying other Unicode normal forms."""
    wanted = list(dict.fromkeys(texts))
    found = _find_by_id_prefix(home, [text for text in wanted if ID.fullmatch(text)])
    for look in (_find_by_location, _find_by_name, _find_by_name_suffix):
        if left := [text for text in wanted if not found.get(text)]:
            found |= _samples(home, left, look(home, left))
    for text, images in find_embedded_images(home, [text for text in wanted if not found[text]]).items():
        _refuse_ambiguous(text, sorted({one.location for one in images}), "images have this name")
        found[text] = {one.record_id for one in images} or set(find_file_records(home, text).names)
    return {text: found[text] for text in wanted}


def require_found(home: LineageOutputs, found: Mapping[str, Collection[int]]) -> None:
    """Raise an error if any of the user's texts matched no sample.

    Raises:
        UserError: a text has no match. The message lists the searched catalogues and the valid forms of ids.
    """
    unknown = [text for text, ids in found.items() if not ids]
    if unknown:
        keys = dict.fromkeys(place.asset.key for place in home.curated)
        searched = f"Searched the catalogues of {', '.join(keys)}" if keys else "Nothing is curated here yet"
        raise UserError("no such sample or record", ", ".join(unknown), f"{searched}. {FORMS}")


def _find_by_id_prefix(home: LineageOutputs, texts: Sequence[str]) -> dict[str, set[int]]:
    """Return the sample id that starts with each text, as a set. An ambiguous prefix raises `UserError`."""
    within = Within(_range(text) for text in texts)
    stages = home.curated if texts else []
    ids = {row["sample_id"] for stage in stages for row in _rows(stage, "sample_id", within)}
    found = {text: {id_ for id_ in ids if format_id(id_).startswith(text.lower())} for text in texts}
    for text, several in found.items():
        _refuse_ambiguous(text, sorted(map(format_id, several)), "sample ids have this prefix")
    return found


def _range(text: str) -> tuple[int, int]:
    rest = 4 * (DIGITS - len(text))
    low = int(text, 16) << rest
    return low, low + (1 << rest) - 1


def _find_by_location(home: LineageOutputs, texts: Sequence[str]) -> Iterator[Hit]:
    """Yield the catalogue rows of the records whose local path or URI is one of the texts."""
    places = {text: storage.absolute(text) for text in texts}
    for stage in home.curated:
        meant: dict[str, list[str]] = defaultdict(list)
        for text, place in places.items():
            for name in home.names(stage, place):
                meant[name].append(text)
        for row in _rows(stage, "source", Called(meant)):
            yield stage, row, [text for name in video_names(row["source"]) for text in meant[name]]


def _find_by_name(home: LineageOutputs, texts: Sequence[str]) -> Iterator[Hit]:
    """Yield the catalogue rows of the records whose name is exactly one of the texts."""
    for stage in home.curated:
        for row in _rows(stage, "source", Called(texts)):
            yield stage, row, [text for text in texts if text in video_names(row["source"])]


def _find_by_name_suffix(home: LineageOutputs, texts: Sequence[str]) -> Iterator[Hit]:
    """Yield the catalogue rows of the records whose file name or member name is one of the texts."""
    for stage in (one for one in home.curated if is_first(one) or home.lacks_inputs(one)):
        for row in _rows(stage, "source", Ending(texts)):
            names = video_names(row["source"])
            yield (
                stage,
                row,
                [text for text in texts if any(n.endswith((f"/{text}", f"#{text}")) for n in names)],
            )


def video_names(record: str) -> set[str]:
    """Return a set with a record's name and, if the record is a clip, the name of its video."""
    return {record, video_of(record)}


def _samples(home: LineageOutputs, texts: Sequence[str], hits: Iterable[Hit]) -> dict[str, set[int]]:
    """Collect the sample ids of the matching rows for each text.

    A text's rows must all come from one record, or from one video. A record whose source has moved has
    several locations with the same content.

    Raises:
        UserError: a text refers to several records.
    """
    found: dict[str, set[int]] = {text: set() for text in texts}
    contents = {text: defaultdict[str, set[object]](set) for text in texts}
    for stage, row, meant in hits:
        for text in meant:
            found[text].add(row["sample_id"])
            if is_first(stage):
                location = video_of(home.record(stage, row["source"]))
                contents[text][location] |= {(video_of(row["source"]), one) for one in _identify_content(row)}
    for text, several in contents.items():
        if several and not set.intersection(*several.values()):
            _refuse_ambiguous(text, sorted(several), "records have this name")
    return found


def _identify_content(row: Row) -> list[object]:
    """Return a row's sample id, and the checksums of its files, which survive a change of its texts."""
    checksums = tuple(one["sha256"] for one in list_files(row) if one["sha256"])
    return [row["sample_id"], *([checksums] if checksums else [])]


def _rows(stage: Place, column: str, condition: Condition) -> Iterator[Row]:
    return catalogue_rows(stage, {column: condition}, ["sample_id", "source", "stage", "sha256", "pictures"])


def _refuse_ambiguous(text: str, found: list[str], what: str) -> None:
    if len(found) > 1:
        shown = ", ".join(found[:_SHOWN]) + (", ..." if len(found) > _SHOWN else "")
        raise UserError(f"{len(found)} {what}: {shown}", text, "Give a longer id or path")
