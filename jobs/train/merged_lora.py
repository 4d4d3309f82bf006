"""The checkpoint of a training with LoRA as if it held whole weights, which is all that its readers know."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.manifest import Output
from nextscale.jobs.models.stored import StoredTensors
from nextscale.jobs.train.publish import UNIT
from nextscale.model.transformer.lora import SCALE, adapted_weights, is_lora, plus, update_of

FACTORS = "data/lora.safetensors"
"""In the output of a training with LoRA: its last factors, which are already part of its model."""


def as_merged(
    checkpoint: Mapping[str, Tensor], run: str, start: Mapping[str, Tensor] | None
) -> Mapping[str, Tensor]:
    """A checkpoint's tensors, with merged weights in place of LoRA's factors and their moments.

    Args:
        checkpoint: of any training; one without LoRA is returned as it is.
        run: the training's output folder.
        start: the weights that it started from; only needed while it is not finished.

    Raises:
        UserError: they are needed, and not given.
    """
    if SCALE not in checkpoint:
        return checkpoint
    if receipt := Output(run).receipts().get(UNIT):
        uris = [storage.join(run, file.path) for file in receipt.files if file.path.endswith(".safetensors")]
        return _merged(checkpoint, StoredTensors(uris))
    if start is None:
        raise UserError("its checkpoints hold only a LoRA, and it has not finished", run, "Finish it first")
    return _merged(checkpoint, start)


def _merged(checkpoint: Mapping[str, Tensor], weights: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
    """Merges a weight when it is asked for. Factors beside `weights` are already part of them."""

    def read(name: str) -> Tensor:
        if name in checkpoint:
            return checkpoint[name]
        change_OE = torch.mm(*update_of(name, checkpoint))
        if SCALE in weights:
            change_OE -= torch.mm(*update_of(name, weights))
        return plus(weights[name], change_OE)

    whole = [name for name in checkpoint if not is_lora(name.partition("/")[0])]
    return LazyMapping([*adapted_weights(checkpoint), *whole], read)
