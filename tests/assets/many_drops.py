"""Projects with many drops whose outputs are empty manifests, and a counter of function calls."""

from __future__ import annotations

import cProfile
from collections.abc import Callable

from small_project import small_recipe

from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import Drops
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, find_manifest

LAST = "t2i/deduplicated"
STAGES = ("t2i/scored", "t2i/filtered", "t2i/topics", "t2i/balanced", LAST)


def with_drops(home: object, count: int) -> Project:
    return Project(small_recipe(f"sources.t2i.count={60 * count}"), str(home))


def finish(place: Place, kept: int = 1) -> Place:
    counts = Counts(total=kept, kept=kept)
    Output(place.folder).commit(Manifest(asset="", partition=None, fingerprint="", files=(), counts=counts))
    return place


def curate(project: Project, drops: Drops) -> list[Place]:
    """Finish what is not finished, with empty manifests."""
    locator = Locator(project, drops)
    places = (locator.place(key, drop) for key in STAGES for drop in drops["t2i"])
    return [place if find_manifest(place.folder) else finish(place) for place in places]


def calls(work: Callable[[], object], name: str = "") -> int:
    """How often the work calls functions that have this in their name."""
    with cProfile.Profile() as profile:
        work()
    return sum(one.callcount for one in profile.getstats() if name in getattr(one.code, "co_name", ""))
