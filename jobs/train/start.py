"""Build the initial model of a training stage, and export a stage's checkpoint as a complete model."""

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

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, find_manifest, read_manifest
from nextscale.jobs.common.formats.schemas import OLDEST_FORMAT
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.configuration import reconfigure_transformer
from nextscale.jobs.common.models.load import (
    REBUILD,
    load_tokenizer,
    load_transformer,
    new_transformer,
    tokenizer_config,
)
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.checkpoints.files import PT_MARKER, files_by_step
from nextscale.jobs.common.training.checkpoints.merged_lora import FACTORS
from nextscale.jobs.common.training.checkpoints.reading import WIDTH_SCALED, Saved, read_checkpoints
from nextscale.jobs.common.training.loop import Task, task_of
from nextscale.jobs.common.training.process_group import ALONE, World
from nextscale.jobs.common.training.reporting.publish import publish_folder
from nextscale.jobs.common.training.reporting.run_files import export_folder
from nextscale.jobs.train.base_model import Base, base_of
from nextscale.jobs.train.settings import Stage, TrainSettings
from nextscale.model.exports.stored import StoredTensors
from nextscale.model.exports.text_loading import load_text
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.text import without_added_markers
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.token_rows import locate_row


def first_checkpoint(task: Task[TrainSettings], world: World = ALONE) -> Saved | None:
    """Read the checkpoint of an earlier stage, or the mean of several, that `start_from` names.

    Return None if `start_from` names no checkpoint. All processes of `world` must call this together.

    Raises:
        UserError: the named checkpoint does not exist.
    """
    for name, folders in task.inputs.items():
        found = task.settings.stage.starts_from([name.removeprefix("training/")])
        if found and found[1]:
            return read_checkpoints(folders[0], found[1], world)
    return None


def start_model(
    task: Task[TrainSettings], first: Saved | None, world: World = ALONE, everywhere: bool = True
) -> NextScaleTransformer:
    """Build a stage's initial model: the previous stage's model, a base model, or a newly initialised one.

    Weights that the stage does not train are frozen. A LoRA and the rows of chat markers are not added yet.

    Args:
        task: the stage's task.
        first: the result of `first_checkpoint`, whose weights all processes of `world` read together.
        world: this process and its peers.
        everywhere: whether every process gets the weights, in fp32 on its CPU. Otherwise only rank 0 does.
            The other ranks then get a model on the meta device, which is all that `start_engine` needs.

    Raises:
        UserError: the model does not exist, or does not match the recipe's tokenizers or experts.
    """
    name, stage, own = task.settings.stage_name, task.settings.stage, task.settings.model
    previous = next((folders[0] for key, folders in task.inputs.items() if key.startswith("training/")), None)
    base = None if previous else _find_compatible_base(task, world)
    built = partial(_build_on_rank_zero, ALONE if everywhere else world)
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
        what = "the model to start from has a vocabulary without chat markers"
        fix = "Set it to false, or train the model again from new tokens"
        raise UserError(what, f"stages.{name}.dialogue", fix)
    had = model.config
    model = built(partial(_adapt_to_recipe, model, base, task))
    config = model.config
    inputs = ("extra_inputs", "codebook_width", "passes")
    has_new_inputs = any(getattr(had, name) != getattr(config, name) for name in inputs)
    # The packs were filled for the recipe's layout, even if the initial model was trained on another.
    if (had.context_mode, had.read_again) != (config.context_mode, config.read_again) and world.rank == 0:
        was = f"context_mode: {had.context_mode}, read_again: {str(had.read_again).lower()}"
        world.log(f"the model to start from has `{was}`; it must learn the recipe's way of reading images")
    if world.rank == 0 and (warning := _dialogue_warning(name, stage, config.dialogue)):
        world.log(warning)
    model.config = replace(config, dialogue=stage.dialogue if stage.learning_rate else config.dialogue)
    _freeze_weights(model, stage, has_new_weights=source is None or has_new_inputs)
    model.model.set_checkpointing(stage.gradient_checkpointing)
    return model.train()


def _freeze_weights(model: NextScaleTransformer, stage: Stage, has_new_weights: bool) -> None:
    """Freeze the weights that a stage does not train. A LoRA stage trains image weights that are new."""
    if stage.trainable != "all" or stage.lora:
        model.requires_grad_(False)
        if stage.trainable != "all" or has_new_weights:
            model.visual.requires_grad_(stage.trainable != "head")
            model.visual_head.requires_grad_(stage.trainable != "connector")
    if stage.embedding_learning_rate == 0:
        model.model.embed_tokens.requires_grad_(False)
    # Extra inputs compare sums of code embeddings, which would lose their meaning if the rows drifted.
    if model.config.extra_inputs:
        model.visual.codebook.requires_grad_(False)


def _build_on_rank_zero(world: World, build: Callable[[], NextScaleTransformer]) -> NextScaleTransformer:
    """Call `build` on rank 0 only. Other ranks get a model of the same configuration on the meta device."""
    if world.size == 1:
        return build()
    models: list[NextScaleTransformer] = []

    def configuration() -> TransformerConfig:
        models.append(build())
        return models[0].config

    config = world.on_first(configuration)
    return models[0] if models else _without_weights(config)


def _without_weights(config: TransformerConfig) -> NextScaleTransformer:
    with init_on_meta():
        return NextScaleTransformer(config)


def _adapt_to_recipe(
    model: NextScaleTransformer, base: Base | None, task: Task[TrainSettings]
) -> NextScaleTransformer:
    """Adapt the initial model to the recipe's image codebook and model configuration."""
    if base:
        tokenizer = task.inputs["tokenizer/joint"][0]
        sizes = tokenizer_config(tokenizer)
        if base.has_semantic_codes_unlike(sizes):
            model = model.with_pixel_codes(load_tokenizer(tokenizer).codebook())
        elif model.config.codebook_width < sizes.codebook_width:
            model = model.with_semantic_codes(load_tokenizer(tokenizer).codebook())
    return reconfigure_transformer(model, task.settings.model, task.seed)


def _find_compatible_base(task: Task[TrainSettings], world: World) -> Base | None:
    """Return the base model that a stage starts from, if any, after rank 0 has checked its compatibility."""
    settings, tokenizer = task.settings, task.inputs["tokenizer/joint"][0]
    find = partial(base_of, settings.stage_name, settings.stage.start_from, settings.model)

    def check() -> None:
        if base := find():
            base.require_tokenizers(settings.model, tokenizer_config(tokenizer), tokenizer)
            base.require_inputs(settings.model)

    world.on_first(check)
    return find()  # every process resolves the model, because each machine has its own cache


def _new_model(task: Task[TrainSettings]) -> NextScaleTransformer:
    """Create a transformer with random weights, or from a language model plus new weights for images."""
    tokenizer = load_tokenizer(task.inputs["tokenizer/joint"][0])
    text = load_text(task.settings.model.text_tokenizer)
    # The vocabulary's size affects the random initialisation of every weight of a new model.
    text = without_added_markers(text) if continues_first_format(task) else text
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(task.seed)
        return new_transformer(task.settings.model, tokenizer, text)


def _require_trainable(name: str, stage: Stage, model: Model, start: TransformerConfig | None) -> None:
    """Reject settings that are incompatible with a mixture of experts.

    `start` is the configuration of the initial model, if it is known.
    """
    has_experts = bool(start and start.experts)
    if stage.lora and "attention" not in stage.lora.targets and (model.experts or has_experts):
        raise UserError("LoRA does not apply to experts", f"stages.{name}.lora.targets", "Add attention")
    if start and start.prefix_rank and model.experts and not has_experts:
        what = "a model cannot be upcycled to experts after reinforcement learning"
        raise UserError(what, "model.experts", "Set it to null, or start from the model before it")


def _dialogue_warning(name: str, stage: Stage, had_dialogue: bool) -> str | None:
    """Return a warning if a stage would train a dialogue model without its chat format, or else None.

    There is no warning if the recipe sets `dialogue: false` explicitly.
    """
    if not had_dialogue or stage.dialogue or "dialogue" in stage.model_fields_set or not stage.learning_rate:
        return None
    what = "the model to start from was trained on dialogues, but will get its prompts without chat markers"
    return f"stages.{name}.dialogue: {what}. Set it to true, or to false if this is intended"


@torch.no_grad()
def _read_together(output: str, world: World, keeps: bool) -> NextScaleTransformer:
    """Load the model of a finished training, with each process reading a part and broadcasting it.

    If `keeps` is false, this process discards the weights and gets a model on the meta device.

    Raises:
        UserError: the model's files are damaged, or were written by another version.
    """
    found = world.from_first(_read_model_index(output) if world.rank == 0 else None)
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


def _read_model_index(output: str) -> tuple[list[FileEntry], TransformerConfig, StoredTensors]:
    """Return the weight files, the configuration and the lazy tensors of a finished training's model."""
    with model_folder(output, ".json") as folder:
        config = TransformerConfig.load(folder)
    files = [f for f in read_manifest(output).files if f.path.endswith(".safetensors") and f.path != FACTORS]
    return files, config, StoredTensors([storage.join(output, file.path) for file in files])


def match_checkpoint(model: NextScaleTransformer, saved: Saved) -> None:
    """Turn a new model's `width_scaled` off if the checkpoint that it takes over was trained without it."""
    if WIDTH_SCALED not in saved.tensors:
        model.drop_width_scaling()


@torch.no_grad()
def overwrite(model: NextScaleTransformer, saved: Saved, world: World = ALONE) -> None:
    """Copy a checkpoint's weights into the model. Weights that the checkpoint's stage froze are unchanged."""
    match_checkpoint(model, saved)
    parameters = dict(model.named_parameters())
    trained: dict[str, torch.Tensor] = {name: p for name, p in parameters.items() if name in saved.tensors}
    for name in sorted(saved.tensors):
        if place := locate_row(name):
            trained[name] = parameters[place[0]][place[1]]
    for name, weight in world.read_once(saved.tensors, {name: p.shape for name, p in trained.items()}):
        trained[name].copy_(weight)


def start_stage(spec: JobSpec[TrainSettings]) -> NextScaleTransformer:
    """Build a stage's initial model from its job spec, in a single process."""
    task = task_of(spec)
    return start_model(task, first_checkpoint(task))


def export(
    spec: JobSpec[Any], steps: Sequence[int], start: Callable[[Any], NextScaleTransformer] = start_stage
) -> str:
    """Export a checkpoint in the format of a finished training's model, even while the training is running.

    With several steps, the exported weights are the mean of their checkpoints.

    Args:
        spec: the training's job spec.
        steps: the steps of the checkpoints.
        start: a function that builds the training's initial model, which supplies the frozen weights that
            checkpoints lack.

    Returns:
        The exported model's folder, inside the training's output. If the output cannot be written, the folder
        is a temporary one that is removed when the process ends.

    Raises:
        UserError: a checkpoint does not exist.
    """
    folder = export_folder(spec.output, steps)
    if find_manifest(folder) is not None:
        return folder
    model = start(spec)
    overwrite(model, read_checkpoints(spec.output, steps, config=model.config, start=model.state_dict()))
    try:
        return _publish_model(model, spec, folder)
    except OSError, SafetensorError, UserError:  # the home is read-only, or full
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


def continues_first_format(task: Task[TrainSettings]) -> bool:
    """Return whether a stage has checkpoints or packs in their first format.

    Such a stage keeps the vocabulary and the order of packs that belong to that format. The packs are checked
    too, so that all runs that share checkpoints make the same decision.
    """
    if any(PT_MARKER in names for names in files_by_step(task.output).values()):
        return True
    packs = PackReader(task.inputs[f"packs/{task.settings.stage_name}"])
    # The packs may have been deleted, and a checkpoint must still be exportable then.
    return len(packs) > 0 and storage.exists(packs.uri(0)) and packs.format(0) == OLDEST_FORMAT
