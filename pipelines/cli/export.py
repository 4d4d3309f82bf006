"""Implement `nextscale export`, which writes a home's trained model to a self-contained folder."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.model.exports.hub_config import write_hub_config
from nextscale.model.exports.resolve import locate_model, require_export
from nextscale.model.exports.shipped_models import SETTINGS, is_shipped_model
from nextscale.pipelines.cli.arguments.generate_options import Step
from nextscale.pipelines.cli.arguments.options import HomeOption
from nextscale.pipelines.cli.arguments.output_file import UNFINISHED, require_new_folder

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.models.stored_model import StoredModel


def export(
    out: Annotated[Path, typer.Option("--out", "-o", help="Folder to create.")],
    home: HomeOption = None,
    stage: Annotated[
        str | None,
        typer.Option(help="Training stage whose model to export. Default: that of the current model."),
    ] = None,
    model: Annotated[
        str | None,
        typer.Option(
            help="Model to export, trained or shipped, by its name in `nextscale models`, or an export. "
            "Add `@STEP` for a checkpoint."
        ),
    ] = None,
    lora: Annotated[
        bool,
        typer.Option(
            "--lora",
            help="Export only the LoRA adapter, which needs its base model to load. "
            "Default: merge it into the weights.",
        ),
    ] = False,
    base: Annotated[
        str | None,
        typer.Option(
            help="With --lora: the adapter's base model, which is an export or a language model. "
            "Default: the model that the training started from."
        ),
    ] = None,
    step: Step = None,
) -> None:
    """Export a trained model as a self-contained folder, with a model card.

    The folder holds the transformer, the image tokenizer and its semantic encoder. The model card reports the
    model's scores and what it fails at. A data card for each training stage lists its sources, licences and
    filters. You can generate with the folder, upload it to Hugging Face, or start other trainings from its
    parts.

    Examples:

    - `nextscale export -o my-model`
    - `nextscale export --model pretrain_256/4f0c2a19 -o last-month`
    - `nextscale export --step best -o my-model`: export the checkpoint with the lowest held-out loss
    - `nextscale export --lora -o my-lora`
    - `nextscale generate "a red circle" --model my-model`
    - `nextscale run --recipe finetune --set model.pretrained=./my-model --set sources.t2i.uri=./mine`
    """
    if base and not lora:
        raise UserError("applies only with --lora", "--base", "Add --lora, or leave it out")
    require_new_folder(out)
    if model and (is_shipped_model(model) or (Path(model).expanduser() / SETTINGS).is_file()):
        if stage or lora or step:
            option = "--stage" if stage else "--lora" if lora else "--step"
            raise UserError(
                "applies only to a home, not to a shipped or exported model", option, "Leave it out"
            )
        _copy_export(model, out)
        print(out)
        return
    from nextscale.pipelines.workspace.models.resolve import find_stored

    _write(out, find_stored(model, home, stage, step), lora, base)
    print(out)


def _copy_export(name: str, out: Path) -> None:
    """Copy a shipped or exported model into today's layout. A LoRA is merged with its base."""
    whole, card = require_export(name).folder, Path(locate_model(name).folder, "README.md")
    if out.resolve().is_relative_to(Path(whole).resolve()):
        raise UserError("lies inside the model to export", "--out", "Choose another folder")
    with _open_staging_folder(out) as unfinished:
        shutil.copytree(whole, unfinished, copy_function=shutil.copyfile, ignore=shutil.ignore_patterns(".*"))
        if card.is_file():
            shutil.copyfile(card, unfinished / card.name)
        write_hub_config(unfinished)


def _write(out: Path, stored: StoredModel, lora: bool, base: str | None) -> None:
    from nextscale.jobs.common.models.exporting import write_exported
    from nextscale.jobs.common.models.load import tokenizer_config
    from nextscale.jobs.model_card import model_card
    from nextscale.jobs.pack.data_cards.markdown import as_markdown

    # This import loads torch, which takes seconds.
    from nextscale.model.exports.lora_export import reduce_to_lora
    from nextscale.pipelines.workspace.models.data_cards import cards_of
    from nextscale.pipelines.workspace.models.export_contents import base_of, build_card_recipe, factors_of

    factors, base = (factors_of(stored), base_of(stored, base)) if lora else ([], None)
    parts, settings, recipe = stored.parts, stored.settings, build_card_recipe(stored)
    data = {f"data_cards/{n}-{one.recipe.stage}.md": one for n, one in enumerate(cards_of(stored), 1)}
    card = model_card(
        out.absolute().name,
        recipe,
        settings,
        stored.evaluation(),
        base,
        stored.evaluation("metrics"),
        {path: one.recipe.stage for path, one in data.items()},
        tokenizer_config(stored.joint).autoencoder_weights,
    )
    with _open_staging_folder(out) as unfinished:
        write_exported(unfinished, settings, card, parts)
        for name, one in data.items():
            path = unfinished / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(as_markdown(one), encoding="utf-8")
            path.with_suffix(".json").write_text(one.model_dump_json(indent=1), encoding="utf-8")
        if base:
            reduce_to_lora(unfinished, base, factors, unfinished.parent)


@contextmanager
def _open_staging_folder(out: Path) -> Iterator[Path]:
    """Yield a staging folder for an export, and move its files into `out` if the block succeeds."""
    was_shipped = is_shipped_model(out.name)
    # An existing empty folder may be a link, a mount point or the working directory, so it is filled instead
    # of replaced.
    target = out.resolve()
    unfinished = target / UNFINISHED
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        with explain_full_disk(target):
            yield unfinished
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)  # Free the space, in case the disk is full.
        raise
    # The settings file is moved last, because the folder does not count as a model without it.
    for path in sorted(unfinished.iterdir(), key=lambda path: path.name == SETTINGS):
        place = target / path.name
        if place.is_dir():  # An export that was killed at this point has left it behind.
            shutil.rmtree(place)
        path.replace(place)
    unfinished.rmdir()
    if was_shipped and not is_shipped_model(out.name):
        print(f"in this folder, {out.name} now names this export, not the shipped model", file=sys.stderr)
