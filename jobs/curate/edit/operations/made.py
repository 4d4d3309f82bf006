"""The result of making an edit, or why it cannot be made."""

from __future__ import annotations

from dataclasses import dataclass

from PIL import Image

from nextscale.jobs.media.encoding import encoded

_QUALITY = 95


@dataclass(frozen=True)
class Made:
    """An edit as encoded pictures, before and after."""

    before: bytes
    after: bytes
    instruction: str
    parents: tuple[int, ...]
    """Sample ids of the curated pictures that it is made from."""
    truth: str | None = None


class CannotEditError(Exception):
    """This picture allows no edit of this task: `reason` for the catalogue, `detail` for people."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


def encode(image: Image.Image, suffix: str = "png") -> bytes:
    """Encode a new picture with little or no loss: as PNG, or as JPEG of quality 95 with full colour
    resolution (4:4:4) if `suffix` says that the original was compressed with loss."""
    if suffix in ("jpg", "webp", "heic"):
        return encoded(image, "JPEG", quality=_QUALITY, subsampling=0)
    return encoded(image, "PNG", compress_level=6)
