"""Fill in the settings that a fine-tuning recipe omits from the pretrained model that it starts from.

This happens when the recipe is read. A home stores the completed recipe, so it can be opened without the
model.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files.text import decode_text
from nextscale.jobs.common.fingerprints.pins import find_usable_pin
from nextscale.jobs.common.fingerprints.shipped_models import SETTINGS, find_shipped
from nextscale.jobs.common.models.errors import blame_setting
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.tokenize.extract.settings import FrameLevel
from nextscale.model.hub import PIN, is_hub_name

_WHERE = "model.pretrained"
_DEFAULT_OPTIONS = Model(preset="tiny").options()
"""The default of each transformer option, for options that a pretrained model's configuration lacks.

A recipe cannot leave these options at null.
"""
_SCENE_WORDS = frozenset(("circle", "square", "circles", "squares", "triangles"))
"""Words that show that a model was trained on prompts about the synthetic scenes.

Plurals are included because the emoji captions contain the singulars too.
"""
_TEXT_TOKENS = 1024
"""The number of tokens that a pack reserves for text, in addition to two images."""

Values = dict[str, Any]


def inherit(
    values: Values, written: Mapping[str, Any], home: str | None, overridden: Collection[str] = ()
) -> Values:
    """Return a recipe's values, with omitted settings taken from the nextscale model that it fine-tunes.

    Args:
        values: the recipe's values before validation. They are not modified.
        written: the values in the file, before any `--set`. If the file inherited settings from a different
            model, they are replaced.
        home: the project's output directory. If it has pinned a commit of the model, that commit is read.
        overridden: the dotted keys given with `--set`.

    Raises:
        UserError: the recipe needs settings from a nextscale model, but `model.pretrained` is not one.
    """
    name, before = _pretrained_name(values), _pretrained_name(written)
    if name is None:
        return values
    # The hub is contacted only if the recipe is incomplete without the model's settings.
    is_needed = not {"tokenizer", "levels"} <= values.keys()
    # A complete recipe loses a stage's inherited keys when a setting replaces that stage.
    has_inherited = _as_dict(values.get("tokenizer")).get("pretrained") == name
    is_needed |= has_inherited and any(
        "level" not in _as_dict(one) for one in _as_dict(values.get("stages")).values()
    )
    if before not in (None, name) and _as_dict(written.get("tokenizer")).get("pretrained") == before:
        try:
            taken = _read_inherited_values(str(before), dict(written), True, home)
            values, is_needed = _drop_inherited(values, _drop_overridden(taken, overridden)), True
        except UserError as error:
            what = f"the recipe has settings of {before}, which cannot be read"
            raise UserError(
                what, _WHERE, "Start from the recipe's file, such as --recipe finetune"
            ) from error
    elif before == name:
        values = _with_rates_for_lora(values, written, overridden, home)
    offered = _read_inherited_values(name, values, is_needed, home)
    return _fill_missing(_complete_levels(values, offered.get("levels", {}), written, overridden), offered)


def _complete_levels(
    values: Values, offered: Values, written: Mapping[str, Any], overridden: Collection[str]
) -> Values:
    """Complete each level that changes single keys of the pretrained model's level of the same name.

    A level replaces the model's level only if the file, or an override of the whole level, has its
    `schedule`.
    """
    levels = dict(_as_dict(values.get("levels")))
    for name in levels.keys() & offered.keys():
        is_whole = "levels" in overridden or f"levels.{name}" in overridden
        stated = levels[name] if is_whole else _as_dict(written.get("levels")).get(name)
        if isinstance(levels[name], dict) and "schedule" not in _as_dict(stated):
            levels[name] = offered[name] | levels[name]
    return values | {"levels": levels} if levels else values


def _with_rates_for_lora(
    values: Values, written: Mapping[str, Any], overridden: Collection[str], home: str | None
) -> Values:
    """Update the inherited learning rate of each stage in which an override turns LoRA on or off."""
    stages, before = dict(_as_dict(values.get("stages"))), _as_dict(written.get("stages"))
    for key, stage in stages.items():
        was = _as_dict(before.get(key))
        is_set = f"stages.{key}" in overridden or f"stages.{key}.learning_rate" in overridden
        if not is_set and (was.get("lora") is None) != (_as_dict(stage).get("lora") is None):
            # The model may have been deleted, or may not be a nextscale model.
            with suppress(UserError, KeyError):
                old, new = (
                    _read_inherited_values(str(_pretrained_name(values)), one, True, home)["stages"][key][
                        "learning_rate"
                    ]
                    for one in (dict(written), values)
                )
                stages[key] = stage | {"learning_rate": new} if _is_same(was["learning_rate"], old) else stage
    return values | {"stages": stages} if stages else values


def _pretrained_name(values: Mapping[str, Any]) -> str | None:
    model = values.get("model")
    name = model.get("pretrained") if isinstance(model, dict) else getattr(model, "pretrained", None)
    return name if isinstance(name, str) else None


def _read_inherited_values(name: str, values: Values, is_needed: bool, home: str | None) -> Values:
    """Return the recipe values that a pretrained model provides, or {} if it is not a nextscale export."""
    if not (is_needed or find_shipped(name) or Path(name).expanduser().is_dir()):
        return {}
    commit = find_usable_pin(home, name) if home and is_hub_name(name) else None
    with blame_setting(_WHERE, "Check the name"):
        export = find_export(f"{name}{PIN}{commit}" if commit else name)
    if export:
        try:
            return _read_export(name, Path(export.folder), values)
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            if is_needed:
                what = f"{name} is incomplete or damaged ({type(error).__name__}: {error})"
                raise UserError(what, _WHERE, "Export or download the model again") from error
    if is_needed and "levels" not in values:
        what = f"{name} is not a nextscale export, so it has no image tokenizer and no levels"
        raise UserError(what, _WHERE, "Use `builtin` or an export; for a language model, use --recipe folder")
    return {}


def _read_export(name: str, folder: Path, values: Values) -> Values:
    export, config = (_json(folder / file) for file in (SETTINGS, "transformer/config.json"))
    level = FrameLevel.model_validate(export["levels"][export["level"]])
    stage = {
        "level": export["level"],
        "dialogue": config.get("dialogue", False),
        "packing": {"max_tokens": 2 * max(one.tokens for one in level.schedules()) + _TEXT_TOKENS},
    }
    offered = {
        "tokenizer": {"pretrained": name},
        "levels": export["levels"],
        "model": {key: config.get(key, default) for key, default in _DEFAULT_OPTIONS.items()},
        "stages": {
            key: stage
            | {"learning_rate": _learning_rate(config["hidden"], _as_dict(own).get("lora") is not None)}
            for key, own in _as_dict(values.get("stages")).items()
        },
        "evaluation": {"sampling": export["sampling"]},
    }
    prompts = "scenes" if _SCENE_WORDS.issubset(export.get("words") or ()) else export.get("prompts")
    if values.get("replay") is not None and prompts:
        offered["replay"] = {"prompts": prompts}
    return offered


def _learning_rate(width: int, has_lora: bool) -> float:
    """Return a default fine-tuning learning rate for a transformer of this hidden size.

    The rule of thumb interpolates between 1.5e-3 for `builtin`, of width 192, and the usual 2e-5 of a 7B
    model. LoRA gets twice the rate, and at least 2e-4.
    """
    rate = float(f"{1.5e-3 * (192 / width) ** 1.5:.2g}")
    return max(2 * rate, 2e-4) if has_lora else rate


def _json(path: Path) -> Any:
    return json.loads(decode_text(path.read_bytes()))


def _as_dict(node: Any) -> Values:
    return node if isinstance(node, dict) else {}


def _fill_missing(values: Values, offered: Values) -> Values:
    found = dict(values)
    for key, value in offered.items():
        # If the recipe trains its own tokenizer or defines a level, that section is kept unchanged.
        if key not in found or (key == "prompts" and found[key] is None):
            found[key] = value
        elif key == "levels":
            found[key] = value | found[key] if isinstance(found[key], dict) else found[key]
        elif (
            isinstance(value, dict)
            and isinstance(found[key], dict)
            and not _trains_tokenizer(key, found[key])
        ):
            found[key] = _fill_missing(found[key], value)
    return found


def _trains_tokenizer(key: str, section: Values) -> bool:
    return key == "tokenizer" and section.get("pixel") is not None


def _drop_overridden(offered: Values, overridden: Collection[str], path: str = "") -> Values:
    return {
        key: _drop_overridden(value, overridden, f"{path}{key}.")
        if isinstance(value, dict) and key != "levels"
        else value
        for key, value in offered.items()
        if path + key not in overridden
    }


def _drop_inherited(values: Values, offered: Values) -> Values:
    found = {}
    for key, value in values.items():
        if key == "levels" and isinstance(value, dict) and key in offered:
            found[key] = {
                name: one for name, one in value.items() if not _is_level_of(one, offered[key].get(name))
            }
        elif isinstance(value, dict) and isinstance(offered.get(key), dict):
            if left := _drop_inherited(value, offered[key]):
                found[key] = left
        elif key not in offered or not _is_same(value, offered[key]):
            found[key] = value
    return found


def _is_level_of(written: Any, offered: Any) -> bool:
    """Return whether a level in the recipe file equals the pretrained model's level, ignoring `pad`."""
    return offered is not None and not _drop_inherited(_as_dict(written), offered).keys() - {"pad"}


def _is_same(written: Any, offered: Any) -> bool:
    """Return whether a raw YAML value, whose numbers and booleans are still strings, equals a typed value."""
    if isinstance(written, list) and isinstance(offered, list):
        return len(written) == len(offered) and all(map(_is_same, written, offered, strict=True))
    try:
        return bool(TypeAdapter(type(offered)).validate_python(written) == offered)
    except ValidationError:
        return False
