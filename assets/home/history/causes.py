"""This module writes the messages that explain why an output is stale or outdated."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from nextscale.assets.home import adopted_outputs
from nextscale.assets.home.history.origins import Origin, content_hash_at, find_origin, origin_of
from nextscale.assets.home.history.repeats import find_replacement
from nextscale.assets.home.locate import Locator, NotReadyError, Place, raw_family
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset

_MAX_CAUSES = 3
_LONGEST_VALUE = 40
_DEFAULT = object()


def why_outdated(place: Place) -> str:
    """Return a message that names the older code that built an output, and the fixes made since."""
    return (
        f"nextscale {place.version} had no such stage"
        if place.is_borrowed
        else _describe_older_code(place.asset, place.version, is_searched=not place.is_adopted)
    )


def why_stale(locator: Locator, asset: JobAsset, partition: str | None, earlier: str | None) -> str:
    """Return a message that lists the settings, inputs or job version that changed since an output was built.

    Args:
        earlier: the folder of the output that was last built for this asset and partition, if it is known.
    """
    project = locator.project
    then = find_origin(project, earlier) if earlier else None
    causes = list(_changes(then.settings, asset.compared_settings(project.recipe, partition))) if then else []
    if then and (replacement := find_replacement(project, then)):
        causes.insert(0, f"a default was unsafe: {replacement.reason}")
    older = []
    if then and (faults := asset.list_faults(then.version, project.find_manifest(str(earlier)))):
        causes.insert(0, f"older code gave a wrong result; since then: {'; '.join(faults)}")
    elif then and then.version != asset.version and not causes:
        older = [_describe_older_code(asset, then.version)]
    try:
        place = locator.place(asset.key, partition)
    except NotReadyError as error:
        causes.append(f"input {error.where} {error.what}" if error.where != asset.key else error.what)
    else:
        if place.folder == earlier:
            return "its folder was removed"
        if then is None:
            return "made with other settings or inputs, which were not recorded"
        causes += _changed_inputs(project, then, origin_of(place, project.recipe, project.home))
    causes += older
    more = [f"and {len(causes) - _MAX_CAUSES} more"] if len(causes) > _MAX_CAUSES else []
    return "; ".join(causes[:_MAX_CAUSES] + more) or "an input was rebuilt"


def _describe_older_code(asset: JobAsset, version: str, is_searched: bool = False) -> str:
    """Name the fixes since a job version. If `is_searched`, the output is free of the searched faults."""
    if version == adopted_outputs.VERSION:
        made, corrected = f"made by nextscale {version}", list(asset.corrections.values())
    else:
        made = f"made by version {version} of its job, now {asset.version}"
        corrected = [text for since, text in asset.corrections.items() if int(since) > int(version)]
    corrected = [
        one for one in corrected if not is_searched or one not in asset.list_searched_faults(version)
    ]
    return f"{made}; since then: {'; '.join(corrected)}" if corrected else made


def _changes(then: Any, now: Any, path: str = "") -> Iterator[str]:
    """Yield a description of each setting that differs, such as `setting stage.steps: 12 -> 20`."""
    if isinstance(then, dict) and isinstance(now, dict):
        for name in {**then, **now}:
            below = f"{path}.{name}" if path else name
            yield from _changes(then.get(name, _DEFAULT), now.get(name, _DEFAULT), below)
    elif then != now and path.endswith("code.checksum"):
        yield "its plug-in was edited"
    elif then != now and path == "corrections":
        yield "other corrections were applied"
    elif then != now:
        shown = ["unset" if one is _DEFAULT else json.dumps(one, ensure_ascii=False) for one in (then, now)]
        is_short = max(map(len, shown)) <= _LONGEST_VALUE and path != "forgotten"
        yield f"setting {path}: {' -> '.join(shown)}" if is_short else f"setting {path} changed"


def _changed_inputs(project: Project, then: Origin, now: Origin) -> Iterator[str]:
    for key in {**then.inputs, **now.inputs}:
        before, after = (
            [content_hash_at(project, one) for one in side.inputs.get(key, [])] for side in (then, now)
        )
        if not before or not after:
            yield f"input {key} was {'removed' if before else 'added'}"
        elif len(before) != len(after):
            yield f"input {key} has {len(after)} partitions, not {len(before)}"
        elif raw_family(key) and then.version == adopted_outputs.VERSION:
            # The listing's format has changed, so its hash cannot show whether the files have.
            yield f"{key} was listed again"
        elif before != after:
            yield f"the files of {key} changed" if raw_family(key) else f"input {key} changed"
