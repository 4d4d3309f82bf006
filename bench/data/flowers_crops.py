"""Crop the training photos to one flower each, since a small model learns far more from aligned images.

    python -m bench.data.flowers_crops ./flower-photos

The folder is what `flowers_data.py` wrote, and gets `crops/`. Captions and `typicality` are model-labelled
again, for the crops. That takes a quarter of an hour of one x86 core.

Shapes: N crops, D width of an embedding, H W pixels of a thumbnail, h w places of a window, K colours.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor
from torch.nn.functional import conv2d, one_hot

from bench.data.flowers_data import KINDS, SIGLIP, closeness, embed, labels_of
from nextscale.jobs.encoders.transformers_encoder import PublishedEncoder

CANDIDATES = 200
"""Of each kind, so many crops with the best contrast are labelled."""
SIDES = (1, 0.87, 0.76, 0.66, 0.57, 0.5)
"""Of the squares that are tried, as shares of a photo's short side."""
_WINDOW, _PIXELS = 16, 160

Box = tuple[float, float, float, float]


def contrasts(thumbnail: Image.Image) -> Tensor:
    """For each window, how much its middle is a flower and its edge is not: [h, w], up to 1.

    That is the distance of their colour histograms, times the difference in their shares of petals.
    """
    axis_W = (torch.arange(_WINDOW) + 0.5) / _WINDOW - 0.5
    radius_HW = torch.hypot(axis_W[:, None], axis_W)
    masks_21HW = torch.stack([mask / mask.sum() for mask in (radius_HW < 0.27, radius_HW > 0.4)])[:, None]
    pixels_3HW = torch.from_numpy(np.array(thumbnail)).permute(2, 0, 1)
    red_HW, green_HW, blue_HW = pixels_3HW / 255
    # Petals are neither greenish nor dark.
    warmth_HW = torch.maximum(red_HW, (red_HW + blue_HW) / 2) - green_HW
    petals_HW = ((warmth_HW + 0.1) / 0.08).clamp(0, 1) * ((red_HW - 0.15) / 0.2).clamp(0, 1)
    middle_hw, edge_hw = conv2d(petals_HW[None], masks_21HW)
    colours_HW = (pixels_3HW // 64 * torch.tensor([16, 4, 1])[:, None, None]).sum(dim=0)
    histograms_K2hw = conv2d(one_hot(colours_HW, 64).permute(2, 0, 1)[:, None].float(), masks_21HW)
    contrasts_hw: Tensor = (1 - histograms_K2hw.amin(dim=1).sum(dim=0)) * (middle_hw - edge_hw)
    return contrasts_hw


def best_square(photo: Image.Image) -> tuple[float, Box]:
    """The square with the best contrast, and that contrast. Larger ones are sharper, and get a bonus."""
    found = []
    for share in SIDES:
        side = share * min(photo.size)
        width, height = (round(_WINDOW * pixels / side) for pixels in photo.size)
        contrasts_hw = contrasts(photo.resize((width, height), Image.Resampling.BOX))
        row, column = divmod(int(contrasts_hw.argmax()), contrasts_hw.shape[1])
        left, top = column * photo.width / width, row * photo.height / height
        box = left, top, min(left + side, photo.width), min(top + side, photo.height)
        found.append((float(contrasts_hw.max()) * share**0.3, box))
    return max(found)


def ranked_labels(encoder: PublishedEncoder, images_ND: Tensor, kind: str) -> list[dict[str, Any]]:
    """The labels of one kind's crops, which come in order of falling contrast.

    Typicality is the share of those of its colour with a lower sum of ranks: contrast, closeness, density.
    """
    labels = labels_of(encoder, images_ND, kind)
    ranks_N = closeness(encoder, images_ND, kind).argsort().argsort() - torch.arange(len(labels))
    scores_N = ranks_N / len(labels) + torch.tensor([one["typicality"] for one in labels])
    colours = [one["text"].split()[1] for one in labels]
    for one, colour, score in zip(labels, colours, scores_N, strict=True):
        alike_N = torch.tensor([other == colour for other in colours])
        one["typicality"] = round(float((scores_N[alike_N] < score).float().mean()), 3)
    return labels


def main(data: Path) -> None:
    """Write the crops and their `metadata.jsonl`."""
    rows = [json.loads(line) for line in (data / "train/metadata.jsonl").read_text("utf-8").splitlines()]
    encoder, lines = PublishedEncoder(SIGLIP, int8=True), []
    for folder, kind in KINDS.items():
        (data / "crops" / folder).mkdir(parents=True, exist_ok=True)
        some = [row for row in rows if row["file_name"].startswith(f"{folder}/")]
        photos = [Image.open(data / "train" / row["file_name"]).convert("RGB") for row in some]
        squares = [best_square(photo) for photo in photos]
        best = sorted(range(len(some)), key=lambda number: -squares[number][0])[:CANDIDATES]
        files = [data / "crops" / some[number]["file_name"] for number in best]
        for number, file in zip(best, files, strict=True):
            crop = photos[number].resize((_PIXELS, _PIXELS), Image.Resampling.LANCZOS, squares[number][1])
            crop.save(file, quality=98, subsampling=0)
        images_ND = embed(encoder, files, data / "embeddings/crops")
        for number, labels in zip(best, ranked_labels(encoder, images_ND, kind), strict=True):
            lines.append(json.dumps(some[number] | labels, ensure_ascii=False) + "\n")
    (data / "crops/metadata.jsonl").write_text("".join(lines), "utf-8")
    print(f"{data / 'crops'}: {len(lines):,} crops")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="what flowers_data.py wrote")
    main(**vars(parser.parse_args()))
