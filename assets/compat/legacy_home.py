"""Open a legacy home, which release 0.1.0 wrote, and find the outputs in it that a recipe can still use.

`Project` and `Locator` import this module, so it cannot import them. Its functions take `Project.old_home`,
which is None for any other home, and then return an empty result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from nextscale.assets.compat.first_release.adoption import adopt
from nextscale.assets.compat.first_release.fingerprints import Key, OldOutput
from nextscale.assets.compat.first_release.fingerprints import OldHome as OldHome
from nextscale.assets.compat.legacy_recipe import LEGACY_RECIPE, is_legacy_recipe
from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.history.recipes import CURRENT
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops
from nextscale.infra.config.safe_yaml import load_stored
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.ingest.sources.settings import Source


def find_legacy_home(home: str, recipe: Recipe) -> OldHome | None:
    """Return the recipe and outputs that release 0.1.0 left in a home, or None if it left no recipe.

    Args:
        home: a folder or `s3://bucket/prefix`.
        recipe: the recipe that the home is opened with.
    """
    forgotten = read_forgotten(home)
    for path in (CURRENT, LEGACY_RECIPE):
        if is_legacy_recipe(stored := storage.find_bytes(storage.join(home, path)) or b""):
            values = load_stored(stored)
            values["forgotten"] = sorted({*values["forgotten"], *forgotten})
            return OldHome(home, values, _weights_in(recipe))
    return None


def adopt_legacy_outputs(
    old: OldHome | None,
    recipe: Recipe,
    assets: Mapping[str, JobAsset],
    drops: Drops,
    rebuild: Collection[str],
    find_listings: Callable[[Family], Mapping[str, str]],
) -> dict[Key, OldOutput]:
    """Return the outputs of release 0.1.0 that a recipe reuses, by asset key and partition.

    An output is reused (adopted) if its settings and data are unchanged, and its asset is not in `rebuild`.
    `find_listings` gives the folder of each drop's file listing, by which the data is compared.
    """
    return adopt(old, recipe, assets, drops, rebuild, find_listings) if old else {}


def list_legacy_drops(old: OldHome | None, family: Family) -> list[str]:
    """Return the names of a family's drops that release 0.1.0 found, or an empty list if `old` is None."""
    return old.drops[family] if old else []


def list_legacy_sources(old: OldHome | None) -> Mapping[Family, Source]:
    """Return the data sources of the recipe that release 0.1.0 stored, by family.

    They are needed to translate that release's record names into current names.
    """
    return old.recipe.sources.given() if old else {}


def _weights_in(recipe: Recipe) -> list[str]:
    names: list[str] = []

    def note(name: str) -> str:
        names.append(name)
        return name

    map_places(recipe, str, note)
    return names
