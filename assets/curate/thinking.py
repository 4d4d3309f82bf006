"""This module declares the curation stages for chain-of-thought image generation.

Each document is a triplet of an instruction, reasoning and an image. The texts are either written for curated
text-to-image data, or read from a source of triplets.
"""

from __future__ import annotations

from nextscale.assets.checks import (
    ANSWERED,
    DECODABLE,
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    no_problems,
    thresholds_hold,
)
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.curate.vlm_stages import vlm_asset_fields
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import (
    BARS_CORRECTION,
    MARK_CORRECTION,
    PADDING_CORRECTION,
    PREVIEW_CORRECTION,
    add_correction,
    add_tar_correction,
    list_redaction_fixes,
    list_verbatim_fixes,
    reader_version_fields,
)
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.curate.pictures.settings import Filters, ScoreSettings
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.thinking.rules import RULES, TEXT_RULES
from nextscale.jobs.curate.thinking.settings import TripletSettings, WriteSettings
from nextscale.jobs.ingest.sources.settings import without_fetch
from nextscale.jobs.recipe import Recipe


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the assets that write reasoning for curated images, and that curate a source of triplets."""
    curation, source = recipe.curation.thinking, recipe.sources.thinking
    if curation is None:
        return []
    stages: list[JobAsset] = []
    if curation.share:
        stages.append(
            stage(
                "thinking/written",
                "curate.thinking.write",
                ("t2i/captioned",),
                WriteSettings(share=curation.share, filters=curation.filters, vlm=recipe.vlm),
                "Curated images, each with an indirect instruction and a chain of thought.",
                (UNIQUE_IDS, ANSWERED, thresholds_hold(TEXT_RULES, "filters"), DECODABLE, DOCUMENTS, ORDER),
                family="t2i",
                thresholds={"vlm": SPEED_ONLY, "filters": set(Filters.model_fields)},
                tokens="thinking",
                **vlm_asset_fields("1", recipe.vlm),
            )
        )
    if source is None:
        return stages
    source, filters = without_fetch(source), curation.filters
    read = add_correction(reader_version_fields(source, "1", "2", "3"), source, "4", PADDING_CORRECTION)
    read = add_tar_correction(add_correction(read, source, "5", BARS_CORRECTION), source, "6")
    read = add_correction(read, source, "7", f"{MARK_CORRECTION}, and {PREVIEW_CORRECTION}")
    scorers = recipe._scores_of("thinking")
    scores = score_assets("thinking/scored", scorers, source, filters.max_bytes)
    return [
        *stages,
        stage(
            "thinking/scored",
            "curate.thinking.score",
            (records_asset(recipe, "thinking"),),
            ScoreSettings(source=source, max_bytes=filters.max_bytes, max_pixels=filters.max_pixels),
            "Every triplet of instruction, reasoning and image, with the image decoded and scored.",
            **add_correction(read, source, "8", "instructions and reasoning keep the whitespace around them"),
        ),
        *scores,
        stage(
            "thinking/triplets",
            "curate.thinking.triplets",
            ("thinking/scored", *(one.key for one in scores)),
            TripletSettings(source=source, filters=filters, scores=bounds_of(scorers)),
            "Triplets that pass every threshold, as WebDataset tars.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters"), DECODABLE, DOCUMENTS, ORDER),
            tokens="triplets",
            latest_fixes=list_verbatim_fixes(source, recipe.curation.check_texts)
            + list_redaction_fixes(source, recipe.curation.redact),
        ),
    ]


def _order(output: Published) -> Verdict:
    wanted = [("text", False), ("text", True), ("image", True)]
    found = [
        (name, [(part["kind"], part["loss"]) for part in document["segments"]])
        for _, name, document in output.documents()
    ]
    problems = [f"{name} has the segments {segments}" for name, segments in found if segments != wanted]
    return no_problems(
        problems, f"{len(found)} documents have the reasoning before the image", documents=len(found)
    )


ORDER = Check(
    "thinks_first", "Every document has an instruction, then reasoning and an image as targets.", _order
)
