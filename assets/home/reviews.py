"""This module stores the decisions that users make about EditCanvas benchmark samples on the review page.

A decision is keyed by the sample's content, so it applies to every benchmark that has the sample, under any
name.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable

from pydantic import BaseModel, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.benchmarks.settings import Decision, EditCanvas
from nextscale.jobs.recipe import Recipe

REVIEWS = "recipes/reviews.json"

_FORMAT = 1
_writing = threading.Lock()


class _Reviews(BaseModel, extra="forbid"):
    format: int = _FORMAT
    samples: dict[str, Decision]


def read_decisions(home: str) -> dict[str, Decision]:
    """Return the review decisions about benchmark samples that a home has stored, by sample id.

    Raises:
        UserError: the file is damaged. Treating it as empty would bring rejected samples back.
    """
    if (data := storage.find_bytes(uri := storage.join(home, REVIEWS))) is None:
        return {}
    try:
        return _Reviews.model_validate_json(require_json_format(data, _FORMAT, "the reviews", uri)).samples
    except ValidationError as error:
        what = f"not a list of reviewed samples ({error.errors()[0]['msg']})"
        raise UserError(what, uri, "Restore the file, or remove it to review them again") from error


def store_decision(home: str, samples: Iterable[str], decision: Decision | None) -> None:
    """Store a review decision for the given benchmark samples. None removes their earlier decisions."""
    with _writing:
        every = read_decisions(home) | dict.fromkeys(samples, decision)
        reviews = _Reviews(samples={id_: one for id_, one in sorted(every.items()) if one})
        storage.publish_bytes(storage.join(home, REVIEWS), reviews.model_dump_json(indent=1).encode())


def merge_reviews(recipe: Recipe, home: str) -> Recipe:
    """Return the recipe with the home's review decisions added to each of its EditCanvas benchmarks."""
    own = {name: one for name, one in recipe.benchmarks.items() if isinstance(one, EditCanvas)}
    if not own:
        return recipe
    decisions = read_decisions(home)
    reviewed = {name: one._reviewed(decisions) for name, one in own.items()}
    return recipe.model_copy(update={"benchmarks": recipe.benchmarks | reviewed})
