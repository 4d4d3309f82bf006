"""Let a model solve the test examples of a task."""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.jobs.evaluate.tasks.settings import SOLVED_AT_ONCE
from nextscale.jobs.sample_data.scenes.tasks import Example
from nextscale.model.inference.generator import Generator
from nextscale.model.inference.outputs import Written
from nextscale.model.inference.settings import Sampling

_STORY_IMAGES = 2


def solve_examples(generator: Generator, examples: Sequence[Example], sampling: Sampling) -> list[Written]:
    """Generate one result for each example. An example's position in the list is its random seed.

    Raises:
        UserError: the model has diverged.
    """
    results: list[Written] = []
    size = generator.choose_batch(sampling) or SOLVED_AT_ONCE
    for start in range(0, len(examples), size):
        requests = []
        for seed, example in enumerate(examples[start : start + size], start):
            turns = [example.question] if example.question else []
            context = generator.read(turns, example.mode, example.answer_start)
            requests.append(generator.request(context, seed, example.mode, example.max_text, _STORY_IMAGES))
        results += generator.complete(
            requests, sampling, "", at_once=generator.choose_batch(sampling, requests)
        )
    return results
