"""Check the claims of a ground truth against an image of a scene, from its pixels alone."""

from __future__ import annotations

import itertools
from dataclasses import dataclass

from PIL import Image

from nextscale.jobs.sample_data.scenes.captions import phrase
from nextscale.jobs.sample_data.scenes.find import Found, Region, find_shapes
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth, holds
from nextscale.jobs.sample_data.scenes.world import place_name


@dataclass(frozen=True)
class ClauseResult:
    """The result of checking one claim: the claim as text, and whether the image confirms it."""

    text: str
    passed: bool


@dataclass(frozen=True)
class Verdict:
    """The results of checking all claims about one image."""

    clauses: tuple[ClauseResult, ...]

    @property
    def passed(self) -> bool:
        """Whether the image confirms every claim."""
        return all(clause.passed for clause in self.clauses)

    @property
    def score(self) -> float:
        """The fraction of the claims that the image confirms."""
        return sum(clause.passed for clause in self.clauses) / len(self.clauses)


def verify(image: Image.Image, truth: Truth) -> Verdict:
    """Detect the shapes in a square image of any size, and check each claim of `truth` against them.

    The verdict has one result for each clause of `include`, and another if that clause has a `position`. It
    also has one for each clause of `exclude`, and one for the background if that is claimed.

    Raises:
        ValueError: the truth claims nothing, or a position refers to a clause that does not exist.
    """
    results = judge(find_shapes(image), truth)
    if not results:
        raise ValueError("the truth claims nothing")
    return Verdict(results)


def judge(found: Found, truth: Truth) -> tuple[ClauseResult, ...]:
    """Check each claim of `truth` against already detected shapes, and return one result per claim."""
    results = []
    for clause in truth.include:
        matches = _matches(found, clause)
        results.append(ClauseResult(_words(clause), len(matches) >= clause.count))
        if clause.position is None:
            continue
        relation, number = clause.position
        if not 0 <= number < len(truth.include):
            raise ValueError(f"position refers to clause {number} of {len(truth.include)}")
        other = truth.include[number]
        passed = any(
            holds(relation, first.x - second.x, first.y - second.y)
            for first in matches
            for second in _matches(found, other)
        )
        results.append(ClauseResult(f"{_words(clause)} {relation} {_words(other)}", passed))
    for clause in truth.exclude:
        text = f"fewer than {_words(clause)}"
        results.append(ClauseResult(text, len(_matches(found, clause)) < clause.count))
    if truth.background is not None:
        results.append(ClauseResult(f"{truth.background} background", found.background == truth.background))
    return tuple(results)


def has_distinct_matches(found: Found, truth: Truth) -> bool:
    """Return whether the clauses of `truth.include` can be met without using any shape twice.

    `judge` checks each clause alone, so one red star meets both clauses of `a star and a red star`.
    """
    choices = (itertools.combinations(_matches(found, one), one.count) for one in truth.include)
    needed = sum(one.count for one in truth.include)
    return any(len(set(itertools.chain(*chosen))) == needed for chosen in itertools.product(*choices))


def _matches(found: Found, clause: Clause) -> list[Region]:
    return [
        region
        for region in found.regions
        if clause.kind in (None, region.kind)
        and clause.color in (None, region.color)
        and clause.size in (None, region.size)
        and clause.place in (None, place_name(region.x, region.y))
    ]


def _words(clause: Clause) -> str:
    words = phrase(clause.kind or "shape", clause.count, clause.color or "", clause.size or "")
    return f"{words} at the {clause.place}" if clause.place else words
