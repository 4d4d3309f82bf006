"""This module declares the asset that generates images from fixed prompts after a training stage.

The images are also scored if the ground truth of their prompts is known.
"""

from __future__ import annotations

from collections import Counter

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.jobs.evaluate.settings import EvaluateSettings
from nextscale.jobs.recipe import Recipe


def assets(recipe: Recipe, stage: str) -> list[JobAsset]:
    """Return the fixed-prompt evaluation asset of a training stage, or an empty list if it has none."""
    if stage not in recipe.evaluation.stages:
        return []
    diffusion = recipe.diffusion if recipe.evaluation.refine else None
    more = [diffusion.last] if diffusion else []
    more += ["t2i/captioned"] if recipe.evaluation.prompts == "captions" else []
    return [
        JobAsset(
            key=f"evaluation/{stage}/fixed_prompts",
            group="evaluation",
            job="nextscale.jobs.evaluate.run:run",
            area=f"evals/{stage}/fixed_prompts",
            inputs=(f"training/{stage}", "tokenizer/decoder", *more),
            settings=lambda recipe, _: EvaluateSettings(
                evaluation=recipe.evaluation,
                level=recipe.levels[recipe.training(stage).level],
                model=recipe.model,
                keep_every=recipe.training(stage).keep_every,
                refinement=diffusion.refinement if diffusion else None,
            ),
            description=f"Images generated from fixed prompts after stage {stage}.",
            checks=(SAMPLES,),
            resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
            version="3",
        )
    ]


def _samples(output: Published) -> Verdict:
    evaluation = output.settings.evaluation
    rows = output.table("data/scores.parquet", ["prompt", "step", "sample", "path"]).to_pylist()
    published = set(output.manifest.paths(".png"))
    samples = Counter(row["prompt"] for row in rows if row["step"] is None)
    problems = [
        f"{prompt!r} has {number} samples, the recipe says {evaluation.samples_per_prompt}"
        for prompt, number in samples.items()
        if number != evaluation.samples_per_prompt
    ]
    if evaluation.prompts and not rows:
        problems.append("nothing was sampled")
    if isinstance(evaluation.prompts, list) and set(samples) != set(evaluation.prompts):
        problems.append(f"{len(samples)} prompts were sampled, the recipe has {len(evaluation.prompts)}")
    problems += [f"{row['path']} is not published" for row in rows if row["path"] not in published]
    return no_problems(problems, f"{len(rows)} images for {len(samples)} prompts", pictures=len(rows))


SAMPLES = Check("every_prompt", "Every prompt has its samples, and every image is saved.", _samples)
