"""Find the settings that add the stages and the GRPO that a home's fit has switched off.

A rule of the fit switches GRPO off with `values: {reinforcement: null}` and `assumes: [reinforcement]`, and a
stage in the same way. Any setting in that section leaves the rule out, so the training gets the values of the
file and of the other rules.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe.merge import Setting, get_value
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.previews import preview_recipe
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft


def find_optional_trainings(home: str) -> dict[str, str]:
    """Return the `key=value` for `--set` that adds each such training, by the stage's name or as `GRPO`.

    A training is left out if the user has switched it off, or if it cannot run on the recipe's sources.
    """
    found = {}
    with suppress(UserError):
        draft = start_draft(home, None)
        sections = {name: f"stages.{name}" for name in draft.written.get("stages") or ()}
        for name, section in (sections | {"GRPO": "reinforcement"}).items():
            if setting := _find_setting(draft, section):
                found[name] = setting
    return found


def _find_setting(draft: Draft, section: str) -> str | None:
    """Return the setting of a training's own number of steps, if the fit has switched its section off."""
    origin, key = draft.merged.origins.get(section), f"{section}.steps"
    if not (origin and origin.layer.name == "fit"):
        return None
    steps = get_value(draft.written, key)
    for name, values in draft.parts.items():
        steps = steps if name in draft.left_out else values.get(key, steps)
    setting = f"{key}={steps}"
    return setting if preview_recipe(replace(draft, given=[Setting.parse(setting)])) else None
