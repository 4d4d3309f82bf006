"""This module prevents a training or costly model queries from being repeated only because of an upgrade."""

from __future__ import annotations

from nextscale.assets.compat.legacy_outputs import is_legacy_version
from nextscale.assets.compat.legacy_repeats import explain_legacy_repeat
from nextscale.assets.home.history.origins import Origin, content_hash_at, find_origin, origin_of
from nextscale.assets.home.locate import Place, describe
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.ingest.sources.discover import CORRECTS
from nextscale.jobs.ingest.sources.shards import read_shards, without_versions


def refuse_repeat(project: Project, place: Place) -> None:
    """Raise an error if a job would repeat a training or model queries only because the code has changed.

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
    for folder in stored:
        then = find_origin(project, folder)
        if then is None or is_legacy_version(then.version):
            why = explain_legacy_repeat(project, asset, then, now)
        else:
            remade = (_assets_with_newer_code(project, then, now) or set()) - {asset.key}
            why = f"newer code rebuilt {', '.join(sorted(remade))}" if remade else ""
        if why:
            cost = "be trained" if asset.is_training else "query its model"
            what = f"would {cost} again with the same settings, as {why}; {folder} stays usable"
            fix = f"To proceed, add --rebuild {asset.key}+"
            raise UserError(what, describe(asset.key, place.partition), fix)


def _assets_with_newer_code(project: Project, then: Origin, now: Origin) -> set[str] | None:
    """Return the keys of the assets whose job version differs between two outputs or their upstream outputs.

    The result is None if the settings or the raw data differ too.
    """
    remade: set[str] = set()
    pairs, seen = [(then, now)], set[tuple[str, str]]()
    while pairs:
        then, now = pairs.pop()
        sizes = [{key: len(folders) for key, folders in one.inputs.items()} for one in (then, now)]
        if then.settings != now.settings or sizes[0] != sizes[1]:
            return None
        remade |= {now.asset} if then.version != now.version else set()
        inputs = {pair for key in then.inputs for pair in zip(then.inputs[key], now.inputs[key], strict=True)}
        for pair in inputs - seen:
            if not _is_same(project, *pair):
                before, after = (find_origin(project, storage.join(project.home, one)) for one in pair)
                if before is None or after is None:  # Raw data has no recorded origin.
                    return None
                pairs.append((before, after))
        seen |= inputs
    return remade


def _is_same(project: Project, one: str, other: str) -> bool:
    """Return whether two outputs have the same content. Listings need only the same file names and sizes.

    Modification times are ignored, because copying a source changes them. The latest code then scores the
    same files again. A corrected reader's listing of an unchanged folder also counts as the same listing.
    """
    if one == other or content_hash_at(project, one) == content_hash_at(project, other):
        return True
    folders = [storage.join(project.home, path) for path in (one, other)]
    if not one.startswith("raw/") or not all(map(project.find_manifest, folders)):
        return False
    if read_manifest(folders[1]).metadata.get(CORRECTS) == one.rpartition("/")[2]:
        return True
    return without_versions(read_shards(folders[0])) == without_versions(read_shards(folders[1]))
