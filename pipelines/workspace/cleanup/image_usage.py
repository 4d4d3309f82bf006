"""Plan what `nextscale clean` does to the images that outputs share, and measure the space that it frees."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.images.references import (
    References,
    list_image_files,
    list_indexed_tars,
    locate_output,
    measure_members,
)
from nextscale.assets.home.images.sharing import writes_documents
from nextscale.assets.home.locate import describe
from nextscale.infra.files import storage
from nextscale.jobs.common.formats.tar_index import with_suffix
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.variants import runs_of


@dataclass(frozen=True)
class ImageUsage:
    """The sizes of a home's curated tars in bytes."""

    stored: int
    shared: int
    """The size of the images that the kept outputs refer to, instead of having them in their own tars."""
    reclaimable: int
    outside_outputs: int
    """The size of `shared-images/`."""
    freed_elsewhere: int
    """The bytes that are freed in `shared-images/` and in pruned outputs."""
    retained: dict[str, int]
    """The bytes of each removed output that stay in the home, because other outputs use them."""


def measure_images(
    home: str, removed: Collection[str], pruned: Collection[str], min_used: float
) -> ImageUsage:
    """Measure a home's tars, and the space that removing and pruning some output folders would free.

    With a `min_used` of 0, no tar in `shared-images/` is rewritten or deleted.
    """
    going, loose = {*removed, *pruned}, list_image_files(home)
    files = storage.list_files(storage.join(home, "curated"))
    sizes = loose | {
        one.uri: one.bytes
        for one in files
        if one.uri.endswith(".tar") and "/fetched/" not in one.uri.removeprefix(home)
    }
    references, retained, freed, elsewhere = References(home, going), dict.fromkeys(removed, 0), 0, 0
    for uri in (one for one in sizes if one in loose or locate_output(one) in going):
        if uri in loose and not min_used:
            left = sizes[uri]
        elif uri.endswith(".tar"):
            used = references.plan_rewrite(uri, min_used)
            left = sizes[uri] if used is None else min(sizes[uri], measure_members(used))
        else:
            left = sizes[uri] if with_suffix(uri, ".tar") in references.users else 0
        freed += sizes[uri] - left
        if locate_output(uri) in retained:
            retained[locate_output(uri)] += left
        else:
            elsewhere += sizes[uri] - left
    return ImageUsage(
        sum(sizes.values()), references.shared_bytes, freed, sum(loose.values()), elsewhere, retained
    )


def find_unfinished_user(workspace: Workspace) -> str | None:
    """Return the name of a begun but unfinished output whose job may be using shared images, or else None.

    That job may be running on another machine, where this process cannot see it. Every job of a home on a
    disk is visible, unless it was submitted to a cluster, where it outlives the command.
    """
    if not storage.is_remote(workspace.home) and workspace.recipe.launcher != "ray_jobs":
        return None
    project = workspace.project()
    for run in runs_of(workspace.recipe, workspace.home):
        documents = {one.key for one in job_assets(run.recipe) if writes_documents(one)}
        for place in Workspace(workspace.home, run.recipe).places():
            uses_images = not documents.isdisjoint((place.asset.key, *place.asset.inputs))
            if uses_images and not place.manifest and find_origin(project, place.folder):
                has_indexes = list_indexed_tars(storage.join(workspace.home, "curated"))
                return describe(place.asset.key, place.partition) if has_indexes else None
    return None
