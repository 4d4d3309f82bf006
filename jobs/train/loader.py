"""Choose the packs of each training step, and turn each pack into a batch of one sequence.

Some captions are dropped at random, to train classifier-free guidance. Every random choice is a function of
the seed, the step and the sample. A resumed run therefore reads the same data, and the step number is the
loader's only state.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np
import numpy.typing as npt
import torch

from nextscale.jobs.formats.sequences import to_parts
from nextscale.jobs.formats.token_readers import PackReader
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.cost import document_flops
from nextscale.model.transformer.layout import PackedBatch, Part, pack, position_count, with_begin


@dataclass(frozen=True)
class Slot:
    """The index of a pack to train on, and the epoch in which it is read.

    A spare slot only fills up a rank's step: its pack is processed, but has a loss weight of zero.
    """

    epoch: int
    pack: int
    is_spare: bool = False


@dataclass(frozen=True)
class PackOrder:
    """The deterministic order in which a training reads its packs, with a new shuffle for each epoch.

    Each step takes the next `packs_per_step` packs, regardless of the number of processes (`world`). Adding a
    pack inserts it at a random position, and leaves the other packs in their order.

    Raises:
        ValueError: there are no packs.
    """

    packs: int
    packs_per_step: int
    world: int
    seed: int
    permuted: bool = False
    """Whether to shuffle as release 0.1.0 did, so that a training it began can finish its epoch."""

    def __post_init__(self) -> None:
        if self.packs < 1:
            raise ValueError("no packs")

    @property
    def share(self) -> int:
        """The number of packs that each process reads in a step, including zero-weight filler packs."""
        return -(-self.packs_per_step // self.world)

    def slots(self, step: int, rank: int) -> list[Slot]:
        """Return the index and epoch of each pack that process `rank` reads at `step`, counted from 0.

        Every process gets `share` packs. If the packs of a step do not divide evenly, some processes get a
        filler pack with zero loss weight, because every process must take part in every collective operation.
        """
        first = step * self.packs_per_step
        positions = range(first + rank, first + self.packs_per_step, self.world)
        found = [self._slot(position) for position in positions]
        return found + [replace(self._slot(first), is_spare=True)] * (self.share - len(found))

    def _slot(self, position: int) -> Slot:
        epoch, place = divmod(position, self.packs)
        return Slot(epoch, int(_shuffle(self.packs, self.seed, epoch, self.permuted)[place]))


@lru_cache(maxsize=2)
def _shuffle(packs: int, seed: int, epoch: int, permuted: bool) -> npt.NDArray[np.int64]:
    generator = np.random.default_rng([seed, epoch])
    return generator.permutation(packs) if permuted else np.argsort(generator.random(packs), kind="stable")


@dataclass(frozen=True)
class Batch:
    """A pack laid out as one sequence, with the family of each of its documents."""

    packed: PackedBatch
    families: tuple[str, ...]
    flops: float
    """The number of FLOPs of one forward pass over the batch."""


@dataclass(frozen=True)
class PackLoader:
    """A loader that turns packs into batches, choosing an augmented view of each image and dropping captions.

    Both choices are determined by the sample and the epoch.
    """

    reader: PackReader
    seed: int
    config: TransformerConfig
    caption_dropout: float
    scale_reweight: float
    multiple: int | None
    """The multiple that batch lengths are padded to, to limit kernel compilation. None: no padding."""

    def batches(self, slots: list[Slot]) -> list[Batch]:
        """Build one batch, a single packed sequence, for each slot."""
        return [self._batch(slot) for slot in slots]

    def _batch(self, slot: Slot) -> Batch:
        schedules, documents, families = self.reader.schedules(slot.pack), [], []
        for document in self.reader[slot.pack]:
            chance = drop_chance(self.seed, slot.epoch, document.sample_id, document.repeat)
            view = document.view(document.sample_id + document.repeat + slot.epoch)
            parts = to_parts(view, schedules, drop=chance < self.caption_dropout)
            if position_count(parts, self.config.context_mode):
                documents.append(list(with_begin(parts, self.config)))
                families.append(document.family)
        packed = pack(documents, self.config, self._length(documents), self.scale_reweight)
        if slot.is_spare:
            packed = replace(packed, weights_T=torch.zeros_like(packed.weights_T))
        flops = sum(document_flops(parts, self.config) for parts in documents)
        return Batch(packed, tuple(families), flops)

    def _length(self, documents: list[list[Part]]) -> int | None:
        """Return the padded length of a batch with these documents, or None if batches are not padded."""
        if self.multiple is None:
            return None
        used = sum(position_count(parts, self.config.context_mode) for parts in documents)
        return -(-used // self.multiple) * self.multiple


def drop_chance(seed: int, epoch: int, sample_id: int, repeat: int = 0) -> float:
    """Return a deterministic pseudo-random number in [0, 1) for a sample in an epoch.

    The sample's caption is dropped if the number is below the caption dropout rate.
    """
    key = b"".join(value.to_bytes(8, "little", signed=False) for value in (seed, epoch, sample_id, repeat))
    return int.from_bytes(hashlib.blake2b(key, digest_size=8).digest(), "little") / 2**64
