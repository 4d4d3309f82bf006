"""Summarise a home's assets as the steps from its sources to its model, for the Overview page."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from nextscale.pipelines.pages.common.snapshot import Snapshot, Stage
from nextscale.pipelines.workspace.data.dataset import find_datasets

StepName = Literal["curation", "tokens", "packs", "training"]


@dataclass(frozen=True)
class Step:
    """One step of the pipeline, with the assets that hold its results."""

    stages: list[Stage]
    counted: str = ""
    """The key of the manifests' metadata that has the size of a result. Default: the kept records count."""

    @property
    def state(self) -> str:
        """The combined state of the step's assets: `fresh`, `failed`, `stale` or `missing`."""
        if all(one.is_usable for one in self.stages):
            return "fresh"
        states = {one.state for one in self.stages}
        return next((one for one in ("failed", "stale") if one in states), "missing")

    @property
    def size(self) -> int:
        """The number of documents or packs in the step's results."""
        if not self.counted:
            built = {one.key: one for one in self.stages if one.outputs}
            datasets = find_datasets(one.asset for one in self.stages).values()
            keys = [key for one in datasets for key in one.find_built(built)] if datasets else list(built)
            return sum(built[key].counts.kept for key in keys)
        outputs = (made for one in self.stages for made in one.outputs.values())
        return sum(made.manifest.metadata.get(self.counted, 0) for made in outputs)

    @property
    def selection(self) -> str:
        """The value of `--select` that builds the step and what it needs."""
        return ",".join(one.key for one in self.stages)


def list_steps(home: Snapshot) -> dict[StepName, Step]:
    """Return the steps that the home's recipe has, in order."""

    def find(prefix: str) -> list[Stage]:
        return [one for key, one in home.stages.items() if key.startswith(prefix)]

    steps: dict[StepName, Step] = {
        "curation": Step([one for one in home.stages.values() if one.family and one.asset.tokens]),
        "tokens": Step(find("tokens/")),
        "packs": Step(find("packs/"), "packs"),
        "training": Step(find("training/")),
    }
    return {name: step for name, step in steps.items() if step.stages}
