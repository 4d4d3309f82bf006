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
    from nextscale.assets.locate import Place
    from nextscale.jobs.models.exported import Exported
    from nextscale.jobs.recipe import Recipe


def export(
    out: Annotated[Path, typer.Option("--out", "-o", help="Folder to create.")],
    home: HomeOption = None,
    stage: Annotated[
        str | None, typer.Option(help="Training stage whose model to export. Default: the last trained one.")
    ] = None,
) -> None:
    """Export a home's trained model as a folder: transformer, image tokenizer, semantic encoder, model card.

    The card says what the model was trained on, how well it draws, and what it fails at. Draw with the
    folder, upload it to Hugging Face, or start other trainings from its parts.

    Examples:

    - `nextscale export -o my-model`
    - `nextscale generate "a red circle" --model my-model`
    - `nextscale run --set stages.alignment.start_from=./my-model/transformer`
    """
    require_new_folder(out)
    from nextscale.pipelines.cli.trained import TRAINING, best_decoder, best_refiner, last_training
    from nextscale.pipelines.cli.workspace import resume

    workspace = resume(home)
    recipe = workspace.recipe
    training = last_training(workspace, stage)
    name = training.asset.key.removeprefix(TRAINING)
    places = [place for place in workspace.places() if place.manifest]
    finished = {place.asset.key: place for place in places}

    from nextscale.jobs.models.card import model_card, read_training  # loads torch, which takes seconds
    from nextscale.jobs.models.exported import SETTINGS, Exported, exported_with, write_exported

    parts = {
        "transformer": training.folder,
        "joint": training.inputs["tokenizer/joint"][0],
        "decoder": best_decoder(workspace, training),
    }
    if "tokenizer/semantic" in finished:
        parts["semantic"] = finished["tokenizer/semantic"].folder
    if refiner := best_refiner(workspace):
        parts["diffusion"] = refiner.weights
    trainings = _trainings(training, places)
    earlier = exported_with(recipe.training(trainings[0].asset.key.removeprefix(TRAINING)).start_from)
    settings = Exported(
        level=recipe.training(name).level,
        levels=recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=recipe.evaluation.sampling,
        refinement=refiner.refinement if refiner else None,
        words=_words(recipe, places, earlier),
        trainings=[
            *(earlier.trainings if earlier else []),
            *(read_training(place.folder) for place in trainings),
        ],
    )
    evaluation = finished.get(f"evaluation/{name}/fixed_prompts")
    card = model_card(
        out.absolute().name,
        recipe,
        settings,
        evaluation.folder if evaluation else None,
    )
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


def _words(recipe: Recipe, finished: Sequence[Place], earlier: Exported | None) -> list[str] | None:
    """All words that a model has read, if all its data is generated: other texts may be private."""
    from nextscale.infra.document import TextSegment
    from nextscale.jobs.curated import captioned_units, iter_unit
    from nextscale.jobs.models.exported import words_in
    from nextscale.jobs.sources.settings import Drawn, SceneTextsSource

    generated = all(isinstance(one, Drawn | SceneTextsSource) for one in recipe.sources.given().values())
    before = earlier.words if earlier else []
    if recipe.model.pretrained or not generated or before is None:
        return None
    folders = [place.folder for place in finished if place.asset.tokens]
    units = (iter_unit(folder, tar) for folder in folders for tar in captioned_units(folder))
    segments = (segment for unit in units for document, _ in unit for segment in document.segments)
    return words_in({*before, *(one.text for one in segments if isinstance(one, TextSegment))})


def _trainings(last: Place, finished: Sequence[Place]) -> list[Place]:
    """A training, after those that it continues."""
    before = [place for place in finished if [place.folder] in last.inputs.values()]
    earlier = [place for place in before if place.asset.key.startswith("training/")]
    return [*(one for place in earlier for one in _trainings(place, finished)), last]
