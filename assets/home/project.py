"""This module defines `Project`, which bundles a recipe, its home and the options that all steps need."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from nextscale.assets.home.adopted_outputs import AdoptedOutputs, read_adopted
from nextscale.assets.home.corrections import hash_applied_corrections, with_corrections
from nextscale.assets.home.drop_corrections import DropCorrections
from nextscale.assets.home.forgotten import merge_forgotten
from nextscale.assets.home.home_file import HomeFile, read_home_file
from nextscale.assets.home.reviews import merge_reviews
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.stage_result import StageResult
from nextscale.infra.files import storage
from nextscale.infra.launching.launch import InProcessLauncher, Launcher, RayJobsLauncher
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import MANIFEST, Manifest, find_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.discovery.discover import raw_outputs
from nextscale.jobs.recipe import Recipe

Watch = Callable[[str, str | None], Reporter]
"""A function that returns an additional progress reporter, such as a terminal, for an asset and partition."""


@dataclass(frozen=True)
class Project:
    """A recipe together with the home that stores its outputs, and the options for running its steps.

    On creation, the home's forgotten documents, its corrections and its review decisions about benchmark
    samples are merged into the recipe, so no caller can leave them out.
    """

    recipe: Recipe
    home: str
    watch: Watch | None = None
    rebuild: frozenset[str] = frozenset()
    """The keys of the assets whose outputs are rebuilt if older code built them, or if they are frozen."""
    needs_checked: bool = False
    """Whether the caller has already passed all assets that will be built to `check_needs`."""
    namespace: Namespace = UNPREFIXED
    """The prefix for the names of the project's assets, jobs and pools in Dagster."""
    has_pages: bool = True
    """Whether Dagster runs beside the web UI of `nextscale up`, so that it can link to that UI's pages."""
    around_step: Callable[[], AbstractContextManager[object]] = nullcontext
    """A factory for a context manager that wraps every step.

    It prepares the home and the process if no nextscale command has done so.
    """
    prepare_step: Callable[[Project, JobAsset, Any], Project] | None = None
    """A function that applies the launchpad's entries to the project, given a step's asset and its context.

    It is None if the recipe is the user's own file. The launchpad then accepts no hyperparameters.
    """
    trial_assets: frozenset[str] = frozenset()
    """The keys of the assets in which the recipe is only a trial, and differs from the home's recipe."""
    on_result: Callable[[StageResult], None] | None = None
    """A callback for each output that a step has built or reused, called once the output's checks pass."""
    settled: Container[str] = ()
    """The folders of the outputs that this command has already built.

    They are reused even if they are incomplete, so that all variants of a recipe get the same data.
    """
    listings: Mapping[Family, Mapping[str, str]] | None = None
    """The pinned source listings of a run: the listing folder of each drop, by family.

    If this is None, the listings of the latest discovery are always used.
    """
    on_failure: Callable[[str, str | None, Exception], None] | None = None
    """A callback for each asset and partition that fails while the command goes on with independent work."""
    _manifests: dict[str, Manifest] = field(default_factory=dict, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        recipe = merge_reviews(merge_forgotten(self.recipe, self.home), self.home)
        object.__setattr__(self, "recipe", with_corrections(recipe, hash_applied_corrections(self.home)))

    def find_listings(self, family: Family) -> Mapping[str, str]:
        """Return each drop's listing folder. Pinned listings take precedence over the last discovery."""
        if self.listings is None:
            return raw_outputs(self.recipe, self.home, family)
        return self.listings.get(family, {})

    def find_manifest(self, folder: str) -> Manifest | None:
        """Return the manifest of an output folder, or None if the output is not finished.

        Manifests in an object store are cached once they exist. Object stores are slow, and every inspection
        of the home needs the manifests of all drops.
        """
        found = self._manifests.get(folder) or find_manifest(folder)
        if found is not None and storage.is_remote(folder):
            self._manifests[folder] = found
        return found

    def remove_manifest(self, folder: str) -> None:
        """Delete an output's manifest from storage and the cache, which marks the output as unfinished."""
        storage.remove(storage.join(folder, MANIFEST))
        self.forget_manifest(folder)

    def forget_manifest(self, folder: str) -> None:
        """Remove an output's manifest from the cache, so that it is read from storage again."""
        self._manifests.pop(folder, None)

    @cached_property
    def drop_corrections(self) -> DropCorrections:
        """The hash of each drop's own corrections, which all locators of this project share."""
        return DropCorrections(self.home, self.recipe._corrections)

    @cached_property
    def home_file(self) -> HomeFile:
        """The content of the home's `home.json`."""
        return read_home_file(self.home)

    @cached_property
    def adopted(self) -> AdoptedOutputs | None:
        """The home's adopted outputs, or None if it has none."""
        return read_adopted(self.home)

    @property
    def launcher(self) -> Launcher:
        """The launcher that runs the recipe's jobs: in this process, or on a cluster through Ray Jobs."""
        if self.recipe.launcher == "ray_jobs":
            return RayJobsLauncher(self.recipe.ray_address)
        return InProcessLauncher()
