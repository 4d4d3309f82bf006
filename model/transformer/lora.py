"""LoRA (arXiv 2106.09685): a linear layer computes W + scale * B A, and only the factors A and B learn.

The factors exist only while a stage trains; what it publishes is merged. They are parameters of the layer
itself, so every other weight keeps its name, and a layer may also have the adapter of `adapter.py`.

Shapes: E inputs, O outputs, R rank.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial

import torch
from torch import Tensor, nn
from torch.nn.functional import linear

A, B = ".lora_A", ".lora_B"
"""After a layer's name: its factors, [R, E] and [O, R]."""

SCALE = "lora_scale"
"""The name of alpha / rank, where it is stored with the factors."""

_PARENTS = {"attention": "self_attn", "feed_forward": "mlp"}

Update = tuple[Tensor, Tensor]
"""The factors B [O, R] and A [R, E] whose product is added to a weight; the scale is part of B."""


def add_factors(model: nn.Module, rank: int, scale: float, targets: Collection[str], seed: int) -> None:
    """Give factors that change nothing yet to the projections of `attention` and `feed_forward` layers.

    Raises:
        ValueError: there are none. Experts are not linear layers, and their routers stay as they are.
    """
    parents = {_PARENTS[target] for target in targets}
    layers = [
        layer
        for name, layer in model.named_modules()
        if isinstance(layer, nn.Linear) and name.endswith("_proj") and name.split(".")[-2] in parents
    ]
    if not layers:
        raise ValueError("LoRA does not apply to the feed-forward layers of a model with experts")
    generator = torch.Generator().manual_seed(seed)
    for layer in layers:
        # Uniform within 1 / sqrt(E), as in PEFT, so that learning rates carry over from there.
        a_RE = (2 * torch.rand(rank, layer.in_features, generator=generator) - 1) * layer.in_features**-0.5
        layer.lora_A = nn.Parameter(a_RE.to(layer.weight))
        layer.lora_B = nn.Parameter(layer.weight.new_zeros(layer.out_features, rank))
        layer.register_forward_hook(partial(_add_update, scale))


def _add_update(scale: float, layer: nn.Module, inputs: tuple[Tensor], output: Tensor) -> Tensor:
    a_RE, b_OR = layer.lora_A, layer.lora_B
    assert isinstance(a_RE, Tensor)
    assert isinstance(b_OR, Tensor)
    return output + linear(linear(inputs[0], a_RE) * scale, b_OR)


def is_lora(name: str) -> bool:
    """Whether a stored tensor is a factor or the scale."""
    return name.endswith((A, B)) or name == SCALE


def adapted_weights(tensors: Collection[str]) -> list[str]:
    """The names of the weights that have factors among some tensors."""
    return [f"{name.removesuffix(A)}.weight" for name in tensors if name.endswith(A)]


def update_of(weight: str, tensors: Mapping[str, Tensor]) -> Update:
    """What is added to the weight with this name, from tensors with its factors and the scale."""
    layer = weight.removesuffix(".weight")
    return tensors[layer + B] * float(tensors[SCALE]), tensors[layer + A]


def plus(weight_OE: Tensor, change_OE: Tensor) -> Tensor:
    """The sum; where nothing changes, the same bits, although -0 + 0 is 0."""
    return weight_OE.where(change_OE == 0, weight_OE + change_OE)


@torch.no_grad()
def merged(weights: Mapping[str, Tensor], scale: float) -> dict[str, Tensor]:
    """A model's weights without factors, whose products are added to the weights of their layers."""
    tensors = {**weights, SCALE: torch.tensor(scale)}
    found = {name: weight for name, weight in weights.items() if not is_lora(name)}
    for name in adapted_weights(weights):
        found[name] = plus(weights[name], torch.mm(*update_of(name, tensors)))
    return found
