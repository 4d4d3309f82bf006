"""Give the last training of a run the name and the note that the user chose at launch."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace

from nextscale.assets.home.locate import Locator
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops
from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.pipelines.workspace.models.labels import Label, change_label, check_label, read_labels, run_of


@dataclass(frozen=True)
class LaunchLabel:
    """The name and note for the last training of a run, unless that training has its own already.

    A training's folder depends on its inputs, so the label can only be stored once they are built.
    """

    name: str | None = None
    note: str | None = None

    def attach(self, project: Project, drops: Drops, assets: Sequence[JobAsset]) -> Project:
        """Check the label before any work, and return a project that stores it when the training starts.

        Raises:
            UserError: the assets include no training, or `check_label` refuses the label.
        """
        if self == LaunchLabel():
            return project
        if (key := _find_last_training(assets)) is None:
            fix = "Select a training, or leave out the name and the note"
            raise UserError("the run trains no model that could be labelled", "--select", fix)
        place = Locator(project, drops).find(key, None)
        name, stages = (self.name or "").strip(), project.recipe.trainings
        check_label(project.home, name, self.note or "", stages, place.folder if place else None)

        def watch(asset: str, partition: str | None) -> Reporter:
            self.store(project, drops, assets, asset)
            return project.watch(asset, partition) if project.watch else SilentReporter()

        return replace(project, watch=watch)

    def store(self, project: Project, drops: Drops, assets: Sequence[JobAsset], key: str) -> None:
        """Store the label if the asset `key`, whose inputs are finished, is the last training in `assets`."""
        if self != LaunchLabel() and key == _find_last_training(assets):
            folder = Locator(project, drops).place(key).folder
            old = read_labels(project.home).get(run_of(folder), Label())
            if old.name and (self.name or "").strip() not in ("", old.name):
                print(
                    printable(f"{name_of(folder)} exists already, and keeps its name {old.name}"),
                    file=sys.stderr,
                )
            name, note = None if old.name else self.name, None if old.note else self.note
            change_label(project.home, folder, project.recipe.trainings, name, note)


def _find_last_training(assets: Sequence[JobAsset]) -> str | None:
    return next((asset.key for asset in reversed(assets) if asset.group == "training"), None)
