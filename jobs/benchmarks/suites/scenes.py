"""Define a GenEval-style benchmark on synthetic scenes, which the rule-based verifier scores.

It needs no downloaded files.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from nextscale.jobs.benchmarks.suite import (
    Case,
    Question,
)
from nextscale.jobs.benchmarks.suites import geneval
from nextscale.jobs.sample_data.scenes.prompts import random_prompts

PROMPTS = 600


def _read(_repository: Path, _dataset: str) -> Iterator[tuple[Case, list[bytes]]]:
    for number, prompt in enumerate(random_prompts(0, PROMPTS, list(geneval.NAMES))):
        questions = [Question(text=prompt.truth.to_json())]
        yield Case(id=f"{number:05d}", group=prompt.truth.tag, prompt=prompt.text, questions=questions), []


SUITE = replace(geneval.SUITE, read=_read, prompts=None, checksum=None, table=None)
