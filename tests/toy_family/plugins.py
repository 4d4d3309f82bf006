"""A source of comics, and a score that finds a black panel anywhere in a comic."""

import numpy as np
from PIL import Image


def draw_panel(seed, side=64):
    cells = np.random.default_rng(seed).integers(0, 256 if seed else 1, (4, 4, 3), np.uint8)
    return Image.fromarray(cells).resize((side, side), Image.Resampling.BICUBIC)


def records(comics):
    for name, seeds in comics.items():
        lines = (f"{name} {number} by ann@gmail.com" for number in range(len(seeds)))
        panels = [draw_panel(seed, 96 if name.startswith("resized") else 64) for seed in seeds]
        yield {"name": name, "text": "\n".join(lines), "images": panels}


def has_black_panel(images, others):
    comics = zip(images, others, strict=True)
    return [float(any(one.getbbox() is None for one in (first, *rest))) for first, rest in comics]
