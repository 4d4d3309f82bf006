"""This module declares the stages that apply a user's corrections to curated documents.

A family has such a stage only while the home has applied corrections for it, or for the family that its
documents are made from. Extraction then reads that stage instead of the family's last curation stage.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

from nextscale.assets.checks import CONSERVATION, DOCUMENTS, UNIQUE_IDS, UNIQUE_SOURCES
from nextscale.assets.checks.advice import read_setting
from nextscale.assets.checks.kept_records import KEEPS_RECORDS, NOT_EMPTY
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS, SPECS
from nextscale.jobs.curate.corrections.follow import MEASURED_BY
from nextscale.jobs.curate.corrections.log import is_current_edition
from nextscale.jobs.curate.corrections.settings import CORRECTED_IMAGES, CorrectSettings
from nextscale.jobs.curate.scores.settings import score_key
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.jobs.ingest.sources.settings import without_fetch
from nextscale.jobs.recipe import Recipe

_IMAGES = "t2i/captioned"


def add_corrections(recipe: Recipe, curated: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the curation assets, with a correcting stage after each dataset that has corrections."""
    assets: dict[str, JobAsset] = {}
    for documents in curated:
        assets[documents.key] = documents
        if documents.tokens:
            # Synthetic edits lie between the captioned images and `edit/mixed`.
            read = {key for one in documents.inputs if one in assets for key in (one, *assets[one].inputs)}
            parents = [one.key for one in assets.values() if one.corrects in read]
            if parents or documents.key.partition("/")[0] in recipe._corrections:
                corrected = _build_asset(recipe, documents, parents[-1] if parents else None, assets)
                assets[corrected.key] = corrected
    return list(assets.values())


def select_final(assets: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the assets without the datasets that a correcting stage replaces."""
    replaced = {one.corrects for one in assets}
    return [one for one in assets if one.key not in replaced]


def add_corrected_input(recipe: Recipe, asset: JobAsset) -> JobAsset:
    """Return an evaluation or a GRPO stage that takes its prompts and images from the corrected documents."""
    if BASE_FAMILY not in recipe._corrections or _IMAGES not in asset.inputs or asset.group == "cards":
        return asset
    return replace(asset, inputs=(*asset.inputs, CORRECTED_IMAGES))


def list_block_lists(recipe: Recipe, family: str) -> list[str]:
    """Return the names of a family's scores that compare its records with a block list."""
    scores = recipe._scores_of(family)
    return sorted(name for name, score in scores.items() if score.target == "builtin:hashes")


def _build_asset(
    recipe: Recipe, documents: JobAsset, parent: str | None, known: dict[str, JobAsset]
) -> JobAsset:
    family = documents.key.partition("/")[0]
    source = {str(name): one for name, one in recipe.sources.given().items()}.get(family)
    # The datasets that are written about the captioned images have no source to restore records from.
    source = None if _IMAGES in documents.inputs else source
    block_lists = list_block_lists(recipe, family) if source else []
    measures = [SOURCE_SPECS[family].measuring_stage] if source else []
    measures += [key for name in block_lists if (key := score_key(family, name)) in known]
    topics = None
    if is_current_edition(recipe._corrections.get(family)):
        measures += [MEASURED_BY[documents.key]] if documents.key in MEASURED_BY else []
        if family == BASE_FAMILY:
            topics = cast(TopicSettings, known["t2i/topics"].settings(recipe, None))
            measures += [key for key in ("t2i/embedded", *known["t2i/topics"].inputs[1:]) if key in known]
    needed = SPECS[family].restores_with
    settings = CorrectSettings(
        corrections=recipe._corrections.get(family),
        documents=documents.key,
        parent=parent,
        source=without_fetch(source) if source else None,
        captions=recipe.curation.t2i.captions if family == BASE_FAMILY else None,
        block_lists=tuple(block_lists),
        topics=topics,
        section=read_setting(recipe, needed).model_dump(mode="json") if needed else None,
    )
    asset = stage(
        f"{family}/corrected" + f"_{documents.tokens}" * (documents.tokens != family),
        "curate.corrections.run",
        (documents.key, *filter(None, [parent]), *dict.fromkeys(measures)),
        settings,
        "The curated documents after your corrections.",
        tokens=documents.tokens,
        corrects=documents.key,
        has_images=documents.has_images,
        partitioning=documents.partitioning,
        family=documents.family,
    )
    return replace(
        asset, checks=(CONSERVATION, UNIQUE_SOURCES, UNIQUE_IDS, DOCUMENTS, KEEPS_RECORDS, NOT_EMPTY)
    )
