"""Why an output is stale or outdated, in words, and whether only newer code is to blame."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from nextscale.assets import _first_release
from nextscale.assets._first_release.adoption import read_rebuilt
from nextscale.assets._history.origins import Origin, find_origin, is_stand_in, origin_of
from nextscale.assets.graph import job_assets, select
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.locate import Locator, NotReadyError, Place, describe, raw_family
from nextscale.assets.project import Project
from nextscale.infra import storage
from nextscale.infra.errors import UserError

_MOST_CAUSES = 3
_LONGEST_VALUE = 40
_DEFAULT = object()

_CORRECTED_IN_0_1_1 = {"training": ["the first token after an image that is only read is learnt, too"]}
"""By group."""


def why_outdated(place: Place) -> str:
    """Which code made an output, and what was corrected since."""
    if is_stand_in(place):
        return f"nextscale {_first_release.VERSION} had no such stage"
    return _older_code(place.asset, place.version)


def why_stale(locator: Locator, asset: JobAsset, partition: str | None, earlier: str | None) -> str:
    """What has changed since the output in the folder `earlier` was made: settings, inputs or the version."""
    project = locator.project
    then = find_origin(project, earlier) if earlier else None
    causes = list(_changes(then.settings, asset.compared_settings(project.recipe, partition))) if then else []
    older = (
        [_older_code(asset, then.version)] if then and then.version != asset.version and not causes else []
    )
    try:
        place = locator.place(asset.key, partition)
    except NotReadyError as error:
        causes.append(f"input {error.where} {error.what}" if error.where != asset.key else error.what)
    else:
        if place.folder == earlier:
            return "its folder was removed"
        if then is None:
            return "made with other settings or inputs, before nextscale 0.2.0 recorded them"
        causes += _changed_inputs(project, then, origin_of(place, project.recipe, project.home))
    causes += older
    more = [f"and {len(causes) - _MOST_CAUSES} more"] if len(causes) > _MOST_CAUSES else []
    return "; ".join(causes[:_MOST_CAUSES] + more) or "an input was made again"


def refuse_repeat(project: Project, place: Place) -> None:
    """Refuse to repeat a training, or questions to a model, only because the software has changed.

    Raises:
        UserError: an output with the same settings and data is stored; says how to ask for a new one.
    """
    asset = place.asset
    if asset.key in project.rebuild or not asset.is_costly(project.recipe, place.partition):
        return
    area = asset.folder(project.home, place.partition, "")
    stored = [storage.join(area, name) for name in storage.list_folders(area)]
    if place.folder in stored:  # it has begun
        return
    now = origin_of(place, project.recipe, project.home)
    for folder in stored:
        then = find_origin(project, folder)
        if then is None or then.version == _first_release.VERSION:
            why = f"nextscale {_first_release.VERSION} made it" if _is_old_recipe_of(project, asset) else ""
        else:
            remade = _newer_code(project, then, now)
            why = f"newer code made {', '.join(sorted(remade))} again" if remade else ""
        if why:
            cost = "be trained" if asset.is_training else "ask its model"
            what = f"would {cost} again with the same settings, as {why}; {folder} stays usable"
            fix = f"To go on, add --rebuild {asset.key}+"
            raise UserError(what, describe(asset.key, place.partition), fix)


def _older_code(asset: JobAsset, version: str) -> str:
    if version == _first_release.VERSION:
        made = f"made by nextscale {version}"
        corrected = [*_CORRECTED_IN_0_1_1.get(asset.group, ()), *asset.corrections.values()]
    else:
        made = f"made by version {version} of its job, now {asset.version}"
        corrected = [text for since, text in asset.corrections.items() if int(since) > int(version)]
    return f"{made}; since then: {'; '.join(corrected)}" if corrected else made


def _changes(then: Any, now: Any, path: str = "") -> Iterator[str]:
    """Each setting that differs, such as `stage.steps: 12 -> 20`."""
    if isinstance(then, dict) and isinstance(now, dict):
        for name in {**then, **now}:
            below = f"{path}.{name}" if path else name
            yield from _changes(then.get(name, _DEFAULT), now.get(name, _DEFAULT), below)
    elif then != now:
        shown = ["unset" if one is _DEFAULT else json.dumps(one, ensure_ascii=False) for one in (then, now)]
        is_short = max(map(len, shown)) <= _LONGEST_VALUE and path != "forgotten"
        yield f"setting {path}: {' -> '.join(shown)}" if is_short else f"setting {path} changed"


def _changed_inputs(project: Project, then: Origin, now: Origin) -> Iterator[str]:
    for key in {**then.inputs, **now.inputs}:
        before, after = ([_content(project, one) for one in side.inputs.get(key, [])] for side in (then, now))
        if not before or not after:
            yield f"input {key} was {'removed' if before else 'added'}"
        elif len(before) != len(after):
            yield f"input {key} has {len(after)} partitions, not {len(before)}"
        elif raw_family(key) and then.version == _first_release.VERSION:
            yield f"{key} was listed anew"  # in another form, whether its files changed or not
        elif before != after:
            yield f"the files of {key} changed" if raw_family(key) else f"input {key} changed"


def _content(project: Project, folder: str) -> str:
    """The hash of an output, given by its path below the home; that path if it is gone."""
    manifest = project.find_manifest(storage.join(project.home, folder))
    return manifest.hash if manifest else folder


def _newer_code(project: Project, then: Origin, now: Origin) -> set[str] | None:
    """The assets whose version differs between two outputs or their inputs; None if anything else differs."""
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
            if pair[0] != pair[1] and _content(project, pair[0]) != _content(project, pair[1]):
                before, after = (find_origin(project, storage.join(project.home, one)) for one in pair)
                if before is None or after is None:  # raw data has none
                    return None
                pairs.append((before, after))
        seen |= inputs
    return remade


def _is_old_recipe_of(project: Project, asset: JobAsset) -> bool:
    """Whether release 0.1.0 had these settings for an asset and all before it, and it was never rebuilt."""
    old = project.old_home
    if old is None or asset.key in read_rebuilt(project.home):
        return False
    return all(
        one.key in old.assets
        and old.assets[one.key].code_version(old.recipe) == one.code_version(project.recipe)
        for one in select(job_assets(project.recipe), f"+{asset.key}")
    )
