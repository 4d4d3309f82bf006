"""Fill in the settings that a fine-tuning recipe omits from the exported model that it starts from.

A home stores the completed recipe, so it can be opened without the model. If a setting changes the model or
the LoRA of such a complete recipe, as a variant may, the inherited values are taken out and filled in again.
"""

from __future__ import annotations

from typing import Any

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe.exported_model import PRETRAINED, ExportedModel
from nextscale.jobs.recipe.merge import Merged, Values, get_value, is_same_value
from nextscale.pipelines.workspace.recipes.facts import ExportedModels


def list_needed_models(name: str, merged: Merged) -> list[str]:
    """Return the models without whose settings a recipe that starts from `name` cannot be completed."""
    if earlier := _find_replaced_model(name, merged):
        return [name, earlier]
    return [name] * (_is_incomplete(name, merged.values) or bool(_list_switched_stages(merged)))


def inherit(values: Values, merged: Merged, models: ExportedModels) -> Values:
    """Return a recipe's values, with the omitted settings of the exported model that it starts from.

    Raises:
        UserError: the recipe needs the settings of a model that cannot be read, or that is no export.
    """
    if not isinstance(name := get_value(values, PRETRAINED), str):
        return values
    if earlier := _find_replaced_model(name, merged):
        if not isinstance(old := models.get(earlier), ExportedModel):
            what = f"the recipe has settings of {earlier}, which cannot be read"
            raise UserError(what, PRETRAINED, "Start from the recipe's file, such as --recipe finetune")
        values = _drop_inherited(values, _offer_values(old, merged.written), merged.keys)
    model, is_needed = models.get(name), bool(earlier) or _is_incomplete(name, values)
    if isinstance(model, UserError) and is_needed:
        raise model
    if not isinstance(model, ExportedModel):
        if is_needed and "levels" not in values:
            what = f"{name} is not a nextscale export, so it has no image tokenizer and no levels"
            fix = "Use `builtin` or an export; for a language model, use --recipe folder"
            raise UserError(what, PRETRAINED, fix)
        return values
    for stage in _list_switched_stages(merged):
        was = merged.written["stages"][stage]
        if is_same_value(was["learning_rate"], _choose_learning_rate(model, was)):
            values["stages"][stage].pop("learning_rate", None)
    offered = _offer_values(model, values)
    return _fill_missing(_complete_levels(values, offered["levels"], merged), offered)


def _is_incomplete(name: str, values: Values) -> bool:
    # A complete recipe loses a stage's inherited keys when a setting replaces that stage.
    has_lost_keys = get_value(values, "tokenizer.pretrained") == name and any(
        "level" not in one for one in _as_dict(values.get("stages")).values() if isinstance(one, dict)
    )
    return has_lost_keys or not {"tokenizer", "levels"} <= values.keys()


def _find_replaced_model(name: str, merged: Merged) -> str | None:
    """Return the model whose settings the recipe's file has, if a setting has replaced it by `name`."""
    own = get_value(merged.written, PRETRAINED)
    return own if own != name and own == get_value(merged.written, "tokenizer.pretrained") else None


def _list_switched_stages(merged: Merged) -> list[str]:
    """Return the stages in which a setting switches the LoRA, and whose learning rate the file states."""
    if get_value(merged.written, PRETRAINED) != get_value(merged.values, PRETRAINED):
        return []
    return [
        name
        for name, stage in _as_dict(merged.values.get("stages")).items()
        if isinstance(stage, dict)
        and "learning_rate" in (was := _as_dict(_as_dict(merged.written.get("stages")).get(name)))
        and merged.get_layer(f"stages.{name}.learning_rate") == "file"
        and (was.get("lora") is None) != (stage.get("lora") is None)
    ]


def _offer_values(model: ExportedModel, values: Values) -> Values:
    """Return the values that a model provides for a recipe's stages and its `replay`."""
    stages = {
        name: model.stage | {"learning_rate": _choose_learning_rate(model, _as_dict(stage))}
        for name, stage in _as_dict(values.get("stages")).items()
    }
    has_replay = values.get("replay") is not None and model.prompts
    return model.values | {"stages": stages} | ({"replay": {"prompts": model.prompts}} if has_replay else {})


def _choose_learning_rate(model: ExportedModel, stage: Values) -> float:
    """Return a default fine-tuning learning rate for a stage.

    The rule of thumb interpolates between 1.5e-3 for `builtin`, of width 192, and the usual 2e-5 of a 7B
    model. LoRA gets twice the rate, and at least 2e-4.
    """
    rate = float(f"{1.5e-3 * (192 / model.width) ** 1.5:.2g}")
    return rate if stage.get("lora") is None else max(2 * rate, 2e-4)


def _complete_levels(values: Values, offered: Values, merged: Merged) -> Values:
    """Complete each level that changes single keys of the pretrained model's level of the same name.

    A level replaces the model's level only if the file, or a setting of the whole level, has its `schedule`.
    """
    levels = dict(_as_dict(values.get("levels")))
    for name in levels.keys() & offered.keys():
        is_whole = "levels" in merged.keys or f"levels.{name}" in merged.keys
        stated = levels[name] if is_whole else _as_dict(merged.written.get("levels")).get(name)
        if isinstance(levels[name], dict) and "schedule" not in _as_dict(stated):
            levels[name] = offered[name] | levels[name]
    return values | {"levels": levels} if levels else values


def _as_dict(node: Any) -> Values:
    return node if isinstance(node, dict) else {}


def _fill_missing(values: Values, offered: Values) -> Values:
    found = dict(values)
    for key, value in offered.items():
        if key not in found or (key == "prompts" and found[key] is None):
            found[key] = value
        elif isinstance(value, dict) and isinstance(own := found[key], dict):
            # A level that the recipe defines, and a tokenizer that it trains, are kept unchanged.
            if key == "levels":
                found[key] = value | own
            elif key != "tokenizer" or own.get("pixel") is None:
                found[key] = _fill_missing(own, value)
    return found


def _drop_inherited(values: Values, offered: Values, kept: list[str], prefix: str = "") -> Values:
    """Remove each value that equals the base model's value, except at the dotted keys in `kept`."""
    found: Values = {}
    for key, value in values.items():
        theirs = ... if prefix + key in kept else offered.get(key, ...)
        if not (isinstance(value, dict) and isinstance(theirs, dict)):
            found |= {} if is_same_value(value, theirs) else {key: value}
        elif key == "levels":
            found[key] = {name: one for name, one in value.items() if not _is_level(one, theirs.get(name))}
        elif left := _drop_inherited(value, theirs, kept, f"{prefix}{key}."):
            found[key] = left
    return found


def _is_level(written: Any, offered: Any) -> bool:
    """Return whether a level of a recipe equals the pretrained model's level, ignoring `pad`."""
    return offered is not None and not _drop_inherited(_as_dict(written), offered, []).keys() - {"pad"}
