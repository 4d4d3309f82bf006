"""Build interleaved documents: a clip's frames in order, each preceded by a text on what has changed.

The texts come from a vision-language model (VLM) or, for synthetic scenes, from the ground truth. Without
either, the only text is the clip's caption, which precedes the first frame.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import regex
from PIL import Image

from nextscale.infra.outputs.document import Document, Segment, TextSegment, format_id
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.infra.words import fold, words
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.common.vlm.answers import Caption, Transition
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.video.score import FAMILY
from nextscale.model.images.encoding import encode_image

_QUALITY = 95
_MIN_WORDS = 3
"""The number of different words that a text needs to say who does what, as in "The car leaves"."""

Row = dict[str, Any]


@dataclass(frozen=True)
class Still:
    """A video frame encoded as a standalone image, with its time and size."""

    time: float
    """The frame's time in seconds from the start of the video."""
    image: bytes
    """The frame as a high-quality JPEG, which loses less than the video's own compression did."""
    width: int
    height: int

    @classmethod
    def of(cls, frame: Frame) -> Still:
        """Encode a decoded frame as JPEG. Equal frames give equal bytes."""
        data = encode_image(Image.fromarray(frame.pixels_hw3), "JPEG", quality=_QUALITY, subsampling=0)
        height, width, _ = frame.pixels_hw3.shape
        return cls(frame.time, data, width, height)


def questions(clip: Row, stills: Sequence[Still]) -> list[Question[Any]]:
    """Build a clip's VLM questions: a caption for the first frame, and the change up to each later frame.

    Args:
        clip: the clip's row, with `sample_id`, `caption`, `caption_problem` and `truth`.
        stills: the clip's chosen frames.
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


def drop_useless_texts(texts: Sequence[str | None]) -> list[str | None]:
    """Replace each transition text that says nothing, or that only repeats an earlier text, with None.

    The first text is the caption of the first frame, which may be as short as it likes.
    """
    kept, earlier = list(texts[:1]), [_list_words(text) for text in texts[:1]]
    for text in texts[1:]:
        own = _list_words(text)
        is_repeated = any(f" {' '.join(own)} " in f" {' '.join(other)} " for other in earlier)
        kept.append(None if len(set(own)) < _MIN_WORDS or is_repeated else text)
        earlier.append(own)
    return kept


def _list_words(text: str | None) -> list[str]:
    """Split a text into words for comparison, without their case and punctuation."""
    found = (regex.sub(r"\p{P}", "", word) for word in words(fold(text or "")))
    return [word for word in found if word]


def interleave(
    clip: Row, stills: Sequence[Still], texts: Sequence[str | None], group: str | None = None
) -> tuple[Document, Media]:
    """Build a clip's interleaved document, in which each frame follows its text, if it has one.

    All segments have a loss, except for a first frame that no text precedes. Clips with the same `group` are
    held out together. Without a group, the clips whose names have the same video are.
    """
    segments: list[Segment] = []
    media: dict[str, bytes] = {}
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
    metadata |= {"group": group} if group else {}
    metadata |= split_metadata(clip.get(SPLIT))
    return Document(
        sample_id=clip["sample_id"], family=FAMILY, segments=tuple(segments), metadata=metadata
    ), media
