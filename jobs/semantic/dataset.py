"""Captioned pictures of filtered drops, in memory, as the thumbnails that scoring stored, and their batches.

Shapes: N pictures, B of them, H W pixels, T positions of a text.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import torch
from torch import Tensor

from nextscale.infra import storage
from nextscale.infra.manifest import read_table
from nextscale.jobs.curate.catalogue import CATALOGUE, kept_rows
from nextscale.jobs.curate.pictures.thumbnails import read_thumbnails
from nextscale.jobs.media.images import fit
from nextscale.model.semantic import text_ids
from nextscale.model.text import TextTokenizer


@dataclass(frozen=True)
class Drop:
    """Folders of a finished drop: `t2i/filtered` lists the kept pictures, `t2i/scored` has the thumbnails."""

    filtered: str
    scored: str
    column: str = "caption"
    """Of the captions; `text` if `filtered` is a folder of `t2i/captioned`."""


@dataclass(frozen=True)
class Captioned:
    """The pictures to use, one row each in order of sample id, and how many were left out."""

    rows: pa.Table
    """Columns `sample_id`, `folder` (of the scores), `shard`, `source`, `caption`."""
    no_caption: int
    beyond_limit: int


def find_captioned(drops: Sequence[Drop], limit: int) -> Captioned:
    """The filtered pictures with a caption; if there are more than `limit`, those with the smallest ids.

    The order of the drops does not matter.
    """
    kept = pa.concat_tables([_catalogue(drop) for drop in drops])
    captioned = kept.filter(pc.not_equal(pc.utf8_trim_whitespace(kept["caption"]), ""))
    rows = captioned.sort_by([("sample_id", "ascending"), ("source", "ascending")])
    used = rows.slice(0, limit)
    return Captioned(used, len(kept) - len(rows), len(rows) - len(used))


@dataclass(frozen=True)
class Pairs:
    """Pictures with their captions."""

    pixels_NCHW: Tensor
    """8-bit values."""
    ids_NT: Tensor
    captions: Sequence[str]

    def images(self, numbers: Sequence[int]) -> Tensor:
        """Some of the pictures as [B, 3, H, W] in [-1, 1]."""
        return self.pixels_NCHW[list(numbers)].float() / 127.5 - 1

    def __len__(self) -> int:
        return len(self.captions)

    def select(self, numbers: Sequence[int]) -> Pairs:
        """Some of the pairs, in the given order."""
        captions = [self.captions[number] for number in numbers]
        return Pairs(self.pixels_NCHW[list(numbers)], self.ids_NT[list(numbers)], captions)


def read_pairs(rows: pa.Table, side: int, text: TextTokenizer) -> Pairs:
    """The pairs for rows of `Captioned`, with pictures scaled and cropped to squares of `side` pixels.

    Raises:
        UserError: a thumbnail cannot be decoded.
    """
    pixels_NCHW = np.empty((len(rows), 3, side, side), np.uint8)
    places: dict[tuple[str, str], dict[str, int]] = {}
    keys = (rows[name].to_pylist() for name in ("folder", "shard", "source"))
    for number, (folder, shard, source) in enumerate(zip(*keys, strict=True)):
        places.setdefault((folder, shard), {})[source] = number
    for (folder, shard), numbers in places.items():
        for source, picture in read_thumbnails(folder, shard, numbers):
            pixels_NCHW[numbers[source]] = np.asarray(fit(picture, side, side)).transpose(2, 0, 1)
    captions = rows["caption"].to_pylist()
    return Pairs(torch.from_numpy(pixels_NCHW), text_ids(text, captions), captions)


def _catalogue(drop: Drop) -> pa.Table:
    """The kept rows of a drop, with the columns of `Captioned`."""
    columns = ["sample_id", "shard", "source"]
    catalogue = read_table(storage.join(drop.filtered, CATALOGUE), [*columns, drop.column, "status"])
    kept = kept_rows(catalogue).select([*columns, drop.column]).rename_columns([*columns, "caption"])
    return kept.append_column("folder", pa.array([drop.scored] * len(kept), pa.string()))


def batches(captions: Sequence[str], size: int, seed: int) -> Iterator[list[int]]:
    """Endless batches of picture numbers, reshuffled in each epoch: a pure function of its arguments.

    The sigmoid loss treats every other caption in the batch as wrong for a picture. So a picture whose
    caption is already in the batch waits for the next one. An epoch ends when the remaining pictures have too
    few different captions to fill a batch.

    Raises:
        ValueError: there are too few different captions to fill a batch.
    """
    different = len(set(captions))
    if different < size:
        raise ValueError(f"{different} different captions do not fill a batch of {size}")
    for epoch in count():
        order = np.random.default_rng([seed, epoch]).permutation(len(captions))
        yield from _epoch(order.tolist(), captions, size)


def _epoch(order: Iterable[int], captions: Sequence[str], size: int) -> Iterator[list[int]]:
    waiting = deque(order)
    while True:
        batch: dict[str, int] = {}
        passed: list[int] = []
        while waiting and len(batch) < size:
            number = waiting.popleft()
            if captions[number] in batch:
                passed.append(number)
            else:
                batch[captions[number]] = number
        if len(batch) < size:
            return
        waiting.extendleft(reversed(passed))
        yield list(batch.values())
