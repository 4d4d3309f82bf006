"""Load the initial policy for reinforcement learning, and copy its trainable weights for the rollouts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import torch
from torch import Tensor, nn

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer
from nextscale.jobs.common.models.small_decoder import load_small_decoder
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.generate.generator import choose_image_mapping
from nextscale.jobs.reinforce.settings import TRAINING, Reinforcement, ReinforceSettings
from nextscale.jobs.train.base_model import Base, find_base
from nextscale.model.exports.loading import require_match
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.device import tokenizer_dtype
from nextscale.model.inference.generator import Generator
from nextscale.model.scales import nearest
from nextscale.model.transformer.model import NextScaleTransformer

Weights = dict[str, Tensor]
"""A model's trainable weights by name, on the CPU."""


def start_policy(
    task: Task[ReinforceSettings], device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> NextScaleTransformer:
    """Load the transformer that reinforcement learning starts from, adding a LoRA if `adapter_rank` is set.

    Raises:
        UserError: the model cannot be found, or already has an adapter from reinforcement learning.
    """
    section, where = task.settings.reinforcement, find_start(task.settings.reinforcement, task.inputs)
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
    """Load the initial policy and its tokenizers directly onto the device, as a `Generator`.

    The generator decodes with the recipe's small decoder, if there is one.

    Raises:
        UserError: the policy or a tokenizer cannot be loaded, or the policy was trained with other
            tokenizers.
    """
    model, where = start_policy(task, device, dtype), find_start(task.settings.reinforcement, task.inputs)
    tokenizer = load_tokenizer(task.inputs["tokenizer/decoder"][0], device, tokenizer_dtype(dtype))
    text = load_text(task.settings.model.text_tokenizer)
    if base := _base(task.settings.reinforcement):
        base.require_tokenizers(task.settings.model, tokenizer.config, task.inputs["tokenizer/decoder"][0])
    require_match(where, model.config, text, tokenizer.config.codebook_size)
    schedules = task.settings.level.schedules()
    runner = Runner(str(device), task.inference)
    tokenizer = runner.prepare_tokenizer(tokenizer)
    small = load_small_decoder(task.settings.small_decoder, tokenizer)
    return Generator(
        model,
        tokenizer,
        text,
        schedules,
        nearest(schedules, 1, 1),
        where,
        map_images=choose_image_mapping(runner),
        small_decoder=small,
    )


def _base(section: Reinforcement) -> Base | None:
    name = section.start_from
    return find_base("reinforcement.start_from", name) if name else None


def find_start(section: Reinforcement, inputs: Mapping[str, Sequence[str]]) -> str:
    """Return the folder of the transformer that GRPO starts from: `start_from`, or else the last stage."""
    stages = (inputs[key][0] for key in inputs if key.startswith("training/") and key != TRAINING)
    return base.transformer if (base := _base(section)) else next(stages)


def trained(model: nn.Module) -> dict[str, Tensor]:
    """Return a model's trainable weights by name, detached but not copied."""
    return {name: weight.detach() for name, weight in model.named_parameters() if weight.requires_grad}


def snapshot(model: nn.Module) -> Weights:
    """Return a CPU copy of a model's trainable weights."""
    return {name: weight.to("cpu", copy=True) for name, weight in trained(model).items()}


def assign(model: nn.Module, weights: Mapping[str, Tensor]) -> None:
    """Copy the given tensors into the model's trainable weights of the same names."""
    own = trained(model)
    for name, weight in weights.items():
        own[name].copy_(weight)


@contextmanager
def with_weights(model: nn.Module, weights: Weights) -> Iterator[None]:
    """Replace a model's trainable weights for the duration of the block, and restore them afterwards."""
    before = snapshot(model)
    assign(model, weights)
    try:
        yield
    finally:
        assign(model, before)


def checksums(weights: Mapping[str, Tensor]) -> dict[str, int]:
    """Return a checksum for each tensor: the sum of its bits read as integers, exact on any device."""
    kinds = {2: torch.int16, 4: torch.int32}
    return {name: int(weight.view(kinds[weight.itemsize]).sum()) for name, weight in weights.items()}
