"""A source: dots that are drawn here. Yours might read a database."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

from PIL import Image, ImageDraw

from my_plugins.colors import COLORS


def dots(count: int = 48, shard: int = 0, shards: int = 1) -> Iterator[dict[str, Any]]:
    """Images of coloured dots with captions. Each shard yields its own share of them."""
    for number in range(shard, count, shards):
        rng, color = random.Random(number), list(COLORS)[number % len(COLORS)]
        image = Image.new("RGB", (96, 96), "white")
        for _ in range(40):
            x, y, size = rng.randrange(-8, 96), rng.randrange(-8, 96), rng.randrange(8, 24)
            ImageDraw.Draw(image).ellipse((x, y, x + size, y + size), COLORS[color], "black")
        yield {"name": f"dots/{number:04d}", "image": image, "caption": f"{color} dots"}
