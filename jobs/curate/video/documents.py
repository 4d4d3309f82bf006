"""Interleaved documents: frames of a clip in order, each with the text of what happened since the one before.

The texts come from a model, or, for drawn scenes, from their truth. Otherwise, a clip's caption stands first.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from PIL import Image

from nextscale.infra.document import Document, Segment, TextSegment, format_id
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.video.score import FAMILY
from nextscale.jobs.formats.curated_tars import Media
from nextscale.jobs.media.encoding import encoded
from nextscale.jobs.media.videos import Frame
from nextscale.jobs.vlm.answers import Caption, Transition
from nextscale.jobs.vlm.question import Question

_QUALITY = 95

Row = dict[str, Any]


@dataclass(frozen=True)
class Still:
    """A frame as a picture of its own."""

    time: float
    """Seconds from the start of the video."""
    image: bytes
    """JPEG with little loss, as the video was compressed with more."""
    width: int
    height: int

    @classmethod
    def of(cls, frame: Frame) -> Still:
        """Encode a frame; equal frames give equal bytes."""
        data = encoded(Image.fromarray(frame.pixels_hw3), "JPEG", quality=_QUALITY, subsampling=0)
        height, width, _ = frame.pixels_hw3.shape
        return cls(frame.time, data, width, height)


def questions(clip: Row, stills: Sequence[Still]) -> list[Question[Any]]:
    """What the first frame shows, and what changes from each frame to the next.

    Args:
        clip: with `sample_id`, `caption`, `caption_problem` and `truth`.
        stills: its frames.
    """
    key, pixels = format_id(clip["sample_id"]), stills[0].width * stills[0].height
    text, _, _ = judge_caption(clip["caption"], clip["caption_problem"], Captions())
    truth = json.loads(clip["truth"]) if clip["truth"] else None
    own: Sequence[str | None] = oracle().story(truth, [still.time for still in stills]) if truth else [text]
    first = Caption(caption=own[0]) if own[0] else None
    values = {"caption": text or ""}
    asked: list[Question[Any]] = [
        Question(f"{key}.0", "caption", Caption, (stills[0].image,), values, first, pixels)
    ]
    for number in range(1, len(stills)):
        before, after = stills[number - 1 : number + 1]
        answer = Transition(text=str(own[number])) if truth else None
        values = {"seconds": f"{after.time - before.time:.1f}"}
        images = (before.image, after.image)
        asked.append(Question(f"{key}.{number}", "transition", Transition, images, values, answer, pixels))
    return asked


def interleave(clip: Row, stills: Sequence[Still], texts: Sequence[str | None]) -> tuple[Document, Media]:
    """The document of a clip: the text that belongs to each frame, if there is one, and the frame.

    Everything is learnt but a first frame that no text announces.
    """
    segments: list[Segment] = []
    media: Media = {}
    for number, (still, text) in enumerate(zip(stills, texts, strict=True)):
        if text:
            segments.append(TextSegment(text=text))
        known: Mapping[str, Any] = {
            "format": "jpg",
            "width": still.width,
            "height": still.height,
            "sha256": hashlib.sha256(still.image).hexdigest(),
        }
        picture = picture_segment(clip["sample_id"], number, known, loss=bool(segments))
        segments.append(picture)
        media[picture.member] = still.image
    metadata = {"source": clip["source"], "seconds": [still.time for still in stills]}
    return Document(
        sample_id=clip["sample_id"], family=FAMILY, segments=tuple(segments), metadata=metadata
    ), media
