"""Define the protocol of DPG-Bench (arXiv 2403.05135; TencentQQGYLab/ELLA).

The benchmark asks yes/no questions about the images of dense prompts, and some questions depend on others.
The official script has four defects, which our official columns reproduce and our "mended" columns correct:

- It skips the first question of the file.
- It drops a prompt that has a dependency on a question that does not exist.
- It propagates a "no" to indirectly dependent questions only if the questions are in order.
- Its category scores count only the last image of each prompt.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean

from nextscale.jobs.benchmarks.suite import (
    OVERALL,
    Answers,
    Case,
    Means,
    Question,
    Suite,
    UnusableError,
    Values,
    mean_of,
)
from nextscale.jobs.ingest.sources.text_files.delimited import open_table

BRIEFLY = "Answer with yes or no."
"""The system prompt for a VLM judge that replaces the official VQA model."""

MENDED = " (mended)"
CATEGORIES = ("Global", "Entity", "Attribute", "Relation", "Other")


def _read(repository: Path, _dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    questions: dict[str, list[Question]] = defaultdict(list)
    prompts = {}
    table = open_table(str(repository / "dpg_bench/dpg_bench.csv"), ("item_id", "text"))
    for found in table.rows():
        if found.problem:
            raise ValueError(f"line {found.line}: {found.problem}")
        row = found.cells
        facts = {
            "id": int(row["proposition_id"]),
            "parents": [int(parent) for parent in row["dependency"].split(",") if int(parent)],
            "category": re.split("[-(]", row["tuple"])[0].strip().capitalize(),
            "skipped": not questions,
        }
        questions[row["item_id"]].append(
            Question(text=row["question_natural_language"], system=BRIEFLY, facts=facts)
        )
        prompts[row["item_id"]] = row["text"]
    for name, prompt in prompts.items():
        yield Case(id=name, group="prompts", prompt=prompt, questions=questions[name]), []


def _parse(answer: str) -> Values:
    if not (word := re.match(r"\W*(yes|no)\b", answer.lower())):
        raise UnusableError("unreadable")
    return (100.0 * (word[1] == "yes"),)


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    whole = [[values[0] for values in answers if values] for answers in pictures if all(answers)]
    facts = [question.facts for question in case.questions]
    if not whole:
        return
    said = [{one["id"]: score for one, score in zip(facts, scores, strict=True)} for scores in whole]
    parents = {one["id"]: one["parents"] for one in facts}
    yield case.group, fmean(_mended_score(scores, parents) for scores in said)
    yield from ((one["category"] + MENDED, scores[one["id"]]) for scores in said for one in facts)
    asked = {one["id"]: one["category"] for one in facts if not one["skipped"]}
    try:
        published = [_official_score({id_: scores[id_] for id_ in asked}, parents) for scores in said]
    except KeyError, ValueError:
        return
    yield OVERALL, fmean(published)
    yield from ((category, said[-1][id_]) for id_, category in asked.items())


def _official_score(scores: dict[int, float], parents: Mapping[int, Sequence[int]]) -> float:
    """Return an image's mean score over its yes/no questions, as DPG-Bench's official script computes it.

    A question counts as 0 if a question that it depends on has failed. Failures are propagated in a single
    pass, which modifies `scores`.
    """
    for id_ in scores:
        scores[id_] *= all(scores[parent] for parent in parents[id_])
    return fmean(scores.values())


def _mended_score(scores: Mapping[int, float], parents: Mapping[int, Sequence[int]]) -> float:
    """Return the percentage of an image's yes/no questions that pass, with corrected dependency handling.

    A question fails if any question that it depends on, directly or indirectly, has failed.
    """
    failed = {id_ for id_, score in scores.items() if not score}
    while children := {id_ for id_ in scores if failed.intersection(parents[id_])} - failed:
        failed |= children
    return 100 * (1 - len(failed) / len(scores))


def _columns(means: Means, groups: Sequence[str]) -> Means:
    names = [*CATEGORIES, OVERALL, *(category + MENDED for category in CATEGORIES)]
    return {name: means[name] for name in names} | {OVERALL + MENDED: mean_of(means, groups)}


SUITE = Suite(
    read=_read,
    parse=_parse,
    tally=_tally,
    columns=_columns,
    bounds=(0, 100),
    samples=4,
    prompts=1065,
    table=4,
    scorer="official 278339c1b797da78, .*",
)
