"""Present the checkpoint of a LoRA training as full merged weights, as checkpoint readers expect."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.training.reporting.publish import UNIT
from nextscale.model.exports.stored import StoredTensors
from nextscale.model.transformer.network.lora import (
    SCALE,
    adapted_weights,
    add_to_weight,
    is_lora,
    read_lora_update,
)

FACTORS = "data/lora.safetensors"
"""The path of the final LoRA factors in a training's output, whose model already has them merged in."""


def as_merged(
    checkpoint: Mapping[str, Tensor], run: str, start: Mapping[str, Tensor] | None
) -> Mapping[str, Tensor]:
    """Return a checkpoint's tensors with merged weights in place of the LoRA factors and their state.

    Args:
        checkpoint: the tensors of any training's checkpoint. Without a LoRA, they are returned unchanged.
        run: the training's output folder.
        start: the weights that the training started from. They are needed only if it has not finished.

    Raises:
        UserError: the training has not finished, and `start` is None.
    """
    if SCALE not in checkpoint:
        return checkpoint
    if receipt := Output(run).receipts().get(UNIT):
        uris = [storage.join(run, file.path) for file in receipt.files if file.path.endswith(".safetensors")]
        return _merged(checkpoint, StoredTensors(uris))
    if start is None:
        raise UserError(
            "the checkpoints of this unfinished training hold only a LoRA", run, "Finish the training first"
        )
    return _merged(checkpoint, start)


def _merged(checkpoint: Mapping[str, Tensor], weights: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
    """Return a lazy mapping that merges the checkpoint's LoRA into each of `weights` when it is accessed.

    If `weights` includes LoRA factors, those are already merged into it, so their update is subtracted.
    """

    def read(name: str) -> Tensor:
        if name in checkpoint:
            return checkpoint[name]
        change_OE = torch.mm(*read_lora_update(name, checkpoint))
        if SCALE in weights:
            change_OE -= torch.mm(*read_lora_update(name, weights))
        return add_to_weight(weights[name], change_OE)

    whole = [name for name in checkpoint if not is_lora(name.partition("/")[0])]
    return LazyMapping([*adapted_weights(checkpoint), *whole], read)
