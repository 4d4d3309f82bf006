"""Reduce the token losses of a step, or of the held-out packs, to metrics and to losses by document.

Shapes: T positions, P supervised positions, D documents, F families, S text and scales, N sums.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor

from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.common.training.reporting.publish import Row
from nextscale.jobs.pack.records import FAMILIES
from nextscale.jobs.train.held_out.by_document import DocumentLoss, hash_document
from nextscale.jobs.train.loader import Batch
from nextscale.model.transformer.loss import LossReport
from nextscale.model.transformer.network.experts import load_figures

OF_FAMILY = "loss/family/"
"""The prefix of the metrics that hold the loss on one family's documents. The family's name follows it."""


def average_losses(world: World, batches: Sequence[Batch], reports: Sequence[LossReport], scales: int) -> Row:
    """Return the mean losses over all processes: overall, for text, per scale and per family.

    Losses are in nats per token. Spare batches have no weight and are ignored. Groups without tokens are
    omitted. `scales` is the model's greatest number of scales. Every process must call this function.
    """
    groups = scales + 1  # group 0 is text
    sums_NFS = torch.zeros(2, len(FAMILIES), groups, dtype=torch.float64)  # losses, then tokens
    total = torch.zeros(4, dtype=torch.float64)  # weighted loss, weight, positions, FLOPs
    for batch, report in zip(batches, reports, strict=True):
        packed, weight = batch.packed, float(report.weight_sum)
        if not weight:
            continue
        supervised = packed.supervised.places_P
        family_D = torch.tensor([FAMILIES.index(family) for family in batch.families])
        group_P = family_D[packed.document_T[supervised]] * groups + packed.scale_T[supervised]
        losses_P = report.losses_P.double()
        for sums_FS, values_P in zip(sums_NFS, (losses_P, torch.ones_like(losses_P)), strict=True):
            sums_FS.view(-1).index_add_(0, group_P, values_P)
        loss = float(report.loss_sum)
        total += torch.tensor([loss, weight, packed.spans[-1][1], batch.flops], dtype=torch.float64)
    # Each reduction is a round trip to the GPU, so both sums share one.
    reduced = world.sum(torch.cat([total, sums_NFS.flatten()]))
    return _mean_losses(reduced[len(total) :].view_as(sums_NFS), reduced[: len(total)])


def measure_expert_loads(world: World, reports: Sequence[LossReport]) -> Row:
    """Return the experts' load-balance metrics over all processes, if any, ignoring spare batches."""
    loads = [one.loads_LX * (one.weight_sum > 0) for one in reports if one.loads_LX is not None]
    return load_figures(world.sum(torch.stack(loads).sum(0))) if loads else {}


def list_document_losses(
    batches: Sequence[Batch], reports: Sequence[LossReport]
) -> list[tuple[str, DocumentLoss]]:
    """Return the family and the losses of each document in this process's batches, except in spare ones."""
    return [
        pair
        for batch, report in zip(batches, reports, strict=True)
        if report.weight_sum
        for pair in zip(batch.families, _sum_by_document(batch, report), strict=True)
    ]


def by_modality(row: Mapping[str, float | None]) -> dict[str, float]:
    """Return the mean `image` loss and `text` loss, in nats per token, from a step's metrics.

    The paper's Figures 8 and 9 show these two. A modality without tokens in the step is omitted.
    """
    known = {name: value for name, value in row.items() if value is not None}
    scales = [name.removeprefix("loss/") for name in known if name.startswith("loss/scale_")]
    found = {}
    if tokens := sum(known[f"tokens/{scale}"] for scale in scales):
        found["image"] = sum(known[f"loss/{scale}"] * known[f"tokens/{scale}"] for scale in scales) / tokens
    if "loss/text" in known:
        found["text"] = known["loss/text"]
    return found


def _sum_by_document(batch: Batch, report: LossReport) -> list[DocumentLoss]:
    """Sum the losses and count the supervised tokens of each document in a batch."""
    packed, places_P, losses_P = batch.packed, batch.packed.supervised.places_P, report.losses_P.double()
    is_image_P = (packed.scale_T[places_P] > 0).double()
    weights = packed.weights_T[places_P].double(), is_image_P, 1 - is_image_P
    values_PN = torch.stack(
        [one_P for weights_P in weights for one_P in (losses_P * weights_P, weights_P)], 1
    )
    sums_DN = values_PN.new_zeros(len(batch.documents), values_PN.shape[1])
    sums_DN.index_add_(0, packed.document_T[places_P], values_PN)
    return [
        DocumentLoss(hash_document(one), *sums)
        for one, sums in zip(batch.documents, sums_DN.tolist(), strict=True)
    ]


def _mean_losses(sums_NFS: Tensor, total: Tensor) -> Row:
    loss, weight, positions, flops = total.tolist()
    # The backward pass takes twice the FLOPs of the forward pass.
    row = {"loss": loss / weight, "tokens": positions, "flops": 3 * flops}
    for scale, (loss, count) in enumerate(sums_NFS.sum(1).T.tolist()):
        name = f"scale_{scale}" if scale else "text"
        if count:
            row |= {f"loss/{name}": loss / count, f"tokens/{name}": count}
    for family, (loss, count) in zip(FAMILIES, sums_NFS.sum(2).T.tolist(), strict=True):
        if count:
            row[OF_FAMILY + family] = loss / count
    return row
