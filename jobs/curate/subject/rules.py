"""The similarity rules that a pair of images must pass to be a candidate."""

from __future__ import annotations

from nextscale.jobs.curate.rules import Rule

RULES = (
    Rule("dissimilar", "min_similarity", "similarity", "cosine of the two embeddings"),
    Rule("too_similar", "max_similarity", "similarity", "cosine of the two embeddings"),
)
"""The rules for a pair's embedding similarity, in the order in which they are applied."""
