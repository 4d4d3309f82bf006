"""Implement LoRA (arXiv 2106.09685): a linear layer computes W + scale * B A, and only A and B learn.

The factors A and B exist only while a stage trains, and are merged into the weights of its saved model. They
are parameters of the layer itself, so every other weight keeps its name, and a layer may also have the
adapter of `adapter.py`.

Shapes: E inputs, O outputs, R rank.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial

import torch
from torch import Tensor, nn
from torch.nn.functional import linear

A, B = ".lora_A", ".lora_B"
"""The suffixes that turn a layer's name into the names of its LoRA factors A [R, E] and B [O, R]."""

SCALE = "lora_scale"
"""The name of the tensor that holds LoRA's scale (alpha / rank) when it is stored with the factors."""

_PARENTS = {"attention": "self_attn", "feed_forward": "mlp"}

Update = tuple[Tensor, Tensor]
"""The LoRA factors B [O, R] and A [R, E] whose product is added to a weight. B includes the scale."""


def add_factors(model: nn.Module, rank: int, scale: float, targets: Collection[str], seed: int) -> None:
    """Add LoRA factors, with no initial effect, to the projections in `attention` or `feed_forward` layers.

    Raises:
        ValueError: `targets` selects no linear layer. Experts are not linear layers, and their routers are
            never adapted.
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
    """Return whether a tensor's name is that of a LoRA factor or of the LoRA scale."""
    return name.endswith((A, B)) or name == SCALE


def adapted_weights(tensors: Collection[str]) -> list[str]:
    """Return the names of the weights that have LoRA factors among the given tensor names."""
    return [f"{name.removesuffix(A)}.weight" for name in tensors if name.endswith(A)]


def read_lora_update(weight: str, tensors: Mapping[str, Tensor]) -> Update:
    """Return the LoRA factors of the named weight from stored tensors, as B times the scale, and A."""
    layer = weight.removesuffix(".weight")
    return tensors[layer + B] * float(tensors[SCALE]), tensors[layer + A]


def add_to_weight(weight_OE: Tensor, change_OE: Tensor) -> Tensor:
    """Add an update to a weight, keeping the weight's exact bits (such as -0) wherever the update is zero."""
    return weight_OE.where(change_OE == 0, weight_OE + change_OE)


@torch.no_grad()
def merge_lora(weights: Mapping[str, Tensor], scale: float) -> dict[str, Tensor]:
    """Merge the LoRA factors into their layers' weights, and return the weights without the factors."""
    tensors = {**weights, SCALE: torch.tensor(scale)}
    found = {name: weight for name, weight in weights.items() if not is_lora(name)}
    for name in adapted_weights(weights):
        found[name] = add_to_weight(weights[name], torch.mm(*read_lora_update(name, tensors)))
    return found
