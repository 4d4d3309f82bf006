"""Evaluate any stored model or checkpoint, with the evaluations that its recipe runs after its stage."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from nextscale.assets.execution.build import spec_of
from nextscale.assets.execution.cpu_fallback import run_with_fallback
from nextscale.assets.execution.plugin_check import require_trusted_plugins
from nextscale.assets.graph import job_assets
from nextscale.assets.home import running_jobs
from nextscale.assets.home.history.origins import record, remember
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.home.project import Project, Watch
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.captionless import drop_captionless
from nextscale.assets.planner.grouping import stage_of
from nextscale.assets.planner.plan import StageResult
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.launching.job_progress import JobProgress
from nextscale.infra.launching.launch import submission_id
from nextscale.infra.outputs.manifest import find_manifest, input_hashes
from nextscale.infra.plugins.archive import archive_plugins
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.fingerprints.pins import pin, revisions
from nextscale.jobs.discovery.discover import is_left_out
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.stored_model import StoredModel


def evaluate_model(
    model: StoredModel, watch: Watch, benchmarks: bool, only: Collection[str] | None = None
) -> Iterator[StageResult]:
    """Run a stored model's evaluations, or reuse their outputs, and yield the result of each.

    The evaluations are the samples for the fixed prompts, the metrics and, if `benchmarks` is set, the
    benchmarks. `only` limits them to those with these names, such as `metrics`.

    Raises:
        UserError: an input is missing, or a job fails.
    """
    recipe, home = model.recipe, model.workspace.home
    has_prompts = recipe.evaluation.prompts != "captions" or recipe.sources.t2i is not None
    stages = list(dict.fromkeys([*recipe.evaluation.stages, model.stage])) if has_prompts else []
    recipe = recipe.model_copy(update={"evaluation": recipe.evaluation.model_copy(update={"stages": stages})})
    workspace = Workspace(home, recipe)
    project, folders = workspace.project(), defaultdict[str, list[str]](list)
    remember(project, workspace.drops())
    for place in workspace.places():
        folders[place.asset.key] += [place.folder] if place.manifest else []
    folders |= {model.place.asset.key: [model.weights], "tokenizer/decoder": [model.decoder]}
    assets, drops = job_assets(project.recipe), workspace.drops()
    empty = {
        one.key for one in assets if one.partitioning == "drop" and is_left_out(recipe, home, one.family)
    }
    for asset in drop_captionless(assets, assets, Locator(project, drops), drops["t2i"]):
        is_own = stage_of(asset) == model.stage and asset.group in ("evaluation", "benchmarks" * benchmarks)
        if not (is_own or (benchmarks and asset.key.startswith("prompts/") and not folders[asset.key])):
            continue
        if only is not None and asset.key.rpartition("/")[2] not in only:
            continue
        if missing := next((key for key in asset.inputs if not folders[key] and key not in empty), None):
            raise UserError(f"it needs {missing}", asset.key, f"Run its recipe with --select {missing} first")
        result = run_evaluation(project, asset, folders, watch)
        folders[asset.key] = [result.folder]
        yield result


def run_evaluation(
    project: Project, asset: JobAsset, folders: Mapping[str, Sequence[str]], watch: Watch
) -> StageResult:
    """Build one evaluation outside Dagster, or reuse its output. `folders` has its inputs by asset key.

    While the job runs, `nextscale status` and the web UI show its progress.

    Raises:
        UserError: the job fails.
    """
    home, settings = project.home, asset.settings(project.recipe, None)
    inputs = {key: list(folders[key]) for key in asset.inputs}
    fingerprint = asset.fingerprint(project.recipe, None, input_hashes(inputs))
    place = Place(asset, None, asset.folder(home, None, fingerprint), fingerprint, inputs)
    if manifest := place.manifest:
        return StageResult(asset.key, None, manifest.counts, 0.0, True, place.folder)
    pin(home, settings)
    require_trusted_plugins(project, settings)
    record(project, place, revisions(home, settings))
    spec, report = archive_plugins(home, spec_of(place, project)), watch(asset.key, None)
    progress = report if isinstance(report, JobProgress) else JobProgress()
    lock = Path(dagster_home(home), running_jobs.FOLDER, submission_id(spec))
    with (
        in_turn(lock, lambda: report.log("another process is building this output; waiting")) as descriptor,
        running_jobs.publishing_progress(descriptor, spec, progress),
    ):
        manifest = find_manifest(place.folder) or run_with_fallback(project, asset.job, spec, report)
    return StageResult(asset.key, None, manifest.counts, 0.0, False, place.folder)
