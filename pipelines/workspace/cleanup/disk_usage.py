"""Measure the disk usage of a home's outputs, find the outputs that nothing needs, and remove them."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from nextscale.assets.home.history.stored import AREAS
from nextscale.assets.home.images.moving import release_outputs
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.permissions import explain_denied_writes
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.settings import GPU_LATENTS
from nextscale.jobs.train.checkpoint_files import folder_of
from nextscale.jobs.train.progress import running_trainings
from nextscale.jobs.train.so_far import name_of
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.variants import runs_of

_FILE = re.compile(r"(?P<output>[^/]+/.+?/[0-9a-f]{16})/(?:(?P<part>checkpoints|exports)/step-[0-9-]+/)?")
_MARKERS = re.compile(r".*/(units/.+|rank-[0-9]+\.json|finished\.json)")


@dataclass(frozen=True)
class Usage:
    """The disk usage of a home in bytes, by folder.

    `outputs` has the size of each output without its checkpoints. `checkpoints` has the size of each
    checkpoint, and of each model exported from a checkpoint.
    """

    outputs: Counter[str]
    checkpoints: Counter[str]

    def of_checkpoints(self, output: str) -> int:
        """Return the total size in bytes of the checkpoints in a training's output folder."""
        return sum(size for folder, size in self.checkpoints.items() if folder.startswith(f"{output}/"))

    def of(self, folders: Iterable[str]) -> int:
        """Return the total size in bytes of the given output or checkpoint folders, checkpoints included."""
        return sum(self.outputs[one] + self.of_checkpoints(one) + self.checkpoints[one] for one in folders)


def usage_of(home: str) -> Usage:
    """Measure the disk usage of all outputs in a home, finished or not, by listing every file.

    The latents that a GPU has cached count as one more output, which nothing needs.
    """
    usage = Usage(Counter(), Counter())
    for area in AREAS:
        for file in storage.list_files(storage.join(home, area)):
            if found := _FILE.match(file.uri.removeprefix(f"{home}/")):
                sizes = usage.checkpoints if found["part"] else usage.outputs
                sizes[storage.join(home, found[0].rstrip("/"))] += file.bytes
                usage.outputs[storage.join(home, found["output"])] += 0
    if files := storage.list_files(latents := storage.join(home, "cache", GPU_LATENTS)):
        usage.outputs[latents] = sum(file.bytes for file in files)
    return usage


def find_removable(
    workspace: Workspace,
    usage: Usage,
    models: Sequence[StoredModel],
    unwanted: Collection[str],
    checkpoints: bool,
) -> list[str]:
    """Return the folders that neither the recipe nor a kept model needs, in a safe order for removal.

    Args:
        models: all stored models of the home.
        unwanted: the folders of the models that may be removed.
        checkpoints: whether to include the checkpoints of finished trainings. The checkpoints of a pinned
            model, and a checkpoint that another training starts from, are always kept.
    """
    stored, home = workspace.stored(), workspace.home
    recipes = [run.recipe for run in runs_of(workspace.recipe, home)]
    kept = [model for model in models if model.place.folder not in unwanted]
    current = [place for recipe in recipes for place in Workspace(home, recipe).places()]
    needed = {place.folder for place in current} | {one for model in kept for one in model.needs()}
    starts = _collect_named_paths([*recipes, *(model.recipe for model in kept)])
    needed |= {one for one in usage.outputs for start in starts if f"{start}/".startswith(f"{one}/")}
    for one in reversed(stored):
        inputs = [_output_of(folder) for folders in one.place.inputs.values() for folder in folders]
        if one.place.folder in needed:
            needed.update(inputs)
    # Keep the evaluations of the kept models, but not the other inputs of those evaluations.
    for one in stored:
        trainings = [
            folder
            for key, some in one.place.upstream.items()
            if key.startswith("training/")
            for folder in some
        ]
        if (
            one.place.asset.group == "evaluation"
            and trainings
            and needed.issuperset(map(_output_of, trainings))
        ):
            needed.add(one.place.folder)
    order = {one.place.folder: number for number, one in enumerate(stored)}
    found = sorted(usage.outputs.keys() - needed, key=lambda folder: (-order.get(folder, len(order)), folder))
    if not checkpoints:
        return found
    staying = [one for one in stored if one.place.folder in needed]
    starts |= _collect_named_paths(one.recipe for one in staying if one.recipe)
    starts |= {folder_of(one.place.folder, *one.step) for model in kept for one in model.phases()[:-1]}
    # An unfinished training may resume from the checkpoints in any sibling folder, and a later stage may
    # start from a checkpoint.
    busy = {
        place.folder.rpartition("/")[0]
        for place in (*current, *(one.place for one in staying))
        if not place.manifest
    }
    busy |= {
        storage.join(home, "checkpoints", start.partition("@")[0])
        for start in starts
        if "@" in start and "/" not in start
    }
    done = {one.place.folder for one in staying if one.place.folder.rpartition("/")[0] not in busy}
    done -= {model.place.folder for model in kept if model.label.pinned}
    return found + sorted(one for one in usage.checkpoints if _output_of(one) in done and one not in starts)


def _collect_named_paths(recipes: Iterable[Recipe]) -> set[str]:
    """Return every name of weights and every source path in the recipes, such as a stage's `start_from`."""
    found: set[str] = set()

    def note(name: str) -> str:
        found.add(name.rstrip("/"))
        return name

    for recipe in recipes:
        map_places(recipe, note, note)
    return found


def _output_of(folder: str) -> str:
    return re.sub(r"(/[0-9a-f]{16})/(checkpoints|exports)/step-[0-9-]+$", r"\1", folder)


def require_idle(workspace: Workspace) -> None:
    """Raise a `UserError` if a job is running in the home, or if the home is read-only.

    The check also works on a full disk.
    """
    import dagster as dg

    from nextscale.assets.execution.killed import find_killed_runs

    workspace.require_writable()
    running = [name_of(folder) for folder in running_trainings(workspace.home)]
    with workspace.look_at_instance() as instance:
        killed = find_killed_runs(instance)
        states = [
            dg.DagsterRunStatus.QUEUED,
            dg.DagsterRunStatus.STARTING,
            dg.DagsterRunStatus.STARTED,
            dg.DagsterRunStatus.CANCELING,
        ]
        runs = instance.get_runs(dg.RunsFilter(statuses=states), limit=len(killed) + 1)
        running += [run.job_name for run in runs if run.run_id not in killed]
    running += [job.asset for job in find_running_jobs(workspace.home)]  # of any Dagster instance
    if running:
        raise UserError(f"{running[0]} is running", workspace.home, "Wait until it has ended, or stop it")


def remove_outputs(home: str, folders: Sequence[str]) -> None:
    """Delete outputs and checkpoints in order, but keep the images that other outputs refer to."""
    curated = (one for one in folders if one.startswith(f"{home}/curated/"))
    with_tars = dict.fromkeys(
        one for one in curated if any(file.uri.endswith(".tar") for file in storage.list_files(one))
    )
    # The other folders go first, because keeping images needs a little space, and the disk may be full.
    for folder in (one for one in folders if one not in with_tars):
        remove(folder)
    release_outputs(home, with_tars)
    for folder in with_tars:
        remove(folder)


def remove(folder: str) -> None:
    """Delete the folder of an output or a checkpoint.

    The manifest and other completion markers go first, so a partly deleted folder never counts as finished.
    """
    if os.path.islink(folder):  # The link may point into another home, so its target must stay.
        with explain_denied_writes(Path(folder)):
            os.unlink(folder)
        return
    uris = [file.uri for file in storage.list_files(folder)]
    manifests = [uri for uri in uris if uri.endswith(f"/{MANIFEST}")]
    for uri in (*manifests, *filter(_MARKERS.fullmatch, uris), folder):
        storage.remove(uri)
