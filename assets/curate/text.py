"""This module declares the curation stages that score, filter and mix text-only data."""

from __future__ import annotations

from fractions import Fraction

from nextscale.assets.checks import (
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    no_problems,
    thresholds_hold,
)
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import (
    DIALOGUE_CORRECTION,
    LANGUAGE_CORRECTION,
    MASK_CORRECTION,
    SIGNATURE_CHANGE,
    add_correction,
    is_synthetic,
    list_redaction_fixes,
    reader_version_fields,
)
from nextscale.assets.job_asset import JobAsset, WrongResult, stage
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.text.rules import RULES
from nextscale.jobs.curate.text.settings import TextFilterSettings, TextMixSettings, TextScoreSettings
from nextscale.jobs.ingest.sources.settings import MessagesSource
from nextscale.jobs.recipe import Recipe

_CHAT_CORRECTION = WrongResult(
    "dialogues that have images, videos or sounds, or are labelled as bad, are rejected"
)
_RENDERED_CORRECTION = (
    "rendered chats are read as dialogues, a shared instruction makes no duplicate, and a dialogue that ends "
    "with a question is rejected instead of shortened"
)


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the text curation assets in order, or an empty list if the recipe has no text source."""
    source, curation = recipe.sources.text, recipe.curation.text
    if source is None:
        return []
    scorers = recipe._scores_of("text")
    scores = score_assets("text/scored", scorers, source, curation.max_bytes)
    read = add_correction(
        reader_version_fields(source, "3", "4"), source, "5", _CHAT_CORRECTION, MessagesSource
    )
    read = add_correction(read, source, "6", f"{DIALOGUE_CORRECTION}; {_RENDERED_CORRECTION}")
    read = {"version": "7", "corrections": read.get("corrections", {}) | {"7": SIGNATURE_CHANGE}}
    if not is_synthetic(source):
        read = add_correction(read, source, "8", WrongResult(f"{LANGUAGE_CORRECTION}; {MASK_CORRECTION}"))
    tested = () if is_synthetic(source) else ("copies of test texts are rejected",)
    return [
        stage(
            "text/scored",
            "curate.text.score",
            (records_asset(recipe, "text"),),
            TextScoreSettings(source=source, max_bytes=curation.max_bytes),
            "Every text, with statistics on length, words and repetition, and a MinHash signature.",
            **read,
        ),
        *scores,
        stage(
            "text/filtered",
            "curate.text.filter",
            ("text/scored", *(one.key for one in scores)),
            TextFilterSettings(
                filters=curation.filters, duplicates=curation.duplicates, scores=bounds_of(scorers)
            ),
            "Texts that pass every threshold and are not duplicates.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters")),
            version="5",
            corrections={"5": "`duplicate_of` always names a kept text"},
            only_decides=True,
        ),
        stage(
            "text/mixed",
            "curate.text.mix",
            ("text/filtered",),
            TextMixSettings(source=source, max_bytes=curation.max_bytes, weights=curation.weights),
            "The curated texts: the subsets mixed by weight, as WebDataset tars.",
            (UNIQUE_IDS, MIXTURE, DOCUMENTS),
            partitioning="none",
            tokens="text",
            has_images=False,
            version="3",
            latest_fixes=(*tested, *list_redaction_fixes(source, recipe.curation.redact)),
        ),
    ]


def _mixture(output: Published) -> Verdict:
    """Check that each text subset fills its quota of characters without exceeding it.

    The quotas are computed again from the catalogue and the recipe's weights. A quota counts as filled if the
    longest rejected text would not fit into it.
    """
    lengths: dict[str, dict[str, list[int]]] = {}
    catalogue = output.catalogue()
    # The catalogue of an empty source has only the columns that all stages share.
    rows = (
        catalogue.select(["subset", "status", "reason", "characters"]).to_pylist() if len(catalogue) else []
    )
    for row in rows:
        if row["status"] == "kept" or row["reason"] == "over_quota":
            own = lengths.setdefault(row["subset"].split("/")[0], {"kept": [], "rejected": []})
            own[row["status"]].append(row["characters"])
    quotas = _quotas({part: sum(map(sum, found.values())) for part, found in lengths.items()}, output)
    problems = []
    for part, found in lengths.items():
        taken, left, quota = sum(found["kept"]), found["rejected"], quotas[part]
        fits = bool(left) and taken + max(left) <= quota
        if taken > quota or fits or (quota and not taken):
            problems.append(f"{part or 'texts'} has {taken} characters, its quota is {quota}")
    characters = sum(sum(found["kept"]) for found in lengths.values())
    return no_problems(problems, f"{len(lengths)} subsets meet their quotas", characters=characters)


def _quotas(available: dict[str, int], output: Published) -> dict[str, int]:
    """Return each text subset's quota of characters.

    The quotas are proportional to the weights, and as large as the scarcest subset allows. Without weights,
    each subset keeps all its characters.
    """
    if not output.settings.weights:
        return available
    weights = {part: Fraction(str(output.settings.weights.get(part, 0))) for part in available}
    size = min((number / weights[part] for part, number in available.items() if weights[part]), default=0)
    return {part: int(size * weight) for part, weight in weights.items()}


MIXTURE = Check("mixture", "Every subset has its quota of characters, to within one text.", _mixture)
