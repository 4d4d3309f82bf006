"""This module assembles all assets of a recipe into one list, in dependency order."""

from __future__ import annotations

from dataclasses import replace
from functools import reduce
from importlib import import_module

from pydantic import BaseModel

from nextscale.assets.checks import DOCUMENTS
from nextscale.assets.checks.texts import TEXTS
from nextscale.assets.curate import (
    corrections,
    decontamination,
    in_context,
)
from nextscale.assets.evaluate import (
    benchmarks,
    evaluation,
    family_evaluation,
    metrics,
    overview,
    task_evaluation,
)
from nextscale.assets.ingest import fetch
from nextscale.assets.job_asset import JobAsset, WrongResult
from nextscale.assets.pack import data_cards, packing
from nextscale.assets.partitions import FAMILIES
from nextscale.assets.tokenize import diffusion, tokenizer, tokens
from nextscale.assets.train import reinforcement, replay, training
from nextscale.infra.outputs.document import Family, TextSegment
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import PHONE_CORRECTION, Redacting
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.recipe import Recipe

_FACE_CORRECTION = WrongResult("small faces are found in large images")
_ADDRESS_CORRECTION = WrongResult("e-mail addresses are redacted")
_SEMANTIC = "tokenizer/semantic"


def job_assets(recipe: Recipe) -> list[JobAsset]:
    """Return all of a recipe's assets except the raw data, with each asset after its inputs."""
    curated = list(fetch.assets(recipe))
    for family in FAMILIES:
        curated += import_module(f"nextscale.assets.curate.{family}").assets(recipe)
    reinforced = reinforcement.assets(recipe)
    has_semantic = recipe.tokenizer.keep_semantic or "joint" in recipe.tokenizer.trainings
    if not has_semantic and not any(_SEMANTIC in one.inputs for one in (*curated, *reinforced)):
        curated = [asset for asset in curated if asset.key != _SEMANTIC]
    curated = corrections.add_corrections(recipe, curated)
    if recipe.curation.check_texts:
        curated = [_add_text_checks(asset, recipe) for asset in curated]
    if redaction := recipe.curation.redact:
        curated = [_add_curation_settings(asset, Redacting, redact=redaction) for asset in curated]
    if blur := recipe.curation.blur_faces:
        curated = [_add_curation_settings(asset, Blurring, blur_faces=blur) for asset in curated]
        curated = [_add_correction(asset, recipe, Blurring, _FACE_CORRECTION) for asset in curated]
    if redaction and redaction.phone:
        curated = [_add_correction(asset, recipe, Redacting, PHONE_CORRECTION) for asset in curated]
    curated = [reduce(_raise_version, asset.latest_fixes, asset) for asset in curated]
    if redaction and redaction.spares_outputs:  # This fix must stay the last that raises these versions.
        note = _ADDRESS_CORRECTION.only_if_found(_has_address)
        curated = [
            one if one.key == _SEMANTIC else _add_correction(one, recipe, Redacting, note) for one in curated
        ]
    curated = decontamination.with_indexes(recipe, curated)
    curated += replay.assets(recipe)
    final = corrections.select_final(curated)
    extracted = tokens.assets(recipe, final)
    packs = {name: packing.assets(recipe, name, curated, extracted) for name in recipe.stages}
    stages = [
        asset
        for name in recipe.stages
        for asset in (
            *packs[name],
            *data_cards.assets(recipe, name, [*curated, *extracted, *packs[name]]),
            *training.assets(recipe, name),
            *evaluation.assets(recipe, name),
            *metrics.assets(recipe, name),
            *family_evaluation.assets(recipe, name, extracted),
            *in_context.evaluations(recipe, name),
            *benchmarks.assets(recipe, name),
        )
    ]
    return [
        *benchmarks.prompt_assets(recipe),
        *curated,
        *tokenizer.assets(recipe, [one for one in curated if not one.corrects]),
        *diffusion.assets(recipe),
        *tokens.used_assets(recipe, final),
        *extracted,
        *(corrections.add_corrected_input(recipe, one) for one in (*stages, *reinforced)),
        *task_evaluation.assets(recipe),
        *overview.assets(recipe, extracted),
    ]


def _has_address(folder: str, _inputs: object) -> bool:
    """Return whether the documents of a finished output have an e-mail address."""
    from nextscale.jobs.common.formats.tar_reader import iter_documents
    from nextscale.jobs.curate.redaction.find import find_emails

    segments = (segment for document in iter_documents(folder) for segment in document.segments)
    return any(any(find_emails(one.text)) for one in segments if isinstance(one, TextSegment))


def _add_curation_settings(asset: JobAsset, kind: type[BaseModel], **sections: object) -> JobAsset:
    """Return a copy of an asset whose settings include `sections`, if the settings are of type `kind`.

    This passes project-wide curation settings, such as redaction, to the stages that apply them.
    """

    def settings(recipe: Recipe, partition: str | None) -> BaseModel:
        own = asset.settings(recipe, partition)
        return own.model_copy(update=sections) if isinstance(own, kind) else own

    return replace(asset, settings=settings)


def _add_text_checks(asset: JobAsset, recipe: Recipe) -> JobAsset:
    """Make an asset check the texts that it writes, and warn about its doubts if it writes documents."""
    if not isinstance(asset.settings(recipe, None), CheckingTexts):
        return asset
    asset = _add_curation_settings(asset, CheckingTexts, check_texts=True)
    return replace(asset, checks=(*asset.checks, TEXTS)) if DOCUMENTS in asset.checks else asset


def _add_correction(asset: JobAsset, recipe: Recipe, kind: type[BaseModel], note: str) -> JobAsset:
    """Raise the version of an asset whose settings are of type `kind`, to record the fix that `note` names.

    Any other asset is returned unchanged.
    """
    return _raise_version(asset, note) if isinstance(asset.settings(recipe, None), kind) else asset


def _raise_version(asset: JobAsset, note: str) -> JobAsset:
    version = str(int(asset.version) + 1)
    corrections = {**asset.corrections, version: note}
    return replace(asset, version=version, corrections=corrections)


def families_read(assets: list[JobAsset], selected: list[JobAsset]) -> list[Family]:
    """Return the families whose raw data the selected assets depend on, directly or indirectly."""
    read = {key for asset in selected for key in asset.inputs}
    for asset in reversed(assets):  # Inputs come first, so one backward pass finds them all.
        if asset.key in read:
            read.update(asset.inputs)
    return [family for family in FAMILIES if raw_asset(family) in read]
