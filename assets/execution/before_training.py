"""This module describes a training stage's data before its first step, and configures its preview images."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow.compute as pc

from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.partitions import Drops
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import Output, read_manifest, read_table
from nextscale.jobs.common.fingerprints.pins import apply_pins
from nextscale.jobs.curate.corrections.settings import CORRECTED_IMAGES
from nextscale.jobs.evaluate.settings import CAPTIONS
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.readings import describe_cap, report_readings, size_stage
from nextscale.jobs.train.settings import Previews
from nextscale.model.levels import Level

PREVIEW_JOB = "nextscale.jobs.evaluate.watched:run"
"""The entry point of the training job that also generates preview images. Stages with `previews` use it."""

_MAX_TEXT_READINGS = 20
"""The number of readings of each replay text in one stage above which the stage warns."""

_HEAVY_CROP_FRACTION = 0.25
"""The fraction of an image's area that cropping may remove before the image is counted in a warning."""


def sample_captioned_folders(locator: Locator, drops: Drops) -> list[str]:
    """Return the folders of the captioned images, after any corrections, for a few evenly spaced drops.

    These are the same drops that an evaluation with `prompts: captions` reads.
    """
    spread = drops[BASE_FAMILY][:: math.ceil(len(drops[BASE_FAMILY]) / CAPTIONS) or 1]
    key = CORRECTED_IMAGES if BASE_FAMILY in locator.project.recipe._corrections else "t2i/captioned"
    places = (locator.find(key, drop) for drop in spread)
    return [place.folder for place in places if place and place.manifest]


def with_previews(spec: JobSpec[Any], locator: Locator, captioned: list[str]) -> JobSpec[Any]:
    """Return a training's spec with settings for preview images, if its stage has prompts to sample.

    A stage that the recipe evaluates samples at every checkpoint. Any other stage samples only by the clock,
    and only if it trains on text-to-image data.
    """
    recipe, name = locator.project.recipe, spec.settings.stage_name
    stage, evaluation = recipe.stages[name], recipe.evaluation
    is_evaluated, levels = name in evaluation.stages, stage.levels_of(BASE_FAMILY)
    if not evaluation.stages and evaluation.prompts == "scenes":  # The default prompts may not suit the data.
        evaluation = evaluation.model_copy(update={"prompts": "captions"})
    has_prompts = bool(captioned if evaluation.prompts == "captions" else evaluation.prompts)
    if not (has_prompts and (is_evaluated or levels)):
        return spec
    previews = Previews(
        evaluation=evaluation,
        level=recipe.levels[stage.level if is_evaluated or stage.level in levels else levels[0]],
        at_checkpoints=is_evaluated,
        seed=recipe.seed,
        captioned=captioned,
        small_decoder=apply_pins(locator.project.home, recipe.tokenizer).small_decoder,
    )
    return spec.model_copy(update={"settings": spec.settings.model_copy(update={"previews": previews})})


def describe_data(place: Place, locator: Locator, captioned: list[str]) -> Iterator[str]:
    """Yield log lines that describe a training stage's data.

    They give the number of documents and their readings or epochs, the token mixture, and the number of
    heavily cropped images. A stage that reads some data for the first time also names one contact sheet.
    """
    recipe, name = locator.project.recipe, place.asset.key.removeprefix("training/")
    stage, packs = recipe.stages[name], locator.place(f"packs/{name}")
    figures = packs.manifest.metadata if packs.manifest else {}
    if not figures.get("packs"):
        return
    steps = size_stage(stage, figures).steps
    shares = ", ".join(f"{share:.0%} {family}" for family, share in figures["mixture"].items())
    passes = (steps - stage.resumed_steps) * stage.packs_per_step / figures["packs"]
    data = f"data: {figures['documents']:,} documents with repeats; tokens: {shares}"
    if readings := report_readings(name, stage, figures):
        yield from (data, *readings.lines, *(f"warning: {line}" for line in readings.warnings))
    else:
        lines, warnings = describe_cap(name, stage, figures)
        yield from (f"{data}; {passes:,.1f} epochs", *lines, *(f"warning: {line}" for line in warnings))
    yield from _warn_of_few_texts(packs, passes)
    yield from _name_contact_sheet(recipe, name, packs)
    if captioned and "tokens/t2i" in packs.upstream:
        yield from _describe_cropping(captioned[0], stage.level, recipe.levels[stage.level])


def _warn_of_few_texts(packs: Place, epochs: float) -> Iterator[str]:
    """Yield a warning if a stage reads the base model's own texts so often that it would memorise them."""
    if not (packs.manifest and (folders := packs.upstream.get("tokens/replay_text"))):
        return
    figures, written = packs.manifest.metadata, read_manifest(folders[0]).metadata["tokens"]
    if (
        times := epochs * figures["tokens"] * figures["mixture"].get("text", 0) / written
    ) > _MAX_TEXT_READINGS:
        yield (
            f"warning: each of the model's own texts is read {times:,.0f} times, so the model may memorise "
            "them. Set sources.text, or raise replay.texts.count"
        )


def _name_contact_sheet(recipe: Recipe, name: str, packs: Place) -> Iterator[str]:
    """Yield a line with the contact sheet of the first family that no earlier stage read at its level."""
    stages = list(recipe.stages.values())
    *earlier, own = stages[: list(recipe.stages).index(name) + 1]
    seen = {(one.family, one.level) for stage in earlier for one in stage.portions.values()}
    new = {one.family for one in own.portions.values() if (one.family, one.level) not in seen}
    sheets = [
        (family, sheet)
        for key, folders in packs.upstream.items()
        if folders and (family := key.removeprefix("tokens/")) in new
        if (sheet := Output(folders[0]).pictures().get("decoded_back"))
    ]
    if sheets:
        others = " (the web UI shows the other families)" if len(sheets) > 1 else ""
        yield f"{sheets[0][0]} as the model will see it: {sheets[0][1]}{others}"


def _describe_cropping(captioned: str, name: str, level: Level) -> Iterator[str]:
    table = read_table(storage.join(captioned, CATALOGUE), ["status", "width", "height", "crop_side"])
    kept = table.filter(pc.equal(table["status"], "kept"))
    widths, heights = (kept[side].to_numpy().astype(float) for side in ("width", "height"))
    if "crop_side" in kept.column_names:  # A photo that was cropped to its subject is square already.
        widths = np.where(kept["crop_side"].is_valid(), heights, widths)
    ratios = np.array([one.width / one.height for one in level.schedules()])
    lost = 1 - np.exp(-np.abs(np.log((widths / heights)[:, None] / ratios)).min(axis=1))
    if count := int((lost > _HEAVY_CROP_FRACTION).sum()):
        some = (
            f"{count:,} of {len(kept):,} images lose over {_HEAVY_CROP_FRACTION:.0%} of their area "
            "in the centre crop"
        )
        if level.pad:
            yield f"{some}, unless their background is plain: then they are padded"
        else:
            yield f"{some}. To pad images with a plain background instead: --set levels.{name}.pad=true"
