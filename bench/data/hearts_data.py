"""Write twenty captioned images of hearts, a shape that the shipped models have never seen.

    python -m bench.data.hearts_data ./hearts

The tutorials and `finetune.py` train on them. The same seed gives the same files.
"""

from __future__ import annotations

import argparse
import math
import random
from itertools import product
from pathlib import Path

from PIL import Image, ImageDraw

from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS

IMAGES = 20
LOOKS = list(product(COLORS, BACKGROUNDS))


def main() -> None:
    """Write the heart images to the folder named on the command line."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    print(f"{options.folder}: {len(write_hearts(options.folder, options.seed))} images with captions")


def caption(number: int, colour: str, background: str) -> str:
    """Return the caption for a heart image, in one of several wordings that `number` selects."""
    full = f"a {colour} heart on a {background} background"
    return (full, f"a {colour} heart", full, f"a photo of a {colour} heart", "a heart")[number % 5]


def write_hearts(folder: Path, seed: int = 0) -> list[Image.Image]:
    """Write captioned images of hearts in different colours, sizes and positions, and return the images."""
    folder.mkdir(parents=True, exist_ok=True)
    rng, found = random.Random(seed), []
    for number, (colour, background) in enumerate(rng.sample(LOOKS, IMAGES)):
        x, y, scale = rng.uniform(245, 267), rng.uniform(230, 250), rng.uniform(8, 10)
        turns = [2 * math.pi * n / 200 for n in range(200)]
        heights = [
            13 * math.cos(t) - 5 * math.cos(2 * t) - 2 * math.cos(3 * t) - math.cos(4 * t) for t in turns
        ]
        outline = [
            (x + scale * 16 * math.sin(t) ** 3, y - scale * h) for t, h in zip(turns, heights, strict=True)
        ]
        image = Image.new("RGB", (512, 512), BACKGROUNDS[background])
        ImageDraw.Draw(image).polygon(outline, fill=COLORS[colour])
        found.append(image.reduce(8))
        found[-1].save(folder / f"{number:02d}.png")
        (folder / f"{number:02d}.txt").write_text(caption(number, colour, background), encoding="utf-8")
    return found


if __name__ == "__main__":
    main()
