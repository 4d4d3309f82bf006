"""Packs as the transformer reads them: batches of one sequence, with some captions left out at random.

Every choice is a function of the seed, the step and the sample: a resumed run reads the same, and a loader's
state is one integer.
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
    """A pack to train on, and the epoch it is read in. A spare one is read, but counts nothing."""

    epoch: int
    pack: int
    is_spare: bool = False


@dataclass(frozen=True)
class PackOrder:
    """The order of `packs` packs over all epochs, which are shuffles of all packs, one after another.

    Step s takes the next `packs_per_step` packs, whatever the number of processes. An added pack is inserted
    somewhere, and leaves the others in their order.

    Raises:
        ValueError: there are no packs.
    """

    packs: int
    packs_per_step: int
    world: int
    seed: int
    permuted: bool = False
    """Shuffle as release 0.1.0 did, so that a training that it began reads the rest of its epoch."""

    def __post_init__(self) -> None:
        if self.packs < 1:
            raise ValueError("no packs")

    @property
    def share(self) -> int:
        """Number of packs that each process reads in a step."""
        return -(-self.packs_per_step // self.world)

    def slots(self, step: int, rank: int) -> list[Slot]:
        """The `share` packs that process `rank` reads at `step`, counted from 0.

        Where the processes do not divide the packs, some read spare ones, as all take part in every exchange.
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
    """A pack as one sequence, and the family of each document in it."""

    packed: PackedBatch
    families: tuple[str, ...]
    flops: float
    """Of a forward pass."""


@dataclass(frozen=True)
class PackLoader:
    """Packs as batches, with one view of each image and some captions left out: decided by pack and epoch."""

    reader: PackReader
    seed: int
    config: TransformerConfig
    caption_dropout: float
    scale_reweight: float
    multiple: int | None
    """Pad batches to a multiple of this, so that kernels are compiled for few lengths; None pads nothing."""

    def batches(self, slots: list[Slot]) -> list[Batch]:
        """One sequence for each pack."""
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
        """The padded length of a batch."""
        if self.multiple is None:
            return None
        used = sum(position_count(parts, self.config.context_mode) for parts in documents)
        return -(-used // self.multiple) * self.multiple


def drop_chance(seed: int, epoch: int, sample_id: int, repeat: int = 0) -> float:
    """A number in [0, 1) for a sample in an epoch; below the dropout rate its caption is left out."""
    key = b"".join(value.to_bytes(8, "little", signed=False) for value in (seed, epoch, sample_id, repeat))
    return int.from_bytes(hashlib.blake2b(key, digest_size=8).digest(), "little") / 2**64
