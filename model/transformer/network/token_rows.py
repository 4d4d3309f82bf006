"""Train the rows of a few tokens in a text embedding or an output head that is otherwise frozen.

An optimizer keeps a gradient and its state for a whole parameter. So each trained row is a small parameter of
its own, `row_<token id>`, which its layer reads in place of that row of `weight`. Like LoRA's factors, these
parameters exist only while a stage trains, and are merged into the weights of its saved model.

Shapes: V rows of the vocabulary, E hidden width.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

import torch
from torch import Tensor, nn

_ROW = re.compile(r"(.+)\.row_(\d+)")


class TokenRows(nn.Module):
    """The base of a layer whose `weight` [V, E] has a row for each token."""

    weight: Tensor
    trained_ids: tuple[int, ...] = ()
    """The tokens whose rows are separate parameters, in ascending order."""

    def set_rows(self, rows_E: Mapping[int, nn.Parameter]) -> None:
        """Read these parameters in place of the rows of their token ids."""
        self.trained_ids = tuple(sorted(rows_E))
        for id_ in self.trained_ids:
            self.register_parameter(f"row_{id_}", rows_E[id_])

    def iter_rows(self) -> Iterator[tuple[int, Tensor]]:
        """Yield each token id that has a separate parameter, with that parameter [E]."""
        return ((id_, getattr(self, f"row_{id_}")) for id_ in self.trained_ids)

    def split_weight(self) -> list[Tensor]:
        """Return the whole matrix in consecutive parts: the trained rows, and the slices between them.

        Joining the parts would copy the matrix, and would give that copy a gradient.
        """
        if not self.trained_ids:
            return [self.weight]
        parts, start = [], 0
        for id_, row_E in self.iter_rows():
            parts += [self.weight[start:id_], row_E[None]]
            start = id_ + 1
        return [part for part in (*parts, self.weight[start:]) if len(part)]


class TextEmbedding(TokenRows, nn.Embedding):
    """The input embedding of text tokens."""

    def forward(self, ids: Tensor) -> Tensor:
        """Return the embeddings [..., E] of token ids [...]."""
        embedded = super().forward(ids)
        for id_, row_E in self.iter_rows():
            embedded = row_E.where((ids == id_)[..., None], embedded)
        return embedded


def copy_rows(weight_VE: Tensor, ids: Iterable[int]) -> dict[int, nn.Parameter]:
    """Return a trainable copy of the row of each token id."""
    return {id_: nn.Parameter(weight_VE[id_].detach().clone()) for id_ in ids}


def locate_row(name: str) -> tuple[str, int] | None:
    """Return the name of the weight and the token id that a trained row replaces, or None for other names."""
    found = _ROW.fullmatch(name)
    return (f"{found[1]}.weight", int(found[2])) if found else None


@torch.no_grad()
def merge_rows(weights: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return the weights with the trained rows written into copies of their matrices."""
    merged = {name: weight for name, weight in weights.items() if not locate_row(name)}
    for name, row_E in weights.items():
        if place := locate_row(name):
            matrix, id_ = place
            if merged[matrix] is weights[matrix]:
                merged[matrix] = weights[matrix].to("cpu", copy=True)
            merged[matrix][id_] = row_E
    return merged
