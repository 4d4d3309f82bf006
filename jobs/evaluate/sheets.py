"""Render the contact sheets of `evaluation/<stage>/metrics`, which show example images with their scores."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

from PIL import Image

from nextscale.jobs.common.charts.sheets import contact_sheet, reconstruction_grid
from nextscale.jobs.evaluate.image_sets import SEARCHED, Sets
from nextscale.jobs.evaluate.metrics_table import HELD_OUT, OWN, REAL, RECONSTRUCTED, TRAINING

Rows = dict[str, list[dict[str, Any]]]
"""The score rows of the images, one per image, by the name of the image set."""

_PAIRS, _OWN_SHOWN, _SIDE_BY_SIDE = 15, 24, 8


def sheets(sets: Sets, rows: Rows) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the PNG of each contact sheet for which the necessary image sets exist."""
    if SEARCHED in sets:
        yield "nearest-training-images", _nearest(sets, rows)
    if REAL in sets:
        real, reconstructed, generated = (
            [one.load() for one in sets[name][:_SIDE_BY_SIDE]] for name in (REAL, RECONSTRUCTED, HELD_OUT)
        )
        below = {"reconstructions": reconstructed, "generated from their captions": generated}
        yield "held-out-images", reconstruction_grid(real, below, "Held-out images")
    if OWN in sets and "cosine" in rows[OWN][0]:
        shown = list(islice(zip(sets[OWN], rows[OWN], strict=True), _OWN_SHOWN))
        labels = [
            f"{row['cosine']:.3f}{', retrieved' * (row['picked'] == 1)}: {row['prompt']}" for _, row in shown
        ]
        title = "Your prompts: each image's CLIP score, and whether it retrieves its prompt"
        yield "your-prompts", contact_sheet([one.load() for one, _ in shown], labels, 8, title=title)


def _nearest(sets: Sets, rows: Rows) -> bytes:
    """Render the generated images that are closest to training images, each beside its nearest neighbours.

    Suspected copies come first.
    """
    names = [name for name in (TRAINING, HELD_OUT, OWN) if name in sets]
    generated = [pair for name in names for pair in zip(sets[name], rows[name], strict=True)]
    spaces = [space for space in ("pixel", "encoder") if f"{space}_distance" in generated[0][1]]
    generated.sort(key=lambda pair: (not pair[1]["copy"], pair[1][f"{spaces[-1]}_distance"]))
    training, cells = {one.sample_id: one for one in sets[SEARCHED]}, list[tuple[Image.Image | None, str]]()
    for item, row in generated[:_PAIRS]:
        cells.append((item.load(), f"{'COPY' if row['copy'] else 'generated'}: {item.prompt}"))
        for space in spaces:
            nearest = training[row[f"{space}_nearest"]]
            cells.append((nearest.load(), f"{space} {row[f'{space}_distance']:.2f}: {nearest.prompt}"))
        cells.append((None, ""))
    images, labels = zip(*cells, strict=True)
    title = "Memorisation: generated images beside their nearest training images"
    return contact_sheet(images, labels, 3 * (len(spaces) + 2), 96, title)
