"""Define the protocol of ImgEdit's basic suite (arXiv 2505.20275; PKU-YuanGroup/ImgEdit).

A judge gives each edit three marks. As in the official script, the means of each edit and of each category
are rounded to two decimals. That script averages any integers that it finds in an answer, whereas we count an
answer only if it has three marks from 1 to 5.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import fmean

from nextscale.infra.files import storage
from nextscale.jobs.benchmarks.suite import (
    GPT_4_1,
    Answers,
    Case,
    Means,
    Question,
    Suite,
    Values,
    by_group,
    checked,
)

MAX_BYTES = 100_000_000


def _read(repository: Path, dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    rubrics, edits = (
        json.loads((repository / f"Benchmark/Basic/{name}.json").read_bytes())
        for name in ("prompts", "basic_edit")
    )
    for name, row in edits.items():
        questions = [Question(text=rubrics[row["edit_type"]].replace("<edit_prompt>", row["prompt"]))]
        case = Case(id=name, group=row["edit_type"], prompt=row["prompt"], questions=questions)
        yield case, [storage.read_bytes(storage.join(dataset, row["id"]), MAX_BYTES)]


def _parse(answer: str) -> Values:
    return checked(
        re.findall(
            r"(?i)^(?!\W*(?:average|mean|total))[^:\n]+:[ *]*(-?\d+(?:\.\d+)?)(?:/5)?[ *.\r]*$",
            answer,
            re.MULTILINE,
        ),
        3,
        1,
        5,
    )


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    return ((case.group, round(fmean(values), 2)) for (values,) in pictures if values)


def _columns(means: Means, groups: Sequence[str]) -> Means:
    names = {group: group.capitalize() for group in groups} | {"compose": "Hybrid"}
    return by_group(names)({group: means[group].round(2) for group in groups}, groups)


SUITE = Suite(
    read=_read,
    parse=_parse,
    tally=_tally,
    columns=_columns,
    bounds=(1, 5),
    prompts=737,
    checksum="09b40bf8f9a3",
    table=8,
    scorer=GPT_4_1,
)
