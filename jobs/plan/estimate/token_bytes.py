"""Estimate the bytes of a document in token files and packs, and of its latents in the cache."""

from __future__ import annotations

import math
from collections.abc import Sequence

from nextscale.jobs.tokenize.extract.settings import Tokens, Views
from nextscale.jobs.tokenize.extract.views import canvas
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart

_BYTES_PER_TEXT_TOKEN = 1.5
"""The size of a compressed text id, between one byte for a byte tokenizer and two for a language model's."""

_EXTRA_BITS_PER_CODE = 2
"""The bits that compression wastes on a code, because it models the code's two bytes alike."""

_LATENT_HEADER_BYTES = 112


def count_document_bytes(document: Sequence[Part], views: float, tokens: Tokens, codes: int) -> float:
    """Return the compressed size of a document's text ids and codes.

    Args:
        views: the number of views that the stored row has of each image.
        codes: the size of the codebook.
    """
    per_code, correction = min(16, math.log2(codes) + _EXTRA_BITS_PER_CODE) / 8, tokens.self_correction
    size = _BYTES_PER_TEXT_TOKEN * sum(len(one.ids) for one in document if isinstance(one, TextPart))
    for image in (one for one in document if isinstance(one, ImagePart)):
        schedule, corrected = image.schedule, views * correction.probability * image.loss
        # Without self-correction, a crop that is used twice has the same codes, which compress to nothing.
        plain = min(views - corrected, _count_crops(schedule, tokens.views))
        sampled = corrected * (schedule.tokens - schedule.lengths[-1])
        size += (plain + corrected) * schedule.tokens * per_code + sampled * (
            correction.share * per_code + 1 / 8
        )
    return size


def count_latent_bytes(config: TokenizerConfig, schedule: ScaleSchedule, in_bf16: bool) -> float:
    """Return the size of one entry of the cache of latents, or 0 if the tokenizer has no autoencoder."""
    if not config.autoencoder:
        return 0
    values = math.prod(schedule.grids[-1]) * config.pixel_width
    return values * (2 if in_bf16 else 4) + _LATENT_HEADER_BYTES


def _count_crops(schedule: ScaleSchedule, views: Views | None) -> int:
    """Return the number of distinct crops and flips of an image."""
    sides = zip(canvas(schedule, views).grids[-1], schedule.grids[-1], strict=True)
    return math.prod(large - small + 1 for large, small in sides) * (2 if views and views.flip else 1)
