"""This module declares the reinforcement learning (GRPO) training of the transformer, and its evaluations."""

from __future__ import annotations

from typing import Any

import numpy as np

from nextscale.assets import benchmarks, evaluation, in_context, metrics
from nextscale.assets.checks import Check, Published, Verdict
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.training import GPUS, METRICS, RESUMABLE, STANDARD_ERRORS
from nextscale.infra.job import Resources
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.judge_identity import identity
from nextscale.jobs.reinforce.settings import AT_LAUNCH, HOW_IT_RUNS, NAME, ReinforceSettings, VlmReward
from nextscale.jobs.vlm.settings import SPEED_ONLY

MIN_STEPS = 5
"""The minimum number of steps per quarter of an RL training at which falling rewards are checked.

The check compares the first quarter with the last. With fewer steps, a falling reward cannot be distinguished
from harder prompts.
"""


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the reinforcement learning asset and its evaluations, or an empty list if it is off."""
    if recipe.reinforcement is None:
        return []
    before = [] if recipe.reinforcement.start_from else [f"training/{list(recipe.stages)[-1]}"]
    rewards = recipe.reinforcement.rewards.items()
    judges = "; ".join(f"{name} is {identity(reward, recipe.vlm)}" for name, reward in rewards)
    return [
        JobAsset(
            key=f"training/{NAME}",
            group="training",
            job="nextscale.jobs.reinforce.run:run",
            area=f"checkpoints/{NAME}",
            inputs=(*before, "tokenizer/joint", "tokenizer/decoder"),
            settings=lambda recipe, _: _settings(recipe),
            description=f"The transformer after reinforcement learning (GRPO). Rewards: {judges}.",
            checks=(REWARDED, RESUMABLE),
            thresholds={"reinforcement": HOW_IT_RUNS, "vlm": SPEED_ONLY},
            at_launch=("reinforcement", AT_LAUNCH),
            resources=Resources(gpus=GPUS[recipe.device]),
        ),
        *evaluation.assets(recipe, NAME),
        *metrics.assets(recipe, NAME),
        *in_context.evaluations(recipe, NAME),
        *benchmarks.assets(recipe, NAME),
    ]


def _settings(recipe: Recipe) -> ReinforceSettings:
    """Build the settings of the reinforcement learning job from the recipe.

    Sections that the job does not read keep their defaults, so that changing them does not restart the
    training.
    """
    section = recipe.reinforcement
    assert section is not None
    used: dict[str, Any] = {}
    if any(isinstance(reward, VlmReward) for reward in section.rewards.values()):
        used["vlm"] = recipe.vlm
    if isinstance(section.prompts, int) and recipe.evaluation.prompts != "captions":
        used["evaluated"] = recipe.evaluation.prompts
    level = recipe.levels[section.level]
    return ReinforceSettings(reinforcement=section, level=level, model=recipe.model, **used)


def _check_rewards(output: Published) -> Verdict:
    """Check that no optimised reward fell significantly from the first quarter of training to the last."""
    table, passed, said = output.table(METRICS), True, []
    for name, reward in output.settings.reinforcement.rewards.items():
        if f"reward/{name}" not in table.column_names:
            said.append(f"{name} scored no image")
            passed &= not reward.weight
            continue
        values = np.array(table[f"reward/{name}"].drop_null().to_pylist())
        quarter = max(1, len(values) // 4)
        first, last = values[:quarter], values[-quarter:]
        noise = float(np.sqrt(first.var() / quarter + last.var() / quarter))
        falls = quarter >= MIN_STEPS and first.mean() - last.mean() > STANDARD_ERRORS * noise
        note = " (too few steps to tell)" if quarter < MIN_STEPS else " (falling)" if falls else ""
        said.append(f"{name} from {first.mean():.3f} to {last.mean():.3f}{note}")
        passed &= not (falls and reward.weight)
    if not output.manifest.counts.kept:
        said.append("nothing was learnt: rewards were equal within every group")
        passed &= len(table) < MIN_STEPS
    return Verdict(passed, ", ".join(said))


REWARDED = Check("rewarded", "No optimised reward decreases during training.", _check_rewards)
