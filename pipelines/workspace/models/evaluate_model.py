"""Evaluate any stored model or checkpoint, with the evaluations that its recipe runs after its stage."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from nextscale.assets.execution.build import spec_of
from nextscale.assets.execution.cpu_fallback import run_with_fallback
from nextscale.assets.execution.plugin_check import require_trusted_plugins
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.origins import record, remember
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.home.project import Watch
from nextscale.assets.planner.captionless import drop_captionless
from nextscale.assets.planner.grouping import stage_of
from nextscale.assets.planner.plan import StageResult
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import input_hashes
from nextscale.infra.plugins.archive import archive_plugins
from nextscale.jobs.common.fingerprints.pins import pin, revisions
from nextscale.jobs.ingest.sources.discover import is_left_out
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.stored_model import StoredModel


def evaluate_model(model: StoredModel, watch: Watch, benchmarks: bool) -> Iterator[StageResult]:
    """Run a stored model's evaluations, or reuse their outputs, and yield the result of each.

    The evaluations are the samples for the fixed prompts, the metrics and, if `benchmarks` is set, the
    benchmarks.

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
        if missing := next((key for key in asset.inputs if not folders[key] and key not in empty), None):
            raise UserError(f"it needs {missing}", asset.key, f"Run its recipe with --select {missing} first")
        inputs, settings = {key: folders[key] for key in asset.inputs}, asset.settings(project.recipe, None)
        fingerprint = asset.fingerprint(project.recipe, None, input_hashes(inputs))
        place = Place(asset, None, asset.folder(home, None, fingerprint), fingerprint, inputs)
        if (manifest := place.manifest) is None:
            pin(home, settings)
            require_trusted_plugins(project, settings)
            record(project, place, revisions(home, settings))
            spec = archive_plugins(home, spec_of(place, project))
            manifest = run_with_fallback(project, asset.job, spec, watch(asset.key, None))
        folders[asset.key] = [place.folder]
        yield StageResult(asset.key, None, manifest.counts, 0.0, place.manifest is not None, place.folder)
