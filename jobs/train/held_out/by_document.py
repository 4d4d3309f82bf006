"""Store the loss of each held-out document, so that two models can be compared on the documents they share.

A training writes one table for each checkpoint. Like its sample images, the tables are not in its manifest.
This module does not import torch.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import digest, read_table, table_bytes
from nextscale.jobs.common.formats.schemas import DocumentTokens

MOST_HELD_OUT = 256
"""The maximum number of held-out packs on which the validation loss is measured."""


class DocumentLoss(NamedTuple):
    """The summed losses of one document in nats, each with the weight or the token count to divide it by."""

    document: str
    """The result of `hash_document`."""
    weighted_loss: float
    weight: float
    image_loss: float
    image_tokens: float
    text_loss: float
    text_tokens: float


def hash_document(document: DocumentTokens) -> str:
    """Hash a document's id, texts and image sizes. The id alone does not cover a corrected caption."""
    parts = [one.ids.tolist() if one.kind == "text" else len(one.targets) for one in document.segments]
    return digest([document.sample_id, parts])[:16]


def publish_document_losses(run: str, step: int, losses: Iterable[DocumentLoss]) -> None:
    """Write the held-out losses of a run's checkpoint, in an order that does not depend on the workers."""
    table = pa.Table.from_pylist([one._asdict() for one in sorted(losses)])
    storage.publish_bytes(_locate_table(run, step), table_bytes(table))


def read_document_losses(run: str, step: int) -> dict[str, DocumentLoss] | None:
    """Read the held-out losses of a run's checkpoint by document, or return None if they were not stored."""
    if not storage.exists(uri := _locate_table(run, step)):
        return None
    return {row["document"]: DocumentLoss(**row) for row in read_table(uri).to_pylist()}


def _locate_table(run: str, step: int) -> str:
    return storage.join(run, "held-out", f"step-{step:08d}.parquet")
