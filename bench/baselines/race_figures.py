"""The pictures of docs/findings.md: scores and losses against training time, and a sheet of samples.

Shapes: N images, C channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from PIL import Image, ImageDraw
from torch import Tensor

from nextscale.jobs.charts import style

TITLES = {
    "real": "real images",
    "nextscale reconstructions": "reconstructions",
    "nextscale": "nextscale",
    "paper": "paper's architecture",
    "var": "VAR",
    "unet": "UNet",
}
COLOURS = {
    "real": style.INK,
    "nextscale reconstructions": style.MUTED,
    "nextscale": style.BLUE,
    "var": style.ORANGE,
    "unet": style.GREEN,
}
PANELS = {
    "accuracy": "Class accuracy",
    "frechet_dinov2": "Fréchet distance, DINOv2",
    "frechet_classifier": "Fréchet distance, classifier",
}
SHOWN, LABELS, GAP = 5, 76, 12
"""Images per class on the sheet, and pixels for the names of classes and between blocks."""


def save_curves(figures: Mapping[str, Any], path: Path) -> None:
    """A panel per score, with the ceilings as dashed lines and later seeds as crosses."""
    figure = style.new_figure(10.5, 3.6)
    for axes, (score, title) in zip(figure.subplots(1, len(PANELS)), PANELS.items(), strict=True):
        for name, model in figures["models"].items():
            first, *others = model["runs"]
            for *_, last in others:
                axes.plot(last["cpu_seconds"] / 60, last["scores"][score], "x", color=COLOURS[name])
            minutes = [point["cpu_seconds"] / 60 for point in first]
            values = [point["scores"][score] for point in first]
            axes.plot(minutes, values, "o-", color=COLOURS[name], label=TITLES[name])
        for name, scores in figures["ceilings"].items():
            axes.axhline(scores[score], color=COLOURS[name], linestyle="--", linewidth=1, label=TITLES[name])
        axes.set(
            xlim=(0, None),
            ylim=(None, None) if score == "accuracy" else (0, None),
            xlabel="core-minutes",
        )
        style.dress(axes, title)
    figure.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=5, frameon=False)
    path.write_bytes(style.encode_figure(figure))


def save_sizes(curves: Sequence[Mapping[str, Any]], path: Path) -> None:
    """Held-out loss against CPU time, with a line per size."""
    figure = style.new_figure(6.4, 3.6)
    axes = figure.subplots()
    for one, colour in zip(curves, (style.GREEN, style.BLUE, style.ORANGE), strict=True):
        label = f"depth {one['layers']}, width {one['width']}"
        axes.plot(one["cpu_seconds"], one["nats_per_code"], "o-", color=colour, label=label)
    axes.set(xlim=(0, None), xlabel="core-seconds of training", ylabel="nats per code")
    style.dress(axes, "Held-out loss")
    axes.legend(frameon=False)
    path.write_bytes(style.encode_figure(figure))


def save_sheet(blocks: Mapping[str, Tensor], classes: Sequence[str], path: Path) -> None:
    """The first images of each class, side by side; each block [N, C, H, W] is sorted by class."""
    side = blocks["real"].shape[-1]
    width, top = SHOWN * side + GAP, 22
    sheet = Image.new("RGB", (LABELS + len(blocks) * width, top + len(classes) * side + GAP), "white")
    pen = ImageDraw.Draw(sheet)
    for row, name in enumerate(classes):
        pen.text((4, top + row * side + side // 2), name, "black", style.font(12), anchor="lm")
    for column, (name, images_NCHW) in enumerate(blocks.items()):
        pen.text((LABELS + column * width, 4), TITLES[name], "black", style.font(12))
        rows = images_NCHW.expand(-1, 3, -1, -1).reshape(len(classes), -1, 3, side, side)[:, :SHOWN]
        pixels = rows.permute(0, 3, 1, 4, 2).reshape(-1, SHOWN * side, 3)
        sheet.paste(Image.fromarray(pixels.numpy()), (LABELS + column * width, top))
    sheet.save(path, optimize=True)
