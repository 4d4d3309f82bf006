"""Validate the merged values of a recipe, after deriving the values that follow from its settings.

A setting replaces only its own key, unless another value would then contradict it. Each such case is one
function of this file. The functions work on values before validation, in which numbers may still be text.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Any

from pydantic import BaseModel

from nextscale.assets.home.history.layers import RecipeFile
from nextscale.infra.config import yaml_model
from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.config.section import get_default
from nextscale.jobs.recipe.exported_model import PRETRAINED
from nextscale.jobs.recipe.implied import is_mixed, list_optional_sources, parse_held_out
from nextscale.jobs.recipe.merge import SET, Merged, Values, get_value, is_within
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.recipes.facts import ExportedModels
from nextscale.pipelines.workspace.recipes.inherited import inherit

LENGTHS = ("steps", "tokens", "epochs")
"""The keys of which a stage may set only one."""


def validate_model[M: BaseModel](
    model: type[M], values: Values, merged: Merged, file: RecipeFile, context: dict[str, Any]
) -> M:
    """Validate values that come from `merged`.

    Raises:
        UserError: a value is invalid. The error names its file and line, or its layer.
    """
    given = merged.list_settings("user", only_new=True)
    places = {
        one.key: f"an earlier {SET}" if one.origin == SET and one not in given else one.origin
        for one in merged.settings
        if one.origin != SET or one not in given
    }
    node, typed = yaml_model._parse(file.text, file.path)[0], {one.key: one.text for one in merged.settings}
    return yaml_model._validate(model, file.path, node, copy_values(values), typed, context, places)


def derive_values(merged: Merged, models: ExportedModels) -> Values:
    """Copy the merged values, and add the values that follow from the settings and the base model.

    Raises:
        UserError: the recipe needs the settings of a base model that cannot be read.
    """
    values: Values = copy_values(merged.values)
    if isinstance(stages := values.get("stages"), dict):
        values["stages"] = {name: one for name, one in stages.items() if one is not None}
    # The stages share the values that they inherit, and are changed in place below.
    derived: Values = copy_values(inherit(values, merged, models))
    stages = list_stages(derived)
    for name, stage in stages.items():
        _keep_last_length(merged, name, stage)
        _keep_chosen_mixture(merged, name, stage)
    _align_held_out(merged, stages)
    _follow_pretrained_model(merged, derived)
    _curate_mixed_sources(merged, derived)
    return derived


def list_stages(values: Values) -> dict[str, Values]:
    """Return the stages of a recipe's values by name, without any that is no mapping."""
    stages = values.get("stages")
    return {k: one for k, one in stages.items() if isinstance(one, dict)} if isinstance(stages, dict) else {}


def list_starts(values: Values) -> list[Values]:
    """Return the sections of the trainings that have a `start_from`."""
    trainings: list[Any] = [*list_stages(values).values(), values.get("reinforcement")]
    return [one for one in trainings if isinstance(get_value(one, "start_from"), str)]


def rename_starts(values: Values, names: Mapping[str, str]) -> Values:
    """Return a copy of a recipe's values in which each `start_from` is replaced as `names` says."""
    renamed: Values = copy_values(values)
    for training in list_starts(renamed):
        training["start_from"] = names.get(training["start_from"], training["start_from"])
    return renamed


def keep_chat_format(values: Values, starts: Collection[str]) -> Values:
    """Return a recipe's values with `dialogue` on in each stage that omits it and continues one of `starts`.

    A stage may continue such a model through earlier stages.
    """
    kept: Values = copy_values(values) if starts else values
    inheriting, previous = set[str](), ""
    for name, stage in list_stages(kept).items():
        start = str(stage.get("start_from") or previous)
        if "dialogue" not in stage and (start in starts or start.partition("@")[0] in inheriting):
            stage["dialogue"] = True
            inheriting.add(name)
        previous = name
    return kept


def _keep_last_length(merged: Merged, name: str, stage: Values) -> None:
    """Remove a stage's other lengths, if a setting has given it one."""
    keys = (key.removeprefix(f"stages.{name}.") for key in merged.keys)
    if given := [key for key in keys if key in LENGTHS and stage.get(key) not in (None, "0", 0)]:
        for other in (key for key in LENGTHS if key != given[-1]):
            stage.pop(other, None)


def _keep_chosen_mixture(merged: Merged, name: str, stage: Values) -> None:
    """Switch `readings.rebalance` off if the user has changed a weight. A weight of 0 only drops a family."""
    own, path = [one.key for one in merged.list_settings("user")], f"stages.{name}.mixture"
    old = get_value(merged.below_user, path, get_default(Stage.model_fields["mixture"])) or {}
    if f"stages.{name}.readings.rebalance" in own or not isinstance(stage.get("readings"), dict):
        return
    with suppress(AttributeError, TypeError, ValueError, OverflowError):  # Validation reports the mixture.
        for portion, weight in stage.get("mixture", {}).items():
            if {path, f"{path}.{portion}"} & {*own} and float(weight) not in (0, float(old.get(portion, 0))):
                stage["readings"]["rebalance"] = False


def _align_held_out(merged: Merged, stages: dict[str, Values]) -> None:
    """Keep each stage from holding out more than the previous one, by changing values that nobody chose.

    The fit's value rises to that of a later stage. A later stage's value falls to a setting of an earlier
    stage, unless the present command sets it too.
    """
    keys = {name: f"stages.{name}.packing.held_out" for name in stages}
    fitted = [name for name, key in keys.items() if merged.get_layer(key) == "fit"]
    for number, name in ((number, name) for number, name in enumerate(stages) if name in fitted):
        later = [
            one for one in list(stages)[number + 1 :] if one not in fitted and merged.get_layer(keys[one])
        ]
        stages[name]["packing"]["held_out"] = max(
            (stages[one]["packing"]["held_out"] for one in (name, *later)), key=parse_held_out
        )
    given, is_limited = [one.key for one in merged.list_settings("user", only_new=True)], False
    for before, name in pairwise(stages):
        is_limited |= any(is_within(keys[before], key) for key in merged.keys)
        limit, own = (parse_held_out(get_value(stages[one], "packing.held_out")) for one in (before, name))
        may_fall = is_limited and not any(is_within(keys[name], key) for key in given)
        if may_fall and own > limit and isinstance(stages[name].get("packing"), dict):
            stages[name]["packing"]["held_out"] = limit


def _follow_pretrained_model(merged: Merged, values: Values) -> None:
    """Remove the file's text tokenizer if it belongs to the model that a setting has replaced."""
    is_replaced = PRETRAINED in merged.keys and get_value(values, PRETRAINED)
    own, key = get_value(merged.written, PRETRAINED) or "builtin", "model.text_tokenizer"
    if is_replaced and merged.get_layer(key) == "file" and get_value(merged.written, key) == own:
        del values["model"]["text_tokenizer"]


def _curate_mixed_sources(merged: Merged, values: Values) -> None:
    """Switch on the curation of a family that a setting has mixed in, which a stored recipe has as null."""
    has_new_data = any(key.startswith(("stages", "sources")) for key in merged.keys)
    for family in list_optional_sources(values) if has_new_data else ():
        key = f"curation.{family}"
        if is_mixed(values, family) and key not in merged.keys and get_value(values, key, ...) is None:
            values["curation"][family] = {}
