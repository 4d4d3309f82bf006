"""Define the protocol of PRISM-Bench (arXiv 2509.09680; rongyaofang/prism-bench), in English.

A judge rates prompt alignment and aesthetics on seven tracks. The official script pools all answers, so a
track on which the judge fails more often counts less. Our additional "mended" score gives equal weight to all
tracks, and to alignment and aesthetics.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from nextscale.jobs.benchmarks.suite import (
    GPT_4_1,
    OVERALL,
    Answers,
    Case,
    Means,
    Question,
    Suite,
    checked,
    constants,
    json_lines,
    json_scores,
    mean_of,
)

NAMES = {
    "imagination": "Imag.",
    "entity": "Entity",
    "text_rendering": "Text Rend.",
    "style": "Style",
    "affection": "Affect.",
    "composition": "Comp.",
    "long_text": "Long Text",
}
RUBRICS = (
    "affection",
    "composition",
    "entity",
    "imagination",
    "style",
    "text_rendering",
    "long_text",
    "looks",
)
"""The names of the rubrics, in the order in which the official script numbers them. `looks` is aesthetics."""


def _read(repository: Path, _dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    script = constants(repository / "evaluation/eval_gpt41.py")
    rubrics = {name: script[f"messages_{number}"] for number, name in enumerate(RUBRICS, 1)}
    for track in NAMES:
        for number, row in enumerate(json_lines(repository / f"captions/en/{track}.jsonl")):
            questions = [
                Question(
                    text=user["content"][0]["text"].format(text_prompt=row["prompt"]),
                    system=system["content"],
                )
                for system, user in (rubrics[track], rubrics["looks"])
            ]
            yield Case(id=f"{track}/{number}", group=track, prompt=row["prompt"], questions=questions), []


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    for answers in pictures:
        for number, values in enumerate(answers):
            if values:
                yield from (
                    (name, 10 * values[0]) for name in (case.group, f"{case.group} {number}", OVERALL)
                )


def _columns(means: Means, groups: Sequence[str]) -> Means:
    mended = mean_of(means, (f"{group} {number}" for group in groups for number in (0, 1)))
    return {NAMES[one]: means[one] for one in groups} | {
        OVERALL: means[OVERALL],
        f"{OVERALL} (mended)": mended,
    }


SUITE = Suite(
    read=_read,
    parse=lambda answer: checked(json_scores(answer), 1, 0, 10),
    tally=_tally,
    columns=_columns,
    bounds=(0, 100),
    prompts=700,
    table=7,
    scorer=GPT_4_1,
)
