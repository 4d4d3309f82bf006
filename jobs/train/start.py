"""The weights that a stage starts from, and the model that a checkpoint of it gives."""

from __future__ import annotations

import atexit
import shutil
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from tempfile import mkdtemp
from typing import Any

import torch
from safetensors import SafetensorError
from torch import nn

from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import FileEntry, Manifest, Output, find_manifest, read_manifest
from nextscale.jobs.compat.legacy_trainings import keep_earlier_vocabulary
from nextscale.jobs.models.configuration import reconfigured
from nextscale.jobs.models.load import (
    REBUILD,
    load_text,
    load_tokenizer,
    load_transformer,
    model_folder,
    new_transformer,
    tokenizer_config,
)
from nextscale.jobs.models.settings import Model
from nextscale.jobs.models.stored import StoredTensors
from nextscale.jobs.train.base_model import Base, base_of
from nextscale.jobs.train.checkpoints import Saved, read_checkpoints
from nextscale.jobs.train.loop import Task, task_of
from nextscale.jobs.train.merged_lora import FACTORS
from nextscale.jobs.train.publish import publish_folder
from nextscale.jobs.train.settings import Stage, TrainSettings
from nextscale.jobs.train.so_far import export_folder
from nextscale.jobs.train.world import ALONE, World
from nextscale.model.meta_init import allocate, unallocated
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer


def first_checkpoint(task: Task[TrainSettings], world: World = ALONE) -> Saved | None:
    """What the recipe says to start from, if it is a checkpoint of an earlier stage, or the mean of several.

    All processes of `world` read it together.

    Raises:
        UserError: there is no such checkpoint.
    """
    for name, folders in task.inputs.items():
        found = task.settings.stage.starts_from([name.removeprefix("training/")])
        if found and found[1]:
            return read_checkpoints(folders[0], found[1], world)
    return None


def start_model(
    task: Task[TrainSettings], first: Saved | None, world: World = ALONE, everywhere: bool = True
) -> NextScaleTransformer:
    """The model that the recipe says to start from: of the stage before, or another, or a new one.

    Weights that the stage does not train are frozen. It has no LoRA yet.

    Args:
        task: the stage.
        first: its `first_checkpoint`, which all processes of `world` read together.
        world: this process and its peers.
        everywhere: whether each process gets the weights, in fp32 on its CPU. Otherwise only rank 0 does, and
            the others' are on the meta device, which is all that `start_engine` needs.

    Raises:
        UserError: there is no such model, or it does not match the tokenizers or the experts.
    """
    name, stage, own = task.settings.stage_name, task.settings.stage, task.settings.model
    previous = next((folders[0] for key, folders in task.inputs.items() if key.startswith("training/")), None)
    base = None if previous else _fitting_base(task, world)
    built = partial(_built_by_first, ALONE if everywhere else world)
    if source := base.transformer if base else previous:
        if find_manifest(source) is None:
            model = built(partial(load_transformer, source))
        else:
            model = _read_together(source, world, keeps=everywhere or world.rank == 0)
        if first is not None:
            overwrite(model, first, world)
    else:
        model = built(partial(_new_model, task))
    world.on_first(lambda: _require_trainable(name, stage, own, model.config))
    if stage.dialogue and model.config.text_vocabulary < load_text(own.text_tokenizer).size:
        what = "the model to start from has the vocabulary of release 0.1.0, without chat markers"
        fix = "Set it to false, or train the model again from new tokens"
        raise UserError(what, f"stages.{name}.dialogue", fix)
    had = model.config
    model = built(partial(_as_the_recipe_says, model, base, task))
    config = model.config
    inputs = ("extra_inputs", "codebook_width", "passes")
    has_new_inputs = any(getattr(had, name) != getattr(config, name) for name in inputs)
    # Packs were filled by the recipe's layout, whatever the model to start from was trained on.
    if (had.context_mode, had.read_again) != (config.context_mode, config.read_again) and world.rank == 0:
        was = f"context_mode: {had.context_mode}, read_again: {str(had.read_again).lower()}"
        world.log(f"the model to start from has `{was}`; it must learn the recipe's way of reading images")
    if world.rank == 0 and (warning := _dialogue_warning(name, stage, config.dialogue)):
        world.log(warning)
    model.config = replace(config, dialogue=stage.dialogue if stage.learning_rate else config.dialogue)
    if stage.trainable != "all" or stage.lora:
        model.requires_grad_(False)
        if stage.trainable != "all" or source is None or has_new_inputs:
            model.visual.requires_grad_(stage.trainable != "head")
            model.visual_head.requires_grad_(stage.trainable != "connector")
    if model.config.extra_inputs:  # they compare sums of codes, which lose their meaning as the rows drift
        model.visual.codebook.requires_grad_(False)
    model.model.set_checkpointing(stage.gradient_checkpointing)
    return model.train()


def _built_by_first(world: World, build: Callable[[], NextScaleTransformer]) -> NextScaleTransformer:
    """The model that rank 0 builds; in the other processes, its like on the meta device."""
    if world.size == 1:
        return build()
    models: list[NextScaleTransformer] = []

    def configuration() -> TransformerConfig:
        models.append(build())
        return models[0].config

    config = world.on_first(configuration)
    return models[0] if models else _without_weights(config)


def _without_weights(config: TransformerConfig) -> NextScaleTransformer:
    with unallocated():
        return NextScaleTransformer(config)


def _as_the_recipe_says(
    model: NextScaleTransformer, base: Base | None, task: Task[TrainSettings]
) -> NextScaleTransformer:
    """The model to start from, with the recipe's codes and configuration."""
    if base:
        tokenizer = task.inputs["tokenizer/joint"][0]
        if base.has_semantic_codes_unlike(tokenizer_config(tokenizer)):
            model = model.with_pixel_codes(load_tokenizer(tokenizer).codebook())
    return reconfigured(model, task.settings.model, task.seed)


def _fitting_base(task: Task[TrainSettings], world: World) -> Base | None:
    """The model from outside the recipe that a stage starts from, if any. One process checks it for all."""
    settings, tokenizer = task.settings, task.inputs["tokenizer/joint"][0]
    find = partial(base_of, settings.stage_name, settings.stage.start_from, settings.model)

    def check() -> None:
        if base := find():
            base.require_tokenizers(settings.model, tokenizer_config(tokenizer), tokenizer)
            base.require_inputs(settings.model)

    world.on_first(check)
    return find()  # each machine has its own cache


def _new_model(task: Task[TrainSettings]) -> NextScaleTransformer:
    """Random weights, or those of a language model, with new weights for images."""
    tokenizer = load_tokenizer(task.inputs["tokenizer/joint"][0])
    text = keep_earlier_vocabulary(load_text(task.settings.model.text_tokenizer), task)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(task.seed)
        return new_transformer(task.settings.model, tokenizer, text)


def _require_trainable(name: str, stage: Stage, model: Model, start: TransformerConfig | None) -> None:
    """Refuse what experts do not go with; `start` is of the model to start from, if that is known."""
    has_experts = bool(start and start.experts)
    if stage.lora and "attention" not in stage.lora.targets and (model.experts or has_experts):
        raise UserError("LoRA does not apply to experts", f"stages.{name}.lora.targets", "Add attention")
    if start and start.prefix_rank and model.experts and not has_experts:
        what = "a model cannot be upcycled to experts after reinforcement learning"
        raise UserError(what, "model.experts", "Set it to null, or start from the model before it")


def _dialogue_warning(name: str, stage: Stage, had_dialogue: bool) -> str | None:
    """What to say if a stage makes a model forget its dialogue format only because that is the default."""
    if not had_dialogue or stage.dialogue or "dialogue" in stage.model_fields_set or not stage.learning_rate:
        return None
    what = "the model to start from was trained on dialogues, but will get its prompts without chat markers"
    return f"stages.{name}.dialogue: {what}. Set it to true, or to false if you mean that"


@torch.no_grad()
def _read_together(output: str, world: World, keeps: bool) -> NextScaleTransformer:
    """The model of a finished training. Each process reads a share of it, and gets the rest from the others.

    Unless this process `keeps` the weights, its model is on the meta device.

    Raises:
        UserError: its files are damaged, or of another version.
    """
    found = world.from_first(_look(output) if world.rank == 0 else None)
    assert found is not None
    files, config, tensors = found
    if not world.all(not Output(output).changed(files[world.rank :: world.size])):
        raise UserError("the model cannot be read (files are missing or damaged)", output, REBUILD)
    model = _without_weights(config)
    parameters = dict(model.named_parameters())
    if tensors.shapes() != {name: tuple(parameter.shape) for name, parameter in parameters.items()}:
        raise UserError(
            "the model cannot be read (its weights are from a different version)", output, REBUILD
        )
    if keeps:
        allocate(model)
    parameters = dict(model.named_parameters())
    for name, weight in world.read_once(tensors, {name: p.shape for name, p in parameters.items()}):
        parameters[name].copy_(weight)
    return model


def _look(output: str) -> tuple[list[FileEntry], TransformerConfig, StoredTensors]:
    """What all processes have to know of a model: the files with its weights, configuration, tensors."""
    with model_folder(output, ".json") as folder:
        config = TransformerConfig.load(folder)
    files = [f for f in read_manifest(output).files if f.path.endswith(".safetensors") and f.path != FACTORS]
    return files, config, StoredTensors([storage.join(output, file.path) for file in files])


@torch.no_grad()
def overwrite(model: nn.Module, saved: Saved, world: World = ALONE) -> None:
    """Load the weights of a checkpoint, which has only those that its stage trained."""
    trained = {name: p for name, p in model.named_parameters() if name in saved.tensors}
    for name, weight in world.read_once(saved.tensors, {name: p.shape for name, p in trained.items()}):
        trained[name].copy_(weight)


def start_stage(spec: JobSpec[TrainSettings]) -> NextScaleTransformer:
    """The model that a stage starts from."""
    task = task_of(spec)
    return start_model(task, first_checkpoint(task))


def export(
    spec: JobSpec[Any], steps: Sequence[int], start: Callable[[Any], NextScaleTransformer] = start_stage
) -> str:
    """Publish the model of a checkpoint like that of a finished training, also while training goes on.

    With several steps, it is the mean of their checkpoints.

    Args:
        spec: of the training.
        steps: of the checkpoints.
        start: makes the model that the training starts from; checkpoints lack what it does not train.

    Returns:
        Its folder, below that of the training. If that cannot be written, a temporary one, which is removed
        when the process ends.

    Raises:
        UserError: there is no such checkpoint.
    """
    folder = export_folder(spec.output, steps)
    if find_manifest(folder) is not None:
        return folder
    model = start(spec)
    overwrite(model, read_checkpoints(spec.output, steps, config=model.config, start=model.state_dict()))
    try:
        return _publish_model(model, spec, folder)
    except (OSError, SafetensorError, UserError):  # the home is read-only, or full
        temporary = mkdtemp(prefix="nextscale-")
        atexit.register(shutil.rmtree, temporary, ignore_errors=True)
        return _publish_model(model, spec, temporary)


def _publish_model(model: NextScaleTransformer, spec: JobSpec[Any], folder: str) -> str:
    output = Output(folder)
    with storage.temporary_folder(folder) as local:
        model.save_pretrained(local)
        files = tuple(publish_folder(output, local))
    output.commit(
        Manifest(asset=spec.asset, partition=None, fingerprint=spec.fingerprint, files=files, counts=Counts())
    )
    return folder
