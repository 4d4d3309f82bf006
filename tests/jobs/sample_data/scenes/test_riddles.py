"""Riddles name neither shapes nor colours, and their reasoning ends in what the scene has."""

from __future__ import annotations

import re
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nextscale.jobs.sample_data.scenes.riddles import MARKS, THINGS, riddle
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.world import COLORS, KINDS, sample_scene

NUMBERS = {"a": 1, "an": 1, "two": 2, "three": 3, "four": 4}
COUNTED = re.compile(rf"\b({'|'.join(NUMBERS)}) ({'|'.join(COLORS)}) ({'|'.join(KINDS)})(?:e?s)?\b")
NAMED = re.compile(rf"\b({'|'.join((*KINDS, *COLORS))})(?:e?s)?\b")
DIRECTIONS = {"left of": (-1, 0), "right of": (1, 0), "above": (0, -1), "below": (0, 1)}
INDICES = st.integers(0, 2**64 - 1)


@pytest.mark.integration
@settings(max_examples=300)
@given(INDICES, INDICES, INDICES)
def test_the_reasoning_ends_in_the_scene_and_the_instruction_does_not_name_it(
    seed: int, index: int, lot: int
) -> None:
    scene = sample_scene(seed, index)
    instruction, reasoning = riddle(truth_of(scene), seed, lot)
    assert (instruction, reasoning) == riddle(truth_of(scene), seed, lot)
    assert not NAMED.search(instruction)
    facts, _, drawn = reasoning.partition(": ")
    counted = {(color, kind): NUMBERS[number] for number, color, kind in COUNTED.findall(drawn)}
    assert counted == Counter((shape.color, shape.kind) for shape in scene.shapes)
    assert drawn.endswith(f" on a {scene.background} background.")
    solved = set(NAMED.findall(facts))
    assert solved == {name for shape in scene.shapes for name in (shape.color, shape.kind)}
    for name, (dx, dy) in DIRECTIONS.items():
        if f"{name} it " in instruction:
            assert f"{name} it " in drawn
            first, second = scene.shapes
            assert (second.x - first.x) * dx + (second.y - first.y) * dy > 0.1


def test_every_hint_has_one_solution() -> None:
    for hints, names in ((MARKS, KINDS), (THINGS, COLORS)):
        assert hints.keys() == set(names)
        said = [hint for several in hints.values() for hint in several]
        assert len(said) == len(set(said))
