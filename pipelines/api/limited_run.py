"""Prepare the trial of `run --limit`, which takes the first records of each source through every step.

A trial keeps the models, resolutions and batches of the whole run, so it meets the same problems of memory,
access and configuration. It has a home of its own inside the real one, because a tokenizer that it fits to so
few records would otherwise stay frozen for the real run.
"""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.settings import Mix
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import flatten
from nextscale.pipelines.workspace.home import TRIAL_HOME, Workspace, open_home
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.recipes.variants import apply_changes

STEPS, SAMPLES = 3, 8

_LIMITS = {
    "tokenizer.*.steps": STEPS,
    "diffusion.*.steps": STEPS,
    "reinforcement.steps": STEPS,
    "*.warmup_steps": 1,
    "tokenizer.*.adversarial_start": 1,
    "reinforcement.compare.samples": SAMPLES,
    "evaluation.samples_per_prompt": 1,
    "metrics.samples": SAMPLES,
    "*_evaluation.examples": SAMPLES,
    "replay.images": 8 * SAMPLES,
    "replay.texts.count": 8 * SAMPLES,
    "stages.*.packing.min_balance": 0,
    "tokenizer.min_codebook_use": 1e-9,
}
"""The highest value of each number in a trial, by a pattern for its dotted key."""
_UNTRAINED_TOKENIZER = {"*.min_psnr": 0.001}

_RULED_OUT = ("forgotten.json", "forgotten-images.parquet", "forgotten-checksums.json", "corrections.json")
"""The files of a home that say which records must not be trained on."""


def prepare_trial(workspace: Workspace, records: int) -> Workspace:
    """Return the workspace of a recipe's trial, whose home has the real home's corrections and takedowns.

    Raises:
        UserError: `records` is below 1, or the recipe's fit is provisional.
    """
    if records < 1:
        raise UserError(f"{records} records are too few", "--limit", "Use a number such as 200")
    workspace.require_final_fit()
    home, changes = (
        open_home(storage.join(workspace.home, TRIAL_HOME)),
        dict(_shorten(workspace.recipe, records)),
    )
    recipe = apply_changes(workspace.recipe, changes, storage.join(workspace.home, "recipe.yaml"), home)
    for name in _RULED_OUT:
        if (data := storage.find_bytes(storage.join(workspace.home, name))) is not None:
            storage.publish_bytes(storage.join(home, name), data)
    note = (
        f"trial: the first {records:,} records of each source, and {STEPS} steps of each training. "
        f"You can delete {home} afterwards"
    )
    return Workspace(home, recipe, fit_note=workspace.fit_note, notes=(*workspace.notes, note))


def _shorten(recipe: Recipe, records: int) -> Iterator[tuple[str, Any]]:
    """Yield the settings that turn a recipe into its trial, by dotted key."""
    yield from {"expected": {}, "variants": {}, "seeds": [], "tokenizer.drops": None}.items()
    patterns = _LIMITS if recipe.tokenizer.is_frozen else _LIMITS | _UNTRAINED_TOKENIZER
    for key, value in flatten(to_json(recipe)):
        limits = [limit for pattern, limit in patterns.items() if fnmatchcase(key, pattern)]
        if limits and isinstance(value, int | float) and value > min(limits):
            yield key, min(limits)
    for name, benchmark in recipe.benchmarks.items():
        yield f"benchmarks.{name}.limit", min(SAMPLES, benchmark.limit or SAMPLES)
    for name, stage in recipe.stages.items():
        own: dict[str, Any] = {"steps": min(STEPS, stage.steps or STEPS), "tokens": None, "epochs": None}
        own |= {"restarts": [], "changes": {}, "resume_from": None, "drops": None}
        if start := stage.starts_from(recipe.stages):  # The checkpoint that it names will not exist.
            own["start_from"] = start[0]
        yield from ((f"stages.{name}.{key}", value) for key, value in own.items())
    for family, source in recipe.sources.given().items():
        parts = (
            {f".parts.{name}": one for name, one in source.parts.items()}
            if isinstance(source, Mix)
            else {"": source}
        )
        for path, part in parts.items():
            key = "count" if hasattr(part, "count") else "limit"
            yield f"sources.{family}{path}.{key}", min(records, getattr(part, key) or records)
