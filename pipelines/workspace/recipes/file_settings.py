"""Turn the values that a user's file writes over an included recipe into settings, which outrank the fit.

A file with `include: NAME` means `--recipe NAME`, with a `--set` for each of its own values. A file that
includes only some sections stays the recipe's file, and gets settings where an included fit could win. So
does a copy of a shipped recipe, for the values that the user has edited.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any

from nextscale.assets.home.history.layers import RecipeFile
from nextscale.infra.config import yaml_model
from nextscale.infra.config.safe_yaml import Unquoted, convert_unquoted
from nextscale.infra.files import storage
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.recipe.defaults import find_section
from nextscale.jobs.recipe.fit_section import FitSection
from nextscale.jobs.recipe.includes import KEY, SHIPPED, locate_key, parse_recipe
from nextscale.jobs.recipe.merge import (
    Setting,
    Values,
    flatten,
    get_value,
    is_same_value,
    is_within,
    overlaps,
)
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft, list_stages


def list_file_settings(file: RecipeFile, below: Values) -> list[Setting]:
    """Return a setting for each value that a file writes itself, with the file's line as its origin.

    Args:
        below: the values to which the settings will be applied.
    """
    own = {key: one for key, one in yaml_model._parse(file.text, file.path)[1].items() if key != KEY}
    name = os.path.basename(file.path)
    return [
        Setting(key=key, text=_format_value(value), origin=locate_key(file.text, name, {}, key))
        for key, value in _split_values(own, "", below)
    ]


def merge_edited_file(old: RecipeFile, new: RecipeFile, settings: Sequence[Setting]) -> list[Setting]:
    """Return the settings that apply above the new text of a file, given those above its old text.

    The old text's settings are dropped. An edited value is newer than any `--set`, and so outranks it.
    """
    before, now = (dict(flatten(yaml_model._parse(one.text, one.path)[1])) for one in (old, new))
    edited = {key: one for key, one in now.items() if not is_same_value(before.get(key, ...), one)}
    name = os.path.basename(new.path)
    kept = [
        one
        for one in settings
        if not re.fullmatch(rf"{re.escape(name)}:\d+", one.origin)
        and not any(is_within(one.key, key) for key in edited)
    ]
    return kept + [
        Setting(key=key, text=_format_value(value), origin=locate_key(new.text, name, {}, key))
        for key, value in edited.items()
        if any(is_within(key, one.key) for one in kept)
    ]


def list_contested_settings(draft: Draft) -> list[Setting]:
    """Return the settings for the values of a draft's file that an included or copied fit could replace.

    The rules that the user has written stay above the file's values, as they do in a shipped recipe.
    """
    file = draft.layers.file
    own = yaml_model._parse(file.text, file.path)[1]
    includes = own[KEY] if file.included and isinstance(own.get(KEY), dict) else {}
    original = _find_original(draft.written) if "fit" in own else {}
    if not (includes or original):
        return []
    has_whole_fit = any("fit" in keys for keys in includes.values())
    own_rules, rules = get_value(own, "fit.rules") or {}, draft.fit_section.rules
    copied = (
        FitSection.model_validate(original.get("fit", {})).expand_stages(list_stages(draft.written)).rules
    )
    by_own = [
        key
        for name, rule in rules.items()
        for key, value in rule.values.items()
        if name in own_rules and not (name in copied and copied[name].values.get(key, ...) == value)
    ]
    by_included = [key for name, rule in rules.items() if name not in own_rules for key in rule.values]

    def is_contested(setting: Setting) -> bool:
        if original:
            return not is_same_value(get_value(original, setting.key, ...), setting.value)
        return has_whole_fit or any(overlaps(setting.key, key) for key in by_included)

    return [
        one
        for one in list_file_settings(file, draft.written)
        if is_contested(one)
        and not any(overlaps(one.key, key) for key in (*by_own, "fit", "format", "name"))
        and not _keeps_other_value(draft, one)
    ]


def _find_original(written: Values) -> Values:
    """Return the values of the shipped recipe of which a file is an edited copy, or nothing if it is no copy.

    A copy has most of the values of its original, in the section `fit` and outside it.
    """
    own, best, most = dict(flatten(written)), Values(), 0
    for path in sorted(SHIPPED.glob("*.yaml")):
        values = parse_recipe(yaml_model._read(str(path)), str(path))
        is_kept = {key: own.get(key, ...) == value for key, value in flatten(values)}
        groups = (
            [one for key, one in is_kept.items() if is_within(key, "fit") == side] for side in (True, False)
        )
        if all(2 * sum(group) > len(group) for group in groups) and sum(is_kept.values()) > most:
            best, most = values, sum(is_kept.values())
    return best


def _keeps_other_value(draft: Draft, setting: Setting) -> bool:
    """Return whether the home has run this very file with the fit's value at a setting's key, and warn if so.

    Applying the setting would then train again, although the user has changed nothing.
    """
    file, current = draft.layers.file, draft.known.current
    if not (draft.before and current and current.fit):
        return False
    if (current.file.path, current.file.text) != (storage.absolute(file.path), file.text):
        return False
    if any(overlaps(one.key, setting.key) for one in current.settings):
        return False
    fitted = [key for values in (*current.fit.parts.values(), current.adaptations) for key in values]
    value = get_value(to_json(draft.before), setting.key)
    if is_same_value(value, setting.value) or not any(overlaps(key, setting.key) for key in fitted):
        return False
    fix = f"To use the file's value: --set {setting.key}={setting.text}"
    warn(Notice(f"{setting.origin}: this home keeps {setting.key}={json.dumps(value)} from its fit. {fix}"))
    return True


def _split_values(values: Values, prefix: str, below: Values) -> Iterator[tuple[str, Any]]:
    """Yield the dotted key and the value of everything in a mapping that is not merged key by key."""
    for name, value in values.items():
        key = prefix + name
        if _is_merged(key, value, below):
            yield from _split_values(value, f"{key}.", below)
        else:
            yield key, value


def _is_merged(key: str, value: Any, below: Values) -> bool:
    if not (isinstance(value, dict) and value and all(name and "." not in name for name in map(str, value))):
        return False
    if isinstance(old := get_value(below, key), dict):
        return bool(value.get("kind", old.get("kind")) == old.get("kind"))
    if key == "levels":  # They may come from the base model, and the fit may have changed them.
        return True
    # A new stage is set as a whole. So is a new mapping such as `mixture`, which no default or fit must join.
    is_section = find_section(below, f"{key}.{next(iter(value))}") is not None
    return is_section and key.rpartition(".")[0] != "stages"


def _format_value(value: Any) -> str:
    """Return the text for `--set` that gives a value of a YAML file."""
    return (
        str(value) if isinstance(value, Unquoted) else json.dumps(convert_unquoted(value), ensure_ascii=False)
    )
