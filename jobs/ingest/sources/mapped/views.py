"""Separate the views of an image that holds several of them side by side, as in Subjects200K."""

from __future__ import annotations

from functools import lru_cache

from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.model.images.encoding import encode_image


@lru_cache(maxsize=1)
def split_views(data: bytes, views: int, margin: int) -> tuple[bytes, ...]:
    """Cut an image into `views` parts of equal width, and return them as PNG files from left to right.

    `margin` pixels are removed from each side of each part. The last result is cached, because every view is
    a record of its own.

    Raises:
        DecodeError: the image cannot be decoded, or the margins leave nothing of it.
    """
    image = decode(data)
    width = image.width // views
    if min(width, image.height) <= 2 * margin:
        raise DecodeError("small", f"{image.width}x{image.height} pixels cannot hold {views} views")
    boxes = (
        (n * width + margin, margin, (n + 1) * width - margin, image.height - margin) for n in range(views)
    )
    return tuple(encode_image(image.crop(box), "PNG", compress_level=1) for box in boxes)
