"""Raise the logits of the codes that would reproduce the previous image, for the extra input `copy`.

To keep a detail of an edit's input, a model must choose the code that is nearest to what its image still
lacks. That is a nearest-neighbour search with a very sharp result, which the output head of a small model
learns only roughly. The copy head computes the search instead. For each cell, it predicts a vector and a
precision, and adds `-precision * |vector - code|^2` to the logit of every code.

The vector starts as the difference between the source and the image so far, which would copy the source. The
hidden state corrects it, with an offset and with gates on a few linear filters of the cell's surroundings.
Where the source is of no use, the model learns a precision near zero.

Up to a constant, the added logit is the dot product of C + 1 *terms* of the cell with C + 1 *columns* of the
code. The terms are appended to the hidden state and the columns to the output head, so guidance and the
chunked loss treat them like any other channel. The paper has no such head.

Shapes: V codes, C width of a code's row, E hidden width, F features of a cell, J filters, X = C + 1.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn

from nextscale.model.autocast import suspend_autocast

_FILTERS = 8
_MAX_LOG_PRECISION = 7.0
"""The cap on the argument of `sinh`, which keeps the precision below 550."""


class CopyHead(nn.Module):
    """The network that maps a cell's hidden state and its comparison with the source to the cell's terms.

    If its last layer is zero, so are the terms.

    Args:
        hidden: the hidden width E.
        codes: the width C of a code's row.
        features: the width F of a comparison. Its first C values are the source minus the image so far. Its
            last value is 1 for a cell that has a source, and otherwise 0.
    """

    def __init__(self, hidden: int, codes: int, features: int) -> None:
        super().__init__()
        self.filters = nn.Linear(features, _FILTERS * codes, bias=False)
        self.controls = nn.Linear(hidden, _FILTERS + codes + 1, bias=False)
        self.features, self._codes = features, codes

    def forward(self, hidden: Tensor, comparison: Tensor) -> Tensor:
        """Return the fp32 terms [..., X] for hidden states [..., E] and comparisons [..., F]."""
        dtype = self.controls.weight.dtype
        # At full size, one update of the optimizer could change the precision severalfold.
        controls = self.controls(hidden.to(dtype)).float() * self.controls.in_features**-0.5
        gates, offset, log_precision = torch.split(controls, [_FILTERS, self._codes, 1], dim=-1)
        filtered = torch.unflatten(self.filters(comparison.to(dtype)).float(), -1, (_FILTERS, self._codes))
        vector = comparison[..., : self._codes] + offset + (gates[..., None] * filtered).sum(-2)
        # `sinh` grows like `exp`, but it is zero at zero, so a new head changes nothing and still learns.
        precision = log_precision.clamp(-_MAX_LOG_PRECISION, _MAX_LOG_PRECISION).sinh() * comparison[..., -1:]
        return torch.cat([2 * precision * vector, -precision], dim=-1)


def build_columns(codebook_VC: Tensor) -> Tensor:
    """Return the fp32 columns [V, X] of all codes: each code's row, followed by its squared length."""
    rows_VC = codebook_VC.float()
    return torch.cat([rows_VC, rows_VC.square().sum(1, keepdim=True)], dim=1)


def compute_copy_logits(terms: Tensor, columns_VX: Tensor) -> Tensor:
    """Return the logits [..., V] that terms [..., X] add, in fp32, because large products nearly cancel."""
    with suspend_autocast(terms):
        return terms @ columns_VX.T
