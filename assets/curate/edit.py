"""This module declares the curation stages for image editing data, and their checks.

The image pairs of a source are scored, filtered and judged. They are then mixed with synthetic edits to reach
a target distribution of tasks.
"""

from __future__ import annotations

import json
from collections import Counter
from fractions import Fraction
from typing import Any

from nextscale.assets.checks import (
    ANSWERED,
    DECODABLE,
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Row,
    Verdict,
    no_problems,
    spread,
    thresholds_hold,
)
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.curate.vlm_stages import vlm_asset_fields
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import (
    LANGUAGE_CORRECTION,
    LIST_CORRECTION,
    PREVIEW_CORRECTION,
    TAKEDOWN_CORRECTION,
    add_correction,
    list_verbatim_fixes,
    reader_version_fields,
)
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.vlm.settings import SPEED_ONLY, SourceText, VlmSettings
from nextscale.jobs.curate.edit.changes import COLUMNS, explain_excess_change
from nextscale.jobs.curate.edit.rules import RULES
from nextscale.jobs.curate.edit.settings import (
    TASKS,
    EditAuditSettings,
    EditCuration,
    EditJudgeSettings,
    EditMatchSettings,
    EditMixSettings,
    EditScoreSettings,
    EditSubsetSettings,
    SyntheticSettings,
)
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.ingest.sources.settings import (
    EditTableSource,
    Mix,
    PairsSource,
    Source,
    as_names,
    without_fetch,
)
from nextscale.jobs.recipe import Recipe

_PAIR_CORRECTION = "several inputs of one edit are read, and so are instructions in sidecars and tables"
_ALIGNMENT_CORRECTION = (
    "images are aligned before they are compared, so that gentle edits of the whole image are kept, and "
    "results that are only shifted, cropped or recompressed, or are another image, are rejected"
)
_TASK_CORRECTION = "instructions that ask for other tones, blur or a shift of the whole image get a task"
_GUESS_CORRECTION = "a task that keywords have guessed no longer rejects an edit of the whole image"

DROPPED = "data/dropped.parquet"

_COMPARED_TARS = 8
COMPARED = 64
"""The maximum number of synthetic edits per tar whose two images a check compares. They are evenly spaced."""

_VISIBLE_DIFFERENCE = 8
"""The pixel difference, out of 255 in any channel, above which two images count as visibly different."""


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the curation assets for image edits in order, or an empty list if the recipe has no edits."""
    curation, source = recipe.curation.edit, recipe.sources.edit
    if curation is None:
        return []
    synthetic: list[JobAsset] = []
    if curation.synthetic is not None:
        synthetic = [
            stage(
                "edit/synthetic",
                "curate.edit.synthetic",
                ("t2i/captioned",),
                SyntheticSettings(
                    synthetic=curation.synthetic,
                    target={task: curation.target.get(task, 0.0) for task in TASKS},
                    max_pixels=curation.limits.max_pixels,
                ),
                "Synthetic edits of curated images: scene edits, object cutouts and whole-image edits.",
                (UNIQUE_IDS, CHANGED, TASKS_RECORDED, FORM, DECODABLE, DOCUMENTS),
                records_from=(),
                family="t2i",
                version="2",
            )
        ]
    found = _source_assets(recipe, curation, without_fetch(source)) if source is not None else []
    inputs = tuple(asset.key for asset in (*found[-1:], *synthetic))
    if not inputs:
        return []
    mixed = stage(
        "edit/mixed",
        "curate.edit.mix",
        inputs,
        EditMixSettings(
            target={str(task): weight for task, weight in curation.target.items()}, met=curation.met
        ),
        "The source and synthetic edits of all drops, resampled to the target task distribution.",
        (UNIQUE_IDS, TASK_SHARES, FORM, DECODABLE, DOCUMENTS),
        partitioning="none",
        records_from=inputs,
        tokens="edit",
        version="3",
        corrections={"3": "the same edits are written to several tars, which extraction encodes in parallel"},
    )
    return [*synthetic, *found, mixed]


def _source_assets(recipe: Recipe, curation: EditCuration, source: Source) -> list[JobAsset]:
    """Return the assets that score, filter, judge and audit the image pairs of an edit source."""
    vlm, listed = recipe.vlm, records_asset(recipe, "edit")
    no_model: VlmSettings = SourceText()
    # A VLM judge sees for itself how much has changed, so only the pixel-based judge needs this limit.
    max_changed = curation.max_changed if curation.judge == "measured" else None
    scorers = recipe._scores_of("edit")
    scores = score_assets("edit/scored", scorers, source, curation.limits.max_bytes)
    parts = source.parts.values() if isinstance(source, Mix) else [source]
    read = add_correction(reader_version_fields(source, "3", "4"), source, "5", _PAIR_CORRECTION, PairsSource)
    if any(isinstance(one, EditTableSource) and len(as_names(one.columns.before)) > 1 for one in parts):
        read = add_correction(
            read, source, "6", "rows may use either `control` or `control_0` and `control_1`"
        )
    read = add_correction(read, source, "6", _ALIGNMENT_CORRECTION)
    read = add_correction(read, source, "7", f"{LIST_CORRECTION}, and {PREVIEW_CORRECTION}")
    read = add_correction(read, source, "8", TAKEDOWN_CORRECTION)
    asked = vlm_asset_fields("3", vlm if "vlm" in (curation.judge, curation.tasks) else None)
    asked |= add_correction(asked, source, "5", _TASK_CORRECTION)
    return [
        stage(
            "edit/scored",
            "curate.edit.score",
            (listed,),
            EditScoreSettings(source=source, limits=curation.limits),
            "Every pair, decoded and scored: how much changed, where, and how well the rest is preserved.",
            **add_correction(read, source, "9", "instructions keep their spaces and line breaks"),
        ),
        *scores,
        stage(
            "edit/size_matched",
            "curate.edit.match",
            ("edit/scored", *(one.key for one in scores)),
            EditMatchSettings(filters=curation.filters, scores=bounds_of(scorers)),
            "Deduplicated pairs that have matching sizes, a visible change and an instruction.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters")),
            only_decides=True,
            **add_correction({"version": "3"}, source, "4", LANGUAGE_CORRECTION),
        ),
        stage(
            "edit/judged",
            "curate.edit.judge",
            ("edit/size_matched",),
            EditJudgeSettings(
                source=source,
                judge=vlm if curation.judge == "vlm" else no_model,
                tasks=vlm if curation.tasks == "vlm" else no_model,
            ),
            "Whether each edit follows its instruction, and which task it belongs to.",
            (UNIQUE_IDS, ANSWERED, JUDGED),
            thresholds={"judge": SPEED_ONLY, "tasks": SPEED_ONLY},
            **(asked | add_correction(asked, source, "6", _GUESS_CORRECTION)),
        ),
        JobAsset(
            key="edit/subsets",
            group="curation_edit",
            job="nextscale.jobs.curate.edit.subsets:run",
            area="curated/edit/subsets",
            inputs=("edit/judged",),
            settings=lambda _recipe, _: EditSubsetSettings(
                min_score=curation.min_score,
                max_changed=max_changed,
                max_bad=curation.max_bad,
                min_judged=curation.min_judged,
            ),
            description="The share of bad edits in each subset, across all drops, and the rejected subsets.",
            family="edit",
            checks=(SUBSETS,),
            version="2",
        ),
        stage(
            "edit/audited",
            "curate.edit.audit",
            ("edit/judged", "edit/subsets", "edit/scored"),
            EditAuditSettings(source=source, min_score=curation.min_score, max_changed=max_changed),
            "The curated documents: edits that follow their instruction, from subsets that passed the audit.",
            (UNIQUE_IDS, NO_BAD, FORM, DECODABLE, DOCUMENTS),
            latest_fixes=list_verbatim_fixes(source, recipe.curation.check_texts),
        ),
    ]


def _check_judged(output: Published) -> Verdict:
    rows = output.kept().to_pylist()
    problems = [f"{row['source']} has no verdict" for row in rows if not _has_verdict(row)]
    problems += [f"{row['source']} has task {row['task']!r}" for row in rows if not _is_task(row["task"])]
    return no_problems(problems, f"{len(rows)} edits have a verdict and a task", judged=len(rows))


def _has_verdict(row: Row) -> bool:
    complete = isinstance(row["follows"], bool) and isinstance(row["score"], int) and bool(row["verdict"])
    return complete and 0 <= row["score"] <= 10


def _is_task(task: str | None) -> bool:
    return task in TASKS or task == "other"


def _subsets(output: Published) -> Verdict:
    """Check that exactly the subsets with too many bad edits were rejected.

    The bad edits are counted again from the judge's verdicts in all drops.
    """
    settings = output.settings
    dropped = set(output.table(DROPPED)["subset"].to_pylist())
    judged: Counter[str] = Counter()
    bad: Counter[str] = Counter()
    columns = ["subset", "status", "task", "judge", "follows", "score", *COLUMNS]
    for folder in output.inputs["edit/judged"]:
        rows = read_table(storage.join(folder, CATALOGUE), columns).to_pylist()
        kept = [row for row in rows if row["status"] == "kept"]
        earlier = read_table(storage.join(folder, "data/earlier.parquet"), ["subset", "reason"]).to_pylist()
        unchanged = [row["subset"] for row in earlier if row["reason"] == "unchanged"]
        judged.update([*(row["subset"] for row in kept), *unchanged])
        bad.update([*(row["subset"] for row in kept if _is_bad(row, settings)), *unchanged])
    problems = []
    for subset, number in judged.items():
        share = bad[subset] / number
        must_go = number >= settings.min_judged and share > settings.max_bad
        if must_go != (subset in dropped):
            fate = "kept" if must_go else "rejected"
            problems.append(f"subset {subset!r} with {share:.1%} bad edits is {fate}")
    worst = max((bad[s] / n for s, n in judged.items() if s not in dropped), default=0.0)
    fine = f"{len(dropped)} of {len(judged)} subsets rejected; the worst other one has {worst:.1%} bad edits"
    return no_problems(problems, fine, subsets=len(judged), dropped=len(dropped))


def _is_bad(row: Row, settings: Any) -> bool:
    """Return whether a catalogue row describes a bad edit.

    An edit is bad if it does not follow its instruction, or if its score is too low. With the pixel-based
    judge, it is also bad if it changes more than its task allows.
    """
    is_limited = settings.max_changed is not None and row["judge"] == "measured"
    is_excessive = is_limited and explain_excess_change(row, settings.max_changed) is not None
    return not row["follows"] or row["score"] < settings.min_score or is_excessive


def _no_bad(output: Published) -> Verdict:
    (folder,) = output.inputs["edit/subsets"]
    dropped = set(read_table(storage.join(folder, DROPPED))["subset"].to_pylist())
    rows = output.kept().to_pylist()
    problems = [
        f"{r['source']} is from rejected subset {r['subset']!r}" for r in rows if r["subset"] in dropped
    ]
    problems += [
        f"{r['source']} was kept with score {r['score']} and {r['changed']:.0%} of its pixels changed"
        for r in rows
        if _is_bad(r, output.settings)
    ]
    return no_problems(problems, f"{len(rows)} edits follow their instruction", kept=len(rows))


def _form(output: Published) -> Verdict:
    """Check that each edit document has input images, an instruction and a result image.

    Only the result image may count towards the training loss.
    """
    problems: list[str] = []
    number = 0
    for path, _, document in output.documents():
        number += 1
        if problem := _form_problem(document):
            problems.append(f"{path}: {document['sample_id']:016x} {problem}")
    return no_problems(problems, f"{number} documents: images, instruction, result", documents=number)


def _form_problem(document: Row) -> str | None:
    if len(document["segments"]) < 2:
        return f"has {len(document['segments'])} segments"
    *before, text, after = document["segments"]
    kinds = [segment["kind"] for segment in before]
    if document["family"] != "edit" or not before or set(kinds) != {"image"}:
        return f"has family {document['family']} and starts with {kinds}"
    if text["kind"] != "text" or not text["text"].strip() or after["kind"] != "image":
        return "has no instruction before its last image"
    if any(segment["loss"] for segment in (*before, text)) or not after["loss"]:
        return "must have a loss on its last image only"
    if not _is_task(document["metadata"].get("task")):
        return f"has task {document['metadata'].get('task')!r}"
    return None


def _task_shares(output: Published) -> Verdict:
    """Check that each edit task keeps its quota, or all its edits if it has fewer.

    The quotas are computed again from the catalogue and the recipe's target distribution.
    """
    table = output.table(CATALOGUE, ["task", "reason"])
    counts = Counter(zip(table["task"].to_pylist(), table["reason"].to_pylist(), strict=True))
    stay = {task: counts[task, None] for task in sorted({task for task, _ in counts})}
    # An edit that is not a duplicate can only be rejected for exceeding its task's quota.
    available = {task: number + counts[task, "over_quota"] for task, number in stay.items()}
    target, met = output.settings.target, Fraction(str(output.settings.met))
    weights = {task: Fraction(str(target.get(task, 0))) for task in stay if available[task]}
    factor = _largest_factor(available, weights, met)
    quotas = {task: int(factor * weight) for task, weight in weights.items()}
    problems = [
        f"{task} keeps {stay[task]} of {available[task]} edits, its quota is {quota}"
        for task, quota in quotas.items()
        if stay[task] != min(available[task], quota)
    ]
    edits = sum(stay.values())
    return no_problems(problems, f"{edits} edits of {len(stay)} tasks, with the target's shares", edits=edits)


def _largest_factor(available: dict[str, int], weights: dict[str, Fraction], met: Fraction) -> Fraction:
    """Return the factor that converts the tasks' weights into quotas of edits.

    It is the largest factor at which the tasks that can fill their quotas make up at least the fraction `met`
    of the total weight.
    """
    ends = {task: available[task] / weight for task, weight in weights.items() if weight}

    def enough(factor: Fraction) -> Fraction:
        return sum((weights[task] for task, end in ends.items() if end >= factor), Fraction(0))

    least = met * enough(Fraction(0))
    return max((end for end in ends.values() if enough(end) >= least), default=Fraction(0))


def _check_changed(output: Published) -> Verdict:
    least = output.settings.synthetic.min_changed
    rows = output.kept().to_pylist()
    problems = [
        f"{row['source']} was kept with {row['changed']:.2%} changed"
        for row in rows
        if row["changed"] < least
    ]
    compared = 0
    for path in spread(output.manifest.paths(".tar"), _COMPARED_TARS):
        tar = CuratedTar(output.folder, path)
        members = {one.name: one for one in tar.members}
        for document in spread([one for one in tar.members if one.is_document], COMPARED):
            segments = json.loads(tar.read(document))["segments"]
            before, after = (tar.read(members[s["member"]]) for s in segments if s["kind"] == "image")
            compared += 1
            if problem := _difference_problem(before, after):
                problems.append(f"{path}: {document.name} {problem}")
    fine = f"{len(rows)} edits change at least {least:.2%} of their pixels; {compared} were compared"
    return no_problems(problems, fine, kept=len(rows), compared=compared)


def _difference_problem(before: bytes, after: bytes) -> str | None:
    """Return why two encoded images are not a valid edit, or None if they are.

    The images must decode, have the same size and differ visibly.
    """
    from PIL import ImageChops

    from nextscale.jobs.common.media.images import DecodeError, decode

    try:
        pictures = [decode(before), decode(after)]
    except DecodeError as error:
        return f"does not decode: {error.reason}"
    if pictures[0].size != pictures[1].size:
        return f"has images of different sizes, {pictures[0].size} and {pictures[1].size}"
    largest = max(ImageChops.difference(*pictures).tobytes())
    return None if largest > _VISIBLE_DIFFERENCE else "has two identical images"


def _tasks(output: Published) -> Verdict:
    recorded: dict[str, dict[str, Any]] = output.manifest.metadata["tasks"]
    planned = Counter(output.catalogue()["task"].to_pylist())
    stayed = Counter(output.kept()["task"].to_pylist())
    problems = []
    for task in sorted(planned.keys() | recorded.keys()):
        figures = recorded.get(task, {})
        if (figures.get("planned"), figures.get("kept")) != (planned[task], stayed[task]):
            problems.append(f"{task}: {planned[task]} planned and {stayed[task]} kept, recorded as {figures}")
        if not output.settings.target.get(task):
            problems.append(f"{task} has edits, but no weight in curation.edit.target")
    fine = f"{sum(stayed.values())} edits of {len(recorded)} tasks"
    return no_problems(problems, fine, tasks=len(recorded))


JUDGED = Check("all_judged", "Every kept edit has a verdict, a score and a task.", _check_judged)
SUBSETS = Check("bad_subsets_go", "Subsets with too many bad edits are rejected, and no others.", _subsets)
NO_BAD = Check("no_bad_edits", "No bad edit was kept, and none from a rejected subset.", _no_bad)
FORM = Check("document_form", "Each document has input images, an instruction, then the target image.", _form)
TASK_SHARES = Check(
    "task_shares", "Each task keeps its quota, or all of its edits if it has fewer.", _task_shares
)
CHANGED = Check(
    "pictures_change",
    "The images before and after have the same size and differ in enough pixels.",
    _check_changed,
)
TASKS_RECORDED = Check("tasks_recorded", "Each task's planned and kept edits are recorded correctly.", _tasks)
