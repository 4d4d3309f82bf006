"""The fingerprints of the shipped recipes, for the drop `drop` and the hash `input`.

Run this file at a release to record them and the recipes.
Never write an existing record again with newer code.
"""

import json
import tarfile
from pathlib import Path

from tests.shipped_recipes import list_required_settings

from nextscale import __version__
from nextscale.assets.graph import job_assets
from nextscale.assets.partitions import partition_keys
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe


def record(release):
    return Path(__file__).with_name(f"fingerprints-{release}.json")


def of_sources(recipe):
    return {f"raw/{name}": digest(as_compared(one))[:16] for name, one in recipe.sources.given().items()}


def of_asset(asset, recipe):
    """The fingerprint of each partition, then the code version that Dagster stores."""
    inputs = asset.omit_added({key: ["input"] for key in asset.inputs}, asset.version)
    partitions = partition_keys(asset.partitioning, asset.levels, ["drop"])
    return " ".join(
        [*(asset.fingerprint(recipe, one, inputs) for one in partitions), asset.code_version(recipe)]
    )


if __name__ == "__main__":
    recipes = {
        file.stem: read_recipe(str(file), list_required_settings(file.stem))
        for file in list_shipped_files().values()
    }
    found = {
        name: of_sources(recipe) | {asset.key: of_asset(asset, recipe) for asset in job_assets(recipe)}
        for name, recipe in recipes.items()
    }
    with record(__version__).open("x", encoding="utf-8") as file:
        file.write(json.dumps(found, indent=1) + "\n")
    with tarfile.open(Path(__file__).with_name(f"shipped-{__version__}.tar.xz"), "x:xz") as archive:
        for name in recipes:
            archive.add(list_shipped_files()[name], f"{name}.yaml")
