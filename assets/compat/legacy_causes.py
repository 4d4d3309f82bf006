"""This module provides the reasons that `status` shows for outdated or stale outputs of earlier releases."""

from __future__ import annotations

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.job_asset import JobAsset

STAND_IN_CAUSE = f"nextscale {VERSION} had no such stage"
"""The reason shown for an output that is outdated because release 0.1.0 did not have its stage."""

UNRECORDED_CAUSE = "made with other settings or inputs, before nextscale 0.2.0 recorded them"
"""The reason shown for a stale output whose settings and inputs were never recorded."""

_CORRECTED_IN_0_1_1 = {"training": ["the loss now includes the first token after a conditioning image"]}
"""Descriptions of the fixes in release 0.1.1, by asset group."""


def describe_legacy_code(asset: JobAsset) -> tuple[str, list[str]]:
    """Return the phrase "made by nextscale 0.1.0", and a list of the fixes to an asset's job since then."""
    corrected = [*_CORRECTED_IN_0_1_1.get(asset.group, ()), *asset.corrections.values()]
    return f"made by nextscale {VERSION}", corrected
