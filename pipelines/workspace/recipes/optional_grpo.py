"""Find the setting that adds GRPO to a home whose fit has switched GRPO off.

A rule of the fit switches GRPO off with `values: {reinforcement: null}` and `assumes: [reinforcement]`. Any
setting in that section leaves the rule out, so GRPO gets the values of the file and of the other rules.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.jobs.common.recipe.merge import Setting, get_value
from nextscale.pipelines.workspace.recipes.drafting import start_draft

_STEPS = "reinforcement.steps"


def find_grpo_setting(home: str) -> str | None:
    """Return the `key=value` for `--set` that adds GRPO to a home's recipe, with the recipe's own steps.

    The result is None if the recipe runs GRPO, has no settings for it, or cannot run it on its sources. It is
    also None if the user has switched GRPO off.
    """
    try:
        draft = start_draft(home, None)
        origin = draft.merged.origins.get("reinforcement")
        if not (origin and origin.layer.name == "fit" and draft.layers.fit):
            return None
        steps = get_value(draft.written, _STEPS)
        for name, values in draft.layers.fit.parts.items():
            steps = steps if name in draft.left_out else values.get(_STEPS, steps)
        setting = f"{_STEPS}={steps}"
        replace(draft, given=[Setting.parse(setting)]).resolve()
    except UserError:
        return None
    return setting
