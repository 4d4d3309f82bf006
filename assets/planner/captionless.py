"""Find the assets that a run skips because curation has left no captioned images to train on.

With `packing.min_held_out`, the other families are still trained and evaluated.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.assets.home.locate import Locator
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.notices import Notice, warn

_CAPTIONED = "t2i/captioned"
_GROUPS = ("training", "evaluation")

_MIN_IMAGES = 2
"""The number of images that packing needs: one to train on, and one to hold out."""

_READ_ANY_FAMILY = ("evaluation/tokenizer", "/families", "/overview", "/tasks")
"""The key suffixes of the evaluations that read all families, and so also work without captioned images."""


def drop_captionless(
    members: list[JobAsset], assets: Sequence[JobAsset], locator: Locator, drops: Sequence[str]
) -> list[JobAsset]:
    """Return `members` without the trainings and evaluations that need captions, if there are too few.

    Args:
        assets: all assets of the recipe, in dependency order.
        drops: the drops of `t2i`. No asset is dropped until they are curated.
    """
    if not (locator.project.recipe.may_leave_out("t2i") and any(one.group in _GROUPS for one in members)):
        return members
    places = [locator.find(_CAPTIONED, drop) for drop in drops]
    manifests = [place.manifest for place in places if place and place.manifest]
    if len(manifests) < len(drops) or sum(one.counts.kept for one in manifests) >= _MIN_IMAGES:
        return members
    skipped: list[str] = []
    for asset in assets:
        needs_captions = _CAPTIONED in asset.inputs and not asset.key.endswith(_READ_ANY_FAMILY)
        if asset.group in _GROUPS and (needs_captions or set(skipped) & set(asset.inputs)):
            skipped.append(asset.key)
    if names := [one.key for one in members if one.key in skipped]:
        warn(Notice(f"too few captioned images are left, so the run skips {', '.join(names)}"))
    return [one for one in members if one.key not in skipped]
