"""Encode several crops and flips (views) of an image, for data augmentation.

Crops are cut from the features of one larger image, so each costs only its quantisation. Flips cannot be
applied to the features, because mirrored latents of Stable Diffusion's autoencoder decode to smears. They
therefore cost a second encoder pass.

Shapes: B batch, V views, M crops that are quantised together, F flips, C codebook width, H W pixels,
y x offsets of a crop, h w cells of a crop, N tokens of an image.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle, islice, product

import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.extract.side_words import names_a_side
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.tokenizer import draw_ranks

GPU_CROP_VALUES = 2**23
"""The maximum number of feature values in the crops that a GPU quantises together: 32 MiB in float32.

The quantiser needs about ten times that memory. The views of one image are never split.
"""


def views_of(document: Document, views: Views | None) -> Views | None:
    """Return the view settings that apply to a document.

    A document needs exactly one image to have views. Flips are turned off if its text may name a side.
    """
    if views is None or sum(isinstance(one, ImageSegment) for one in document.segments) != 1:
        return None
    if views.flip and names_a_side(document):
        return views.model_copy(update={"flip": False})
    return views


def canvas(schedule: ScaleSchedule, views: Views | None) -> ScaleSchedule:
    """Return the enlarged schedule at which an image is encoded before augmentation crops are cut from it.

    Each crop then has the size of `schedule`. Without `views`, `schedule` is returned unchanged.
    """
    if views is None:
        return schedule
    rows, columns = (round(cells / views.crop) for cells in schedule.grids[-1])
    return replace(schedule, grids=(*schedule.grids, (rows, columns)))


def first_view(image: Image.Image, schedule: ScaleSchedule) -> Image.Image:
    """Crop the centre of an enlarged image (see `canvas`) to the schedule's size, aligned to whole cells.

    This crop is the first of the image's augmented views.
    """
    left, top = (
        (side - wanted) // schedule.cell // 2 * schedule.cell
        for side, wanted in zip(image.size, (schedule.width, schedule.height), strict=True)
    )
    return image.crop((left, top, left + schedule.width, top + schedule.height))


def encode_views(
    tokenizer: ImageTokenizer,
    images_BCHW: Tensor,
    schedule: ScaleSchedule,
    views: Views,
    correction: Correction,
    generators: Sequence[torch.Generator],
) -> tuple[Tensor, Tensor]:
    """Encode the views of canvas-sized images, and return their target and input codes [B, V, N].

    The first view is the centre crop. The other crops and flips follow in random order, and repeat if there
    are fewer of them than views. Each view has its own self-correction; see `encode_corrected`.
    """
    flips = [images_BCHW, images_BCHW.flip(-1)] if views.flip else [images_BCHW]
    features = torch.stack([tokenizer.finite_features(one_BCHW) for one_BCHW in flips])
    rows, columns = schedule.grids[-1]
    crops_FBCyxhw = features.unfold(3, rows, 1).unfold(4, columns, 1)
    _, count, width, tops, lefts, _, _ = crops_FBCyxhw.shape
    # A CPU quantises each image alone, because a larger batch would round differently and be no faster.
    together = 1 if images_BCHW.is_cpu else max(1, GPU_CROP_VALUES // (views.count * width * rows * columns))
    targets, inputs = [], []
    for start in range(0, count, together):
        images = range(start, min(count, start + together))
        places = [
            (image, *place)
            for image in images
            for place in _choose_crops(len(flips), tops, lefts, views.count, generators[image])
        ]
        image_M, flip_M, top_M, left_M = torch.tensor(places).to(images_BCHW.device, non_blocking=True).T
        crops_MChw = crops_FBCyxhw[flip_M, image_M, :, top_M, left_M].contiguous()
        by_view = [generators[image] for image, *_ in places]
        ranks_MN = draw_ranks(schedule, correction, by_view) if correction.probability else None
        quantized = tokenizer.quantizer(crops_MChw, schedule.grids, ranks_MN)
        targets.append(torch.cat(quantized.nearest, dim=1))
        inputs.append(torch.cat(quantized.chosen, dim=1))
    shape = (count, views.count, schedule.tokens)
    return torch.cat(targets).view(shape), torch.cat(inputs).view(shape)


def _choose_crops(
    flips: int, tops: int, lefts: int, count: int, generator: torch.Generator
) -> list[tuple[int, ...]]:
    """Choose the (flip, top, left) of each of an image's `count` views.

    `flips`, `tops` and `lefts` are the numbers of possible values of each coordinate.
    """
    centre = (0, (tops - 1) // 2, (lefts - 1) // 2)
    others = [one for one in product(range(flips), range(tops), range(lefts)) if one != centre]
    order = torch.randperm(len(others), generator=generator).tolist()
    return list(islice(cycle([centre, *(others[one] for one in order)]), count))
