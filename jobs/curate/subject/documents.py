"""Build the documents of confirmed subject pairs: a reference image, an instruction and a target image."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, Literal

from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.infra.words import normalise
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.documents import drawing_document

Row = dict[str, Any]

FAMILY: Final = "subject"

SIDES = ("reference", "target")
"""The roles of the two images in a pair: the reference is shown, and the target is generated."""

Likeness = Literal["same", "alike", "style"]
"""The relation between two images: the same subject, subjects of the same kind, or the same style."""

_CAPTIONED: dict[Likeness, tuple[str, ...]] = {
    "same": (
        "Show the same {subject} again: {caption}",
        "Draw this with the {subject} from the picture: {caption}",
        "{caption} Use the {subject} of the picture above.",
    ),
    "alike": (
        "Show another {subject}, like the one in the picture: {caption}",
        "{caption} Take the {subject} of the picture above as an example.",
    ),
    "style": ("In the same style ({subject}): {caption}", "{caption} Keep the style: {subject}."),
}
_BARE: dict[Likeness, tuple[str, ...]] = {
    "same": ("Show the same {subject} in another picture.", "Draw another picture of this {subject}."),
    "alike": ("Show another {subject}, like the one in the picture.",),
    "style": ("Draw another picture in the same style: {subject}.",),
}

_ARTICLE = re.compile(r"^(?:an?|the)\s+", re.IGNORECASE)


def pair_document(
    pair: Row, pictures: Mapping[str, Row], images: Mapping[str, bytes]
) -> tuple[Document, Media]:
    """Build the document (reference, instruction, target) of a confirmed pair from the original image bytes.

    Args:
        pair: the pair's row, with `sample_id`, `source`, `group`, `reference`, `target`, `subject`,
            `subject_type` and `instruction`.
        pictures: the catalogue rows of both images, by name.
        images: the bytes of both images, by name.
    """
    sources = [pair[side] for side in SIDES]
    shown = [pictures[source] for source in sources]
    metadata = {name: pair[name] for name in ("source", "subject", "subject_type", "group")}
    metadata["parents"] = [format_id(picture["sample_id"]) for picture in shown]
    metadata |= split_metadata(*(picture.get(SPLIT) for picture in shown))
    originals = [images[source] for source in sources]
    return drawing_document(pair["sample_id"], FAMILY, shown, originals, pair["instruction"], metadata)


def instruction(subject: str, likeness: Likeness, caption: str | None, lot: int) -> str:
    """Write the instruction that requests the target image, from the subject and the target's caption.

    Args:
        subject: the subject's name in a few words, with or without an article.
        likeness: the relation between the two images.
        caption: the target's caption, if it has one.
        lot: a number that selects the wording.
    """
    text = normalise(caption or "")
    choices = (_CAPTIONED if text else _BARE)[likeness]
    if text and text[-1] not in ".!?":
        text += "."
    name = _ARTICLE.sub("", normalise(subject), count=1)
    return choices[lot % len(choices)].format(subject=name, caption=text)
