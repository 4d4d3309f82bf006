"""This package declares the asset that writes the data card of each training stage.

A *data card* is a publishable summary of a stage's training data: its sources, licences, filters and
forgotten records. Read this file first. It collects the card's settings from the recipe and from the assets
upstream of the stage's packs. `publishable.py` removes paths and secrets from these settings.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from nextscale.assets.checks import Check, Published, ThresholdCheck, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.pack.data_cards.publishable import describe_plugin, describe_source, public_settings
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.curate.scores.settings import Score, score_key
from nextscale.jobs.ingest.sources.settings import PACE, Mix, fetch_of
from nextscale.jobs.pack.data_cards.settings import CardSettings, Filter, SourcePart, Step
from nextscale.jobs.recipe import Recipe

Assets = Mapping[str, JobAsset]

_SHOWN_ELSEWHERE = dict.fromkeys(("source", "scores", "redact", "order", "words"), True)
_SHOWN_PACKING_KEYS = {"held_out", "max_tokens", "oversize", "repeats", "repeat_scarce"}


def assets(recipe: Recipe, stage: str, earlier: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the data card asset of a training stage, or an empty list if `data_cards` is off.

    Args:
        earlier: all assets up to and including the stage's packs.
    """
    return [card_asset(recipe, stage, earlier)] if recipe.data_cards else []


def card_asset(recipe: Recipe, stage: str, earlier: Sequence[JobAsset]) -> JobAsset:
    """Build the data card asset of a training stage, even if the recipe has `data_cards` turned off."""
    known = {asset.key: asset for asset in earlier}
    packs = known[f"packs/{stage}"]
    passed = set(_upstream_keys(packs, known))
    steps = [asset for asset in earlier if asset.key in passed]
    licensed_by = {
        one.key: _licence_asset_key(recipe, one)
        for tokens in packs.records_from
        for one in _per_drop_assets(known[known[tokens].inputs[0]], known)
    }
    settings = cache(lambda: _settings(recipe, stage, steps, licensed_by))
    return JobAsset(
        key=f"cards/{stage}",
        group="cards",
        job="nextscale.jobs.pack.data_cards.run:run",
        area=f"cards/{stage}",
        inputs=tuple(dict.fromkeys([*(one.key for one in reversed(steps)), *licensed_by.values()])),
        settings=lambda _recipe, _: settings(),
        description=f"The data card of stage {stage}: sources, licences, filters and forgotten records.",
        levels_read=packs.levels_read,
        drops=packs.drops,
        checks=(_COMPLETE,),
        # Rewording an asset's description must not make stored cards stale.
        thresholds={"steps": {"__all__": {"description"}}},
    )


def dataset_settings(recipe: Recipe, documents: Sequence[str], assets: Sequence[JobAsset]) -> CardSettings:
    """Build the settings for the data card of an exported dataset.

    Args:
        documents: the keys of the assets whose curated documents are exported.
        assets: all assets of the recipe.
    """
    known = {asset.key: asset for asset in assets}
    passed = {key for one in documents for key in _upstream_keys(known[one], known)}
    return _settings(recipe, "", [asset for asset in assets if asset.key in passed], {})


def _record_inputs(asset: JobAsset, known: Assets) -> list[JobAsset]:
    """Return the input assets that supply an asset's records: its `records_from`, or else its first input."""
    return [known[key] for key in asset.records_from or asset.inputs[:1] if key in known]


def _upstream_keys(asset: JobAsset, known: Assets) -> Iterator[str]:
    """Yield an asset's key, and then the keys of all upstream assets that its records passed through."""
    yield asset.key
    for one in _record_inputs(asset, known):
        yield from _upstream_keys(one, known)


def _per_drop_assets(documents: JobAsset, known: Assets) -> list[JobAsset]:
    """Return the asset `documents` as a list if it is partitioned by drop, or else its inputs that are.

    Only inputs that supply its records count. The returned assets list the dataset's documents for each drop.
    """
    if documents.partitioning == "drop":
        return [documents]
    if documents.corrects:
        return _per_drop_assets(known[documents.corrects], known)
    return [one for one in _record_inputs(documents, known) if one.partitioning == "drop"]


def _licence_asset_key(recipe: Recipe, documents: JobAsset) -> str:
    """Return the key of the asset that knows the licences of a dataset's documents.

    This is the family's licence score if it has one, and otherwise the stage that stores the source's
    metadata.
    """
    for name, score in _scores(recipe, documents.family).items():
        if score._label == "licence":
            return score_key(documents.family, name)
    return SOURCE_SPECS[documents.family].measuring_stage


def _scores(recipe: Recipe, family: str) -> Mapping[str, Score]:
    return recipe._scores_of(family)


def _named_licences(recipe: Recipe, family: str) -> Iterator[str]:
    for score in _scores(recipe, family).values():
        if score._label == "licence":
            options: Any = score._builtin
            yield from (options.default, *options.declared.values(), *(options.allow or ()))


def _settings(
    recipe: Recipe, stage: str, steps: Sequence[JobAsset], licensed_by: dict[str, str]
) -> CardSettings:
    section, keys = recipe.packed_stages.get(stage), {key for one in steps for key in one.inputs}
    sources = {name: one for name, one in recipe.sources.given().items() if f"raw/{name}" in keys}
    return CardSettings(
        stage=stage,
        drops=None if section is None or section.drops is None else list(section.drops),
        portions={
            name: ", ".join(f"`{key}: {text}`" for key, text in _conditions(one).items())
            for name, one in (section.portions if section else {}).items()
        },
        sources=[
            SourcePart(family=family, part=part, kind=one.kind, origin=describe_source(one))
            for family, source in sources.items()
            for part, one in _parts(source).items()
        ],
        steps=[_step(recipe, asset) for asset in steps],
        licensed_by=licensed_by,
        named_licences=sorted({name for family in sources for name in _named_licences(recipe, family)}),
        redaction=_redaction(recipe.curation.redact),
        benchmarks={
            family: sorted(
                name
                for score in _scores(recipe, family).values()
                if score.max is not None and score.max < 1
                for name in recipe._compared_with(score)
            )
            for family in sources
        },
        forgotten=len(recipe.forgotten),
        credits=recipe.card.credits if recipe.card else [],
    )


def _parts(source: Any) -> Mapping[str, Any]:
    return source.parts if isinstance(source, Mix) else {"": source}


def _conditions(portion: Any) -> dict[str, str]:
    """Return the conditions that select the documents of a mixture's portion, as publishable text.

    `sources` holds names of folders and files, so only their number is given.
    """
    told = public_settings(portion, {"sources": True})
    told |= {"sources": f"{len(portion.sources)} named"} if portion.sources else {}
    return told | {name: _limit(one.min, one.max) for name, one in portion.scores.items()}


def _step(recipe: Recipe, asset: JobAsset) -> Step:
    if asset.group == "tokens" or asset.corrects:
        return Step(key=asset.key, description=asset.description, filters=[], settings={})
    settings: Any = asset.settings(recipe, None)
    # The cards of a home from before the text checks must keep their fingerprints.
    unused = {} if recipe.curation.check_texts else {"check_texts": True}
    filters, told = (
        list[Filter](),
        public_settings(settings, {**asset.thresholds, **_SHOWN_ELSEWHERE, **unused}),
    )
    if asset.group == "packing":
        told = {
            key: text for key, text in public_settings(settings.packing).items() if key in _SHOWN_PACKING_KEYS
        }
    for check in (check for check in asset.checks if isinstance(check, ThresholdCheck)):
        limits = defaultdict[tuple[str, str], dict[str, Any]](dict)
        for rule in check.rules:
            limit = told.pop(f"{check.section}.{rule.setting}".lstrip("."), None)
            limits[rule.reason, rule.about][rule.setting[:3]] = limit
        filters += [
            Filter(reason=reason, measure=about, limit=_limit(ends.get("min"), ends.get("max")))
            for (reason, about), ends in limits.items()
        ]
    family = asset.key.partition("/")[0]
    for name, bounds in getattr(settings, "scores", {}).items():
        measure = describe_plugin(_scores(recipe, family)[name])
        filters.append(Filter(reason=name, measure=measure, limit=_limit(bounds.min, bounds.max)))
    for part, one in _parts(settings.source).items() if asset.key.endswith("/fetched") else ():
        own = public_settings(fetch, dict.fromkeys(PACE, True)) if (fetch := fetch_of(one)) else {}
        told |= {f"{part}.{key}".lstrip("."): text for key, text in own.items()}
    return Step(key=asset.key, description=asset.description, filters=filters, settings=told)


def _limit(low: float | str | None, high: float | str | None) -> str:
    ends = ((sign, f"{end:g}" if isinstance(end, float) else end) for sign, end in (("≥", low), ("≤", high)))
    return " and ".join(f"{sign} {end}" for sign, end in ends if end is not None) or "no limit"


def _redaction(redact: Redaction | None) -> str | None:
    if redact is None or redact.spares_outputs or not (redact.email or redact.phone):
        return None
    national = f" (national formats of {', '.join(redact.regions)} included)" if redact.regions else ""
    kinds = ["e-mail addresses"] * bool(redact.email) + [f"phone numbers{national}"] * bool(redact.phone)
    return f"In curated texts, placeholders replace {' and '.join(kinds)}. Text in images is not redacted."


def _check_complete(output: Published) -> Verdict:
    (packs,) = output.inputs[f"packs/{output.settings.stage}"]
    packed, told = read_manifest(packs).counts.kept, output.manifest.counts.kept
    problems = [] if packed == told else [f"the packs have {packed} documents, the card has {told}"]
    return no_problems(problems, f"{told} documents, as in the packs", documents=told)


_COMPLETE = Check("describes_all", "The card counts every packed document once.", _check_complete)
