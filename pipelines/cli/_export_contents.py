"""What an export says of a stored model: its settings, and for a LoRA alone, its factors and its base."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

from pydantic import BaseModel

from nextscale.infra import storage
from nextscale.infra.document import TextSegment
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import find_manifest
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.fingerprints.places import map_places
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources.settings import Drawn, SceneTextsSource
from nextscale.pipelines.workspace._stored_model import StoredModel

if TYPE_CHECKING:
    from torch import Tensor

    from nextscale.jobs.models.exported import Exported

S = TypeVar("S", bound=BaseModel)


def with_commits(stored: StoredModel, settings: S) -> S:
    """Settings that name each model on the hub as `owner/name@commit`, with the commit that the home used."""
    from nextscale.jobs.fingerprints._pins import revisions

    commits = revisions(stored.workspace.home, settings)
    return map_places(settings, str, lambda n: f"{n.partition('@')[0]}@{commits[n]}" if n in commits else n)


def settings_of(stored: StoredModel) -> Exported:
    """How to generate with a model; what its recipe does not say is taken from the export it started from."""
    from nextscale.jobs.evaluate.model_card import read_training
    from nextscale.jobs.models.exported import Exported, exported_with

    recipe, refiner = with_commits(stored, stored.recipe), stored.refiner
    earlier, sampling = exported_with(_start(stored)), recipe.evaluation.sampling
    cards = [one.recipe.card for one in stored.trainings()]
    return Exported(
        level=recipe.training(stored.stage).level,
        levels=(earlier.levels if earlier else {}) | recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=earlier.sampling if earlier and sampling == Evaluation().sampling else sampling,
        refinement=with_commits(stored, refiner.refinement) if refiner else None,
        words=_words(recipe, stored.documents(), earlier),
        prompts=recipe.card.prompts if recipe.card else None,
        families=recipe.families_up_to(stored.stage),
        credits=list(dict.fromkeys(credit for one in (earlier, *cards) if one for credit in one.credits)),
        trainings=[
            *(earlier.trainings if earlier else []),
            *(read_training(one.place.folder, max(one.step, default=None)) for one in stored.trainings()),
        ],
    )


def described_recipe(stored: StoredModel) -> Recipe:
    """The recipe as the card tells of it: with the model's own inputs, which a fine-tuned one keeps."""
    from nextscale.jobs.models.load import model_folder
    from nextscale.model.transformer.config import TransformerConfig

    recipe = with_commits(stored, stored.recipe)
    with model_folder(stored.weights, ".json") as folder:
        model = recipe.model.model_copy(
            update={"input_features": TransformerConfig.load(folder).input_features}
        )
    first = next(iter(recipe.stages))  # the card names what that one started from: no folder of this home
    stages = recipe.stages | {first: recipe.stages[first].model_copy(update={"start_from": _start(stored)})}
    model = model.model_copy(update={"pretrained": _start(stored)})
    return recipe.model_copy(update={"model": model, "stages": stages})


def factors_of(stored: StoredModel) -> list[Mapping[str, Tensor]]:
    """LoRA's factors of each training of a model that has some, in order.

    Raises:
        UserError: none has.
    """
    from nextscale.jobs.models.stored import StoredTensors
    from nextscale.jobs.train._merged import FACTORS
    from nextscale.jobs.train.checkpoints import factors_at

    found: list[Mapping[str, Tensor]] = []
    for one in stored.trainings():
        if one.step:
            found += filter(None, [factors_at(one.place.folder, one.step)])
        elif storage.exists(uri := storage.join(one.place.folder, FACTORS)):
            found.append(StoredTensors([uri]))
    if found:
        return found
    fix = "Leave it out, or train a stage with `lora: {rank: 16}`"
    raise UserError(f"{stored.name} was trained without a LoRA", "--lora", fix)


def base_of(stored: StoredModel, given: str | None) -> str:
    """The name of a LoRA's base, an export or a language model: the given one, or what training started from.

    Raises:
        UserError: there is none outside the home.
    """
    from nextscale.jobs.models._errors import blaming
    from nextscale.jobs.models.exported import _export_name

    name = given or _start(stored)
    if name is None or find_manifest(name):
        fix = "Export the model that the LoRA was trained on, and pass that folder as --base"
        raise UserError("the base of this LoRA is only in a home", "--lora", fix)
    with blaming("--base", "Specify an export or a language model"):
        return _export_name(name) or name


def _start(stored: StoredModel) -> str | None:
    """The model from outside the recipe that the first training started from."""
    first = stored.trainings()[0]
    recipe = with_commits(first, first.recipe)
    named = recipe.training(first.stage).start_from if first.stage in recipe.trainings else None
    return named or recipe.model.pretrained


def _words(recipe: Recipe, folders: Sequence[str], earlier: Exported | None) -> list[str] | None:
    """All words that a model has read, if its data is generated or the recipe says that they are public."""
    from nextscale.jobs.formats.curated_tars import captioned_units, iter_unit
    from nextscale.jobs.models.exported import words_in

    generated = all(isinstance(one, Drawn | SceneTextsSource) for one in recipe.sources.given().values())
    before = earlier.words if earlier else None if recipe.model.pretrained else []
    if not (generated or (recipe.card and recipe.card.list_words)) or before is None or not folders:
        return None
    units = (iter_unit(folder, tar) for folder in folders for tar in captioned_units(folder))
    segments = (segment for unit in units for document, _ in unit for segment in document.segments)
    return words_in({*before, *(one.text for one in segments if isinstance(one, TextSegment))})
