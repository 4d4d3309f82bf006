"""The filter rules for the text and the images of a web page."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.curate.pictures.rules import RULES as SHARED_RULES
from nextscale.jobs.curate.rules import Rule
from nextscale.jobs.curate.text.rules import RULES as RULES


def measure_shown_side(images: pa.Table) -> pa.ChunkedArray:
    """Return each image's longer side, or the side at which its page displays it if that is less."""
    return pc.min_element_wise(pc.max_element_wise(images["width"], images["height"]), images["shown_side"])


IMAGE_RULES = (
    Rule("icon", "min_shown_side", measure_shown_side, "pixels of the longer side, as displayed"),
    *SHARED_RULES,
)
"""The rules that drop an image, in the order in which they are applied."""
