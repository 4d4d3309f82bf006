"""The model that is reinforced: where it starts, and copies of its weights for those who draw with them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import torch
from torch import Tensor, nn

from nextscale.infra.errors import UserError
from nextscale.jobs.generation.device import tokenizer_dtype
from nextscale.jobs.generation.generator import Generator
from nextscale.jobs.models.load import load_text, load_tokenizer, load_transformer, require_match
from nextscale.jobs.reinforce.settings import ReinforceSettings
from nextscale.jobs.train.base_model import Base, find_base
from nextscale.jobs.train.loop import Task
from nextscale.model.scales import nearest
from nextscale.model.transformer.model import NextScaleTransformer

Weights = dict[str, Tensor]
"""Those that learn, by name, on the CPU."""


def start_policy(
    task: Task[ReinforceSettings], device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> NextScaleTransformer:
    """The model to start from, with a new adapter if only that is to learn.

    Raises:
        UserError: there is none, or it has an adapter already.
    """
    section, where = task.settings.reinforcement, _start(task)
    model = load_transformer(where, device, dtype)
    if model.config.prefix_rank:
        raise UserError(
            "the model has already had reinforcement learning",
            where,
            "Start from the model before reinforcement learning",
        )
    if not section.adapter_rank:
        return model
    scales = min(section.scales, max(len(schedule.grids) for schedule in task.settings.level.schedules()))
    return model.with_adapter(scales, section.adapter_rank, task.seed).to(device, dtype)


def start_generator(
    task: Task[ReinforceSettings], device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> Generator:
    """`start_policy` with its tokenizers, all read straight to the device.

    Raises:
        UserError: one cannot be loaded, or the model was trained with other tokenizers.
    """
    model, where = start_policy(task, device, dtype), _start(task)
    tokenizer = load_tokenizer(task.inputs["tokenizer/decoder"][0], device, tokenizer_dtype(dtype))
    text = load_text(task.settings.model.text_tokenizer)
    if base := _base(task):
        base.require_tokenizers(task.settings.model, tokenizer.config, task.inputs["tokenizer/decoder"][0])
    require_match(where, model.config, text, tokenizer.config.codebook_size)
    schedules = task.settings.level.schedules()
    return Generator(model, tokenizer, text, schedules, nearest(schedules, 1, 1), where)


def _base(task: Task[ReinforceSettings]) -> Base | None:
    name = task.settings.reinforcement.start_from
    return find_base("reinforcement.start_from", name) if name else None


def _start(task: Task[ReinforceSettings]) -> str:
    stages = (folders[0] for name, folders in task.inputs.items() if name.startswith("training/"))
    return base.transformer if (base := _base(task)) else next(stages)


def trained(model: nn.Module) -> dict[str, Tensor]:
    """The weights of a model that learn."""
    return {name: weight.detach() for name, weight in model.named_parameters() if weight.requires_grad}


def snapshot(model: nn.Module) -> Weights:
    """A copy of them."""
    return {name: weight.to("cpu", copy=True) for name, weight in trained(model).items()}


def assign(model: nn.Module, weights: Mapping[str, Tensor]) -> None:
    """Overwrite some of them."""
    own = trained(model)
    for name, weight in weights.items():
        own[name].copy_(weight)


@contextmanager
def with_weights(model: nn.Module, weights: Weights) -> Iterator[None]:
    """Let a model have other weights for a while."""
    before = snapshot(model)
    assign(model, weights)
    try:
        yield
    finally:
        assign(model, before)


def checksums(weights: Mapping[str, Tensor]) -> dict[str, int]:
    """The sum of each tensor's bits as integers, which is exact on any device."""
    kinds = {2: torch.int16, 4: torch.int32}
    return {name: int(weight.view(kinds[weight.itemsize]).sum()) for name, weight in weights.items()}
