"""Measure a model's loss on held-out examples, in nats per token and without the weights of the scales.

Shapes: P supervised positions of a document.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor

from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.evaluate.families.held_out import Example
from nextscale.model.inference.batch_size import merge_units
from nextscale.model.inference.out_of_memory import in_batches
from nextscale.model.inference.overflow import is_fp16
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, pack, position_count, with_begin

_POSITIONS_AT_ONCE = 4096
"""The number of positions up to which a GPU measures several documents in one pack."""

_Measured = tuple[Tensor, Tensor]
"""The loss [P] of each supervised position of a document, and whether the position predicts an image code."""


def measure_documents(model: NextScaleTransformer, examples: Sequence[Example]) -> list[tuple[float, int]]:
    """Return the mean loss of each example's whole document, and its number of supervised positions.

    Raises:
        FloatingPointError: a loss is not finite, and the model is in float16.
    """
    measured = _measure_positions(model, [example.parts for example in examples])
    return [(float(losses_P.mean()), len(losses_P)) for losses_P, _ in measured]


def measure_targets(model: NextScaleTransformer, examples: Sequence[Example]) -> list[float]:
    """Return the mean loss of each example's target, given its context.

    Raises:
        FloatingPointError: a loss is not finite, and the model is in float16.
    """
    documents = [[*example.context, example.parts[example.target]] for example in examples]
    return [
        # A text target is the first text with a loss.
        float(
            (
                losses_P[is_code_P][-target.schedule.tokens :] if isinstance(target, ImagePart) else losses_P
            ).mean()
        )
        for (*_, target), (losses_P, is_code_P) in zip(
            documents, _measure_positions(model, documents), strict=True
        )
    ]


def _measure_positions(model: NextScaleTransformer, documents: Sequence[Sequence[Part]]) -> list[_Measured]:
    """Measure each document in a pack of its own on a CPU, and in shared packs on a GPU."""
    device, config = model.lm_head.weight.device, model.config
    _, multiple = how_to_compute(device)

    def count(parts: Sequence[Part]) -> int:
        return position_count(with_begin(parts, config), config.context_mode)

    @torch.no_grad()
    def measure(some: Sequence[Sequence[Part]]) -> list[_Measured]:
        batch = pack(some, config, multiple and -(-sum(map(count, some)) // multiple) * multiple)
        losses_P, places_P = model(batch.to(device)).losses_P.cpu().double(), batch.supervised.places_P
        if is_fp16(model) and not losses_P.isfinite().all():
            raise FloatingPointError("the model's losses are not finite")
        counts = batch.document_T[places_P].bincount(minlength=len(some)).tolist()
        is_code_P = batch.scale_T[places_P] > 0
        return list(zip(torch.split(losses_P, counts), torch.split(is_code_P, counts), strict=True))

    packs = merge_units(documents, count, _POSITIONS_AT_ONCE if device.type == "cuda" else None)
    return [one for some in packs for one in in_batches(measure, some, len(some), "measure a loss", device)]
