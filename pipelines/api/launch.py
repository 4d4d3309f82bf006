"""Check a `RunRequest` against its recipe and its home, and apply its choices to the steps of its run.

Every interface calls `check_request` before any work. The checks that depend on the machine follow when the
run starts, in `assets/execution/preflight.py`.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass, replace

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator
from nextscale.assets.home.project import Project
from nextscale.assets.home.trials import mark_trial_assets
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.pipelines.workspace.home import Workspace, resume, was_begun
from nextscale.pipelines.workspace.models.current import follow_recipe
from nextscale.pipelines.workspace.models.labels import (
    Label,
    change_label,
    check_label,
    find_named_run,
    read_labels,
    run_of,
)
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.recipes.variants import differences
from nextscale.pipelines.workspace.run_request import ADOPTION_FLAGS, RunRequest, store_request


@dataclass(frozen=True)
class Launch:
    """A request that has passed `check_request`, together with its recipe and its assets."""

    workspace: Workspace
    request: RunRequest
    assets: list[JobAsset]
    """The selected assets and their inputs, upstream first."""
    rebuilt: frozenset[str]
    """The keys of the assets that `request.rebuild` names."""

    @property
    def training(self) -> str | None:
        """The key of the last selected training, which gets the name and the note, or None."""
        return next((asset.key for asset in reversed(self.assets) if asset.group == "training"), None)

    def find_folder(self, locator: Locator | None = None) -> str | None:
        """Return the output folder of the last selected training, or None if its inputs are not finished.

        By default, the folder follows from the latest listing of the sources.
        """
        locator = locator or Locator(self.workspace.project(), self.workspace.drops())
        place = locator.find(self.training, None) if self.training else None
        return place.folder if place else None

    def prepare_project(self, project: Project, drops: Drops) -> Project:
        """Return a project whose steps follow the request. Each training stores the request when it starts.

        Raises:
            UserError: the name belongs to a model that the sources, as they are now listed, do not lead to.
        """
        _check_label(self, Locator(project, drops))

        def watch(asset: str, partition: str | None) -> Reporter:
            if asset.startswith("training/"):
                # The label of the last training is stored now, and the user may change it before resuming.
                stored = {"name": "", "note": ""} if asset == self.training else {}
                run = run_of(Locator(project, drops).place(asset).folder)
                self.store_label(project, drops, asset)
                store_request(project.home, run, self.request.model_copy(update=stored))
            return project.watch(asset, partition) if project.watch else SilentReporter()

        watched = replace(project, watch=watch, rebuild=project.rebuild | self.rebuilt)
        is_trial = self.request.adopts == "never"
        return mark_trial_assets(watched, resume(project.home).recipe) if is_trial else watched

    def store_label(self, project: Project, drops: Drops, key: str) -> None:
        """Store the name and the note if the asset `key`, whose inputs are finished, is the last training."""
        name, note = self.request.name.strip(), self.request.note
        if (name or note) and key == self.training:
            folder = Locator(project, drops).place(key).folder
            old = read_labels(project.home).get(run_of(folder), Label())
            if old.name and name not in ("", old.name):
                line = f"{name_of(folder)} exists already, and keeps its name {old.name}"
                print(printable(line), file=sys.stderr)
            stages = project.recipe.trainings
            change_label(project.home, folder, stages, None if old.name else name, None if old.note else note)

    def adopt_recipe(self, has_trained: bool) -> None:
        """Make the recipe the home's after a successful run.

        The recipe's model becomes current, unless the run has changed no setting and trained nothing.
        """
        before = resume(self.workspace.home).recipe
        self.workspace.keep_recipe()
        if has_trained or differences(before, self.workspace.recipe):
            follow_recipe(stored_models(self.workspace))


def check_request(workspace: Workspace, request: RunRequest) -> Launch:
    """Check that a request can run with a workspace's recipe, and return it with its assets.

    Raises:
        UserError: the recipe's fit is provisional, an experiment cannot leave the home as it is, a selection
            names no asset, or the name or the note is not allowed.
    """
    workspace.require_final_fit()
    if request.adopts != "at_start":
        _require_experiment_base(workspace, ADOPTION_FLAGS[request.adopts])
    assets = job_assets(workspace.recipe)
    # An empty option, as from an unset shell variable, is an error and does not select everything.
    chosen, again = (None if one is None else one or "," for one in (request.select, request.rebuild))
    launch = Launch(
        workspace,
        request,
        select(assets, chosen, upstream=True),
        frozenset(one.key for one in (select(assets, again, "--rebuild") if again else ())),
    )
    _check_label(launch)
    return launch


def _check_label(launch: Launch, locator: Locator | None = None) -> None:
    home, name, note = launch.workspace.home, launch.request.name.strip(), launch.request.note
    if (name or note) and launch.training is None:
        fix = "Select a training, or leave out the name and the note"
        raise UserError("the run trains no model that could be labelled", "--select", fix)
    # Locating the training reads many manifests, and matters only if some training has the name already.
    folder = launch.find_folder(locator) if find_named_run(home, name) else None
    check_label(home, name, note, launch.workspace.recipe.trainings, folder)


def _require_experiment_base(workspace: Workspace, option: str) -> None:
    """Raise a `UserError` about `option` if an experiment could not leave the home's recipe as it is."""
    if not was_begun(workspace.home):
        fix = "Run the recipe once without it, for example with --select t2i/captioned"
        raise UserError("the home has no recipe to experiment on", option, fix)
    own = resume(workspace.home).recipe.sources.given()
    for family, source in workspace.recipe.sources.given().items():
        # A home takes such a source for its own source after a move, and would list its files anew.
        if own.get(family, source) != source and as_compared(own[family]) == as_compared(source):
            what = f"cannot read sources.{family} from another place, because the home has one listing of it"
            raise UserError(what, option, "Use another home, or leave out this option")
