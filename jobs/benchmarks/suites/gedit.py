"""Define the protocol of GEdit-Bench (arXiv 2504.17761; stepfun-ai/Step1X-Edit), on all its English edits.

A judge rates semantic consistency (SC) and perceptual quality (PQ), each as the lower of two marks. The
official script assigns random marks if it cannot parse an answer, whereas we leave that image out. Later
versions of the script prepare the judge's images differently, which the protocol `area_512` follows.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from PIL import Image

from nextscale.jobs.benchmarks.suite import (
    GPT_4_1,
    OVERALL,
    Answers,
    Case,
    Means,
    Question,
    Suite,
    Values,
    checked,
    constants,
    dataset_rows,
    json_scores,
    mean_of,
    with_facts,
)


def _rubrics(repository: Path) -> Callable[[str], list[Question]]:
    """Read GEdit's rubrics, and return a function that builds the judge's questions for an instruction."""
    script = constants(repository / "GEdit-Bench/viescore/vie_prompts.py")
    semantics, quality = (
        "\n".join([script["_context_no_delimit"], *(script[f"_prompts_0shot_{name}"] for name in names)])
        for names in (("two_image_edit_rule", "tie_rule_SC"), ("rule_PQ",))
    )
    return lambda prompt: [
        Question(text=semantics.replace("<instruction>", prompt)),
        Question(text=quality, with_inputs=False),
    ]


def _read(repository: Path, dataset: str, raw: bool = False) -> Iterator[tuple[Case, list[bytes]]]:
    rubrics = _rubrics(repository)
    for row in dataset_rows(dataset):
        if row["instruction_language"] == "en":
            task, prompt = row["task_type"], row["instruction"]
            questions = with_facts(rubrics(prompt), protocol="area_512") if raw else rubrics(prompt)
            case = Case(id=f"{task}/{row['key']}", group=task, prompt=prompt, questions=questions)
            yield case, [row["input_image_raw" if raw else "input_image"]["bytes"]]


def _at_512(image: Image.Image) -> Image.Image:
    """Resize an image to the area of 512x512 pixels, keeping its aspect ratio.

    The sides are rounded down, as in the official script.
    """
    ratio = image.width / image.height
    width = math.sqrt(512 * 512 * ratio)
    return image.resize((max(1, int(width)), max(1, int(width / ratio))))


def _parse(answer: str) -> Values:
    """Parse a judge's marks. Like the official script, accept a list within other text, or a single mark."""
    lists = [] if "{" in answer else re.findall(r"\[[^\]]*\]", answer)
    marks = json_scores(lists[0] if len(lists) == 1 else answer)
    return checked(marks, min(2, len(marks)), 0, 10)


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    for semantics, quality in pictures:
        if semantics and quality:
            yield f"{case.group} SC", min(semantics)
            yield f"{case.group} PQ", min(quality)
            yield case.group, math.sqrt(min(semantics) * min(quality))


def _columns(means: Means, groups: Sequence[str]) -> Means:
    suffixes = {"G_SC": " SC", "G_PQ": " PQ", OVERALL: ""}
    return {name: mean_of(means, (group + suffix for group in groups)) for name, suffix in suffixes.items()}


_ORIGINAL = Suite(
    read=_read,
    parse=_parse,
    tally=_tally,
    columns=_columns,
    bounds=(0, 10),
    prompts=606,
    table=10,
    scorer=GPT_4_1,
    shown=lambda pictures: [pictures[0], pictures[1].resize(pictures[0].size)],
    sent_as="jpeg",
)

_AREA_512 = replace(_ORIGINAL, read=partial(_read, raw=True), shown=lambda images: [*map(_at_512, images)])

SUITE = replace(_ORIGINAL, protocols={"area_512": _AREA_512})
