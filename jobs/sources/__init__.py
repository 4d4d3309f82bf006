"""Where raw data comes from: every source is a stream of records, including bad ones.

Importing this package loads no torch, ray or cv2, because discovery runs inside Dagster's sensor.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from nextscale.infra.families import SOURCE_SPECS, RecordKind
from nextscale.infra.text import decode_text

MAX_CAPTION_BYTES = 1 << 20
"""Larger caption files are not read."""

UNREADABLE = "unreadable_metadata"
"""The key in the metadata of a record whose `.json` cannot be read; its value says why."""


@dataclass(frozen=True)
class Record:
    """One picture with a caption, or the reason why it cannot be read.

    `source` is the record's unique name (see `places`); readers give its location instead. A record that the
    source cannot provide has a `reason` and no image. `caption_problem` is the reason why an existing caption
    cannot be used. Without a `reason`, a `detail` marks pictures that have one caption between them.
    """

    source: str
    image: bytes | None = None
    caption: str | None = None
    caption_problem: str | None = None
    truth: str | None = None
    group: str | None = None
    """Where the picture appeared together with others: a page, an album, a folder."""
    reason: str | None = None
    detail: str | None = None
    metadata: str | None = None
    """Everything else the source says about the picture, such as scores and its licence, as a JSON object."""


@dataclass(frozen=True)
class EditRecord:
    """Pictures before and after an edit, and the instruction. See `Record` for source, reason and detail."""

    source: str
    inputs: tuple[bytes, ...] = ()
    output: bytes | None = None
    instruction: str | None = None
    subset: str = ""
    """Part of the source that is judged as a whole."""
    task: str | None = None
    """Kind of edit, if the source states it."""
    truth: str | None = None
    reason: str | None = None
    detail: str | None = None


Role = Literal["system", "user", "assistant"]


@dataclass(frozen=True)
class Turn:
    """One turn of a dialogue; `<image>` marks the position of a picture."""

    role: Role
    text: str


@dataclass(frozen=True)
class DialogueRecord:
    """A dialogue, with or without pictures. See `Record` for source, reason and detail."""

    source: str
    images: tuple[bytes, ...] = ()
    turns: tuple[Turn, ...] = ()
    subset: str = ""
    reason: str | None = None
    detail: str | None = None


@dataclass(frozen=True)
class VideoRecord:
    """A video, or a clip of one: the stretch from `start` to `end`. See `Record` for the other fields."""

    source: str
    video: bytes | str | None = None
    """Its bytes, or where its file is: videos can be larger than memory."""
    url: str | None = None
    """Where to fetch the video, if the source does not have it."""
    start: float = 0.0
    """In seconds."""
    end: float | None = None
    caption: str | None = None
    caption_problem: str | None = None
    truth: str | None = None
    group: str | None = None
    reason: str | None = None
    detail: str | None = None
    metadata: str | None = None


@dataclass(frozen=True)
class TextRecord:
    """One text. See `Record` for source, reason and detail."""

    source: str
    text: str | None = None
    subset: str = ""
    reason: str | None = None
    detail: str | None = None


@dataclass(frozen=True)
class ChatRecord(TextRecord):
    """A text that is a dialogue. `text` has all its turns, without their roles."""

    turns: tuple[Turn, ...] = ()


AnyRecord = Record | EditRecord | DialogueRecord | VideoRecord | TextRecord

_TYPES_BY_KIND: dict[RecordKind, type[AnyRecord]] = {
    "image": Record,
    "edit": EditRecord,
    "dialogue": DialogueRecord,
    "video": VideoRecord,
    "text": TextRecord,
}
RECORD_TYPES = {family: _TYPES_BY_KIND[source.record_kind] for family, source in SOURCE_SPECS.items()}
"""The type of the records of each family's source."""


def caption_text(data: bytes) -> tuple[str | None, str | None]:
    """Decode caption bytes with `decode_text`, to (text, problem), of which exactly one is set."""
    if len(data) > MAX_CAPTION_BYTES:
        return None, "caption_long"
    try:
        return decode_text(data), None
    except UnicodeDecodeError:
        return None, "caption_not_utf8"


def json_caption(value: object) -> tuple[str | None, str | None]:
    """A JSON caption as (text, problem), both None if it is null; of a list, the first caption counts."""
    if isinstance(value, list):
        value = next((one for one in value if one is not None), None)
    if value is None:
        return None, None
    return caption_text(str(value).encode()) if is_text(value) else (None, "caption_invalid")


def is_text(value: object) -> bool:
    """Whether a value is a string without lone surrogates, which JSON can encode."""
    return isinstance(value, str) and value.encode("utf-8", "replace").decode() == value
