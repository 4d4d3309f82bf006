"""Fill a GPU during a training step: checkpoint few layers, and run several packs as one micro-batch.

The first step runs as the memory plan assumes: one pack at a time, with all layers or none checkpointed. Its
peak includes everything that does not grow with the batch, whichever engine and optimizer are used. The
memory that it has left unused then goes to the activations of checkpointed layers, and after that to more
packs. Neither changes the result by more than rounding.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import torch

from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.common.training.process_group import World
from nextscale.model.devices import count_free_bytes
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.kernels import is_compiler_on
from nextscale.model.transformer.sequence.joining import join_packs, split_report
from nextscale.model.transformer.sequence.layout import PackedBatch

MAX_POSITIONS = 2**16
"""The number of positions up to which packs are joined. The largest GPUs are saturated well before that."""

_USED_FRACTION = 0.8
"""The fraction of the unused memory that is filled. The rest is for fragmentation and for sample images."""


class MicroBatches:
    """The division of a process's batches into the forward passes of a step.

    Every process gets the same number of passes, because each pass may take part in collective operations.
    """

    def __init__(self, model: NextScaleTransformer, world: World, dtype: torch.dtype, max_pack: int) -> None:
        """`max_pack` is the most positions of a pack, if the packs of the first steps may be shorter."""
        self._model, self._world, self._dtype, self._max_pack = model, world, dtype, max_pack
        self._steps = 0
        self.packs_at_once = 1

    def join(self, batches: Sequence[Any]) -> list[Any]:
        """Return the micro-batches of the next step. All processes must call this together, once a step."""
        self._steps += 1
        if self._steps == 2 and self._world.device.type == "cuda" and not self._world.saves_memory:
            self._fill_memory(batches)
        end_id, (_, multiple) = self._model.config.end_id, how_to_compute(self._world.device)
        return [
            join_packs(group, end_id, multiple or 1) if len(group) > 1 else group[0]
            for group in self._group(batches)
        ]

    def split(self, reports: Sequence[Any], batches: Sequence[Any]) -> list[Any]:
        """Split the micro-batches' reports, which are on the CPU, into one report for each batch."""
        return [
            one
            for report, group in zip(reports, self._group(batches), strict=True)
            for one in (split_report(report, group) if len(group) > 1 else [report])
        ]

    def _group(self, batches: Sequence[Any]) -> list[Sequence[Any]]:
        """Divide the batches into as few groups as `packs_at_once` allows, of nearly equal size."""
        count = -(-len(batches) // self.packs_at_once)
        bounds = [len(batches) * number // count for number in range(count + 1)]
        return [batches[start:stop] for start, stop in pairwise(bounds)]

    def _fill_memory(self, batches: Sequence[Any]) -> None:
        """Choose the checkpointed layers and the packs of a micro-batch, and log the choice."""
        if not all(isinstance(batch, PackedBatch) for batch in batches):
            return
        device, decoder, layers = self._world.device, self._model.model, self._model.config.layers
        transient = torch.cuda.max_memory_allocated(device) - torch.cuda.memory_allocated(device)
        own = count_free_bytes(device) - transient, max(len(batch.tokens_T) for batch in batches)
        unused, lengths = zip(*self._world.gather(own), strict=True)
        length = max(self._max_pack, *lengths)
        layer_bytes = length * estimate_layer_bytes(self._model, self._dtype)
        # The unit is one layer's activations for one pack.
        room, checkpointed = (
            max(0, int(_USED_FRACTION * min(unused) / layer_bytes)),
            decoder.checkpointed_layers,
        )
        if checkpointed:
            decoder.set_checkpointing(True, layers - checkpointed + room)
            self._world.log(
                f"checkpointing {decoder.checkpointed_layers} of {layers} layers, as memory requires"
            )
        # The inputs, the loss and the backward pass of one layer need about as much as two more layers.
        more = max(0, room - checkpointed) // (layers + 2)
        self.packs_at_once = max(1, min(1 + more, len(batches), MAX_POSITIONS // length))
        if self.packs_at_once > 1:
            self._world.log(f"running up to {self.packs_at_once} packs at once")


def estimate_layer_bytes(model: NextScaleTransformer, dtype: torch.dtype) -> int:
    """Return an upper bound of the bytes that one layer keeps for its backward pass, for each position."""
    config, is_compiled = model.config, model.model.pieces is not None and is_compiler_on()
    attention = (4 if config.qk_norm or not is_compiled else 2) * (config.heads + config.kv_heads)
    values = attention * config.head_width + (3 if is_compiled else 4) * config.intermediate
    values += 3 * config.hidden + 4 * config.hidden * config.active_experts * bool(config.experts)
    # The two residual streams have the dtype of the weights. Plain norms keep more copies of them.
    streams = (2 if is_compiled else 6) * config.hidden * model.model.norm.weight.itemsize
    # A model with GRPO's adapter runs each pack twice.
    return (values * dtype.itemsize + streams) * (2 if config.prefix_rank else 1)
