"""Assign each transformer weight a learning rate, a weight decay and an optimizer from `OPTIMIZERS`."""

from __future__ import annotations

from collections.abc import Mapping
from pkgutil import resolve_name
from typing import Any

import torch
from torch import Tensor, nn

from nextscale.jobs.common.training.optimizers.muon import Muon
from nextscale.jobs.common.training.optimizers.settings import ADAMW, OPTIMIZERS
from nextscale.model.transformer.model import NextScaleTransformer

BETAS = (0.9, 0.95)

MOMENTS = ("exp_avg", "exp_avg_sq")
"""The names of AdamW's two state tensors, which are also their names in checkpoints."""

BASE_WIDTH = 256
"""The hidden width up to which all weights for images learn at the rate that the recipe states."""

_WIDE_MATRICES = (
    *("visual.connect.weight", "visual_head.weight", "visual.passes.2.weight"),
    *("visual.extra.neighbours.2.weight", "visual.extra.source.2.weight", "visual.extra.prompt.0.weight"),
)
"""The matrices for images that read the hidden width. Their rate falls with it (muP, arXiv 2203.03466)."""

_RELATIVE_RATE, OPTIMIZER = "relative_rate", "optimizer"
"""The keys in a parameter group for its learning rate multiplier, and for the name of its optimizer."""


def parameter_groups(
    model: NextScaleTransformer,
    weight_decay: float,
    new_rate: float,
    embedding_rate: float,
    decay_embeddings: bool,
    optimizer: str,
) -> list[dict[str, Any]]:
    """Group the trainable parameters by weight decay, learning rate multiplier and optimizer.

    The arguments are described in `start_engine`.
    """
    embeddings = {module.weight for module in model.modules() if isinstance(module, nn.Embedding)}
    slowed = min(1.0, BASE_WIDTH / model.config.hidden) if model.config.width_scaled else 1.0
    rates: dict[Tensor, float] = {
        weight: new_rate * (slowed if name in _WIDE_MATRICES else 1.0)
        for name, weight in model.new_parameters().items()
    }
    # At a rate of 0 the matrix is frozen, and only separately trained rows are left.
    rates |= dict.fromkeys(model.model.embed_tokens.parameters(), embedding_rate or 1.0)
    matrices = {p for p in model.model.layers.parameters() if p.ndim == 2}
    groups: dict[tuple[float, float, str], list[nn.Parameter]] = {}
    for parameter in model.parameters():
        if parameter.requires_grad:
            decays = parameter.ndim >= 2 and (decay_embeddings or parameter not in embeddings)
            owner = ADAMW if OPTIMIZERS[optimizer].matrices_only and parameter not in matrices else optimizer
            kind = weight_decay if decays else 0.0, rates.get(parameter, 1.0), owner
            groups.setdefault(kind, []).append(parameter)
    return [
        {"params": found, "weight_decay": decay, _RELATIVE_RATE: rate, OPTIMIZER: owner}
        for (decay, rate, owner), found in groups.items()
    ]


def set_rates(optimizer: Any, rate: float) -> None:
    """Set the learning rate of each group from `parameter_groups` to `rate` times the group's multiplier."""
    for group in optimizer.param_groups:
        group["lr"] = rate * group[_RELATIVE_RATE]


def build_adamw(groups: list[dict[str, Any]], _dtype: torch.dtype, _stacked: bool) -> torch.optim.Optimizer:
    """Build AdamW for the given parameter groups."""
    return torch.optim.AdamW(groups, betas=BETAS, fused=True)


def build_muon(groups: list[dict[str, Any]], dtype: torch.dtype, stacked: bool) -> torch.optim.Optimizer:
    """Build Muon, which orthogonalises its updates in `dtype`, and all of one shape together if `stacked`."""
    return Muon(groups, momentum=BETAS[0], dtype=dtype, stacked=stacked)


class GroupedOptimizer:
    """An optimizer that updates each group from `parameter_groups` with the group's own optimizer."""

    def __init__(
        self, groups: list[dict[str, Any]], dtype: torch.dtype = torch.float32, stacked: bool = False
    ) -> None:
        self._optimizers: dict[str, torch.optim.Optimizer] = {}
        for name, spec in OPTIMIZERS.items():
            if own := [group for group in groups if group[OPTIMIZER] == name]:
                self._optimizers[name] = resolve_name(spec.build)(own, dtype, stacked)
        self.param_groups = [group for one in self._optimizers.values() for group in one.param_groups]
        self._owners = {p: group[OPTIMIZER] for group in groups for p in group["params"]}

    def step(self) -> None:
        """Update all weights that have a gradient."""
        for optimizer in self._optimizers.values():
            optimizer.step()

    def export_state(self, parameter: nn.Parameter) -> dict[str, Tensor]:
        """Return a parameter's optimizer state by its names in a checkpoint: zeros if it was never updated.

        The result always includes AdamW's two moments, so that a training can resume with another optimizer.
        """
        owner = self._owners[parameter]
        state, zeros = self._optimizers[owner].state[parameter], torch.zeros_like(parameter)
        saved = {
            name: state[key] if key in state else zeros.clone()
            for name, key in OPTIMIZERS[owner].state.items()
        }
        mean = saved.setdefault(MOMENTS[0], zeros)
        if MOMENTS[1] not in saved:
            # With a second moment of zero, AdamW's first step from this checkpoint could be of any size.
            saved[MOMENTS[1]] = mean.square()
        return saved

    def restore_state(
        self, name: str, parameter: nn.Parameter, tensors: Mapping[str, Tensor], steps: int
    ) -> None:
        """Restore the state of the parameter called `name` from a checkpoint after `steps` updates."""
        owner = self._owners[parameter]
        state = {"step": torch.tensor(float(steps), device=parameter.device)}
        for saved_name, key in OPTIMIZERS[owner].state.items():
            # A checkpoint of another optimizer has only AdamW's moments in common with this one.
            is_saved = saved_name in MOMENTS or f"{name}/{saved_name}" in tensors
            saved = tensors[f"{name}/{saved_name}"] if is_saved else torch.zeros_like(parameter)
            state[key] = saved.to(parameter.device)
        self._optimizers[owner].state[parameter] = state
