"""Apply `packing.min_held_out`: hold out enough documents of a small family, or leave the family out.

A family with few leads, such as the clips of five videos, may get no held-out document by the hash. Further
leads are then held out, in the order of the same hash, and with their copies in all families.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa

from nextscale.infra.outputs.splits import VALIDATION
from nextscale.jobs.pack.contents import draw_fractions
from nextscale.jobs.pack.find_copies import Drawing, number_documents
from nextscale.jobs.pack.inputs import Choice, Sides, TokenFile, open_tokens, read_documents
from nextscale.jobs.pack.records import HELD_OUT, NOT_SELECTED, Keys

_MAX_DOCUMENTS = 100_000
"""The number of documents above which a family is assumed to have enough, so its leads are not read."""

_MAX_RESERVES = 1024
"""The number of a family's leads that are searched for copies, and from which further leads are chosen."""


@dataclass(frozen=True)
class SmallFamily:
    """The documents of a small family that fit into a pack."""

    files: Sequence[TokenFile]
    leads: Mapping[int, int]
    """The lead of each document, by its number from `number_documents`."""
    has_validation: bool
    is_signed: bool

    def list_reserves(self, drawing: Drawing) -> list[int]:
        """Return the leads that may be held out further, in order. A validation split needs none."""
        if self.has_validation or (self.is_signed and not drawing.draws_signed):
            return []
        leads = np.unique(np.fromiter(self.leads.values(), np.uint64))
        return list(leads[np.argsort(draw_fractions(leads, drawing.seed))][:_MAX_RESERVES].tolist())


def read_small_families(
    files: Sequence[TokenFile], documents: Mapping[str, int], choice: Choice, max_tokens: int
) -> dict[str, SmallFamily]:
    """Read the families of the mixture that have documents, but at most `_MAX_DOCUMENTS`."""
    found = {}
    for family in (one for one in _list_families(choice) if 0 < documents.get(one, 0) <= _MAX_DOCUMENTS):
        own = [file for file in files if file.family == family]
        leads, has_validation, is_signed = dict[int, int](), False, False
        for file in own:
            with open_tokens(file) as (parquet, listed):
                rows = np.flatnonzero(choice.find_fitting(file, parquet, max_tokens))
            leads.update(
                zip(number_documents(file, rows).tolist(), listed.leads_N[rows].tolist(), strict=True)
            )
            has_validation |= bool(listed.in_split(VALIDATION)[rows].any())
            is_signed |= listed.is_signed
        found[family] = SmallFamily(own, leads, has_validation, is_signed)
    return found


def choose_further_leads(
    small: Mapping[str, SmallFamily],
    drawing: Drawing,
    wanted: int,
    chosen: Keys,
    links: pa.Table,
    trained: Keys,
) -> Keys:
    """Return further leads to hold out, until `wanted` documents of each small family are held out.

    A lead is skipped if less than half of the family's documents would be left for training.

    Args:
        chosen: the leads that are held out already.
        links: the `LINKS` of those leads and of the families' reserves.
        trained: the leads that must not be held out.
    """
    numbers = np.array([number for one in small.values() for number in one.leads], np.uint64)
    links = links.filter(np.isin(links["document"].to_numpy(), numbers))
    excluded = set(trained.tolist())
    showing, following = defaultdict[int, set[int]](set), defaultdict[int, set[int]](set)
    columns = (links[name].to_pylist() for name in ("lead", "document", "other", "is_target"))
    for lead, document, other, is_target in zip(*columns, strict=True):
        showing[lead].add(document)
        if is_target and other not in excluded:
            following[lead].add(document)
    taken, added = showing.keys() & set(chosen.tolist()), []
    for family in small.values():
        own = family.leads.keys()
        held_out, untrained = (
            own & set[int]().union(*(by_lead[lead] for lead in taken)) for by_lead in (following, showing)
        )
        for lead in (one for one in family.list_reserves(drawing) if one not in excluded):
            if len(held_out) >= wanted:
                break
            gained, lost = own & following[lead], own & showing[lead]
            if not gained <= held_out and 2 * len(untrained | lost) <= len(own):
                taken.add(lead)
                added.append(lead)
                held_out, untrained = held_out | gained, untrained | lost
    return np.array(added, np.uint64)


def find_left_out(
    small: Mapping[str, SmallFamily],
    documents: Mapping[str, int],
    choice: Choice,
    sides: Sides,
    max_tokens: int,
    earlier: Mapping[str, str] | None,
) -> dict[str, str]:
    """Return the reason why each family is left out of the mixture, by family.

    Args:
        earlier: the families that the previous stage has left out, or None if the model is new. A model that
            has been trained on a family goes on with it, even if none of its documents can be held out.
    """
    left_out = {
        one: "curation kept none of its records. `nextscale trace FILE` says why"
        for one in _list_families(choice)
        if not documents.get(one)
    }
    index, uncut = sides.load(), replace(choice, cutter=None)
    for name, family in small.items():
        records = np.concatenate([read_documents(file, uncut, index).records for file in family.files])
        numbers = np.concatenate([number_documents(file, np.arange(file.rows)) for file in family.files])
        reasons = records["reason"][np.isin(numbers, np.fromiter(family.leads, np.uint64))]
        is_trained, is_held_out = np.isin(reasons, [0, NOT_SELECTED]).any(), (reasons == HELD_OUT).any()
        if not len(reasons):
            left_out[name] = f"no document fits in {max_tokens:,} tokens (packing.max_tokens)"
        elif earlier and name in earlier:
            left_out[name] = earlier[name]
        elif not (is_trained and (is_held_out or earlier is not None or NOT_SELECTED in reasons)):
            left_out[name] = (
                f"its {documents[name]:,} document{'s' * (documents[name] != 1)} cannot be split into "
                "training and held-out data, since documents that share an image or a video stay together. "
                "Add data from other images or videos"
            )
    return left_out


def _list_families(choice: Choice) -> list[str]:
    return list(dict.fromkeys(str(choice.mixture[name].family) for name in choice.mixture.weights))
