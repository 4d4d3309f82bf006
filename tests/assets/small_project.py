"""The demo's recipe, small enough for tests."""

from __future__ import annotations

from tests.shipped_recipes import ALL_FAMILIES

from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.project import load_recipe

SIZES = [
    "sources.t2i.count=120",
    "sources.t2i.shard_records=30",
    "sources.t2i.drop_shards=2",
    "curation.t2i.topics.by=caption",
    "stages.pretrain_512.mixture={t2i: 1}",
    "stages.continued.select={}",
    "stages.sft.mixture={t2i: 1}",
]


def small_recipe(*overrides: str) -> Recipe:
    """The demo with 120 pictures in two drops, trained only on captioned pictures."""
    return load_recipe(ALL_FAMILIES, [*SIZES, *overrides])
