"""The filter rules that an image must pass to be kept.

To add a filter, add its limit to `Filters` in `settings.py`, its measure to `measure` and `SCORES_SCHEMA` in
`measures.py` unless it exists already, and a line to RULES below.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.curate.rules import Rule


def shorter_side(pictures: pa.Table) -> pa.ChunkedArray:
    """Return the length of each image's shorter side, in pixels."""
    return pc.min_element_wise(pictures["width"], pictures["height"])


def aspect_ratio(pictures: pa.Table) -> pa.ChunkedArray:
    """Return the aspect ratio of each image, as the longer side divided by the shorter side."""
    longer = pc.max_element_wise(pictures["width"], pictures["height"])
    return pc.divide(longer.cast(pa.float64()), shorter_side(pictures))


RULES = (
    Rule("small", "min_side", shorter_side, "pixels of the shorter side"),
    Rule("aspect", "max_aspect", aspect_ratio, "longer side over shorter side"),
    Rule(
        "solid",
        "min_entropy",
        "entropy",
        "entropy of the luminance histogram in bits: low for a near-solid image",
    ),
    Rule(
        "blurred",
        "min_sharpness",
        "sharpness",
        "variance of the Laplacian: low for a blurred image",
    ),
    Rule("border", "max_border", "border", "share of the area in a uniform frame around the content"),
    Rule("frame", "max_frame", "frame", "share of the area in bands along the sides, blank or with writing"),
)
"""The image filter rules, in the order in which they are applied. The first broken rule is the reason."""

REASONS = (
    *dict.fromkeys(rule.reason for rule in RULES),
    "exact_duplicate",
    "near_duplicate",
    "altered_duplicate",
)
"""The rejection reasons that `jobs.curate.pictures.decisions` gives, in the order in which they apply."""
