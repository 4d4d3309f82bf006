"""Which portion of a stage's mixture each document belongs to.

Shapes: N documents.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.curate.scores.licence_settings import COLUMN
from nextscale.jobs.curate.scores.licences import is_among
from nextscale.jobs.pack.records import Ints, make_salt, shuffle_keys
from nextscale.jobs.pack.settings import Portion

NONE = -1
"""The position of documents that no portion wants."""


@dataclass(frozen=True)
class Mixture:
    """The portions of a mixture in order, with their weights, all above 0."""

    weights: Mapping[str, float]
    portions: Mapping[str, Portion]
    """What belongs to a portion that is not simply the family of its name."""

    def __getitem__(self, name: str) -> Portion:
        one = self.portions.get(name, Portion())
        return one.model_copy(update={"family": one.family or name})

    @property
    def columns(self) -> list[str]:
        """The columns of token files that decide."""
        return ["sample_id", "family", *self.conditions()]

    def conditions(self, family: str | None = None) -> list[str]:
        """The columns that the portions of a family, or of any family, select by."""
        found = [self[name] for name in self.weights if family in (None, self[name].family)]
        conditions = {
            "source": any(one.sources or one.scores or one.licences for one in found),
            "topic": any(one.topics for one in found),
            "aesthetic": any(one.min_aesthetic is not None for one in found),
        }
        return [name for name, is_used in conditions.items() if is_used]

    def assign(self, documents: pa.Table, level: str | None, seed: int) -> Ints:
        """The position [N] of each document's portion, or `NONE`.

        A whole family gets what no portion with conditions wants. A document that several want goes to one of
        them by lot, with chances like their weights (weighted rendezvous hashing). The lot depends only on
        its id, so at each level it is the same.

        Args:
            documents: with the `columns`, and those of the scores that portions select by.
            level: of the documents; texts have none, and belong to every level.
            seed: of the recipe.
        """
        ids = documents["sample_id"].to_numpy()
        chosen_N = np.full(len(ids), NONE)
        for has_conditions in (True, False):
            best_N = np.where(chosen_N == NONE, np.inf, -np.inf)
            for number, (name, weight) in enumerate(self.weights.items()):
                if self[name].has_conditions == has_conditions:
                    keys = shuffle_keys(ids, make_salt(seed, f"portion {name}"))
                    lot_N = -np.log((keys / 2.0**64).clip(2.0**-64)) / weight
                    better_N = _belongs(documents, self[name]) & (lot_N < best_N)
                    best_N[better_N], chosen_N[better_N] = lot_N[better_N], number
        elsewhere = [
            n for n, name in enumerate(self.weights) if level and self[name].level not in (None, level)
        ]
        chosen_N[np.isin(chosen_N, elsewhere)] = NONE
        return chosen_N


def _score_column(name: str) -> str:
    return f"score {name}"


def _belongs(documents: pa.Table, portion: Portion) -> npt.NDArray[np.bool_]:
    """Whether each document meets the conditions of a portion."""
    met = pc.equal(documents["family"], portion.family)
    if portion.sources:
        names = "|".join(re.escape(name.rstrip("/")) for name in portion.sources)
        met = pc.and_(met, pc.match_substring_regex(documents["source"], rf"\A(?:{names})(?:[/#]|\z)"))
    if portion.topics:
        met = pc.and_(met, pc.is_in(documents["topic"], pa.array(portion.topics)))
    if portion.min_aesthetic is not None:
        met = pc.and_(met, pc.greater_equal(documents["aesthetic"], portion.min_aesthetic))
    if portion.licences:
        licences = documents[_score_column(COLUMN)]
        wanted = [one for one in licences.drop_null().unique().to_pylist() if is_among(one, portion.licences)]
        met = pc.and_(met, pc.is_in(licences, pa.array(wanted, pa.string())))
    for name, bounds in portion.scores.items():
        values = documents[_score_column(name)]
        met = pc.and_(met, pc.greater_equal(values, -math.inf if bounds.min is None else bounds.min))
        met = pc.and_(met, pc.less_equal(values, math.inf if bounds.max is None else bounds.max))
    found: npt.NDArray[np.bool_] = met.fill_null(False).to_numpy()
    return found
