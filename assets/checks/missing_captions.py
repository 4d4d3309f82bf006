"""This module rejects a source without captions before curation starts, unless a model will write them."""

from __future__ import annotations

from nextscale.assets.checks.advice import advise_on_captions
from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.discovery.discover import raw_outputs
from nextscale.jobs.ingest.sources.listings.caption_probe import count_captionless
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.recipe import Recipe


def require_captions(recipe: Recipe, home: str) -> None:
    """Raise an error if the text-to-image source needs captions but has none.

    The search stops at the first caption, which is usually in the first record.

    Raises:
        UserError: the source has images but no captions, and the recipe does not generate any.
    """
    model, captions = recipe.vlm, recipe.curation.t2i.captions
    if (
        recipe.sources.t2i is None
        or recipe.curation.t2i.captioner
        or captions.fallback
        or "{caption}" not in (captions.template or "{caption}")
    ):
        return
    if isinstance(model, Asked) and (model.fill_captions or recipe.curation.t2i.captions.by == "vlm"):
        return
    drops = list(raw_outputs(recipe, home, "t2i").values())
    if images := count_captionless(recipe.sources.t2i, drops, recipe.curation.t2i.filters.max_bytes):
        what = f"no caption was found for any of {images:,} images"
        if not isinstance(recipe.sources.t2i, FolderSource):
            what += " (in tars and tables, only the first records of a few shards are searched)"
        raise UserError(what, "sources.t2i", advise_on_captions(recipe))
