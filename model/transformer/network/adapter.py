"""Define the adapter for the first scales: low-rank weights that are active only while these are generated.

Reinforcement learning may train only this adapter (paper 3.2.5, Figure 12). All other weights then stay the
same, so the fine scales are generated exactly as before. The method is LoRA (arXiv 2106.09685).

Shapes: E inputs, O outputs, R rank.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor, nn
from torch.nn.functional import linear


class AdaptedLinear(nn.Linear):
    """A linear layer with a low-rank adapter that can be switched on and off. A new adapter has no effect."""

    def __init__(self, inputs: int, outputs: int, rank: int, bias: bool = True) -> None:
        super().__init__(inputs, outputs, bias)
        self.down_RE = nn.Parameter(torch.empty(rank, inputs))
        self.up_OR = nn.Parameter(torch.empty(outputs, rank))
        self.is_on = False
        self.reset_adapter()

    def reset_adapter(self, generator: torch.Generator | None = None) -> None:
        """Reset the adapter to a random down projection and a zero up projection, which has no effect."""
        nn.init.normal_(self.down_RE, std=self.in_features**-0.5, generator=generator)
        nn.init.zeros_(self.up_OR)

    def forward(self, x: Tensor) -> Tensor:
        """Apply the linear layer, [..., E] -> [..., O], and add the adapter's output if it is switched on."""
        result = super().forward(x)
        return result + linear(linear(x, self.down_RE), self.up_OR) if self.is_on else result


@contextmanager
def adapted(module: nn.Module, on: bool = True) -> Iterator[None]:
    """Switch all adapters of a model on or off during the block, and restore their state afterwards."""
    before = {layer: layer.is_on for layer in module.modules() if isinstance(layer, AdaptedLinear)}
    for layer in before:
        layer.is_on = on
    try:
        yield
    finally:
        for layer, was_on in before.items():
            layer.is_on = was_on


def adapter_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """Return the parameters of all adapters in a model, keyed by their full names."""
    return {
        f"{name}.{part}": parameter
        for name, layer in module.named_modules()
        if isinstance(layer, AdaptedLinear)
        for part, parameter in (("down_RE", layer.down_RE), ("up_OR", layer.up_OR))
    }
