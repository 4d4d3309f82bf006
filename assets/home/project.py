"""A project: a recipe and the home it publishes to. Everything the assets need to know."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from nextscale.assets.compat.legacy_home import OldHome, find_legacy_home
from nextscale.assets.home.forgotten import merge_forgotten
from nextscale.assets.home.reviews import merge_reviews
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.stage_result import StageResult
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.infra.launch import InProcessLauncher, Launcher, RayJobsLauncher
from nextscale.infra.manifest import MANIFEST, Manifest, find_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources.discover import raw_outputs

Watch = Callable[[str, str | None], Reporter]
"""Maps an asset's key and partition to a second reporter for its progress, such as a terminal."""


@dataclass(frozen=True)
class Project:
    """A recipe, its home, and an optional watcher.

    Everything the home has forgotten so far is added to the recipe's own list, whoever creates the project.
    So are its decisions about the samples of benchmarks.
    """

    recipe: Recipe
    home: str
    watch: Watch | None = None
    rebuild: frozenset[str] = frozenset()
    """Keys of the assets whose outputs are made again if older code made them."""
    models_checked: bool = False
    """Whether the models of everything that will be made were checked already."""
    namespace: Namespace = UNPREFIXED
    """The names of its definitions in Dagster."""
    has_pages: bool = True
    """Whether the Dagster that shows it runs beside the pages of `nextscale up`, and can link to them."""
    around_step: Callable[[], AbstractContextManager[object]] = nullcontext
    """Entered by every step, for a project whose home and process no command of ours has set up."""
    change_stage: Callable[[str, Mapping[str, Any]], Recipe] | None = None
    """Stores other hyperparameters of a stage in the home's recipe, and returns that; None if the recipe is a
    file of the user's."""
    on_result: Callable[[StageResult], None] | None = None
    """Called as soon as a step has built or reused an output, and the output has passed its checks."""
    settled: Container[str] = ()
    """The folders of outputs that this command has already built. They are reused even if they are
    incomplete, so that all variants of a recipe get the same data."""
    listings: Mapping[Family, Mapping[str, str]] | None = None
    """The listings that a run works on: the folder of each drop, by family. None follows every discovery."""
    _manifests: dict[str, Manifest] = field(default_factory=dict, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "recipe", merge_reviews(merge_forgotten(self.recipe, self.home), self.home))

    def find_listings(self, family: Family) -> Mapping[str, str]:
        """Return each drop's listing folder. Pinned listings take precedence over the last discovery."""
        if self.listings is None:
            return raw_outputs(self.recipe, self.home, family)
        return self.listings.get(family, {})

    def find_manifest(self, folder: str) -> Manifest | None:
        """The manifest of a folder, or None while it is not finished.

        Object stores are slow, and every look at the home needs the manifests of all drops. So finished
        manifests in an object store are read only once.
        """
        found = self._manifests.get(folder) or find_manifest(folder)
        if found is not None and storage.is_remote(folder):
            self._manifests[folder] = found
        return found

    def remove_manifest(self, folder: str) -> None:
        """Make a finished output unfinished."""
        storage.remove(storage.join(folder, MANIFEST))
        self._manifests.pop(folder, None)

    @cached_property
    def old_home(self) -> OldHome | None:
        """The home's legacy recipe and outputs, which only `assets/compat` reads; None if it has none."""
        return find_legacy_home(self.home, self.recipe)

    @property
    def launcher(self) -> Launcher:
        """The launcher that the recipe chooses for its jobs."""
        if self.recipe.launcher == "ray_jobs":
            return RayJobsLauncher(self.recipe.ray_address)
        return InProcessLauncher()
