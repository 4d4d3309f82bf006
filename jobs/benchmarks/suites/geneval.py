"""Define the protocol of GenEval (arXiv 2310.11513; djghosh13/geneval).

Each category's score is its fraction of correct images, and the overall score is the mean of the categories.
A question is the JSON record of a prompt, with its clauses. A detector answers with `{"correct": ...,
"reason": ...}`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from nextscale.jobs.benchmarks.suite import (
    Answers,
    Case,
    Question,
    Suite,
    by_group,
    json_lines,
)

NAMES = {
    "single_object": "Single Obj.",
    "two_object": "Two Obj.",
    "counting": "Count.",
    "colors": "Colors",
    "position": "Pos.",
    "color_attr": "Color Att.",
}


def _read(repository: Path, _dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    for number, row in enumerate(json_lines(repository / "prompts/evaluation_metadata.jsonl")):
        questions = [Question(text=json.dumps(row))]
        yield Case(id=f"{number:05d}", group=row["tag"], prompt=row["prompt"], questions=questions), []


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    return ((case.group, values[0]) for (values,) in pictures if values)


SUITE = Suite(
    read=_read,
    parse=lambda answer: (float(json.loads(answer)["correct"]),),
    tally=_tally,
    columns=by_group(NAMES),
    bounds=(0, 1),
    samples=4,
    prompts=553,
    checksum="32b95fd312c9",
    table=5,
    scorer="official 3cab73c1289965a5, .*",
)
