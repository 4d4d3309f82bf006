"""Step 3 of packing: assign each document of a window to a pack.

A window is a random subset of all documents, and is planned independently of the other windows. Its packs
hold only its own documents. All windows use the same compute budget, so packs from different windows can be
trained in one step. Held-out documents are packed in the same way, into separate packs.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Receipt, read_table
from nextscale.jobs.common.runtime.units import Unit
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
    restore_ids,
    shuffle_keys,
)
from nextscale.jobs.pack.sorting import order_of, order_of_keys
from nextscale.jobs.pack.steps import Context, receipt, unit_name

_STEP = f"place{len(FAMILIES)}"
"""The name prefix of the work units that assign documents to packs, and of their files.

The size of `SUMMARY` depends on the number of families, so the name includes that number. If the number
changes, an unfinished packing plans its windows again, with the same result.
"""

FILES = "files.parquet"
"""The name of the intermediate file that lists each token file's label, and the unit that splits it."""
FORGOTTEN = "forgotten"
"""The name of the intermediate file with the forgotten sample ids, which no pack may contain."""

_OUTCOME_DTYPES = tuple(map(np.dtype, ("<i4", "u1", "<i4", "<i4")))
"""The dtypes of the four arrays that store the outcome for a window's documents.

The arrays are the documents' order by source, their rejection reasons, the number of packs that hold each
document, and the numbers of those packs.
"""


def assign(
    unit: Unit[int],
    context: Context,
    limits: Limits,
    packer: str,
    cuts: tuple[Cut, ...],
    held_out_windows: int,
) -> Receipt:
    """Assign one window (a random subset of the documents) to packs, and write the plan to a file.

    This intermediate file holds the position in a pack of each document copy, grouped by the work unit that
    will move it. It also holds the outcome for each document, and a summary of each pack. Only the first
    `held_out_windows` windows pack their held-out documents.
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
    reason, stays = _remove_forgotten(documents, document, forgotten)
    summary = _summary(context.cost.columns(chosen), pack, stays)
    places = _places(chosen, repeat, pack, stays, len(summary))
    files = read_table(storage.join(output.uri, work_file(FILES)), ["group"])
    chunks = to_chunks(places, files["group"].to_numpy()[places["file"]], context.splits)
    order = _order_by_source(documents)
    fates = [order.astype("<i4"), reason[order], *_packs_of(order, document[stays], pack[stays])]
    publish_chunks(output, unit.name, [*chunks, *map(to_bytes, fates), to_bytes(summary[:packs])])
    return receipt(unit.name, packs=packs, held_out_packs=len(summary) - packs)


def number_packs(packs: Ints, window: int, first_packs: Ints) -> Ints:
    """Convert pack numbers within a window to global pack numbers.

    Args:
        packs: the pack numbers within the window, in which held-out packs come last.
        window: the index of the window.
        first_packs: the global number of each window's first training pack, followed by that of each window's
            first held-out pack, followed by the total number of packs.
    """
    first, end, held_out = first_packs[[window, window + 1, window + len(first_packs) // 2]]
    numbers: Ints = packs + np.where(packs < end - first, first, held_out - (end - first))
    return numbers


def read_places(context: Context, window: int, group: int) -> Records:
    """Read the pack and position that were planned for the rows of one group of token files.

    The result has one `PLACE` record per packed copy, and covers one window (a random subset of the
    documents).
    """
    return _read(context, window, group, PLACE)


def read_fates(context: Context, window: int) -> tuple[Records, Ints, Ints]:
    """Read the outcome for each document of a planned window.

    Returns:
        The documents sorted by source, each with its rejection reason; the number of packs that hold each
        document; and the concatenated numbers of those packs within the window.
    """
    order, reason, times, packs = (
        _read(context, window, context.splits + n, dtype) for n, dtype in enumerate(_OUTCOME_DTYPES)
    )
    documents = read_window(context, window).take(order)
    documents["reason"] = reason
    return documents, times, packs


def read_summary(context: Context, window: int) -> Records:
    """Read the cost, document count and tokens per family of each non-empty training pack, in order.

    The result covers the packs of one window (a random subset of the documents), as `SUMMARY` records.
    """
    packs = _read(context, window, context.splits + len(_OUTCOME_DTYPES), SUMMARY)
    return packs[packs["documents"] > 0]


def pack_window(documents: Columns, limits: Limits, packer: str) -> Ints:
    """Return each document's pack number from the named packer. Over-budget documents are packed alone."""
    alone = documents.cost > limits.cost
    pack = np.empty(len(documents), np.int64)
    pack[~alone] = PACKERS[packer](documents.take(~alone), limits)
    pack[alone] = pack[~alone].max(initial=-1) + 1 + np.arange(alone.sum())
    return pack


def _read(context: Context, window: int, chunk: int, dtype: np.dtype[Any]) -> Records:
    count = context.splits + len(_OUTCOME_DTYPES) + 1
    return read_records(context.output, unit_name(_STEP, window), chunk, chunk + 1, count, dtype)


@dataclass(frozen=True)
class _Packed:
    """The packed copies of documents as parallel arrays: document index, repetition and pack number."""

    document: Ints
    repeat: Ints
    pack: Ints


def _pack(documents: Records, times: Ints, context: Context, limits: Limits, packer: str) -> _Packed:
    """Pack `times[i]` copies of each document i, and number the packs in random order."""
    document, repeat, key = _copies(documents, times, context.seed)
    columns = context.cost.columns(documents.take(document))
    pack = _renumber(pack_window(columns, limits, packer), key, context.seed)
    return _Packed(document, repeat, pack)


def _copies(documents: Records, times: Ints, seed: int) -> tuple[Ints, Ints, Keys]:
    """Repeat and shuffle the documents. Return each copy's document index, repetition and shuffle key."""
    document = np.repeat(np.arange(len(documents)), times)
    repeat = np.arange(len(document)) - np.repeat(np.cumsum(times) - times, times)
    salts = [make_salt(seed, "documents", r) for r in range(int(times.max(initial=0)))]
    key = shuffle_keys(documents["id"][document], np.array(salts, np.uint64)[repeat])
    order = order_of_keys(key)
    return document[order], repeat[order], key[order]


def _renumber(pack: Ints, key: Keys, seed: int) -> Ints:
    """Shuffle the packs, and return each copy's new pack number.

    Without this, packers that sort their documents would make neighbouring packs similar.
    """
    first = np.zeros(int(pack.max(initial=-1)) + 1, np.int64)
    # Assign in reverse, so that each pack ends up with its first copy.
    first[pack[::-1]] = np.arange(len(pack))[::-1]
    keys = shuffle_keys(key[first], make_salt(seed, "packs"))
    number = np.empty(len(first), np.int64)
    number[order_of_keys(keys)] = np.arange(len(first))
    return number[pack]


def _remove_forgotten(
    documents: Records, document: Ints, forgotten: Keys
) -> tuple[npt.NDArray[np.uint8], npt.NDArray[np.bool_]]:
    """Return each document's rejection reason, and a mask of the packed copies that stay in their packs.

    Documents that `nextscale forget` took down are first packed and then removed. `document` holds the
    document index of each copy.
    """
    packed = np.zeros(len(documents), bool)
    packed[document] = True
    unwanted = packed & np.isin(restore_ids(documents), forgotten)
    reason = documents["reason"].copy()
    reason[~packed & (reason == 0)] = REASONS.index("over_mixture")
    reason[unwanted] = REASONS.index("forgotten")
    return reason, ~unwanted[document]


def _places(chosen: Records, repeat: Ints, pack: Ints, stays: npt.NDArray[np.bool_], packs: int) -> Records:
    """Build a `PLACE` record (token file, row, pack and position) for each document copy in `stays`.

    The records are sorted by pack, and shuffled within each pack.
    """
    order = order_of(pack, packs)
    order = order[stays[order]]
    ordered = chosen.take(order)
    places = np.zeros(len(order), PLACE)
    places["file"], places["row"] = ordered["file"], ordered["row"]
    places["pack"], places["repeat"] = pack[order], repeat[order]
    places["place"] = np.arange(len(order))
    return places


def _order_by_source(documents: Records) -> Ints:
    """Return the indices that sort the documents by token file, and then by sample id and piece."""
    by_piece = order_of(documents["piece"], int(documents["piece"].max(initial=0)) + 1)
    by_id = by_piece[order_of_keys(restore_ids(documents)[by_piece])]
    files = documents["file"][by_id]
    return by_id[order_of(files, int(files.max(initial=0)) + 1)]


def _packs_of(order: Ints, document: Ints, pack: Ints) -> tuple[Ints, Ints]:
    """Return the number of packs that hold each document, and the concatenated lists of those packs.

    Each document's packs are in ascending order.

    Args:
        order: the order in which to list the documents.
        document: the document index of each copy.
        pack: the pack number of each copy.
    """
    rank = np.empty(len(order), np.int64)
    rank[order] = np.arange(len(order))
    place = (rank[document] << 32) | pack
    place.sort()
    times = np.bincount(place >> 32, minlength=len(order))
    return times.astype("<i4"), (place & 0xFFFFFFFF).astype("<i4")


def _summary(documents: Columns, pack: Ints, stays: npt.NDArray[np.bool_]) -> Records:
    """Build the `SUMMARY` record of each pack: its cost, its number of documents and its tokens per family.

    A pack whose documents were all forgotten keeps its number, so that no other pack changes.
    """
    summary = np.zeros(int(pack.max(initial=-1)) + 1, SUMMARY)
    documents, pack = documents.take(stays), pack[stays]
    summary["cost"] = np.bincount(pack, documents.cost, len(summary))
    summary["documents"] = np.bincount(pack, minlength=len(summary))
    for code in range(len(FAMILIES)):
        mine = documents.family == code
        summary["tokens"][:, code] = np.bincount(pack[mine], documents.tokens[mine], len(summary))
    return summary
