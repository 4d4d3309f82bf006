"""Assign each document to a portion of a stage's data mixture.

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
"""The index that marks a document as belonging to none of the data subsets (portions) of a mixture."""


@dataclass(frozen=True)
class Mixture:
    """A stage's data mixture: its portions in order, each with a positive weight and selection conditions."""

    weights: Mapping[str, float]
    portions: Mapping[str, Portion]
    """The definitions of the portions that are subsets, by name. Any other name stands for a whole family."""

    def __getitem__(self, name: str) -> Portion:
        one = self.portions.get(name, Portion())
        return one.model_copy(update={"family": one.family or name})

    @property
    def columns(self) -> list[str]:
        """The token file columns that are needed to assign documents to portions."""
        return ["sample_id", "family", *self.conditions()]

    def conditions(self, family: str | None = None) -> list[str]:
        """Return the names of the token file columns by which the mixture's data subsets filter documents.

        If `family` is given, only the subsets of that family are considered.
        """
        found = [self[name] for name in self.weights if family in (None, self[name].family)]
        conditions = {
            "source": any(one.sources or one.scores or one.licences for one in found),
            "topic": any(one.topics for one in found),
            "aesthetic": any(one.min_aesthetic is not None for one in found),
        }
        return [name for name, is_used in conditions.items() if is_used]

    def assign(self, documents: pa.Table, level: str | None, seed: int) -> Ints:
        """Return the index [N] of each document's portion, or `NONE` if no portion selects the document.

        Portions with conditions take precedence over a whole family. A document that matches several portions
        goes to one of them at random, with probabilities proportional to their weights (weighted rendezvous
        hashing). The choice depends only on the document's id, so it is the same at every level.

        Args:
            documents: a table with the `columns`, and with the scores that the portions select by.
            level: the documents' resolution level. Text documents have none, and belong to every level.
            seed: the recipe's seed.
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
    """Return a mask of the documents that meet all conditions of a portion."""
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
