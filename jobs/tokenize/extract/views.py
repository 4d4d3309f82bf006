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

import regex
import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.jobs.curate.scores.language import is_in_other_language
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.tokenizer import draw_ranks

_SIDES = {
    "en": r"\b(?:left|right)",
    "de nl": r"\b(?:link(?:s|e[mnrs]?)|recht(?:s|e[mnrs]?))",
    "fr": r"\b(?:gauche|droit)",
    "es pt gl it ca": r"\b(?:izquierd|derech|es?querd|esquerr|direit|dereit|dret|sinistr|destr[aeio]\b)",
    "sv da no nn": r"\b(?:vänst|venstre|hög(?:er|ra)|høj?y?re|høgre)",
    "pl": r"\b(?:lew[aąeoy](?!is)|praw[aąeoy])",
    "cs sk hr": r"\b(?:(?:v|na|z)?(?:lev|ľav|prav)[áéýoua]|lijev|desn)",
    "ro": r"\b(?:st[âîa]ng[aăi]?\b|dreapt)",
    "fi": r"\b(?:vase[mn]|oike[ai])",
    "tr": r"\b(?:sol(?:d[ae]|un)|sağ)",
    "id ms vi": r"\b(?:kiri|kanan|trái|phải)\b",
    "ru uk bg": r"\b(?:с|в|на|з|от)?(?:л[еія]в|прав|д[ея]сн)",
    "zh wuu yue ja": "[左右]|ひだり|みぎ",
    "ko": "왼|오른|[좌우]측|좌우",
}
"""The patterns for the words for left and right, by the codes of their languages."""
_ANY_SIDE = regex.compile("|".join(_SIDES.values()), regex.IGNORECASE)
_OTHER_SCRIPT = regex.compile(
    r"[^\P{L}\p{Latin}\p{Cyrillic}\p{Han}\p{Hiragana}\p{Katakana}\p{Hangul}\p{Common}]"
)
_LANGUAGES = " ".join(_SIDES).split()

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


def names_a_side(document: Document) -> bool:
    """Return whether a document's text may say "left" or "right", so that its image must not be flipped.

    A text in a language that has no words in `_SIDES` may say anything.
    """
    text = " ".join(one.text for one in document.segments if isinstance(one, TextSegment))
    return bool(_ANY_SIDE.search(text) or _OTHER_SCRIPT.search(text)) or is_in_other_language(
        text, _LANGUAGES
    )
