"""Check the stages that settings add to a recipe.

`--set stages.NAME.steps=40` with a name that the recipe lacks is usually meant for one of its own stages. An
added stage counts as intended if it is set as a whole, `stages.NAME={...}`, or if its `level` is set.

The functions take a recipe's values before validation, in which numbers may still be text.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from itertools import pairwise
from typing import Any

from nextscale.infra.config.safe_yaml import convert_unquoted
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.jobs.recipe.implied import parse_held_out
from nextscale.jobs.recipe.merge import Merged, Values, get_value, is_within
from nextscale.jobs.train.settings import Stage

_LENGTHS = ("steps", "tokens", "epochs", "readings")
_REQUIRED = ("level", "learning_rate", "packing.max_tokens")


def complete_added_stages(values: Values, merged: Merged) -> list[Notice]:
    """Give each added stage the previous stage's `min_balance`, which depends on the amount of data.

    Returns:
        A warning for each stage that was probably added by accident.

    Raises:
        UserError: an added stage is incomplete. The message suggests the same key for the existing stages.
    """
    stages, own = values.get("stages"), merged.written.get("stages")
    if "stages" in merged.keys or not (isinstance(stages, dict) and isinstance(own, dict)):
        return []
    existing = [name for name in stages if name in own]
    added = [name for name in stages if name not in own and _list_keys(name, merged.keys)]
    notices = [
        one for name in added if existing and (one := _check_stage(name, stages, existing, merged.keys))
    ]
    for before, name in pairwise(stages):
        packing, balance = (
            get_value(stages[name], "packing"),
            get_value(stages[before], "packing.min_balance"),
        )
        if name in added and isinstance(packing, dict) and balance is not None:
            packing.setdefault("min_balance", balance)
    return notices


def _list_keys(stage: str, keys: Collection[str]) -> list[str]:
    return [key for key in keys if is_within(key, f"stages.{stage}")]


def _check_stage(name: str, stages: Values, existing: list[str], keys: Collection[str]) -> Notice | None:
    stage, previous, prefix = stages[name], stages[existing[-1]], f"stages.{name}"
    is_intended = isinstance(stage, dict) and (prefix in keys or f"{prefix}.level" in keys)
    if is_intended and stage.keys() - Stage.model_fields.keys():
        return None  # Validation will suggest the right spelling of the unknown key.
    missing = [key for key in _REQUIRED if get_value(stage, key) is None]
    missing += [] if any(get_value(stage, key) for key in _LENGTHS) else ["steps"]
    key = _list_keys(name, keys)[0]
    # In a key such as `stages.steps`, the user left out the stage's name.
    rest = key.removeprefix("stages" if name in Stage.model_fields else prefix)
    guess = f"Did you mean {' or '.join(repr(f'stages.{one}{rest}') for one in existing)}?"
    held_out, limit = (parse_held_out(get_value(one, "packing.held_out")) for one in (stage, previous))
    if missing or (not is_intended and held_out > limit):
        what = f"the recipe has no stage {name!r}"
        what += f", and a new stage also needs {', '.join(missing)}" if is_intended else ""
        if name not in Stage.model_fields and isinstance(stage, dict):
            guess += f" To add the stage: {_format_override(name, stage, previous, missing, keys)}"
        raise UserError(what, "--set", guess)
    return None if is_intended else Notice(f"--set {key} adds a new stage {name!r} to the recipe. {guess}")


def _format_override(
    name: str, stage: Values, previous: Any, missing: Collection[str], keys: Collection[str]
) -> str:
    """Return the `--set` option that adds a complete stage.

    Missing keys are copied from the previous stage, except `steps`, which is set to 100.
    """
    prefix = f"stages.{name}"
    given = {key.split(".")[2] for key in keys if key.startswith(f"{prefix}.")}
    complete = {key: value for key, value in stage.items() if key in given or prefix in keys}
    for key in missing:
        group, _, inner = key.partition(".")
        value = get_value(previous, key) if key != "steps" else 100
        packing = stage[group] if isinstance(stage.get(group), dict) else {}
        complete[group] = packing | {inner: value} if inner else value
    return f"--set '{prefix}={json.dumps(convert_unquoted(complete), ensure_ascii=False)}'"
