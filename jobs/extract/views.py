"""Encode several crops and flips (views) of an image, for data augmentation.

Crops are cut from the features of one larger image, so each costs only its quantisation. Flips cannot be
applied to the features, because mirrored latents of Stable Diffusion's autoencoder decode to smears. They
therefore cost a second encoder pass.

Shapes: B batch, V views, C codebook width, H W pixels, h w cells, N tokens of an image.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from itertools import product

import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.document import Document, ImageSegment, TextSegment
from nextscale.jobs.extract.settings import Views
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.tokenizer import draw_ranks

_SIDES = re.compile(r"\b(left|right)", re.IGNORECASE)


def views_of(document: Document, views: Views | None) -> Views | None:
    """Return the view settings that apply to a document.

    A document needs exactly one image to have views. Flips are turned off if its text says "left" or "right".
    """
    if views is None or sum(isinstance(one, ImageSegment) for one in document.segments) != 1:
        return None
    if any(_SIDES.search(one.text) for one in document.segments if isinstance(one, TextSegment)):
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
    features = [tokenizer.features(one_BCHW) for one_BCHW in flips]
    rows, columns = schedule.grids[-1]
    spare_rows, spare_columns = features[0].shape[2] - rows, features[0].shape[3] - columns
    centre = (0, spare_rows // 2, spare_columns // 2)
    others = [
        one for one in product(*map(range, (len(flips), spare_rows + 1, spare_columns + 1))) if one != centre
    ]
    targets, inputs = [], []
    for image, generator in enumerate(generators):
        places = [centre, *(others[one] for one in torch.randperm(len(others), generator=generator).tolist())]
        chosen = (places[view % len(places)] for view in range(views.count))
        crops_VChw = torch.stack(
            [features[flip][image, :, top : top + rows, left : left + columns] for flip, top, left in chosen]
        )
        ranks_VN = draw_ranks(schedule, correction, [generator] * views.count)
        quantized = tokenizer.quantizer(crops_VChw, schedule.grids, ranks_VN)
        targets.append(torch.cat(quantized.nearest, dim=1))
        inputs.append(torch.cat(quantized.chosen, dim=1))
    return torch.stack(targets), torch.stack(inputs)
