"""Read the text, images and files that a scoring plug-in receives for each record of any family.

A family's modules are imported only when its records are read, so an image worker loads no video code.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from PIL import Image

from nextscale.infra.families import SOURCE_SPECS
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.common.runtime.read_ahead import read_ahead
from nextscale.jobs.curate.behaviour import load_behaviour
from nextscale.jobs.curate.originals import UNPADDED_BOX, Row, ShardRows, match, prefetch_originals
from nextscale.jobs.curate.scores.settings import PerRecordSettings
from nextscale.jobs.ingest.sources import IMAGE_MARK, VideoRecord
from nextscale.jobs.ingest.sources.read import read_dialogues, read_texts

_ANY_SIZE = sys.maxsize
"""A pixel limit that allows any image, because the measuring stage has already applied the real limits."""

OTHER_FRAMES = 11
"""The largest number of frames of a video clip that a plug-in receives as `others`."""


@dataclass(frozen=True)
class Item:
    """One record as input to a plug-in: its row, its text, and lazy loaders of its images and files."""

    row: Row
    text: str
    images: Mapping[str, Callable[[], Any]] = field(default_factory=dict)
    """The image loaders, by the name of the plug-in's parameter.

    `image` loads the main image, and `others` loads a list of all remaining images. `extracts` loads the
    images that training sees in place of the files: a clip's frames, or an image without its padding.
    """
    files: Callable[[], Sequence[bytes | str]] = list
    """A function that returns the record's files, each as bytes or as the location of a video."""


def read_items(
    family: str, part: ShardRows, settings: PerRecordSettings, with_images: bool
) -> Iterator[Item]:
    """Yield the plug-in inputs for the records of a unit, in a fixed order.

    Without `with_images`, the source is re-read only if the rows lack the texts. Records that have changed
    or vanished since they were measured are left out.
    """
    kind = SOURCE_SPECS[family].record_kind
    if kind == "text":
        return _texts(part, settings)
    if kind == "dialogue":
        return _dialogues(part, settings)
    if (read := {"image": _images, "edit": _edits, "video": _clips}.get(kind)) is None:
        return (_item(*one) for one in load_behaviour(family).read_contents(part, settings.source))
    if not with_images:
        return (Item(row, _text_of(row)) for row in part.rows)
    return read(part, settings)


def _text_of(row: Row) -> str:
    return "\n".join(filter(None, map(row.get, ("caption", "instruction", "reasoning"))))


def _make_decoder(data: bytes) -> Callable[[], Image.Image]:
    return partial(decode, data, _ANY_SIZE)


def _item(row: Row, text: str, files: Sequence[bytes], **named: bytes) -> Item:
    """Build the `Item` for a record made of image files. The first becomes `image`, the rest `others`."""
    images: dict[str, Callable[[], Any]] = {name: _make_decoder(data) for name, data in named.items()}
    if files:
        images |= {
            "image": _make_decoder(files[0]),
            "others": lambda: [_make_decoder(one)() for one in files[1:]],
        }
    return Item(row, text, images, lambda: files)


def _images(part: ShardRows, settings: PerRecordSettings) -> Iterator[Item]:
    for row, data in prefetch_originals(part, settings.source, keep_padding=True):
        yield _image_item(row, data)


def _image_item(row: Row, data: bytes) -> Item:
    """Build the `Item` for a single image. Its file keeps any padding, so that checksums still match."""
    if (box := row.get(UNPADDED_BOX.name)) is None:
        return _item(row, _text_of(row), [data])

    def unpadded() -> Image.Image:
        return decode(data, _ANY_SIZE).crop(box)

    images: dict[str, Callable[[], Any]] = {
        "image": unpadded,
        "others": list,
        "extracts": lambda: [unpadded()],
    }
    return Item(row, _text_of(row), images, lambda: [data])


def _edits(part: ShardRows, settings: PerRecordSettings) -> Iterator[Item]:
    from nextscale.jobs.curate.edit.documents import read_again

    edits = read_again(part, settings.source, skip_changed=True)
    for row, edit in read_ahead(edits, lambda one: sum(map(len, (one[1].output or b"", *one[1].inputs)))):
        assert edit.output is not None
        yield _item(row, _text_of(row), [edit.output, *edit.inputs], before=edit.inputs[row["compared"]])


def _clips(part: ShardRows, settings: PerRecordSettings) -> Iterator[Item]:
    from nextscale.jobs.curate.video.candidates import CANDIDATES
    from nextscale.jobs.curate.video.clips import open_video
    from nextscale.jobs.curate.video.motion import STEP, find_candidates
    from nextscale.jobs.curate.video.originals import read_again
    from nextscale.jobs.curate.video.score import _middle

    def files(clip: VideoRecord) -> list[bytes | str]:
        if clip.reason is not None or clip.video is None:
            raise DecodeError(clip.reason or "no_frames", "the clip can no longer be read")
        return [clip.video]

    def middle(clip: VideoRecord) -> Image.Image:
        files(clip)
        with open_video(clip) as video:
            if frame := _middle(video, clip):
                return Image.fromarray(frame.pixels_hw3)
        raise DecodeError("no_frames", "the clip can no longer be read")

    def others(clip: VideoRecord, times: list[float] | None) -> list[Image.Image]:
        assert clip.end is not None
        files(clip)
        with open_video(clip) as video:
            if times:
                found = video.frames(clip.start, only=times)
            else:
                found = find_candidates(video.frames(clip.start, clip.end, 1 / STEP))
            return [Image.fromarray(frame.pixels_hw3) for frame in found]

    for row, clip in read_again(part, settings.source, settings.max_bytes, skip_changed=True):
        frames = partial(others, clip, row.get(CANDIDATES))
        images: dict[str, Any] = {"image": partial(middle, clip), "others": frames, "extracts": frames}
        yield Item(row, _text_of(row), images, partial(files, clip))


def _dialogues(part: ShardRows, settings: PerRecordSettings) -> Iterator[Item]:
    from nextscale.jobs.curate.understanding.check import record_id

    records = read_dialogues(settings.source, part.shard, settings.max_bytes, part.sources)
    pairs = match(
        part, records, lambda row, one: record_id(one) == row["sample_id"], "dialogue", skip_changed=True
    )
    for row, one in pairs:
        text = "\n".join(turn.text.replace(IMAGE_MARK, "").strip() for turn in one.turns)
        yield _item(row, text, one.images)


def _texts(part: ShardRows, settings: PerRecordSettings) -> Iterator[Item]:
    from nextscale.jobs.curate.text.score import is_same_text

    records = read_texts(settings.source, part.shard, settings.max_bytes, part.sources)
    for row, record in match(part, records, is_same_text, "text", skip_changed=True):
        yield Item(row, record.text or "", files=partial(list, [(record.text or "").encode()]))
