"""Define the protocol of WISE (arXiv 2503.07265; PKU-YuanGroup/WISE), a benchmark of world knowledge.

The paper uses the version that the repository now calls `WISE_legacy`.
"""

from __future__ import annotations

import ast
import json
import re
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
    Values,
    checked,
    mean_of,
)

LAST_IDS = {"Cultural": 400, "Time": 567, "Space": 700, "Bio.": 800, "Phys.": 900, "Chem.": 1000}
WEIGHTS = dict(zip(LAST_IDS, (0.4, 0.167, 0.133, 0.1, 0.1, 0.1), strict=True))
ASPECTS = {"Consistency": 0.7, "Realism": 0.2, "Aesthetic Quality": 0.1}


def _read(repository: Path, _dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    folder = repository / "WISE_legacy" if (repository / "WISE_legacy").is_dir() else repository
    system, rubric = _texts(folder / "gpt_eval.py")
    for name in ("cultural_common_sense", "spatio-temporal_reasoning", "natural_science"):
        for row in json.loads((folder / f"data/{name}.json").read_bytes()):
            group, *_ = (group for group, last in LAST_IDS.items() if row["prompt_id"] <= last)
            questions = [Question(text=_fill_template(rubric, row), system=_fill_template(system, row))]
            yield Case(id=str(row["prompt_id"]), group=group, prompt=row["Prompt"], questions=questions), []


def _texts(script: Path) -> Iterator[ast.expr]:
    """Yield the syntax nodes of the message texts that WISE's official script sends to its judge."""
    for node in ast.walk(ast.parse(script.read_bytes())):
        match node:
            case ast.Dict(keys=[_, ast.Constant("text")], values=[_, text]):
                yield text


def _fill_template(text: ast.expr, row: Mapping[str, str]) -> str:
    """Evaluate a string or f-string node of the official script, taking its fields from `row`."""
    match text:
        case ast.JoinedStr(parts):
            return "".join(_fill_template(part, row) for part in parts)
        case ast.FormattedValue(ast.Subscript(slice=key)):
            return row[ast.literal_eval(key)]
    return str(ast.literal_eval(text))


def _parse(answer: str) -> Values:
    found = (re.findall(rf"{name}[*\s:：]*(-?\d+(?:\.\d+)?)", answer, re.IGNORECASE)[-1:] for name in ASPECTS)
    return checked([one for last in found for one in last] or answer.split(), 3, 0, 2)


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    for (values,) in pictures:
        if values:
            yield case.group, fmean(values, list(ASPECTS.values())) / 2


def _columns(means: Means, _groups: Sequence[str]) -> Means:
    weighted = {name: len(WEIGHTS) * weight * means[name] for name, weight in WEIGHTS.items()}
    return {name: means[name] for name in WEIGHTS} | {OVERALL: mean_of(weighted, WEIGHTS)}


SUITE = Suite(
    read=_read,
    parse=_parse,
    tally=_tally,
    columns=_columns,
    bounds=(0, 1),
    prompts=1000,
    checksum="d435b7dc0707",
    table=6,
    scorer="gpt-4o-2024-05-13",
)
