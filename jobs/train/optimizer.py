"""Which weights of the transformer learn at which rate, and by which rule: AdamW or Muon."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn

from nextscale.jobs.train.muon import Muon
from nextscale.model.transformer.model import NextScaleTransformer

BETAS = (0.9, 0.95)

MOMENTS = ("exp_avg", "exp_avg_sq")
"""AdamW's names, which checkpoints use."""

_RELATIVE_RATE, _BY_MUON = "relative_rate", "by_muon"
"""Keys of a parameter group: its learning rate relative to that of the step, and whether Muon updates it."""


def parameter_groups(
    model: NextScaleTransformer,
    weight_decay: float,
    new_rate: float,
    embedding_rate: float,
    decay_embeddings: bool,
    muon: bool,
) -> list[dict[str, Any]]:
    """Trainable parameters by weight decay, relative learning rate and rule; see `start_engine`."""
    embeddings = {module.weight for module in model.modules() if isinstance(module, nn.Embedding)}
    rates: dict[Tensor, float] = dict.fromkeys(model.new_parameters().values(), new_rate)
    rates[model.model.embed_tokens.weight] = embedding_rate
    matrices = {p for p in model.model.layers.parameters() if muon and p.ndim == 2}
    groups: dict[tuple[float, float, bool], list[nn.Parameter]] = {}
    for parameter in model.parameters():
        if parameter.requires_grad:
            decays = parameter.ndim >= 2 and (decay_embeddings or parameter not in embeddings)
            kind = weight_decay if decays else 0.0, rates.get(parameter, 1.0), parameter in matrices
            groups.setdefault(kind, []).append(parameter)
    return [
        {"params": found, "weight_decay": decay, _RELATIVE_RATE: rate, _BY_MUON: by_muon}
        for (decay, rate, by_muon), found in groups.items()
    ]


def set_rates(optimizer: Any, rate: float) -> None:
    """Give each of the `parameter_groups` its multiple of a step's learning rate."""
    for group in optimizer.param_groups:
        group["lr"] = rate * group[_RELATIVE_RATE]


class AdamWAndMuon:
    """Updates each of the `parameter_groups` by its rule. Both keep their state as AdamW's moments."""

    def __init__(self, groups: list[dict[str, Any]]) -> None:
        self._optimizers: list[torch.optim.Optimizer] = []
        if by_adamw := [group for group in groups if not group[_BY_MUON]]:
            self._optimizers.append(torch.optim.AdamW(by_adamw, betas=BETAS, fused=True))
        if by_muon := [group for group in groups if group[_BY_MUON]]:
            self._optimizers.append(Muon(by_muon, momentum=BETAS[0]))
        self.param_groups = [group for one in self._optimizers for group in one.param_groups]
        self._owners = {
            p: one for one in self._optimizers for group in one.param_groups for p in group["params"]
        }

    def step(self) -> None:
        """Update all weights that have a gradient."""
        for optimizer in self._optimizers:
            optimizer.step()

    def moments(self, parameter: nn.Parameter) -> dict[str, Tensor]:
        """A weight's `MOMENTS`; zeros if the loss does not use it."""
        state = self._owners[parameter].state[parameter]
        if (mean := state.get("momentum_buffer")) is not None:
            # With a second moment of zero, AdamW's first step from this checkpoint could be of any size.
            return dict(zip(MOMENTS, (mean, mean.square()), strict=True))
        return {moment: state.get(moment, torch.zeros_like(parameter)) for moment in MOMENTS}

    def restore(self, parameter: nn.Parameter, moments: Mapping[str, Tensor], steps: int) -> None:
        """Continue from a weight's `moments` after so many steps, whichever rule made them."""
        owner = self._owners[parameter]
        if isinstance(owner, Muon):
            owner.state[parameter] = {"momentum_buffer": moments[MOMENTS[0]]}
        else:
            owner.state[parameter] = {"step": torch.tensor(float(steps), device=parameter.device), **moments}
