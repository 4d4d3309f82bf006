"""Restrict the licence names that a data card may show.

A record's licence field is free text, and may contain a person's name, an address or a path.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from nextscale.jobs.curate.scores.licence_settings import PORT
from nextscale.jobs.curate.scores.licences import _AND, is_among, join_licences

OTHER = "other"

_COMMON = re.compile(
    r"(?:cc-by(?:-nc|-nd|-sa)*|cc0|cc-pdm|mit|apache|bsd|isc|[al]?gpl|gfdl|mpl|ofl|odc-by|odbl|pddl|unlicense"
    r"|cdla-permissive|cdla-sharing)(?:-\d(?:\.\d)?)?(?:-clause|-only|-or-later|\+)?"
    rf"|cc-by(?:-nc|-nd|-sa)*(?:-\d\.\d)?-{PORT}"
    r"|unknown|public-domain|all-rights-reserved|no-known-copyright-restrictions"
    r"|\d\d?"  # Flickr and COCO identify their licences by number.
)


def publishable_licence(licence: str, named: Sequence[str]) -> str:
    """Return a licence name that is safe to publish, with `other` for each unrecognised part.

    A part is recognised if it is a common licence or is in `named`, the licences that the recipe names.
    """
    parts = licence.split(_AND)
    return join_licences(one if _COMMON.fullmatch(one) or is_among(one, named) else OTHER for one in parts)
