"""Third step: assign each document of a window to a pack. Windows are planned independently of each other.

All windows aim for the same compute budget, so packs of any window can train in one step. A window is a
random share of all documents and fills its packs only with its own. Held-out documents get packs of their own
in the same way.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.infra import storage
from nextscale.infra.manifest import Receipt, read_table
from nextscale.jobs.pack.exchange import publish_chunks, read_records, to_bytes, to_chunks, work_file
from nextscale.jobs.pack.measure import read_window
from nextscale.jobs.pack.mixture import Cut, copies_of
from nextscale.jobs.pack.packers import PACKERS, Limits
from nextscale.jobs.pack.records import (
    FAMILIES,
    HELD_OUT,
    PLACE,
    REASONS,
    SUMMARY,
    Columns,
    Ints,
    Keys,
    Records,
    make_salt,
    shuffle_keys,
)
from nextscale.jobs.pack.sorting import order_of, order_of_keys
from nextscale.jobs.pack.steps import Context, receipt, unit_name
from nextscale.jobs.runtime.units import Unit

_STEP = "place" if len(FAMILIES) == 8 else f"place{len(FAMILIES)}"
"""Names the units and their files. SUMMARY grows with the families, so the name changes with their number: a
packing that an earlier release left unfinished then plans its windows again, with the same result. Releases
with eight families wrote no number."""

FILES = "files.parquet"
"""Intermediate file: the label of each token file, and the group it is split with."""
FORGOTTEN = "forgotten"
"""Intermediate file: the ids that no pack may contain."""

_FATES = tuple(map(np.dtype, ("<i4", "u1", "<i4", "<i4")))
"""The outcome of a window's documents: their order by source, reasons, numbers of packs, and the packs."""


def assign(
    unit: Unit[int],
    context: Context,
    limits: Limits,
    packer: str,
    cuts: tuple[Cut, ...],
    held_out_windows: int,
) -> Receipt:
    """Publish a window's plan: places by group of token files, the documents' outcomes, pack summaries.

    Only the first `held_out_windows` pack what is held out.
    """
    output = context.output
    documents = read_window(context, unit.payload)
    once = (documents["reason"] == HELD_OUT) & (unit.payload < held_out_windows)
    often = copies_of(documents, context.cut_keys(documents["id"]), cuts)
    trained, held_out = (_pack(documents, times, context, limits, packer) for times in (often, once * 1))
    packs = int(trained.pack.max(initial=-1)) + 1
    document = np.concatenate([trained.document, held_out.document])
    repeat = np.concatenate([trained.repeat, held_out.repeat])
    pack = np.concatenate([trained.pack, packs + held_out.pack])
    chosen = documents.take(document)
    forgotten = read_records(output, FORGOTTEN, 0, 1, 1, np.dtype("<u8"))
    reason, stays = _leave_out(documents, document, forgotten)
    summary = _summary(context.cost.columns(chosen), pack, stays)
    places = _places(chosen, repeat, pack, stays, len(summary))
    files = read_table(storage.join(output.uri, work_file(FILES)), ["group"])
    chunks = to_chunks(places, files["group"].to_numpy()[places["file"]], context.splits)
    order = _order_by_source(documents)
    fates = [order.astype("<i4"), reason[order], *_packs_of(order, document[stays], pack[stays])]
    publish_chunks(output, unit.name, [*chunks, *map(to_bytes, fates), to_bytes(summary[:packs])])
    return receipt(unit.name, packs=packs, held_out_packs=len(summary) - packs)


def number_packs(packs: Ints, window: int, first_packs: Ints) -> Ints:
    """The overall numbers of a window's packs.

    Args:
        packs: their numbers within the window, where held-out packs come last.
        window: the number of the window.
        first_packs: of each window, then the first held-out pack of each window, then the total.
    """
    first, end, held_out = first_packs[[window, window + 1, window + len(first_packs) // 2]]
    numbers: Ints = packs + np.where(packs < end - first, first, held_out - (end - first))
    return numbers


def read_places(context: Context, window: int, group: int) -> Records:
    """The places in a planned window for rows of one group of token files."""
    return _read(context, window, group, PLACE)


def read_fates(context: Context, window: int) -> tuple[Records, Ints, Ints]:
    """The documents of a planned window sorted by source, each with its reason; the number of packs that hold
    each; and these packs, numbered within the window."""
    order, reason, times, packs = (
        _read(context, window, context.splits + n, dtype) for n, dtype in enumerate(_FATES)
    )
    documents = read_window(context, window).take(order)
    documents["reason"] = reason
    return documents, times, packs


def read_summary(context: Context, window: int) -> Records:
    """A summary of each pack for training of a planned window, in order, without empty ones."""
    packs = _read(context, window, context.splits + len(_FATES), SUMMARY)
    return packs[packs["documents"] > 0]


def pack_window(documents: Columns, limits: Limits, packer: str) -> Ints:
    """The pack of each document, in order; a document over the budget gets a pack of its own."""
    alone = documents.cost > limits.cost
    pack = np.empty(len(documents), np.int64)
    pack[~alone] = PACKERS[packer](documents.take(~alone), limits)
    pack[alone] = pack[~alone].max(initial=-1) + 1 + np.arange(alone.sum())
    return pack


def _read(context: Context, window: int, chunk: int, dtype: np.dtype[Any]) -> Records:
    count = context.splits + len(_FATES) + 1
    return read_records(context.output, unit_name(_STEP, window), chunk, chunk + 1, count, dtype)


@dataclass(frozen=True)
class _Packed:
    """The copies of documents in packs: the position of the document, which copy of it, and its pack."""

    document: Ints
    repeat: Ints
    pack: Ints


def _pack(documents: Records, times: Ints, context: Context, limits: Limits, packer: str) -> _Packed:
    """Pack each document as often as `times` says."""
    document, repeat, key = _copies(documents, times, context.seed)
    columns = context.cost.columns(documents.take(document))
    pack = _renumber(pack_window(columns, limits, packer), key, context.seed)
    return _Packed(document, repeat, pack)


def _copies(documents: Records, times: Ints, seed: int) -> tuple[Ints, Ints, Keys]:
    """The copies of documents to pack, shuffled: the document, which copy of it, and its shuffle key."""
    document = np.repeat(np.arange(len(documents)), times)
    repeat = np.arange(len(document)) - np.repeat(np.cumsum(times) - times, times)
    salts = [make_salt(seed, "documents", r) for r in range(int(times.max(initial=0)))]
    key = shuffle_keys(documents["id"][document], np.array(salts, np.uint64)[repeat])
    order = order_of_keys(key)
    return document[order], repeat[order], key[order]


def _renumber(pack: Ints, key: Keys, seed: int) -> Ints:
    """The pack of each copy, with packs in random order: packers that sort make neighbours similar."""
    first = np.zeros(int(pack.max(initial=-1)) + 1, np.int64)
    first[pack[::-1]] = np.arange(len(pack))[::-1]  # the first copy in each pack is written last
    keys = shuffle_keys(key[first], make_salt(seed, "packs"))
    number = np.empty(len(first), np.int64)
    number[order_of_keys(keys)] = np.arange(len(first))
    return number[pack]


def _leave_out(
    documents: Records, document: Ints, forgotten: Keys
) -> tuple[npt.NDArray[np.uint8], npt.NDArray[np.bool_]]:
    """Why each document is in no pack, and which copies stay. Forgotten documents are planned in and then
    left out; `document` is that of each copy."""
    packed = np.zeros(len(documents), bool)
    packed[document] = True
    unwanted = packed & np.isin(documents["id"], forgotten)
    reason = documents["reason"].copy()
    reason[~packed & (reason == 0)] = REASONS.index("over_mixture")
    reason[unwanted] = REASONS.index("forgotten")
    return reason, ~unwanted[document]


def _places(chosen: Records, repeat: Ints, pack: Ints, stays: npt.NDArray[np.bool_], packs: int) -> Records:
    """The places of the copies that stay: packs in order, each in shuffled order."""
    order = order_of(pack, packs)
    order = order[stays[order]]
    ordered = chosen.take(order)
    places = np.zeros(len(order), PLACE)
    places["file"], places["row"] = ordered["file"], ordered["row"]
    places["pack"], places["repeat"] = pack[order], repeat[order]
    places["place"] = np.arange(len(order))
    return places


def _order_by_source(documents: Records) -> Ints:
    """The order by file, then by id."""
    by_id = order_of_keys(documents["id"])
    files = documents["file"][by_id]
    return by_id[order_of(files, int(files.max(initial=0)) + 1)]


def _packs_of(order: Ints, document: Ints, pack: Ints) -> tuple[Ints, Ints]:
    """The number of packs that hold each document, with documents in `order`; and these packs, ascending.

    Args:
        order: of the documents.
        document: of each copy.
        pack: of each copy.
    """
    rank = np.empty(len(order), np.int64)
    rank[order] = np.arange(len(order))
    place = (rank[document] << 32) | pack
    place.sort()
    times = np.bincount(place >> 32, minlength=len(order))
    return times.astype("<i4"), (place & 0xFFFFFFFF).astype("<i4")


def _summary(documents: Columns, pack: Ints, stays: npt.NDArray[np.bool_]) -> Records:
    """What each pack holds. Packs that lost all documents keep their number, so that no other changes."""
    summary = np.zeros(int(pack.max(initial=-1)) + 1, SUMMARY)
    documents, pack = documents.take(stays), pack[stays]
    summary["cost"] = np.bincount(pack, documents.cost, len(summary))
    summary["documents"] = np.bincount(pack, minlength=len(summary))
    for code in range(len(FAMILIES)):
        mine = documents.family == code
        summary["tokens"][:, code] = np.bincount(pack[mine], documents.tokens[mine], len(summary))
    return summary
