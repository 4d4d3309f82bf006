"""Choose the packs of each training step, and turn each pack into a batch of one sequence.

Some captions are dropped at random, to train classifier-free guidance. Every random choice is a function of
the seed, the step and the sample. A resumed run therefore reads the same data, and the step number is the
loader's only state.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise

import torch

from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.formats.schemas import DocumentTokens
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.train.pack_shuffle import count_begun_epochs, shuffle_packs
from nextscale.model.prompts.sequences import to_parts
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.cost import document_flops
from nextscale.model.transformer.sequence.layout import PackedBatch, Part, pack, position_count, with_begin

MIN_PART_FLOPS = 1.5e9
"""The minimum forward FLOPs of a part of a pack. With less, the threads would wait for Python's lock."""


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
    """Whether to use the order of checkpoint format 1, so that such a training can finish its epoch."""
    resumed_steps: int = 0
    """The number of steps that read other packs. A new epoch begins after them."""
    first_position: int = 0
    """The number of positions in the sequence of all epochs that earlier stages have read."""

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
        first = self.find_position(step)
        positions = range(first + rank, first + self.packs_per_step, self.world)
        found = [self._slot(position) for position in positions]
        return found + [replace(self._slot(first), is_spare=True)] * (self.share - len(found))

    def find_position(self, step: int) -> int:
        """Return the position of a step's first pack in the sequence of all epochs."""
        epochs = count_begun_epochs(self.packs, self.packs_per_step, self.resumed_steps)
        return self.first_position + epochs * self.packs + (step - self.resumed_steps) * self.packs_per_step

    def _slot(self, position: int) -> Slot:
        epoch, place = divmod(position, self.packs)
        return Slot(epoch, int(shuffle_packs(self.packs, self.seed, epoch, self.permuted)[place]))


@dataclass(frozen=True)
class Batch:
    """A pack laid out as one sequence, with the family of each of its documents."""

    packed: PackedBatch
    families: tuple[str, ...]
    flops: float
    """The number of FLOPs of one forward pass over the batch."""
    documents: tuple[DocumentTokens, ...] = ()
    """The stored form of each document, if the loader `keeps_documents`."""


@dataclass(frozen=True)
class _Document:
    """A document as the model reads it, with the FLOPs of a forward pass over it."""

    parts: list[Part]
    stored: DocumentTokens
    flops: float


@dataclass(frozen=True)
class PackLoader:
    """A loader that turns packs into batches, choosing an augmented view of each image and dropping captions.

    Both choices are determined by the sample and the epoch.
    """

    reader: PackReader
    seed: int
    config: TransformerConfig
    caption_dropout: float | Mapping[Family, float]
    """The probability of dropping a document's texts, for all families or for each listed family."""
    scale_reweight: float
    multiple: int | None
    """The multiple that batch lengths are padded to, to limit kernel compilation. None: no padding."""
    max_batches_per_pack: int = 1
    """The maximum number of batches into which a pack's documents are divided, for threads to share."""
    spreads_views: bool = True
    """Whether to use `choose_view`. Otherwise the copies of a document read consecutive views."""
    keeps_documents: bool = False
    """Whether batches carry their stored documents, by which held-out losses are recorded."""

    def batches(self, slots: list[Slot]) -> list[Batch]:
        """Build one batch, a single packed sequence, for each slot, or several if its pack is divided."""
        return [self._batch(part, slot.is_spare) for slot in slots for part in self._divide(self._read(slot))]

    def _read(self, slot: Slot) -> list[_Document]:
        schedules, documents = self.reader.schedules(slot.pack), []
        for document in self.reader[slot.pack]:
            chance = drop_chance(self.seed, slot.epoch, document.sample_id, document.repeat)
            in_order = document.sample_id + document.repeat + slot.epoch
            view = document.view(choose_view(document, slot.epoch) if self.spreads_views else in_order)
            parts = to_parts(view, schedules, drop=chance < self._get_dropout(document.family))
            if position_count(parts, self.config.context_mode):
                laid_out = list(with_begin(parts, self.config))
                documents.append(_Document(laid_out, document, document_flops(laid_out, self.config)))
        return documents

    def _get_dropout(self, family: str) -> float:
        dropout = self.caption_dropout
        return dropout.get(family, 0.0) if isinstance(dropout, Mapping) else dropout

    def _divide(self, documents: list[_Document]) -> list[list[_Document]]:
        """Divide a pack's documents into parts of about equal cost, or return them as a single part."""
        count = min(
            self.max_batches_per_pack,
            len(documents),
            int(sum(one.flops for one in documents) / MIN_PART_FLOPS),
        )
        if count <= 1:
            return [documents]
        parts: list[list[_Document]] = [[] for _ in range(count)]
        for document in sorted(documents, key=lambda one: -one.flops):
            min(parts, key=lambda part: sum(one.flops for one in part)).append(document)
        return parts

    def _batch(self, documents: list[_Document], is_spare: bool) -> Batch:
        laid_out = [one.parts for one in documents]
        packed = pack(laid_out, self.config, self._length(laid_out), self.scale_reweight)
        if is_spare:
            packed = replace(packed, weights_T=torch.zeros_like(packed.weights_T))
        stored, flops = tuple(one.stored for one in documents), sum(one.flops for one in documents)
        return Batch(
            packed, tuple(one.family for one in stored), flops, stored if self.keeps_documents else ()
        )

    def _length(self, documents: list[list[Part]]) -> int | None:
        """Return the padded length of a batch with these documents, or None if batches are not padded."""
        if self.multiple is None:
            return None
        used = sum(position_count(parts, self.config.context_mode) for parts in documents)
        return -(-used // self.multiple) * self.multiple


def choose_view(document: DocumentTokens, epoch: int) -> int:
    """Return the number of the augmented view that a document's copy shows in an epoch.

    Each copy moves on by one view per epoch. The copies start far apart, so that they read different views.
    """
    starts = _spread_views(document.views)
    return document.sample_id + starts[document.repeat % len(starts)] + epoch


@cache
def _spread_views(count: int) -> tuple[int, ...]:
    """Order the numbers below `count` so that each halves the widest gap that the earlier ones leave."""
    order = [0]
    while len(order) < count:
        start, end = max(pairwise([*sorted(order), count]), key=lambda gap: gap[1] - gap[0])
        order.append((start + end) // 2)
    return tuple(order)


def drop_chance(seed: int, epoch: int, sample_id: int, repeat: int = 0) -> float:
    """Return a deterministic pseudo-random number in [0, 1) for a sample in an epoch.

    The sample's caption is dropped if the number is below the caption dropout rate.
    """
    key = b"".join(value.to_bytes(8, "little", signed=False) for value in (seed, epoch, sample_id, repeat))
    return int.from_bytes(hashlib.blake2b(key, digest_size=8).digest(), "little") / 2**64
