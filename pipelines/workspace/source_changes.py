"""Compute the statuses of a home's outputs, allowing for source files that changed since the last run."""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.planner.status import StageStatus
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.discovery.changes import changes_of
from nextscale.jobs.discovery.discover import inventory_of, raw_asset
from nextscale.jobs.ingest.sources.places import roots
from nextscale.pipelines.workspace.home import Workspace


def read_current_statuses(workspace: Workspace) -> tuple[list[StageStatus], list[str]]:
    """Return the status of every output, and one message for each source whose files have changed.

    Outputs that depend on changed files are marked stale. Only local sources are listed again, because
    listing an object store can take minutes.
    """
    recipe, home = workspace.recipe, workspace.home
    notes, why = [], dict[str, str]()
    for family, source in recipe.sources.given().items():
        if not inventory_of(recipe, home, family)[1] or any(
            storage.is_remote(one.folder) for one in roots(source)
        ):
            continue
        try:
            changes = changes_of(recipe, home, family)
        except UserError as error:
            notes.append(f"{raw_asset(family)} cannot be checked for changes: {error.where}: {error.what}")
            continue
        if changes:
            notes.append(printable(f"the files of {raw_asset(family)} changed since the last run: {changes}"))
            why |= dict.fromkeys(changes.listings, f"the files of {raw_asset(family)} changed")
    for place in workspace.places() if why else ():
        if place.is_frozen:
            continue
        if cause := next((why[one] for some in place.inputs.values() for one in some if one in why), None):
            why[place.folder] = cause
    return [
        replace(one, state="stale", why=why[one.folder]) if one.is_usable and one.folder in why else one
        for one in workspace.statuses()
    ], notes
