"""This module finds all outputs in a home, including the outputs of earlier recipes."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from graphlib import TopologicalSorter

from nextscale.assets.evaluate import family_evaluation
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import with_corrections
from nextscale.assets.home.history import removed_packs
from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.history.recipes import read_archived
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import INPUTS, MANIFEST, DamagedManifestError
from nextscale.jobs.recipe import Recipe

AREAS = ("curated", "tokens", "packs", removed_packs.AREA, "checkpoints", "evals")

_ALSO_READ = {
    "t2i/topics": ("t2i/filtered", "t2i/selected", "t2i/typical"),
    "t2i/captioned": ("t2i/balanced",),
    "edit/mixed": ("edit/audited", "edit/synthetic"),
    "packing": ("tokens/*",),
}
"""The extra inputs that an output of another recipe may have been built from.

The keys are asset keys or groups. The values are used to find the inputs of outputs without recorded
provenance.
"""

_OUTPUT = re.compile(rf"(.+?/[0-9a-f]{{16}})/(?:{MANIFEST}|checkpoints/step-.+)")


@dataclass(frozen=True)
class StoredOutput:
    """A finished output, or a training with at least one checkpoint, and the recipe that built it."""

    place: Place
    recipe: Recipe | None
    """The recipe that built the output, or None if the output has no recorded origin.

    In that case, the inputs of `place` are all the outputs that it may have been built from.
    """
    is_current: bool = False


@dataclass(frozen=True)
class OutputCache:
    """A cache for `stored_outputs`, with which a long-lived process parses each output's recipe only once."""

    outputs: dict[tuple[str, str], StoredOutput] = field(default_factory=dict)
    """The finished outputs of earlier recipes, by folder and by the version of the manifest's file."""
    listings: dict[str, dict[str, str]] = field(default_factory=dict)
    """The results of `_list_outputs`, by area. Unlike the outputs, they go out of date."""

    def without_listings(self) -> OutputCache:
        """Return a cache that shares the outputs of this one, but lists the home's folders again."""
        return OutputCache(self.outputs)


def stored_outputs(
    project: Project,
    current: Iterable[Place],
    areas: Sequence[str] = AREAS,
    cache: OutputCache | None = None,
) -> list[StoredOutput]:
    """Return the outputs of all recipes in some folders of a home, each after its inputs.

    This lists every file in those folders, which can be slow.

    Args:
        project: the home and its current recipe.
        current: the output locations of the current recipe.
        areas: the top-level folders of the home to search.
        cache: a cache that this function reads and fills.
    """
    places = {place.folder: place for place in current if not place.is_borrowed}
    finder, cache = _Finder(project), cache or OutputCache()
    for area in (area for area in (*areas, removed_packs.AREA) if area not in cache.listings):
        cache.listings[area] = _list_outputs(project.home, area)
    found, known = {}, cache.outputs
    for folder, version in (pair for area in areas for pair in cache.listings[area].items()):
        if folder in places:
            found[folder] = StoredOutput(places[folder], project.recipe, True)
        elif (folder, version) in known:
            found[folder] = known[folder, version]
        elif _is_readable(project, folder):
            found[folder] = finder.find(folder)
            if version and found[folder].recipe:
                known[folder, version] = found[folder]
    by_asset = defaultdict(list)
    for one in found.values():
        by_asset[one.place.asset.key].append(one.place)
    for folder, one in found.items():
        if one.recipe is None and not one.place.upstream:
            found[folder] = StoredOutput(
                replace(one.place, upstream=_possible_inputs(one.place, by_asset)), None
            )
    removed = cache.listings[removed_packs.AREA]
    found = {
        folder: _follow_removed_packs(_add_start_input(one, found), removed) for folder, one in found.items()
    }
    graph = {
        folder: found.keys() & set().union(*one.place.upstream.values()) for folder, one in found.items()
    }
    order = TopologicalSorter({folder: sorted(inputs) for folder, inputs in graph.items()})
    return [found[folder] for folder in order.static_order()]


def _is_readable(project: Project, folder: str) -> bool:
    """Return False, with a warning, if an output's manifest is damaged.

    One damaged manifest from an earlier recipe must not hide all other outputs.
    """
    try:
        project.find_manifest(folder)
    except DamagedManifestError as error:
        storage.warn_once(f"{folder} is skipped: {error.what}")
        return False
    return True


def _add_start_input(stored: StoredOutput, folders: Collection[str]) -> StoredOutput:
    """Add another training's folder to a training's inputs, if `resume_from` or `start_from` names it."""
    place, recipe = stored.place, stored.recipe
    if recipe is None or place.asset.group != "training":
        return stored
    stage = recipe.stages.get(place.asset.key.partition("/")[2])
    if stage and (resumed := stage.locate_resumed_run(place.folder)):
        return replace(stored, place=replace(place, upstream=place.upstream | {"resume_from": [resumed]}))
    start = recipe.training(place.asset.key.partition("/")[2]).start_from
    if start and (within := [folder for folder in folders if f"{start}/".startswith(f"{folder}/")]):
        return replace(stored, place=replace(place, upstream=place.upstream | {"start_from": within}))
    return stored


def _follow_removed_packs(stored: StoredOutput, removed: Collection[str]) -> StoredOutput:
    """Point a training at the lineage of its packs, if a takedown has removed the packs themselves."""
    place, key = stored.place, stored.place.asset.key.replace("training/", "packs/", 1)
    if place.asset.group != "training" or stored.is_current or len(place.upstream.get(key, ())) != 1:
        return stored
    if (remains := removed_packs.locate_remains(place.upstream[key][0])) not in removed:
        return stored
    return replace(stored, place=replace(place, upstream=place.upstream | {key: [remains]}))


def _list_outputs(home: str, area: str) -> dict[str, str]:
    """Return the folder of each output in an area, with the version of its manifest's file, or else ""."""
    outputs: dict[str, str] = {}
    for file in storage.list_files(storage.join(home, area)):
        if found := _OUTPUT.fullmatch(file.uri.removeprefix(f"{home}/")):
            is_manifest = found[0] == f"{found[1]}/{MANIFEST}"
            outputs[found[1]] = file.version if is_manifest else outputs.get(found[1], "")
    return {storage.join(home, path): version for path, version in outputs.items()}


class _Finder:
    """A helper that reconstructs the asset, inputs and recipe of outputs from earlier recipes."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._assets = job_assets(project.recipe)
        self._archived = lru_cache(None)(partial(read_archived, project.home))

    def find(self, folder: str) -> StoredOutput:
        project, name = self._project, folder.rpartition("/")[2]
        origin = find_origin(project, folder)
        if origin is None:
            key, partition = self._identify(folder)
            return StoredOutput(
                Place(self._asset_for(key, folder), partition, folder, name, {}, project.find_manifest), None
            )
        recipe = self._archived(origin.recipe)
        recipe = recipe and with_corrections(recipe, origin.corrections)
        assets = {asset.key: asset for asset in job_assets(recipe)} if recipe else {}
        asset = assets.get(origin.asset) or self._asset_for(origin.asset, folder)
        inputs = {
            key: [storage.join(project.home, one) for one in some] for key, some in origin.inputs.items()
        }
        older = None if origin.version == asset.version else origin.version
        place = Place(asset, origin.partition, folder, name, inputs, project.find_manifest, older=older)
        return StoredOutput(place, recipe)

    def _identify(self, folder: str) -> tuple[str, str | None]:
        if manifest := self._project.find_manifest(folder):
            return manifest.asset, manifest.partition
        name = folder.removeprefix(f"{self._project.home}/checkpoints/").rpartition("/")[0]
        return name if "/" in name else f"training/{name}", None

    def _asset_for(self, key: str, folder: str) -> JobAsset:
        """Return the current recipe's asset with this key, or else a placeholder with the usual inputs."""
        if own := next((asset for asset in self._assets if asset.key == key), None):
            return own
        kind, _, name = key.partition("/")
        area = folder.removeprefix(f"{self._project.home}/").rpartition("/")[0]
        group, inputs = {
            "tokens": ("tokens", (f"{name}/*", "understanding/dialogues")),
            "packs": ("packing", ()),
            "training": ("training", (f"packs/{name}", "tokenizer/joint")),
            "evaluation": ("evaluation", (f"training/{name.partition('/')[0]}",)),
        }.get(kind, (kind, ()))
        if kind == "evaluation" and area == f"evals/{name}" and name.endswith("/families"):
            # `compare --evaluate` builds this for any model. A purge finds it by its job and its inputs.
            own = replace(self._assets[0], job=family_evaluation.JOB, partitioning="none")
            return replace(own, key=key, group=group, area=area, inputs=inputs, tokens="")
        if not area.startswith("curated/"):
            return replace(self._assets[0], key=key, group=group, area=area, inputs=inputs, tokens="")
        manifest = self._project.find_manifest(folder)
        tokens = kind if manifest and manifest.paths(".tar") else ""
        return stage(key, "", (f"raw/{kind}", "t2i/captioned"), self._project.recipe, "", tokens=tokens)


def _possible_inputs(place: Place, by_asset: dict[str, list[Place]]) -> dict[str, list[str]]:
    """Return the folders of the outputs that may have been the inputs of an output without a recorded origin.

    The result is exact if the output's manifest lists the hashes of its inputs.
    """
    hashes: dict[str, list[str]] = place.manifest.metadata.get(INPUTS, {}) if place.manifest else {}
    patterns = [*place.asset.inputs, *_ALSO_READ.get(place.asset.key, _ALSO_READ.get(place.asset.group, ()))]
    found = {}
    for key, candidates in by_asset.items():
        is_input = key in hashes if hashes else any(fnmatchcase(key, one) for one in patterns)
        if is_input and key != place.asset.key:
            found[key] = [
                one.folder
                for one in candidates
                if one.content and one.content in hashes.get(key, [one.content]) and _same_drop(place, one)
            ]
    return found


def _same_drop(one: Place, other: Place) -> bool:
    """Return whether two outputs are for the same drop, or at least one is not partitioned by drop."""
    drops = [place.partition.split(SEPARATOR)[0] for place in (one, other) if place.partition]
    by_drop = all(place.asset.partitioning.startswith("drop") for place in (one, other))
    return not by_drop or len(set(drops)) < 2
