"""How the places of outputs of release 0.1.0 differ from others."""

from __future__ import annotations

from nextscale.assets.home.dagster_records import CHECKS_TAG, Record
from nextscale.assets.home.first_release import VERSION
from nextscale.assets.home.first_release.fingerprints import LATER_STAGE
from nextscale.assets.home.locate import Place


def is_stand_in(place: Place) -> bool:
    """Whether this is the output of another asset, in place of one that release 0.1.0 lacked."""
    return place.older == VERSION and place.asset.key == LATER_STAGE


def is_settled(place: Place, last: Record | None) -> bool:
    """Whether release 0.1.0 made an output and saw no check fail. Today's checks cannot read all its files.

    Args:
        place: of a finished output.
        last: the latest materialization of its asset and partition.
    """
    tags = last.tags if last else {}
    has_failed = (tags.get("dagster/data_version"), tags.get(CHECKS_TAG)) == (place.content, "failed")
    return place.older == VERSION and not has_failed
