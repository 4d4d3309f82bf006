"""This module finds earlier outputs from which a job can copy the results for unchanged records."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

from nextscale.assets.home.history.origins import Origin, content_hash_at, find_origin, origin_of
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST

_MAX_DROP_DISTANCE = 8
"""The number of drops on either side of a drop that are searched for records that have moved."""

_OUTPUTS_PER_DROP = 2
"""The number of recent outputs per drop that are searched for reusable results.

One is not enough, because the preceding drops may have just been rebuilt.
"""

_MODEL_INPUT_PREFIX = "tokenizer/"
"""The key prefix of the inputs that are models. The result for every record depends on these inputs."""


def earlier_outputs(place: Place, project: Project, revisions: Mapping[str, str]) -> tuple[str, ...]:
    """Return the folders of an asset's finished outputs whose per-record results its job may reuse.

    These outputs were built with the same code version, settings and models. The nearest drops come first.

    Args:
        revisions: the commits of the Hugging Face Hub models that the job will load.
    """
    asset = place.asset
    if (
        asset.only_decides
        or asset.key in project.rebuild
        or not asset.area.startswith(("curated/", "tokens/"))
    ):
        return ()
    own, *others = (asset.folder(project.home, one, "") for one in list_nearby_partitions(place))
    # On a first run, each drop has at most its current output, so there is nothing to reuse.
    if not list_other_outputs(own, place) and not follows_updated_drop(place, project):
        return ()
    now = origin_of(place, project.recipe, project.home)
    wanted = _reuse_key(now, project)

    def fits(folder: str) -> bool:
        then = find_origin(project, folder)
        return then is not None and _reuse_key(then, project) == wanted and then.models in ({}, revisions)

    return tuple(
        one
        for area in (own, *others)
        for one in islice(filter(fits, list_other_outputs(area, place)), _OUTPUTS_PER_DROP)
    )


def follows_updated_drop(place: Place, project: Project) -> bool:
    """Return whether an update may have pushed records into an output's drop from one of the drops before.

    The nearest earlier drop with an output decides, whether it has been rebuilt or is still stale.
    """
    asset, (own, *nearby) = place.asset, map(str, list_nearby_partitions(place))
    listings = project.find_listings(asset.family) if nearby else {}
    for partition in (one for one in nearby if (len(one), one) < (len(own), own)):
        listing = listings.get(partition.partition(SEPARATOR)[0])
        outputs = list_other_outputs(asset.folder(project.home, partition, ""), place)
        if len(outputs) > 1:
            return True
        if outputs and listing:
            built, listed = (storage.modified(storage.join(one, MANIFEST)) for one in (outputs[0], listing))
            return built < listed
    return False


def list_nearby_partitions(place: Place, distance: int = _MAX_DROP_DISTANCE) -> list[str | None]:
    """Return an output's partition key, followed by the keys of the neighbouring drops, nearest first."""
    if not place.asset.partitioning.startswith("drop"):
        return [place.partition]
    drop, separator, level = str(place.partition).partition(SEPARATOR)
    family, _, number = drop.rpartition("-")
    numbers = (int(number) + step for step in sorted(range(-distance, distance + 1), key=abs))
    return [f"{family}-{one:04d}{separator}{level}" for one in numbers if one >= 0]


def list_other_outputs(area: str, but: Place) -> list[str]:
    """Return the folders of the finished outputs in `area`, newest first, except the folder of `but`."""
    folders = (storage.join(area, name) for name in storage.list_folders(area))
    manifests = {one: storage.join(one, MANIFEST) for one in folders if one != but.folder}
    dated = [(storage.modified(uri), one) for one, uri in manifests.items() if storage.exists(uri)]
    return [one for _, one in sorted(dated, reverse=True)]


def _reuse_key(origin: Origin, project: Project) -> object:
    """Return the job version, settings and model hashes that must match for results to be reused."""
    models = {key: some for key, some in origin.inputs.items() if key.startswith(_MODEL_INPUT_PREFIX)}
    contents = {key: [content_hash_at(project, one) for one in some] for key, some in models.items()}
    return origin.version, origin.settings, contents
