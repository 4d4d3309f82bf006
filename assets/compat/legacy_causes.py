"""The reasons that `status` gives for outputs of earlier releases that are outdated or stale."""

from __future__ import annotations

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.job_asset import JobAsset

STAND_IN_CAUSE = f"nextscale {VERSION} had no such stage"
"""The reason why a stand-in is outdated."""

UNRECORDED_CAUSE = "made with other settings or inputs, before nextscale 0.2.0 recorded them"
"""The reason why an output without a recorded origin is stale."""

_CORRECTED_IN_0_1_1 = {"training": ["the loss now includes the first token after a conditioning image"]}
"""By group."""


def describe_legacy_code(asset: JobAsset) -> tuple[str, list[str]]:
    """Return a phrase for the code that built an asset's legacy outputs, and the corrections made since."""
    corrected = [*_CORRECTED_IN_0_1_1.get(asset.group, ()), *asset.corrections.values()]
    return f"made by nextscale {VERSION}", corrected
