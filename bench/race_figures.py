"""The pictures of docs/fashion-mnist.md: scores against training time, and a sheet of samples.

Shapes: N images, H W 28 pixels.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from statistics import mean
from typing import Any

from fashion_data import CLASSES, SIDE
from PIL import Image, ImageDraw
from torch import Tensor

from nextscale.jobs.charts import style

TITLES = {
    "real": "real images",
    "reconstructions": "reconstructions",
    "nextscale": "nextscale",
    "var": "VAR",
    "unet": "UNet",
}
COLOURS = {
    "real": style.INK,
    "reconstructions": style.MUTED,
    "nextscale": style.BLUE,
    "var": style.ORANGE,
    "unet": style.GREEN,
}
PANELS = {
    "accuracy": "Class accuracy",
    "frechet_dinov2": "Fréchet distance, DINOv2",
    "frechet_classifier": "Fréchet distance, classifier",
}
SHOWN, LABELS, GAP = 6, 76, 12
"""Images per class on the sheet, and pixels for the names of classes and between blocks."""


def save_curves(figures: Mapping[str, Any], path: Path) -> None:
    """A panel per score, with the ceilings as dashed lines."""
    figure = style.new_figure(10.5, 3.6)
    for axes, (score, title) in zip(figure.subplots(1, len(PANELS)), PANELS.items(), strict=True):
        for name, model in figures["models"].items():
            minutes = [point["cpu_seconds"] / 60 for point in model["points"]]
            values = [mean(scores[score] for scores in point["seeds"]) for point in model["points"]]
            axes.plot(minutes, values, "o-", color=COLOURS[name], label=TITLES[name])
        for name, scores in figures["ceilings"].items():
            axes.axhline(scores[score], color=COLOURS[name], linestyle="--", linewidth=1, label=TITLES[name])
        axes.set(
            xlim=(0, None),
            ylim=(None, None) if score == "accuracy" else (0, None),
            xlabel="core-minutes of training",
        )
        style.dress(axes, title)
    figure.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=5, frameon=False)
    path.write_bytes(style.encode_figure(figure))


def save_sheet(blocks: Mapping[str, Tensor], path: Path) -> None:
    """The first images of each class, side by side; each block [N, H, W] is sorted by class."""
    width, top = SHOWN * SIDE + GAP, 22
    sheet = Image.new("L", (LABELS + len(blocks) * width, top + len(CLASSES) * SIDE + GAP), "white")
    pen = ImageDraw.Draw(sheet)
    for row, name in enumerate(CLASSES):
        pen.text((4, top + row * SIDE + SIDE // 2), name, "black", style.font(12), anchor="lm")
    for column, (name, images_NHW) in enumerate(blocks.items()):
        pen.text((LABELS + column * width, 4), TITLES[name], "black", style.font(12))
        rows = images_NHW.reshape(len(CLASSES), -1, SIDE, SIDE)[:, :SHOWN].transpose(1, 2)
        sheet.paste(Image.fromarray(rows.reshape(-1, SHOWN * SIDE).numpy()), (LABELS + column * width, top))
    sheet.save(path, optimize=True)
