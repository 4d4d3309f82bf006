"""This module prevents a training or costly model queries from being repeated only because of an upgrade."""

from __future__ import annotations

from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home import adopted_outputs
from nextscale.assets.home.history.origins import (
    Origin,
    content_hash_at,
    find_origin,
    origin_of,
    read_library_versions,
)
from nextscale.assets.home.home_file import Replacement
from nextscale.assets.home.locate import Place, describe
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.discovery.discover import CORRECTS
from nextscale.jobs.ingest.sources.shards import read_shards, without_versions


def refuse_repeat(project: Project, place: Place) -> None:
    """Raise an error if a job would repeat a training or model queries only because of an upgrade.

    Raises:
        UserError: an output with the same settings and data exists. The message says how to force a rebuild.
    """
    asset = place.asset
    if asset.key in project.rebuild or not asset.is_costly(project.recipe, place.partition):
        return
    area = asset.folder(project.home, place.partition, "")
    stored = [storage.join(area, name) for name in storage.list_folders(area)]
    if place.folder in stored:  # The job has already begun, so let it resume.
        return
    now = origin_of(place, project.recipe, project.home)
    origins = {folder: find_origin(project, folder) for folder in stored}
    for folder, then in origins.items():
        if then and then.version != adopted_outputs.VERSION:
            why = _explain_upgrade(project, then, now)
        else:
            is_repeat = _repeats_adopted_output(project, place, is_unknown=not any(origins.values()))
            why = f"with the same settings, as nextscale {adopted_outputs.VERSION} made it" * is_repeat
        if why:
            cost = "be trained" if asset.is_training else "query its model"
            what = f"would {cost} again {why}; {folder} stays usable"
            fix = f"To proceed, add --rebuild {asset.key}+"
            raise UserError(what, describe(asset.key, place.partition), fix)


def hash_compared_settings(key: str, settings: dict[str, Any]) -> str:
    """Hash an asset's key with its fingerprinted settings."""
    return digest([key, settings])[:16]


def find_replacement(project: Project, origin: Origin) -> Replacement | None:
    """Return the replacement of an output's settings if they have an unsafe default, and otherwise None."""
    return project.home_file.replaced.get(hash_compared_settings(origin.asset, origin.settings))


def _repeats_adopted_output(project: Project, place: Place, is_unknown: bool) -> bool:
    """Return whether a job has the settings of an adopted output that the user has never asked to rebuild.

    Args:
        is_unknown: whether none of the asset's stored outputs has an origin, so any could be that output.
    """
    if (adopted := project.adopted) is None or place.asset.key in adopted.rebuilt:
        return False
    upstream = select(job_assets(project.recipe), f"+{place.asset.key}")
    return is_unknown or all(adopted.has_settings_of(one, project.recipe) for one in upstream)


def _explain_upgrade(project: Project, then: Origin, now: Origin) -> str:
    """Return the way in which an upgrade makes two outputs or their upstream outputs differ.

    The result is "" if there is none, or if the user's settings or the raw data differ too.
    """
    remade, reasons, own = set[str](), set[str](), now.asset
    libraries = set[str]()
    assets, faults = {one.key: one for one in job_assets(project.recipe)}, set[str]()
    pairs, seen = [(then, now)], set[tuple[str, str]]()
    while pairs:
        then, now = pairs.pop()
        if now.asset in assets:
            then, now = (_omit_added(assets[now.asset], one, then.version) for one in (then, now))
        if then.settings != now.settings:
            replacement = find_replacement(project, then)
            if not replacement or replacement.settings != hash_compared_settings(now.asset, now.settings):
                return ""
            reasons.add(replacement.reason)
        if not _has_same_inputs(then, now):
            return ""
        faults.update(assets[now.asset].list_faults(then.version) if now.asset in assets else ())
        remade |= {now.asset} - {own} if then.version != now.version else set()
        inputs = {pair for key in then.inputs for pair in zip(then.inputs[key], now.inputs[key], strict=True)}
        libraries.update(*(_list_upgrades_of_input(project, then, a) for a, b in inputs if a == b))
        for pair in inputs - seen:
            if _is_relisted(project, *pair):
                remade.add(now.asset)
            elif not _is_same(project, *pair):
                before, after = (find_origin(project, storage.join(project.home, one)) for one in pair)
                if before is None or after is None:  # Raw data has no recorded origin.
                    return ""
                pairs.append((before, after))
        seen |= inputs
    return _describe_upgrade(reasons, faults, remade, libraries)


def _list_upgrades_of_input(project: Project, reader: Origin, folder: str) -> set[str]:
    """Return the upgrades after which an input was built again in its folder, since `reader` has read it."""
    origin = find_origin(project, storage.join(project.home, folder))
    if origin is None or origin.libraries != read_library_versions():
        return set()
    if not reader.libraries:
        return {"nextscale"}
    return {name for name, version in origin.libraries.items() if reader.libraries.get(name) != version}


def _omit_added(asset: JobAsset, origin: Origin, version: str) -> Origin:
    """Return a provenance record without the inputs and settings that an earlier job version lacked."""
    settings, inputs = asset.omit_added(origin.settings, version), asset.omit_added(origin.inputs, version)
    # These come and go with a source's splits, and are compared anyway, as the inputs of other inputs.
    inputs = {key: some for key, some in inputs.items() if key not in asset.tests_from}
    return origin.model_copy(update={"settings": settings, "inputs": inputs})


def _has_same_inputs(then: Origin, now: Origin) -> bool:
    """Return whether two outputs read the same assets, and equally many partitions of each."""
    # A replaced default can add an input, such as the score of a block list.
    keys = then.inputs.keys() | (now.inputs.keys() if then.settings == now.settings else ())
    return then.inputs.keys() <= now.inputs.keys() and all(
        key in then.inputs and len(then.inputs[key]) == len(now.inputs[key]) for key in keys
    )


def _describe_upgrade(reasons: set[str], faults: set[str], remade: set[str], libraries: set[str]) -> str:
    """Describe the first cause that applies: unsafe defaults, wrong results, newer jobs or libraries."""
    if reasons:
        return f"because a default was unsafe: {'; '.join(sorted(reasons))}"
    if faults:
        return f"because older code gave a wrong result; since then: {'; '.join(sorted(faults))}"
    if remade:
        return f"with the same settings, as newer code rebuilt {', '.join(sorted(remade))}"
    if libraries:
        names = ", ".join(sorted(libraries))
        return f"with the same settings, as an input was rebuilt after an upgrade of {names}"
    return ""


def _is_relisted(project: Project, before: str, after: str) -> bool:
    """Return whether the output `after` is a newer reader's listing of the same files as `before`."""
    manifest = project.find_manifest(storage.join(project.home, after)) if after.startswith("raw/") else None
    return manifest is not None and manifest.metadata.get(CORRECTS) == before.rpartition("/")[2]


def _is_same(project: Project, one: str, other: str) -> bool:
    """Return whether two outputs have the same content. Listings need only the same file names and sizes.

    Modification times are ignored, because copying a source changes them. The latest code then scores the
    same files again.
    """
    if one == other or content_hash_at(project, one) == content_hash_at(project, other):
        return True
    folders = [storage.join(project.home, path) for path in (one, other)]
    if not one.startswith("raw/") or not all(map(project.find_manifest, folders)):
        return False
    return without_versions(read_shards(folders[0])) == without_versions(read_shards(folders[1]))
