"""Check the stages that overrides add to a recipe, and keep their defaults from causing errors.

`--set stages.NAME.steps=40` with a name that the recipe lacks is usually meant for one of its own stages. An
added stage counts as intended if it is set as a whole, `stages.NAME={...}`, or if its `level` is set.

The functions take a recipe's values before validation, in which numbers may still be text.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from itertools import pairwise
from typing import Any

from nextscale.infra.config.safe_yaml import convert_unquoted
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.settings import Stage

DEFAULT_HELD_OUT: float = Packing.model_fields["held_out"].default

_LENGTHS = ("steps", "tokens", "epochs", "readings")
_REQUIRED = ("level", "learning_rate", "packing.max_tokens")

Values = dict[str, Any]


def check_added_stages(
    values: Values, written: Mapping[str, Any], overridden: Collection[str]
) -> list[Notice]:
    """Reject incomplete stages that overrides add, and return a warning for each stage added by accident.

    Args:
        values: the recipe's values, including overrides and the settings inherited from its pretrained model.
        written: the values in the recipe's file, before any override.
        overridden: the dotted keys of the overrides.

    Raises:
        UserError: an added stage is incomplete. The message suggests the same key for the existing stages.
    """
    stages, added = _get(values, "stages"), _find_added_stages(values, written, overridden)
    existing = [name for name in stages if name not in added] if added else []
    notices = []
    for name in added if existing else ():
        stage, prefix = stages[name], f"stages.{name}"
        is_intended = isinstance(stage, dict) and (prefix in overridden or f"{prefix}.level" in overridden)
        if is_intended and stage.keys() - Stage.model_fields.keys():
            continue  # Validation will suggest the right spelling of the unknown key.
        missing = [key for key in _REQUIRED if _get(stage, key) is None]
        missing += [] if any(_get(stage, key) for key in _LENGTHS) else ["steps"]
        previous = stages[existing[-1]]
        key = next(key for key in overridden if f"{key}.".startswith(f"{prefix}."))
        # In a key such as `stages.steps`, the user left out the stage's name.
        rest = key.removeprefix("stages" if name in Stage.model_fields else prefix)
        guess = f"Did you mean {' or '.join(repr(f'stages.{one}{rest}') for one in existing)}?"
        if missing or (not is_intended and _held_out(stage) > _held_out(previous)):
            what = f"the recipe has no stage {name!r}"
            what += f", and a new stage also needs {', '.join(missing)}" if is_intended else ""
            if name not in Stage.model_fields and isinstance(stage, dict):
                guess += f" To add the stage: {_format_override(name, stage, previous, missing, overridden)}"
            raise UserError(what, "--set", guess)
        if not is_intended:
            notices.append(Notice(f"--set {key} adds a new stage {name!r} to the recipe. {guess}"))
    return notices


def adapt_packing_defaults(
    values: Values, written: Mapping[str, Any], overridden: Collection[str], given: Collection[str]
) -> Values:
    """Return the recipe's values after each stage has inherited packing settings from the previous stage.

    No stage may hold out more than the previous one, so a `held_out` that the user did not choose is lowered
    to that limit. A stage added by an override also inherits `min_balance`, which depends on the amount of
    data. Neither rule changes the fingerprint of a recipe that is valid without this function.

    `given` has the keys of `overridden` that the present command sets, whose values are never lowered. The
    other arguments are the same as for `check_added_stages`. None is modified.
    """
    if not isinstance(values.get("stages"), dict):
        return values
    stages, added = dict(values["stages"]), _find_added_stages(values, written, overridden)
    is_limit_overridden = False
    for before, name in pairwise(values["stages"]):
        is_limit_overridden |= _overrides_held_out(overridden, before)
        packing, limit = _get(stages[name], "packing"), _held_out(stages[before])
        if not (isinstance(packing, dict) and isinstance(_get(stages[before], "packing"), dict)):
            continue
        if name in added and (balance := _get(stages[before], "packing.min_balance")) is not None:
            packing = {"min_balance": balance} | packing
        # A home's stored recipe spells out every default, so a value in the file may not be the user's
        # choice. Such a value is lowered too when an override lowers the limit.
        follows = is_limit_overridden and not _overrides_held_out(given, name)
        if _held_out(stages[name]) > limit and ("held_out" not in packing or follows):
            packing = packing | {"held_out": limit}
        stages[name] = stages[name] | {"packing": packing}
    return values | {"stages": stages}


def _find_added_stages(values: Values, written: Mapping[str, Any], overridden: Collection[str]) -> list[str]:
    stages, own = values.get("stages"), written.get("stages")
    if "stages" in overridden or not (isinstance(stages, dict) and isinstance(own, dict)):
        return []
    named = {key.split(".")[1] for key in overridden if key.startswith("stages.")}
    return [name for name in stages if name in named and name not in own]


def _overrides_held_out(overridden: Collection[str], stage: str) -> bool:
    return any(f"stages.{stage}.packing.held_out.".startswith(f"{key}.") for key in overridden)


def _format_override(
    name: str, stage: Values, previous: Any, missing: Collection[str], overridden: Collection[str]
) -> str:
    """Return the `--set` option that adds a complete stage.

    Missing keys are copied from the previous stage, except `steps`, which is set to 100.
    """
    prefix = f"stages.{name}"
    given = {key.split(".")[2] for key in overridden if key.startswith(f"{prefix}.")}
    complete = {key: value for key, value in stage.items() if key in given or prefix in overridden}
    for key in missing:
        group, _, inner = key.partition(".")
        value = _get(previous, key) if key != "steps" else 100
        packing = _get(stage, group) if isinstance(_get(stage, group), dict) else {}
        complete[group] = packing | {inner: value} if inner else value
    return f"--set '{prefix}={json.dumps(convert_unquoted(complete), ensure_ascii=False)}'"


def _held_out(stage: Any) -> float:
    """Return a stage's held-out fraction, or NaN if it is invalid, so that every comparison is false."""
    value = _get(stage, "packing.held_out")
    try:
        number = DEFAULT_HELD_OUT if value is None else float(value)
    except TypeError, ValueError:
        return float("nan")
    return number if number >= 0 else float("nan")


def _get(node: Any, key: str) -> Any:
    """Return the value at a dotted key of nested mappings, or None if it is missing."""
    for part in key.split("."):
        node = node.get(part) if isinstance(node, Mapping) else None
    return node
