"""This package lists raw datasets and reads them as streams of records. This file defines the record types.

Read `read.py` first, through which all other code gets its records. It chooses the *reader* module for each
kind of source in `settings.py`, which gives *drafts* (`drafts.py`). `record_table.py` stores these, and
`media.py` loads their images and videos. `jobs/discovery/` lists the sources of a recipe. The
subpackages are these:

- `readers`, `mapped` and `published` read general formats, tables of any schema, and single datasets.
- `pages` reads web pages, from Markdown and HTML files or from published tables.
- `selection` chooses files and rows, and finds a dataset's splits.
- `listings` records the listed files, and `survey` accounts for all files and suggests settings.
- `layouts` parses folders and archives.
- `table_reader.py` reads the rows of every table, on the parsers in `tabular` and `text_files`.

The terms are these:

- A *source* is a raw dataset. A *mix* combines several sources, which are its *parts*.
- A *family* is a task type, such as `t2i` or `edit`, and has one source.
- A *record* is one raw sample. An unusable sample is also a record, with a `reason`.
- A *shard* is a group of records that one worker reads. A *drop* is a group of shards, and is a partition in
  Dagster.
- A *listing* is the stored list of a drop's shards and files. *Discovery* writes the listings.
- A *list* is a file of the dataset that refers to images, such as `metadata.csv`.
- A record's *location* (`place`) is its absolute URI, and its *name* is relative to the source. See
  `places.py`.

Importing this package loads no torch, ray or cv2, because discovery runs inside Dagster's sensor.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Self

from nextscale.infra.families import SOURCE_SPECS, RecordKind
from nextscale.infra.files.text import decode_text
from nextscale.infra.outputs.catalogue import UNREADABLE_METADATA
from nextscale.infra.outputs.document import TextSegment

MAX_CAPTION_BYTES = 1 << 20
"""The maximum size of a caption file in bytes. Larger files are not read."""

UNREADABLE = UNREADABLE_METADATA

STATED_SUBJECT = "stated_subject"
"""The key in a record's `truth` that names the subject which, according to the source, its group shows."""

IMAGE_MARK = "<image>"
"""The placeholder for an image in the text of a dialogue's turn."""


@dataclass(frozen=True, kw_only=True)
class Selectable:
    """The fields by which a source selects a record of any type; see `selection`."""

    split: str | None = None
    """The use of the record's split in its dataset, if that has an effect; see `infra.outputs.splits`."""
    cells: Mapping[str, Any] | None = field(default=None, compare=False, repr=False)
    """The columns of the record's row, which a reader passes on to the selection. Later stages get None."""

    def with_fields(self, **changes: Any) -> Self:
        """Return a copy with some fields changed.

        Each record is copied several times while it is read, and `dataclasses.replace` is five times slower.
        """
        copy = object.__new__(type(self))
        vars(copy).update(vars(self), **changes)
        assert len(vars(copy)) == len(vars(self)), f"an unknown field among {list(changes)}"
        return copy


@dataclass(frozen=True)
class Record(Selectable):
    """A raw image with its caption, or the reason why the image cannot be read.

    `source` is the record's unique name (see `places`). Reader modules put the record's location there
    instead. A record that the source cannot provide has a `reason` and no image. `caption_problem` is the
    reason why an existing caption cannot be used. In a record without a `reason`, `detail` marks images that
    share one caption.
    """

    source: str
    image: bytes | None = None
    caption: str | None = None
    caption_problem: str | None = None
    truth: str | None = None
    group: str | None = None
    """The page, album or folder in which the image appeared together with other images."""
    reason: str | None = None
    detail: str | None = None
    metadata: str | None = None
    """The source's other data about the image, such as scores and its licence, as a JSON object."""


@dataclass(frozen=True)
class EditRecord(Selectable):
    """A raw image editing sample: the input images, the output image and the instruction.

    See `Record` for `source`, `reason` and `detail`.
    """

    source: str
    inputs: tuple[bytes, ...] = ()
    output: bytes | None = None
    instruction: str | None = None
    subset: str = ""
    """The name of the dataset's subset that the edit belongs to. Curation judges each subset as a whole."""
    task: str | None = None
    """The type of edit, such as `add` or `remove`, if the source states it."""
    truth: str | None = None
    reason: str | None = None
    detail: str | None = None
    group: str | None = None
    """A name that edits share if they must be held out together, such as successive edits of one image."""


Role = Literal["system", "user", "assistant"]


@dataclass(frozen=True)
class Turn:
    """One turn of a dialogue. In its text, `<image>` marks the position of an image."""

    role: Role
    text: str
    is_masked: bool = False
    """Whether the turn is an answer that is read but not learnt."""

    def to_segment(self) -> TextSegment:
        """Return the turn as one text of a document."""
        is_learnt = self.role == "assistant" and not self.is_masked
        return TextSegment(text=self.text, loss=is_learnt, is_masked_answer=self.is_masked)

    @property
    def speaker(self) -> str:
        """The turn's role in the id of its dialogue, where a masked answer differs from a learnt one."""
        return "masked" if self.is_masked else self.role


@dataclass(frozen=True)
class DialogueRecord(Selectable):
    """A raw dialogue, with or without images. See `Record` for `source`, `reason` and `detail`."""

    source: str
    images: tuple[bytes, ...] = ()
    turns: tuple[Turn, ...] = ()
    subset: str = ""
    reason: str | None = None
    detail: str | None = None


@dataclass(frozen=True)
class VideoRecord(Selectable):
    """A raw video, or the clip of a video from `start` to `end`. See `Record` for the shared fields."""

    source: str
    video: bytes | str | None = None
    """The video's bytes, or the location of its file, because videos can be larger than memory."""
    url: str | None = None
    """The URL to download the video from, if the source does not contain the video."""
    start: float = 0.0
    """The start time of the clip within the video, in seconds."""
    end: float | None = None
    caption: str | None = None
    caption_problem: str | None = None
    truth: str | None = None
    group: str | None = None
    reason: str | None = None
    detail: str | None = None
    metadata: str | None = None


@dataclass(frozen=True)
class Span:
    """A stretch of a video with its own caption and metadata. See `VideoRecord` for the fields."""

    start: float
    end: float | None
    caption: str | None = None
    caption_problem: str | None = None
    metadata: str | None = None


@dataclass(frozen=True)
class SpannedVideo(VideoRecord):
    """A raw video of which only some spans are used."""

    spans: tuple[Span, ...] = ()

    def split_spans(self) -> list[VideoRecord]:
        """Return a plain video record for each span. All of them have the video's name."""
        shared = {name: value for name, value in vars(self).items() if name != "spans"}
        return [VideoRecord(**shared | vars(span)) for span in self.spans]


@dataclass(frozen=True)
class TextRecord(Selectable):
    """A raw text-only sample. See `Record` for `source`, `reason` and `detail`."""

    source: str
    text: str | None = None
    subset: str = ""
    reason: str | None = None
    detail: str | None = None


@dataclass(frozen=True)
class ChatRecord(TextRecord):
    """A raw text-only dialogue. `text` contains the text of all turns, without their roles."""

    turns: tuple[Turn, ...] = ()


@dataclass(frozen=True)
class ImageSlot:
    """The position of an image in a web page."""

    offset: int
    """The number of characters of the page's text that precede the image."""
    name: str
    """The image's path or URL."""
    problem: str | None = None
    """The reason why the image is not loaded, such as `no_file`."""
    shown_side: int | None = None
    """The longest side, in pixels, that the page states for displaying the image."""
    figure: tuple[int, int] | None = None
    """The start and end of the text that the page's structure ties to the image, in characters."""


@dataclass(frozen=True)
class PageRecord(Selectable):
    """A raw web page: a text with images at positions in it. See `Record` for the shared fields."""

    source: str
    text: str | None = None
    images: tuple[bytes, ...] = ()
    """The image of each slot that has no problem."""
    slots: tuple[ImageSlot, ...] = ()
    navigation_characters: int = 0
    """The length of the menus, footers and hidden text that were left out of `text`."""
    reason: str | None = None
    detail: str | None = None
    metadata: str | None = None
    dropped_markup: tuple[str, ...] = ()
    """The name of each template tag, directive or comment that gave neither text nor an image."""


AnyRecord = Record | EditRecord | DialogueRecord | VideoRecord | TextRecord | PageRecord

_TYPES_BY_KIND: dict[RecordKind, type[AnyRecord]] = {
    "image": Record,
    "edit": EditRecord,
    "dialogue": DialogueRecord,
    "video": VideoRecord,
    "text": TextRecord,
    "page": PageRecord,
}
RECORD_TYPES = {family: _TYPES_BY_KIND[source.record_kind] for family, source in SOURCE_SPECS.items()}
"""The record class that each family's source yields, keyed by family."""


def describe_text(record: AnyRecord) -> str | None:
    """Return a record's caption, instruction, dialogue or text as one string, or None if it has none."""
    match record:
        case EditRecord():
            return record.instruction
        case DialogueRecord():
            return " ".join(f"{turn.role}: {turn.text}" for turn in record.turns) or None
        case Record() | VideoRecord():
            return record.caption
    return record.text


def list_images(record: AnyRecord) -> tuple[bytes, ...]:
    """Return a record's image files. A new kind of record provides them as `images`."""
    match record:
        case Record():
            return (record.image or b"",)
        case EditRecord():
            return (*record.inputs, record.output or b"")
        case TextRecord() | VideoRecord():
            return ()
    return record.images


def caption_text(data: bytes) -> tuple[str | None, str | None]:
    """Decode caption bytes, and return `(text, None)`, or `(None, problem)` if they are unusable."""
    if len(data) > MAX_CAPTION_BYTES:
        return None, "caption_long"
    try:
        return decode_text(data), None
    except UnicodeDecodeError:
        return None, "caption_not_utf8"


def json_caption(value: object) -> tuple[str | None, str | None]:
    """Convert a JSON value to a caption, and return `(text, problem)`.

    Both are None if the value is null. If the value is a list, its first caption is used.
    """
    if isinstance(value, list):
        value = next((one for one in value if one is not None), None)
    if value is None:
        return None, None
    return caption_text(str(value).encode()) if is_text(value) else (None, "caption_invalid")


def is_text(value: object) -> bool:
    """Return whether a value is a string that UTF-8 can encode. JSON strings may hold lone surrogates."""
    return isinstance(value, str) and value.encode("utf-8", "replace").decode() == value


def canonical(values: Mapping[str, Any]) -> str | None:
    """Serialise a mapping as compact JSON with sorted keys. Return None if the mapping is empty."""
    if not values:
        return None
    return json.dumps(values, ensure_ascii=False, sort_keys=True, separators=(",", ":"), allow_nan=False)


def has_content(record: AnyRecord) -> bool:
    """Return whether a record holds any image, video or text."""
    return any(getattr(record, name) for name in empty_content(record))


def empty_content(record: Selectable) -> dict[str, Any]:
    """Return the changes that remove a record's images, video and text, as for any record with a reason."""
    fields = dict.fromkeys(("image", "output", "video", "url", "text")) | dict.fromkeys(
        ("inputs", "images", "turns", "spans", "slots"), ()
    )
    return {name: empty for name, empty in fields.items() if hasattr(record, name)}
