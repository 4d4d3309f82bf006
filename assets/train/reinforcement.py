"""This module declares the reinforcement learning (GRPO) training of the transformer, and its evaluations."""

from __future__ import annotations

from typing import Any

import numpy as np

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.curate import in_context
from nextscale.assets.curate.embedding_stages import StageEncoder
from nextscale.assets.evaluate import benchmarks, evaluation, metrics
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.reward_changes import read_changes
from nextscale.assets.train.training import GPUS, METRICS, RESUMABLE, STANDARD_ERRORS, list_language_checks
from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.curate.pictures.settings import Embedding
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.judge_identity import identity
from nextscale.jobs.reinforce.settings import (
    AT_LAUNCH,
    CAPTIONED,
    COMPARISON,
    HOW_IT_RUNS,
    NAME,
    TRAINING,
    CaptionChoice,
    CompareSettings,
    CuratedCaptions,
    EncoderReward,
    Reinforcement,
    ReinforceSettings,
    VlmReward,
)

MIN_STEPS = 5
"""The minimum number of steps per quarter of an RL training at which falling rewards are checked.

The check compares the first quarter with the last. With fewer steps, a falling reward cannot be distinguished
from harder prompts.
"""

_NOT_FINGERPRINTED = {"reinforcement": HOW_IT_RUNS, "vlm": SPEED_ONLY}


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the reinforcement learning asset and its evaluations, or an empty list if it is off."""
    if recipe.reinforcement is None:
        return []
    before = [] if recipe.reinforcement.start_from else [f"training/{list(recipe.stages)[-1]}"]
    captioned = [CAPTIONED] if isinstance(recipe.reinforcement.prompts, CuratedCaptions) else []
    if captioned and before and recipe.stages[last := list(recipe.stages)[-1]].packing.min_held_out:
        captioned.append(f"packs/{last}")  # Stored fingerprints cover this input.
    inputs = (*before, "tokenizer/joint", "tokenizer/decoder", *captioned, *_semantic_encoder(recipe).inputs)
    rewards = _keep_training_rewards(recipe.reinforcement).rewards.items()
    judges = "; ".join(f"{name} is {identity(reward, recipe.vlm)}" for name, reward in rewards)
    return [
        JobAsset(
            key=TRAINING,
            group="training",
            job="nextscale.jobs.reinforce.run:run",
            area=f"checkpoints/{NAME}",
            inputs=inputs,
            settings=lambda recipe, _: _training_settings(recipe),
            description=f"The transformer after reinforcement learning (GRPO). Rewards: {judges}.",
            reads_sides=True,
            checks=(REWARDED, RESUMABLE, *list_language_checks(recipe)),
            thresholds=_NOT_FINGERPRINTED,
            at_launch=("reinforcement", AT_LAUNCH),
            resources=Resources(gpus=GPUS[recipe.device]),
        ),
        *evaluation.assets(recipe, NAME),
        *_comparison_assets(recipe, inputs),
        *metrics.assets(recipe, NAME),
        *in_context.evaluations(recipe, NAME),
        *benchmarks.assets(recipe, NAME),
    ]


def _comparison_assets(recipe: Recipe, inputs: tuple[str, ...]) -> list[JobAsset]:
    """Return the asset that compares the rewards before and after GRPO, or an empty list if it is off.

    `inputs` are the inputs of the training.

    Raises:
        UserError: a benchmark has the same asset key.
    """
    if recipe.reinforcement is None or recipe.reinforcement.compare is None:
        return []
    if "rewards" in recipe.benchmarks:
        what = "this name is reserved for `reinforcement.compare`"
        raise UserError(what, "benchmarks.rewards", "Rename the benchmark")
    return [
        JobAsset(
            key=COMPARISON,
            group="evaluation",
            job="nextscale.jobs.reinforce.compare:run",
            area=f"evals/{NAME}/rewards",
            inputs=(TRAINING, *(key for key in inputs if key != "tokenizer/joint")),
            settings=lambda recipe, _: _comparison_settings(recipe),
            description="Every reward before and after reinforcement learning, on the same fresh seeds.",
            reads_sides=True,
            checks=(NOT_WORSE,),
            thresholds={"training": _NOT_FINGERPRINTED},
            resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
        )
    ]


def _comparison_settings(recipe: Recipe) -> CompareSettings:
    assert recipe.reinforcement is not None
    compare = recipe.reinforcement.compare
    assert compare is not None
    return CompareSettings(
        training=_settings(recipe, recipe.reinforcement),
        training_seed=recipe.training_seed,
        samples=compare.samples,
        samples_per_prompt=compare.samples_per_prompt,
        sampling=compare.sampling or recipe.evaluation.sampling,
    )


def _semantic_encoder(recipe: Recipe) -> StageEncoder:
    """Return the origin of the project's semantic encoder, which is empty unless a reward uses it."""
    rewards = recipe.reinforcement.rewards.values() if recipe.reinforcement else ()
    is_used = any(isinstance(one, EncoderReward) and one.chosen_encoder.kind == "semantic" for one in rewards)
    return StageEncoder.of(recipe, Embedding() if is_used else None)


def _keep_training_rewards(section: Reinforcement) -> Reinforcement:
    """Return the section without the rewards that score only the comparison."""
    rewards = {name: one for name, one in section.rewards.items() if one.weight or section.judge_rollouts}
    return section.model_copy(update={"rewards": rewards})


def _training_settings(recipe: Recipe) -> ReinforceSettings:
    """Build the settings of the training, with its small decoder and the rewards that score its rollouts."""
    assert recipe.reinforcement is not None
    settings = _settings(recipe, _keep_training_rewards(recipe.reinforcement))
    return settings.model_copy(update={"small_decoder": recipe.tokenizer.small_decoder})


def _settings(recipe: Recipe, section: Reinforcement) -> ReinforceSettings:
    """Build the settings that the training and the comparison share.

    Sections that the job does not read keep their defaults, so that changing them does not restart the
    training.
    """
    used: dict[str, Any] = {}
    if any(isinstance(reward, VlmReward) for reward in section.rewards.values()):
        used["vlm"] = recipe.vlm
    if isinstance(section.prompts, int) and recipe.evaluation.prompts != "captions":
        used["evaluated"] = recipe.evaluation.prompts
    if isinstance(section.prompts, CuratedCaptions):
        held_out, forgotten = metrics.held_out_fraction(recipe, NAME), sorted(recipe.forgotten)
        used["captions"] = CaptionChoice(seed=recipe.seed, held_out=held_out, forgotten=forgotten)
    if pretrained := _semantic_encoder(recipe).pretrained:
        used["semantic"] = pretrained
    section, level = section.model_copy(update={"compare": None}), recipe.levels[section.level]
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


def _check_not_worse(output: Published) -> Verdict:
    """Check that every reward was measured, and that no reward's 95% interval of change lies below 0."""
    changes = read_changes(output.manifest)
    problems = [f"{one.name} got clearly worse: {one.describe()}" for one in changes if one.is_worse]
    problems += [f"{one.name}: {one.describe()}" for one in changes if not one.is_measured]
    return no_problems(problems, "; ".join(f"{one.name} {one.describe()}" for one in changes))


NOT_WORSE = Check(
    "not_worse", "No reward, optimised or not, is clearly lower after GRPO.", _check_not_worse, blocks=False
)
REWARDED = Check("rewarded", "No optimised reward decreases during training.", _check_rewards)
