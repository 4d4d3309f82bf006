"""Load the captioned images of filtered drops into memory, and form the semantic encoder's batches.

The images are the thumbnails that the scoring stage stored.

Shapes: N images, B images of a batch, H W pixels, T positions of a text.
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

from nextscale.infra.files import storage
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.common.media.images import fit
from nextscale.jobs.curate.catalogue import CATALOGUE, kept_rows
from nextscale.jobs.curate.pictures.thumbnails import read_thumbnails
from nextscale.model.semantic import text_ids
from nextscale.model.text import TextTokenizer


@dataclass(frozen=True)
class Drop:
    """The two output folders of a drop: `t2i/filtered` lists the kept images, `t2i/scored` has thumbnails."""

    filtered: str
    scored: str
    column: str = "caption"
    """The catalogue column that holds the captions: `text` if `filtered` is an output of `t2i/captioned`."""


@dataclass(frozen=True)
class Captioned:
    """The captioned images selected for the semantic encoder, and the counts of images left out."""

    rows: pa.Table
    """A table with one row per image, sorted by sample id.

    Its columns are `sample_id`, `folder` (the `t2i/scored` output), `shard`, `source` and `caption`.
    """
    no_caption: int
    beyond_limit: int


def find_captioned(drops: Sequence[Drop], limit: int) -> Captioned:
    """Select up to `limit` kept images that have a caption, preferring the smallest sample ids.

    The result does not depend on the order of the drops.
    """
    used, images, captions = pa.table({}), 0, 0
    for kept in map(_catalogue, drops):
        captioned = kept.filter(pc.not_equal(pc.utf8_trim_whitespace(kept["caption"]), ""))
        used = merge_sorted([used, captioned], "sample_id", "source").slice(0, limit)
        images, captions = images + len(kept), captions + len(captioned)
    return Captioned(used, images - captions, captions - len(used))


@dataclass(frozen=True)
class Pairs:
    """An in-memory dataset of images with their captions, as text and as token ids."""

    pixels_NCHW: Tensor
    """The images as uint8 pixels."""
    ids_NT: Tensor
    captions: Sequence[str]

    def images(self, numbers: Sequence[int]) -> Tensor:
        """Return the images at the given indices as a tensor [B, 3, H, W] in [-1, 1]."""
        return self.pixels_NCHW[list(numbers)].float() / 127.5 - 1

    def __len__(self) -> int:
        return len(self.captions)

    def select(self, numbers: Sequence[int]) -> Pairs:
        """Return a dataset with the pairs at the given indices, in that order."""
        captions = [self.captions[number] for number in numbers]
        return Pairs(self.pixels_NCHW[list(numbers)], self.ids_NT[list(numbers)], captions)


def read_pairs(rows: pa.Table, side: int, text: TextTokenizer) -> Pairs:
    """Load the image-caption pairs for rows of `Captioned`, with images cropped to squares of `side` pixels.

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
    """Read the `sample_id`, `shard`, `source`, `split` and `caption` of a drop's kept images.

    The added column `folder` names the output that holds their thumbnails.
    """
    columns = ["sample_id", "shard", "source"]
    catalogue = read_table(storage.join(drop.filtered, CATALOGUE), [*columns, drop.column, "status", SPLIT])
    if SPLIT not in catalogue.column_names:
        catalogue = catalogue.append_column(SPLIT, pa.nulls(len(catalogue), pa.string()))
    kept = (
        kept_rows(catalogue)
        .select([*columns, SPLIT, drop.column])
        .rename_columns([*columns, SPLIT, "caption"])
    )
    return kept.append_column("folder", pa.array([drop.scored] * len(kept), pa.string()))


def batches(captions: Sequence[str], size: int, seed: int) -> Iterator[list[int]]:
    """Yield an endless, deterministic stream of batches of image indices, with no caption twice in a batch.

    The order is reshuffled in each epoch. The sigmoid loss treats every other caption in a batch as a
    negative, so an image whose caption is already in the batch waits for the next batch. An epoch ends when
    the remaining images have too few distinct captions to fill a batch.

    Raises:
        ValueError: there are too few distinct captions to fill a batch.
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
