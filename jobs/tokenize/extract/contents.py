"""List the images and the text of a document, by which packing keeps its copies on one side of the split."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

from nextscale.infra.families import SPECS
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment

_MIN_PAGE_CHARACTERS = 200
"""The length from which the text of an interleaved document identifies it. Captions are shared by many."""


def list_contents(document: Document, signatures: Sequence[bytes | None]) -> list[dict[str, Any]]:
    """Return a document's value of the column `contents`, given the signatures of its images in order."""
    images = [one for one in document.segments if isinstance(one, ImageSegment)]
    contents: list[dict[str, Any]] = [
        {"key": int(image.sha256[:16], 16), "is_target": image.loss or image is images[-1], "signature": one}
        for image, one in zip(images, signatures, strict=False)
    ]
    if not images or SPECS[document.family].target == "interleaved":
        texts = (one.text for one in document.segments if isinstance(one, TextSegment))
        text = " ".join(" ".join(texts).casefold().split())
        if not images or len(text) >= _MIN_PAGE_CHARACTERS:
            key = int.from_bytes(hashlib.sha256(text.encode(errors="surrogatepass")).digest()[:8])
            contents.append({"key": key, "is_target": True, "signature": None})
    return contents
