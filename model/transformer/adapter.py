"""The adapter for the first scales of pictures: low-rank weights that are added while these are drawn.

Reinforcement learning may train it alone (paper 3.2.5, Figure 12). The fine scales are then drawn exactly as
before, as all the other weights are. (LoRA, arXiv 2106.09685.)

Shapes: E inputs, O outputs, R rank.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor, nn
from torch.nn.functional import linear


class AdaptedLinear(nn.Linear):
    """A linear layer with low-rank weights that can be switched on; new ones change nothing."""

    def __init__(self, inputs: int, outputs: int, rank: int, bias: bool = True) -> None:
        super().__init__(inputs, outputs, bias)
        self.down_RE = nn.Parameter(torch.empty(rank, inputs))
        self.up_OR = nn.Parameter(torch.empty(outputs, rank))
        self.is_on = False
        self.reset_adapter()

    def reset_adapter(self, generator: torch.Generator | None = None) -> None:
        """Start anew: it changes nothing at first."""
        nn.init.normal_(self.down_RE, std=self.in_features**-0.5, generator=generator)
        nn.init.zeros_(self.up_OR)

    def forward(self, x: Tensor) -> Tensor:
        """[..., E] -> [..., O]."""
        result = super().forward(x)
        return result + linear(linear(x, self.down_RE), self.up_OR) if self.is_on else result


@contextmanager
def adapted(module: nn.Module, on: bool = True) -> Iterator[None]:
    """Switch all adapters of a model on, or off, for a while."""
    before = {layer: layer.is_on for layer in module.modules() if isinstance(layer, AdaptedLinear)}
    for layer in before:
        layer.is_on = on
    try:
        yield
    finally:
        for layer, was_on in before.items():
            layer.is_on = was_on


def adapter_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """The weights of all adapters, by name."""
    return {
        f"{name}.{part}": parameter
        for name, layer in module.named_modules()
        if isinstance(layer, AdaptedLinear)
        for part, parameter in (("down_RE", layer.down_RE), ("up_OR", layer.up_OR))
    }
