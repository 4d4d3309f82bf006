"""The similarity rules that a pair of images must pass to be a candidate."""

from __future__ import annotations

import pyarrow as pa

from nextscale.jobs.curate.rules import Rule

IN_LARGE_GROUP = "in_large_group"
"""The column of subject/grouped that marks the images of groups with over `max_group` kept images.

Such images are paired only with their nearest neighbours. An output without the column has no such groups.
"""

ADJUSTED = "adjusted_similarity"
"""The column with a pair's cosine, raised if other evidence says that the images show one subject."""

EVIDENCE_FACTOR = 1.6
"""The factor by which such evidence shortens a pair's cosine distance."""


def _read_adjusted(pairs: pa.Table) -> pa.ChunkedArray:
    """Return the pairs' adjusted similarities, or their cosines if the catalogue lacks that column."""
    return pairs[ADJUSTED if ADJUSTED in pairs.column_names else "similarity"]


RULES = (
    Rule("dissimilar", "min_similarity", _read_adjusted, "cosine of the two embeddings"),
    Rule("too_similar", "max_similarity", "similarity", "cosine of the two embeddings"),
)
"""The rules for a pair's embedding similarity, in the order in which they are applied."""
