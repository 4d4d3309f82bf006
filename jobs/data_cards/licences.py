"""The licences that a card may name. A record's own text may hold a name, an address or a path."""

from __future__ import annotations

import re
from collections.abc import Sequence

from nextscale.jobs.curate.scores.licences import _AND, is_among, joined

OTHER = "other"

_COMMON = re.compile(
    r"(?:cc-by(?:-nc|-nd|-sa)*|cc0|cc-pdm|mit|apache|bsd|isc|[al]?gpl|gfdl|mpl|ofl|odc-by|odbl|pddl|unlicense"
    r"|cdla-permissive|cdla-sharing)(?:-\d(?:\.\d)?)?(?:-clause|-only|-or-later|\+)?"
    r"|unknown|public-domain|all-rights-reserved|no-known-copyright-restrictions"
    r"|\d\d?"  # Flickr and COCO number their licences
)


def published(licence: str, named: Sequence[str]) -> str:
    """A licence's name if it is a common one or among those that the recipe names, else `other`."""
    parts = licence.split(_AND)
    return joined(one if _COMMON.fullmatch(one) or is_among(one, named) else OTHER for one in parts)
