"""Read the form that launches trainings, in which several values in a field make a sweep."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Mapping
from typing import Any

from fastapi import HTTPException

from nextscale.infra.errors import UserError
from nextscale.jobs.common.training.reporting.run_files import weights_name
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import is_same_value
from nextscale.pipelines.api.launch import Launch, check_request
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.training.queue_entry import Hyperparameters, QueueEntry
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.labels import check_label
from nextscale.pipelines.workspace.models.retrain import draft_trial, drop_added_restarts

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


def check_entry(workspace: Workspace, entry: QueueEntry) -> Launch:
    """Check a training as its command will, on top of the recipe of `workspace`, and return its launch.

    The launch lacks a new `start_from`, whose weights would have to be exported and hashed. That is too slow
    for a form.

    Raises:
        UserError: the recipe does not allow the values, or `check_request` refuses the request.
    """
    given = entry.given.to_dict()
    if entry.given.start_from:
        del given["start_from"]
        # `check_request` would take the model that lacks this value for the owner of the name.
        check_label(workspace.home, entry.name, entry.note, workspace.recipe.trainings)
    try:
        trial = draft_trial(workspace, {entry.target: given})
    except UserError as error:
        # The error's own place is a line of the recipe, or `--set`, but the form's values have caused it.
        field = next((name for name in given if name in error.what), next(iter(given), error.where))
        what = re.sub(rf"^stages\.{re.escape(entry.target)}(\.{field})?: ", "", error.what)
        raise UserError(what.removeprefix(f"{field}: "), field, error.fix) from error
    return check_request(trial, entry.build_request(trial.recipe))


def read_sweep(workspace: Workspace, home: Snapshot, form: Mapping[str, str]) -> list[QueueEntry]:
    """Return a training on top of the recipe of `workspace` for each combination of a launch form's values.

    Swept values are appended to the form's name.

    Raises:
        UserError: a value cannot be read, or the sweep is too large. `where` is the field's name.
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
    entries: dict[str, QueueEntry] = {}
    for combination in itertools.product(*texts.values()):
        chosen = dict(zip(texts, combination, strict=True))
        swept = [re.sub("[/@]", "-", text) or "default" for field, text in chosen.items() if texts[field][1:]]
        given = drop_added_restarts(models, stage, _collect_changes(chosen, defaults, values))
        entry = QueueEntry(
            action="train",
            target=stage,
            given=Hyperparameters(**given),
            name="-".join([name, *swept]) if name else "",
            note=note,
            evaluates=not form.get("skip_evaluation"),
        )
        entries.setdefault(entry.given.model_dump_json(), entry)  # `1e-3, 0.001` is one training.
    first, *others = entries.values()
    first.adopts = not others and (bool(form.get("adopt")) or first.given == Hyperparameters())
    return [first, *others]


def _split_values(field: str, text: str) -> list[str]:
    if field != "start_from" and (found := _ONE_NUMBER_WITH_COMMA.search(text)):
        fix = "Write numbers without commas, and put a comma and a space between the values of a sweep"
        raise UserError(f"{found[0]!r} could be one number or two", field, fix)
    return list(dict.fromkeys(one.strip() for one in text.strip().removesuffix(",").split(",")))


def _collect_changes(
    chosen: Mapping[str, str], defaults: Mapping[str, str], values: Mapping[tuple[str, str], Any]
) -> dict[str, Any]:
    """Return the parsed `values` of the chosen texts that differ from the defaults.

    If any weight of the mixture differs, all of its weights are returned.
    """
    changed = [field for field, text in chosen.items() if not is_same_value(text, defaults[field])]
    given = {field: values[field, chosen[field]] for field in changed if not field.startswith(_SHARE)}
    if len(given) < len(changed):
        shares = (field for field in chosen if field.startswith(_SHARE))
        given["mixture"] = {field.removeprefix(_SHARE): values[field, chosen[field]] for field in shares}
    return given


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
