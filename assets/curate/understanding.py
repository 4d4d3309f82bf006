"""This module declares the curation stages for image understanding (captioning and question answering).

The documents are either written for curated text-to-image data, or read from a source of dialogues.
"""

from __future__ import annotations

import math
from collections import Counter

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
    DIALOGUE_CORRECTION,
    MASK_CORRECTION,
    PREVIEW_CORRECTION,
    TAKEDOWN_CORRECTION,
    VERBATIM_CORRECTION,
    add_correction,
    list_redaction_fixes,
    list_verbatim_fixes,
    reader_version_fields,
)
from nextscale.assets.job_asset import JobAsset, WrongResult, stage
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.understanding.rules import RULES
from nextscale.jobs.curate.understanding.settings import (
    CheckDialoguesSettings,
    DialoguesSettings,
    ReadTextSettings,
    WriteSettings,
)
from nextscale.jobs.ingest.sources.settings import LlavaOneVisionSource, TableSource, without_fetch
from nextscale.jobs.recipe import Recipe

_TABLE_CORRECTION = WrongResult(
    "dialogues with a sound or a bad answer are rejected, and parts with a `value` are read"
)
_SYSTEM_CORRECTION = "a system prompt gets the system turn of the chat template"
_LLAVA_CORRECTION = WrongResult(
    "a dialogue is not kept without its image if that is in `images`, or is only a path in Parquet"
)

_MIN_P_VALUE = 1e-9
"""The p-value below which a task's number of randomly assigned images fails the check of task fractions."""


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the assets that write questions and answers for curated images, and that curate dialogues."""
    curation, source = recipe.curation.understanding, recipe.sources.understanding
    if curation is None:
        return []
    stages: list[JobAsset] = []
    if curation.text_rich:
        stages.append(
            stage(
                "understanding/read",
                "curate.understanding.read",
                ("t2i/captioned",),
                ReadTextSettings(),
                "The text in every curated image, read by OCR.",
                (UNIQUE_IDS,),
                family="t2i",
                version="2",
            )
        )
    stages.append(
        stage(
            "understanding/written",
            "curate.understanding.write",
            ("t2i/captioned", *(asset.key for asset in stages)),
            WriteSettings(
                rewritten=curation.rewritten,
                knowledge=curation.knowledge,
                inverted=curation.inverted,
                text_rich=curation.text_rich,
                vlm=recipe.vlm,
            ),
            "Captioning and question answering (VQA) documents from curated images, as WebDataset tars.",
            (UNIQUE_IDS, ANSWERED, TASKS, DECODABLE, DOCUMENTS),
            family="t2i",
            thresholds={"vlm": SPEED_ONLY},
            tokens="understanding",
            **vlm_asset_fields("5", recipe.vlm),
        )
    )
    if recipe.sources.t2i is None:
        stages = []
    if source is None:
        return stages
    source, limits = without_fetch(source), curation.dialogues
    scorers = recipe._scores_of("understanding")
    scores = score_assets("understanding/checked", scorers, source, limits.max_bytes)
    read = reader_version_fields(source, "4", "5")
    read = add_correction(read, source, "6", _LLAVA_CORRECTION, LlavaOneVisionSource)
    read = add_correction(read, source, "7", _TABLE_CORRECTION, TableSource)
    read = add_correction(read, source, "8", PREVIEW_CORRECTION)
    read = add_correction(read, source, "9", TAKEDOWN_CORRECTION)
    read = add_correction(read, source, "10", f"{DIALOGUE_CORRECTION}; {VERBATIM_CORRECTION}")
    return [
        *stages,
        stage(
            "understanding/checked",
            "curate.understanding.check",
            (records_asset(recipe, "understanding"),),
            CheckDialoguesSettings(source=source, max_bytes=limits.max_bytes, max_pixels=limits.max_pixels),
            "Every dialogue of the source, decoded and scored.",
            **add_correction(read, source, "11", WrongResult(MASK_CORRECTION)),
        ),
        *scores,
        stage(
            "understanding/dialogues",
            "curate.understanding.dialogues",
            ("understanding/checked", *(one.key for one in scores)),
            DialoguesSettings(source=source, dialogues=limits, scores=bounds_of(scorers)),
            "Dialogues that pass every threshold, as WebDataset tars.",
            (UNIQUE_IDS, thresholds_hold(RULES, "dialogues"), DECODABLE, DOCUMENTS),
            tokens="dialogues",
            version="2",
            # Even without the checks of texts, the questions and the answers were trimmed.
            latest_fixes=tuple(
                f"{one}; {_SYSTEM_CORRECTION}" for one in list_verbatim_fixes(source, checks_texts=True)
            )
            + list_redaction_fixes(source, recipe.curation.redact),
        ),
    ]


def _tasks(output: Published) -> Verdict:
    """Check that each task got a plausible number of images, given its configured fraction.

    Images without text in them are assigned to the tasks at random, so this is a binomial test.
    """
    table = output.catalogue()
    tasks = Counter(table["task"].to_pylist())
    drawn = len(table) - tasks["text_rich"]
    problems = []
    for name in ("rewritten", "knowledge", "inverted"):
        share = getattr(output.settings, name)
        if _binomial_tail(tasks[name], drawn, share) < _MIN_P_VALUE:
            problems.append(f"{name} has {tasks[name]} of {drawn} images, its share is {share:.1%}")
    shares = {str(name): number for name, number in tasks.items() if name}
    return no_problems(problems, f"{len(shares)} tasks have their shares", **shares)


def _binomial_tail(number: int, drawn: int, share: float) -> float:
    """Return the binomial probability of `number` successes in `drawn` trials, or a more extreme count.

    `share` is the probability of success. Only the tail on the side of `number` is summed.
    """
    if share in (0, 1):
        return float(number == drawn * share)
    counts = range(number + 1) if number < drawn * share else range(number, drawn + 1)
    ways = math.lgamma(drawn + 1)
    return sum(
        math.exp(
            ways
            - math.lgamma(count + 1)
            - math.lgamma(drawn - count + 1)
            + count * math.log(share)
            + (drawn - count) * math.log1p(-share)
        )
        for count in counts
    )


TASKS = Check("task_shares", "Every task has its share of the images.", _tasks)
