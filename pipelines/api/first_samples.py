"""Get the first sample images early in a run of a recipe that is fitted to an image size.

The run builds the samples before any asset that they do not depend on, and prints when to expect them.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.plan import StageResult
from nextscale.assets.selection import select
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.api.suggested_commands import command, shorten_path
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.gathering import estimate_source
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

_LESSONS = {
    200: "the model will memorise them, and vary them little. For a single subject, --recipe finetune "
    "--set model.pretrained=flowers-v2 is faster",
    20_000: "enough for a few kinds of thing, if each fills a few hundred similar photos; not for varied "
    "scenes, faces or words that the captions rarely use",
    float("inf"): "enough for many kinds of thing, given a GPU, a larger model and more steps: "
    "docs/guide/gpus.md",
}
"""Messages that tell the user what a model can learn from a dataset of a given size.

Each key is an exclusive upper bound on the number of images.
"""


def first_samples(workspace: Workspace, chosen: Sequence[JobAsset], left: Collection[str]) -> str | None:
    """Return the key of the first `fixed_prompts` asset, whose samples the run should build early.

    Return None if that asset is already built, or if the recipe has no fit.
    """
    key = next((asset.key for asset in chosen if asset.key.endswith("/fixed_prompts")), None)
    return key if workspace.fit and key in left else None


def split_samples_first(chosen: list[JobAsset], key: str) -> list[str]:
    """Split the chosen assets into `--select` strings, ordered so that sample images are built early.

    The first has the asset `key`, which generates the samples, and its inputs. The second has the other
    evaluations and their inputs. The last has all remaining assets.
    """
    evaluations = ",".join(f"+{asset.key}" for asset in chosen if asset.group == "evaluation")
    seen: set[str] = set()
    parts = []
    for selection in (f"+{key}", evaluations, None):
        keys = [asset.key for asset in select(chosen, selection) if asset.key not in seen]
        seen.update(keys)
        parts += [",".join(keys)] if keys else []
    return parts


def print_forecast(workspace: Workspace, chosen: list[JobAsset], left: Collection[str], key: str) -> None:
    """Print to stderr the estimated time until the samples `key` are ready, and until the run ends."""
    if workspace.recipe.tokenizer.autoencoder and (line := _describe_data(workspace.recipe)):
        print(line, file=sys.stderr, flush=True)
    if (seconds := estimate_seconds(workspace, left)) is None:
        return
    first = sum(seconds.get(asset.key, 0) for asset in select(chosen, f"+{key}"))
    times = f"first samples in about {duration(first)}, everything in about {duration(sum(seconds.values()))}"
    print(f"estimate: {times}, if the machine is otherwise idle", file=sys.stderr, flush=True)


def print_samples(workspace: Workspace, result: StageResult, earlier: Sequence[StageResult] = ()) -> None:
    """Print to stderr where the finished samples are, and the commands to view them and to train longer.

    Args:
        earlier: the run's results so far, whose training knows its steps if they followed the data.
    """
    stage, home = result.asset.split("/")[1], workspace.home
    grid = shorten_path(sample_grid_of(result.folder) or result.folder)
    lines = [f"first samples: {grid}", f"web UI: {command(home, 'up')}"]
    trainings = (read_manifest(one.folder) for one in earlier if one.asset == f"training/{stage}")
    if steps := workspace.recipe.training(stage).steps or next(
        (one.metadata["steps"] for one in trainings), 0
    ):
        longer = command(home, "continue", "--stage", stage, "--steps", str(3 * steps))
        lines.append(f"to train longer afterwards: {longer}")
    print("\n".join(lines), file=sys.stderr, flush=True)


def sample_grid_of(folder: str) -> str | None:
    """Return the URI of the first grid of sample images in a `fixed_prompts` output folder, or None."""
    return next((uri for name, uri in Output(folder).pictures().items() if name.startswith("samples")), None)


def _describe_data(recipe: Recipe) -> str | None:
    """Return a message about the number of images and what they can teach, or None if that is unknown."""
    if not (images := estimate_source(recipe, BASE_FAMILY).count):
        return None
    subject = recipe.curation.t2i.main_subject
    if recipe.stages and subject and subject.max_images and images > subject.max_images:
        name, stage = list(recipe.stages.items())[-1]
        length = "steps" if stage.has_explicit_length else "readings.max_steps"
        return (
            f"data: about {images:,.0f} images, of which each drop keeps the {subject.max_images:,} most "
            f"typical. To keep more, set curation.t2i.main_subject.max_images and stages.{name}.{length}"
        )
    if recipe.model.pretrained:  # The lessons hold for a new model, which reads each image far more often.
        return None
    lesson = next(text for limit, text in _LESSONS.items() if images < limit)
    return f"data: about {images:,.0f} images; {lesson}"
