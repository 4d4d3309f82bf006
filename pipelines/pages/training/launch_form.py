"""Read the form that launches trainings, in which several values in a field make a sweep."""

from __future__ import annotations

import itertools
import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fastapi import HTTPException

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import is_same_value
from nextscale.jobs.common.training.reporting.run_files import weights_name
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.training.launch_request import Hyperparameters
from nextscale.pipelines.workspace.home import CURRENT, Workspace
from nextscale.pipelines.workspace.models.labels import check_label
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.retrain import overrides_of
from nextscale.pipelines.workspace.recipes.variants import apply_changes

MAX_SWEEP = 50
"""The maximum number of trainings in one sweep."""

_SHARE = "mixture."
_ONE_NUMBER_WITH_COMMA = re.compile(r"(?<![\d.e-])(?:\d{1,2},\d{3}|0,\d+|\d+,0\d+)(?![\d.e])")
"""A number with a thousands separator or a decimal comma, such as `1,500` or `0,001`."""


def fields_of(recipe: Recipe, stage: str) -> dict[str, str]:
    """Return the fields of a training stage's launch form, filled in with the recipe's values as text."""
    own = recipe.stages[stage]
    names = dict.fromkeys([*own.mixture, *sorted(recipe._curated_families())])
    return {
        "learning_rate": f"{own.learning_rate:g}",
        "steps": str(own.steps or ""),
        "lora_rank": str(own.lora.rank if own.lora else 0),
        "start_from": weights_name(own.start_from or ""),
        **{_SHARE + name: f"{own.mixture.get(name, 0):g}" for name in names},
    }


@dataclass(frozen=True)
class Trial:
    """One training of a sweep: its name, and the values in which it differs from the home's recipe."""

    name: str
    given: Hyperparameters


@dataclass(frozen=True)
class Sweep:
    """The trainings that a launch form asks for: one for each combination of its values."""

    workspace: Workspace
    stage: str
    trials: list[Trial]
    note: str
    adopts: bool
    """Whether the launch trains the project's own model, and is therefore no experiment."""
    evaluates: bool
    """Whether each training is followed by the stage's evaluations."""

    def apply(self, trial: Trial) -> Workspace:
        """Return the workspace with a trial's hyperparameters applied, except for a new `start_from`.

        Resolving `start_from` may export a checkpoint, which is too slow for a preview.

        Raises:
            UserError: the recipe does not allow the values.
        """
        given = {
            name: value for name, value in trial.given.to_dict().items() if name != "start_from" or not value
        }
        home, recipe = self.workspace.home, self.workspace.recipe
        overrides = (one.partition("=") for one in overrides_of(recipe, self.stage, given))
        changes = {key: json.loads(value) for key, _, value in overrides}
        return Workspace(home, apply_changes(recipe, changes, storage.join(home, CURRENT), home))


def read_sweep(workspace: Workspace, home: Snapshot, form: Mapping[str, str]) -> Sweep:
    """Read a launch form against the recipe of `workspace`. Swept values are appended to the form's name.

    Raises:
        UserError: a value or a name is not valid, or the sweep is too large. `where` is the field's name.
    """
    models = open_for_request(home)
    recipe, stage = workspace.recipe, form.get("stage", "")
    if stage not in recipe.stages:
        raise HTTPException(404, "The recipe has no such stage.")
    defaults = fields_of(recipe, stage)
    texts = {field: _split_values(field, form.get(field, default)) for field, default in defaults.items()}
    if (count := math.prod(map(len, texts.values()))) > MAX_SWEEP:
        what = f"these values make {count:,} trainings, and a sweep is limited to {MAX_SWEEP}"
        raise UserError(what, max(texts, key=lambda field: len(texts[field])), "Give fewer values")
    values = {
        (field, text): _find_start(models, text) if field == "start_from" else _parse_number(field, text)
        for field, some in texts.items()
        for text in some
        if text != defaults[field] or field.startswith(_SHARE)
    }
    name, note = form.get("name", "").strip(), form.get("note", "").strip()
    trials: dict[str, Trial] = {}
    is_continued = _is_continued(models, stage, recipe.stages[stage].restarts)
    for combination in itertools.product(*texts.values()):
        chosen = dict(zip(texts, combination, strict=True))
        swept = [re.sub("[/@]", "-", text) or "default" for field, text in chosen.items() if texts[field][1:]]
        given = _collect_changes(chosen, defaults, values)
        if given != Hyperparameters() and is_continued:  # A new training gets one cycle of the learning rate.
            given = given.model_copy(update={"restarts": []})
        trial = Trial("-".join([name, *swept]) if name else "", given)
        check_label(workspace.home, trial.name, note, recipe.trainings)
        trials.setdefault(trial.given.model_dump_json(), trial)  # `1e-3, 0.001` is one training.
    first, *others = trials.values()
    adopts = not others and (bool(form.get("adopt")) or first.given == Hyperparameters())
    return Sweep(workspace, stage, [first, *others], note, adopts, evaluates=not form.get("skip_evaluation"))


def _is_continued(workspace: Workspace, stage: str, restarts: Sequence[int]) -> bool:
    """Return whether `nextscale continue` has added a stage's restarts: a model ends at the last of them."""
    models = stored_models(workspace) if restarts else []
    return any(one.stage == stage and one.length == restarts[-1] for one in models)


def _split_values(field: str, text: str) -> list[str]:
    if field != "start_from" and (found := _ONE_NUMBER_WITH_COMMA.search(text)):
        fix = "Write numbers without commas, and put a comma and a space between the values of a sweep"
        raise UserError(f"{found[0]!r} could be one number or two", field, fix)
    return list(dict.fromkeys(one.strip() for one in text.strip().removesuffix(",").split(",")))


def _collect_changes(
    chosen: Mapping[str, str], defaults: Mapping[str, str], values: Mapping[tuple[str, str], Any]
) -> Hyperparameters:
    """Return the parsed `values` of the chosen texts that differ from the defaults.

    If any weight of the mixture differs, all of its weights are returned.
    """
    changed = [field for field, text in chosen.items() if not is_same_value(text, defaults[field])]
    given = {field: values[field, chosen[field]] for field in changed if not field.startswith(_SHARE)}
    if len(given) < len(changed):
        shares = (field for field in chosen if field.startswith(_SHARE))
        given["mixture"] = {field.removeprefix(_SHARE): values[field, chosen[field]] for field in shares}
    return Hyperparameters(**given)


def _parse_number(field: str, text: str) -> float:
    is_whole, least = field in ("steps", "lora_rank"), int(field == "steps")
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not least <= number < 1e9 or (is_whole and not number.is_integer()):
        fix = f"Give a {'whole ' * is_whole}number that is at least {least} and less than 1e9"
        raise UserError(f"cannot be {text[:40]!r}", field, fix)
    return int(number) if is_whole else number


def _find_start(workspace: Workspace, text: str) -> str:
    """Return the permanent name of the model to start from, because the user's own name for it may change."""
    try:
        return text and find_home_model(workspace, text).name
    except UserError as error:
        raise UserError(f"{text[:80]}: {error.what}", "start_from", error.fix) from error
