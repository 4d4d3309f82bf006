"""Expose a stage's packs as a PyTorch dataset, for users who write their own training loop."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from operator import index
from typing import Any

from torch.utils.data import Dataset
from torch.utils.data._utils.collate import default_collate_fn_map

from nextscale.infra.errors import UserError
from nextscale.jobs.common.formats.schemas import DocumentTokens
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.train.loader import PackLoader, Slot
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.layout import PackedBatch


@dataclass(frozen=True)
class Pack:
    """A packed sequence of documents. All packs of a stage take about the same amount of compute."""

    batch: PackedBatch
    """The documents laid out as one sequence of tensors. Calling a transformer with it returns the loss."""
    documents: list[DocumentTokens]
    """The documents as stored, each with its sample id, family, and segments of text ids or image codes."""


class PackDataset(Dataset[Pack]):
    """A map-style PyTorch dataset of the packs in `packs/<stage>`, as returned by `Project.packs`.

    The dataset holds no open file, so a `DataLoader` may fork or spawn workers. Packs differ in length, so a
    `DataLoader` with a `batch_size` yields lists of packs instead of stacked tensors.
    """

    def __init__(
        self,
        folders: Sequence[str],
        config: TransformerConfig,
        held_out: bool = False,
        caption_dropout: float = 0.0,
        scale_reweight: float = 0.0,
        seed: int = 0,
    ) -> None:
        if not 0 <= caption_dropout <= 1:
            raise UserError(
                f"cannot be {caption_dropout}", "caption_dropout", "Use a probability from 0 to 1"
            )
        self.config = config
        """The configuration of the transformer that the batches are laid out for."""
        self.epoch = 0
        """The epoch number, which seeds caption dropout.

        Set it before each epoch. `DataLoader` workers read it when they start.
        """
        self._reader = PackReader(folders, held_out)
        self._loader = PackLoader(self._reader, seed, config, caption_dropout, scale_reweight, None)

    def __len__(self) -> int:
        return len(self._reader)

    def __getitem__(self, number: int) -> Pack:
        number = range(len(self))[index(number)]
        (batch,) = self._loader.batches([Slot(self.epoch, number)])
        return Pack(batch.packed, self._reader[number])


def _as_list(packs: Sequence[Pack], **_: Any) -> list[Pack]:
    return list(packs)


default_collate_fn_map[Pack] = _as_list  # the extension point that `default_collate` documents
