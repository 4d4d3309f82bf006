"""The result of making a synthetic edit, and the error that explains why an edit cannot be made."""

from __future__ import annotations

from dataclasses import dataclass

from PIL import Image

from nextscale.model.images.encoding import encode_image

_QUALITY = 95


@dataclass(frozen=True)
class Made:
    """A finished synthetic edit: the encoded images before and after, and the instruction."""

    before: bytes
    after: bytes
    instruction: str
    parents: tuple[int, ...]
    """The sample ids of the curated images that the edit is made from."""
    truth: str | None = None


class CannotEditError(Exception):
    """The error for an edit task that is impossible on an image, with a catalogue `reason` and a `detail`."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


def encode(image: Image.Image, suffix: str = "png") -> bytes:
    """Encode a new image with little or no loss.

    The format is PNG, or JPEG at quality 95 without chroma subsampling (4:4:4) if the original's `suffix` is
    a lossy format.
    """
    if suffix in ("jpg", "webp", "heic"):
        return encode_image(image, "JPEG", quality=_QUALITY, subsampling=0)
    return encode_image(image, "PNG", compress_level=6)
