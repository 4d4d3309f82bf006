"""Join packs into one sequence, so that a GPU runs them in one pass, and split their loss report again.

Documents never attend to one another, and the loss is a sum over positions. Joining therefore changes losses
and gradients only by rounding.

Shapes: T positions, P supervised positions, I images, N tokens of an image, M positions of an image, E hidden
width, L layers, X experts, O distillation offsets.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

import torch
from torch import Tensor

from nextscale.model.transformer.loss import LossReport
from nextscale.model.transformer.sequence.layout import IGNORED, PADDING, ImageGroup, PackedBatch


@dataclass(frozen=True)
class JoinedBatch(PackedBatch):
    """Several packs as one sequence, which has padding only at its end."""

    pack_spans: tuple[tuple[int, int], ...] = ()
    """The first and one-past-last position of every pack."""


def list_pack_spans(batch: PackedBatch) -> tuple[tuple[int, int], ...]:
    """Return the first and one-past-last position of each pack in a batch, without padding."""
    return batch.pack_spans if isinstance(batch, JoinedBatch) else ((0, batch.spans[-1][1]),)


def join_packs(packs: Sequence[PackedBatch], end_id: int, multiple: int = 1) -> JoinedBatch:
    """Join packs that are on the CPU, and pad the result to a multiple of `multiple` positions."""
    lengths = [one.spans[-1][1] for one in packs]
    starts = list(accumulate(lengths, initial=0))
    placed = list(zip(packs, starts, strict=False))

    def join(tensors: Sequence[Tensor], fill: int) -> Tensor:
        padding = tensors[0].new_full((-starts[-1] % multiple, *tensors[0].shape[1:]), fill)
        return torch.cat([*(x[:length] for x, length in zip(tensors, lengths, strict=True)), padding])

    earlier_documents = accumulate((len(one.spans) for one in packs), initial=0)
    return JoinedBatch(
        tokens_T=join([one.tokens_T for one in packs], end_id),
        document_T=join(
            [one.document_T + n for one, n in zip(packs, earlier_documents, strict=False)], PADDING
        ),
        step_T=join([one.step_T for one in packs], 0),
        positions_T3=join([one.positions_T3 for one in packs], 0),
        scale_T=join([one.scale_T for one in packs], 0),
        targets_T=join([one.targets_T for one in packs], IGNORED),
        weights_T=join([one.weights_T for one in packs], 0),
        images=_join_images(placed),
        spans=tuple((at + start, at + stop) for one, at in placed for start, stop in one.spans),
        offsets_PO=_join_offsets(packs),
        pack_spans=tuple(pairwise(starts)),
    )


def split_report(report: LossReport, packs: Sequence[PackedBatch]) -> list[LossReport]:
    """Split the loss report of joined packs into one report for each pack. All must be on the CPU."""
    weights = [one.weights_T[one.supervised.places_P] for one in packs]
    losses = torch.split(report.losses_P, [len(weights_P) for weights_P in weights])
    loads = [None] * len(packs) if report.loads_LX is None else report.loads_LX.chunk(len(packs))
    return [
        LossReport((losses_P * weights_P).sum(), weights_P.sum(), losses_P, loads_LX)
        for losses_P, weights_P, loads_LX in zip(losses, weights, loads, strict=True)
    ]


def _join_images(placed: Sequence[tuple[PackedBatch, int]]) -> tuple[ImageGroup, ...]:
    """Merge the image groups of equal kind, given each pack with its first position in the result."""
    kinds: dict[tuple[object, ...], list[tuple[ImageGroup, int]]] = {}
    for one, start in placed:
        for group in one.images:
            kind = group.schedule, group.mode, group.scales, group.source and group.source[0]
            kinds.setdefault(kind, []).append((group, start))
    merged = []
    for groups in kinds.values():
        first = groups[0][0]
        sources = [group.source[1] for group, _ in groups if group.source]
        inputs_IN = torch.cat([group.inputs_IN for group, _ in groups])
        places_IM = torch.cat([group.places_IM + start for group, start in groups])
        source = first.source and (first.source[0], torch.cat(sources))
        merged.append(ImageGroup(first.schedule, first.mode, inputs_IN, places_IM, first.scales, source))
    return tuple(merged)


def _join_offsets(packs: Sequence[PackedBatch]) -> Tensor | None:
    """Join the distillation offsets [P, O], with zeros for packs that have none."""
    some_PO = next((one.offsets_PO for one in packs if one.offsets_PO is not None), None)
    if some_PO is None:
        return None
    zero_1O = some_PO.new_zeros(1, some_PO.shape[1])
    return torch.cat(
        [
            zero_1O.expand(len(one.supervised.places_P), -1) if one.offsets_PO is None else one.offsets_PO
            for one in packs
        ]
    )
