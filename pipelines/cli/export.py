"""`nextscale export`: the trained model of a home as a folder to share."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.pipelines.cli.options import HomeOption
from nextscale.pipelines.cli.output_file import UNFINISHED, require_new_folder

if TYPE_CHECKING:
    from nextscale.jobs.models.exported import Exported
    from nextscale.jobs.recipe import Recipe


def export(
    out: Annotated[Path, typer.Option("--out", "-o", help="Folder to create.")],
    home: HomeOption = None,
    stage: Annotated[
        str | None, typer.Option(help="Training stage whose model to export. Default: the last trained one.")
    ] = None,
    model: Annotated[
        str | None, typer.Option(help="A model of the home as `nextscale models` names it, stale or not.")
    ] = None,
) -> None:
    """Export a home's trained model as a folder: transformer, image tokenizer, semantic encoder, model card.

    The card says what the model was trained on, how well it draws, and what it fails at. Draw with the
    folder, upload it to Hugging Face, or start other trainings from its parts.

    Examples:

    - `nextscale export -o my-model`
    - `nextscale export --model pretrain_256/4f0c2a19 -o last-month`
    - `nextscale generate "a red circle" --model my-model`
    - `nextscale run --set stages.alignment.start_from=./my-model/transformer`
    """
    require_new_folder(out)
    from nextscale.pipelines.cli._choose_model import choose_model, home_of
    from nextscale.pipelines.cli.workspace import resume

    stored = choose_model(resume(home or home_of(model or "")), model, stage)
    recipe, name = stored.recipe, stored.stage

    from nextscale.jobs.models.card import model_card, read_training  # loads torch, which takes seconds
    from nextscale.jobs.models.exported import SETTINGS, Exported, exported_with, write_exported

    parts = {"transformer": stored.place.folder, "joint": stored.joint, "decoder": stored.decoder}
    if stored.semantic:
        parts["semantic"] = stored.semantic
    if refiner := stored.refiner:
        parts["diffusion"] = refiner.weights
    trainings = stored.trainings()
    first = trainings[0].stage
    earlier = exported_with(recipe.training(first).start_from if first in recipe.trainings else None)
    settings = Exported(
        level=recipe.training(name).level,
        levels=recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=recipe.evaluation.sampling,
        refinement=refiner.refinement if refiner else None,
        words=_words(recipe, stored.documents(), earlier),
        trainings=[
            *(earlier.trainings if earlier else []),
            *(read_training(one.place.folder) for one in trainings),
        ],
    )
    card = model_card(out.absolute().name, recipe, settings, stored.evaluation())
    # An empty folder that is there may be a link, mounted, or the current one, so it is filled, not replaced.
    target = out.resolve()
    unfinished = target / UNFINISHED
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        write_exported(unfinished, settings, card, parts)
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)  # a full disk must not stay full
        raise
    # Without its settings, which come last, the folder is no model.
    for path in sorted(unfinished.iterdir(), key=lambda path: path.name == SETTINGS):
        place = target / path.name
        if place.is_dir():  # of an export that was killed here
            shutil.rmtree(place)
        path.replace(place)
    unfinished.rmdir()
    print(out)


def _words(recipe: Recipe, folders: Sequence[str], earlier: Exported | None) -> list[str] | None:
    """All words that a model has read, if all its data is generated: other texts may be private."""
    from nextscale.infra.document import TextSegment
    from nextscale.jobs.curated import captioned_units, iter_unit
    from nextscale.jobs.models.exported import words_in
    from nextscale.jobs.sources.settings import Drawn, SceneTextsSource

    generated = all(isinstance(one, Drawn | SceneTextsSource) for one in recipe.sources.given().values())
    before = earlier.words if earlier else []
    if recipe.model.pretrained or not generated or before is None or not folders:
        return None
    units = (iter_unit(folder, tar) for folder in folders for tar in captioned_units(folder))
    segments = (segment for unit in units for document, _ in unit for segment in document.segments)
    return words_in({*before, *(one.text for one in segments if isinstance(one, TextSegment))})
