"""Define the protocol of OmniContext (arXiv 2506.18871; VectorSpaceLab/OmniGen2).

A judge rates prompt following (PF) and subject consistency (SC). The official script assigns a random score
if it cannot parse an answer, whereas we leave that image out. As in that script, scene tasks have their own
rubric only for SC. The paper reports only the two tasks with a single subject.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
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
    checked,
    constants,
    dataset_rows,
    json_scores,
    mean_of,
)

SINGLE = {"Character": ["single_character"], "Object": ["single_object"]}
MAX_PIXELS = 1024 * 1024


def _rubrics(repository: Path) -> Callable[[str, str], list[Question]]:
    """Read OmniContext's rubrics, and return a function that builds the questions for a prompt and task."""
    script = constants(repository / "omnicontext/prompt_generator.py")

    def questions(prompt: str, task: str) -> list[Question]:
        names = ("PF_Single_and_Multiple", "SC_Scene" if "scene" in task else "SC_Single_and_Multiple")
        rubrics = (
            script["_context_no_delimit"] + script[f"_prompts_0shot_in_context_generation_rule_{name}"]
            for name in names
        )
        return [Question(text=rubric.replace("<instruction>", prompt)) for rubric in rubrics]

    return questions


def _read(repository: Path, dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    rubrics = _rubrics(repository)
    for row in dataset_rows(dataset):
        if row["instruction_language"] == "en":
            task, prompt = row["task_type"], row["instruction"]
            case = Case(id=f"{task}/{row['key']}", group=task, prompt=prompt, questions=rubrics(prompt, task))
            yield case, [picture["bytes"] for picture in row["input_images"]]


def _resize_inputs(pictures: list[Image.Image]) -> list[Image.Image]:
    def fitted(picture: Image.Image) -> Image.Image:
        share = min(1, math.sqrt(MAX_PIXELS / (picture.width * picture.height)))
        width, height = (max(16, int(side * share) // 16 * 16) for side in picture.size)
        return picture.resize((width, height))

    return [*map(fitted, pictures[:-1]), pictures[-1]]


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    for follows, consistent in pictures:
        if follows and consistent:
            yield f"{case.group} PF", follows[0]
            yield f"{case.group} SC", consistent[0]
            yield case.group, math.sqrt(follows[0] * consistent[0])


def _columns(means: Means, groups: Sequence[str]) -> Means:
    parts = SINGLE | {"Average": [*SINGLE["Character"], *SINGLE["Object"]], "": list(groups)}
    return {
        f"{part} {name}".strip(): mean_of(means, (task + suffix for task in tasks))
        for part, tasks in parts.items()
        for name, suffix in (("PF", " PF"), ("SC", " SC"), (OVERALL, ""))
    }


SUITE = Suite(
    read=_read,
    parse=lambda answer: checked(json_scores(answer), 1, 0, 10),
    tally=_tally,
    columns=_columns,
    bounds=(0, 10),
    prompts=400,
    table=9,
    scorer=GPT_4_1,
    shown=_resize_inputs,
    sent_as="jpeg",
    keeps_shape=False,
)
