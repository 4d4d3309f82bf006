"""Render the charts for docs/results/baselines.md: scores against training time, and a sample sheet.

Shapes: N images, C channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from PIL import Image, ImageDraw
from torch import Tensor

from nextscale.jobs.common.charts import style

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
"""The sample sheet's images per class, its label column's width, and the gap between blocks in pixels."""


def save_curves(figures: Mapping[str, Any], path: Path) -> None:
    """Save a chart of each model's scores against training time, with one panel per score.

    Dashed lines show the scores of real and reconstructed images. Crosses show the final scores of the seeds
    after the first.
    """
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


def save_sheet(blocks: Mapping[str, Tensor], classes: Sequence[str], path: Path) -> None:
    """Save a sheet of sample images, with one row per class and one block of columns per entry of `blocks`.

    Each entry holds images [N, C, H, W] sorted by class. The first `SHOWN` images of each class are shown.
    """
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
