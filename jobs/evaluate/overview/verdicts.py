"""Decide whether the model's result for a curated record of the synthetic scenes is right.

A result need not equal the record's target. It is right if it does what the record's prompt asks for.
"""

from __future__ import annotations

import re

from nextscale.infra.outputs.document import Document
from nextscale.jobs.sample_data.scenes import checks
from nextscale.jobs.sample_data.scenes.claims import parse_claims
from nextscale.jobs.sample_data.scenes.edit_checks import check_edit
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.text_checks import check_continuation
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.sample_data.scenes.world import place_name
from nextscale.model.inference.outputs import Written

_SCENE_NAME = re.compile(r"\bscene(s|_[a-z]+):-?\d+")
"""The part of a record's name that marks a synthetic source. The checks mean nothing for photographs."""


def judge_result(document: Document, prompt: Written, target: Written, result: Written) -> bool | None:
    """Return whether a result is right, or None if no exact check exists for such a record.

    The check depends on the form of the prompt and the target, so that it suits any family with that form.
    """
    if not _SCENE_NAME.search(str(document.metadata.get("source"))):
        return None
    inputs, answer = checks.list_images(prompt), checks.join_texts(target)
    if not checks.list_images(target):
        if inputs and parse_claims(answer):
            return checks.check_description(inputs[-1], result)
        # The answer to a question must be exact. A continued text may differ, if its claims are true.
        return checks.join_texts(result) == answer if inputs else _judge_continuation(prompt, answer, result)
    if inputs and isinstance(text := prompt[-1], str) and checks.MOVEMENT.fullmatch(text):
        return checks.check_next_frame(inputs[-1], text, result)
    if inputs and (edited := (document.metadata.get("truth") or {}).get("after")):
        after, instruction = checks.list_images(target)[-1], checks.join_texts(prompt)
        return check_edit(inputs[-1], instruction, after, Truth.model_validate(edited), result)
    if answer and not inputs:
        solution = checks.parse_solution(answer)
        return None if solution is None else checks.check_riddle(solution, result)
    truth = _find_truth(document, prompt, target)
    return None if truth is None else checks.check_image(truth, result)


def _judge_continuation(prompt: Written, answer: str, result: Written) -> bool | None:
    start = checks.join_texts(prompt)
    split = checks.split_at_count(f"{start} {answer}")
    return check_continuation(start, split[1], result) if split and split[0] == start else None


def _find_truth(document: Document, prompt: Written, target: Written) -> Truth | None:
    """Return the claims that a generated image must confirm, if the record determines them."""
    if not checks.list_images(prompt):
        return parse_claims(checks.join_texts(prompt))
    found = find_shapes(checks.list_images(target)[-1])
    if "subject" not in document.metadata or len(found.regions) != 1 or found.regions[0].kind is None:
        return None
    (shape,) = found.regions
    place = place_name(shape.x, shape.y)
    if f"at the {place} on a {found.background} background" not in checks.join_texts(prompt):
        return None
    clause = Clause(kind=shape.kind, color=shape.color, size=shape.size, place=place)
    return Truth(tag="subject", include=(clause,), exclude=(Clause(count=2),), background=found.background)
