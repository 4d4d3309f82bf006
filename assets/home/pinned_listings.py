"""Pin the listings of a project's sources, so that a run is not affected by later discoveries.

Every discovery replaces a source's current listing, and with it the location of all outputs that are built
from it. Listings themselves are never changed, so a run only has to remember the ones that it started with.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import replace

from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.document import Family
from nextscale.jobs.discovery.discover import identify_listing, raw_asset


def pin_listings(project: Project) -> Project:
    """Return the project pinned to the file listings of the last discovery, unless it is already pinned."""
    families = project.recipe.sources.given()
    return replace(project, listings={family: project.find_listings(family) for family in families})


def share_listings(
    project: Project, families: Collection[Family], shared: dict[str, Mapping[str, str]]
) -> Project:
    """Return the project pinned to the listings of earlier variants, so that all variants get the same data.

    Args:
        project: the project of one variant of the recipe.
        families: the families whose sources were just discovered.
        shared: the listings that earlier variants used. This function adds the listings of new sources.
    """
    listings = dict(pin_listings(project).listings or {})
    for family in listings.keys() & families:
        listings[family] = shared.setdefault(identify_listing(project.recipe, family), listings[family])
    return replace(project, listings=listings)


def pin_listings_once(project: Project, name: str) -> Project:
    """Return the project pinned to the file listings that the home has saved under `name`.

    The first call saves the current listings. This gives the same data to all steps of a run that Dagster has
    started, even if each step has its own process.
    """
    uri = storage.join(project.home, "cache/listings-1", f"{name}.json")
    families = project.recipe.sources.given()
    stored = json.loads(read_entry(uri) or b"{}")
    keys = {family: identify_listing(project.recipe, family) for family in families}
    if added := {key: _list_fingerprints(project, one) for one, key in keys.items() if key not in stored}:
        stored |= added
        write_entry(uri, json.dumps(stored).encode())
    listings = {
        family: {
            drop: storage.join(project.home, raw_asset(family), drop, fingerprint)
            for drop, fingerprint in stored[key].items()
        }
        for family, key in keys.items()
    }
    return replace(project, listings=listings)


def _list_fingerprints(project: Project, family: Family) -> dict[str, str]:
    return {drop: folder.rpartition("/")[2] for drop, folder in project.find_listings(family).items()}
