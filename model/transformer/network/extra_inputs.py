"""Add optional features to each image cell's input: its position, neighbours, source image and prompt.

The paper has none of these. A large model learns to gather this information by
attention, but a small model spends most of a short training on that. The *source* of an image is the previous
image in its document, such as the input of an edit.

Shapes: I images, M cells of a grid, F features of a cell, E hidden width, T positions of a pack.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.nn.functional import embedding

from nextscale.model.scales import Grid
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.layout import PackedBatch

_WAVES = 16
"""The number of sine and cosine frequencies per axis that encode an image token's position as an input.

They are enough to separate 16 rows or columns linearly.
"""
POSITION_FEATURES = 4 * _WAVES
"""The number of features that describe the position of a cell."""
WINDOW_CELLS = 9
"""The number of cells in a 3 x 3 neighbourhood."""


class ExtraInputs(nn.ModuleDict):
    """The small networks that add optional features to the input embedding of each image token.

    There is one network for each of the config's `extra_inputs`, and each reads its own features:

    - `position`: the result of `encode_centres`.
    - `neighbours`: the differences between a cell and the cells of its 3 x 3 window.
    - `source`: the source minus the image so far, and the source's differences within the window. Both
      images are pooled to the cell's grid. An image without a source has zeros.
    - `prompt`: the mean embedding of the text before the image.
    """

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        codes, hidden = config.codebook_width, config.hidden
        widths = {
            "position": POSITION_FEATURES,
            "neighbours": WINDOW_CELLS * codes,
            "source": (WINDOW_CELLS + 1) * codes,
        }
        for name in config.extra_inputs:
            deeper = (
                [] if name in ("position", "prompt") else [nn.GELU(), nn.Linear(hidden, hidden, bias=False)]
            )
            self[name] = nn.Sequential(nn.Linear(widths.get(name, hidden), hidden, bias=False), *deeper)

    def reset_parameters(self, is_trained: bool) -> None:
        """Initialise the networks. If the transformer `is_trained`, make their output zero at first."""
        for network in self.values():
            layers = [layer for layer in network.modules() if isinstance(layer, nn.Linear)]
            for layer in layers:
                nn.init.normal_(layer.weight, std=(2 * layer.in_features) ** -0.5)
            if is_trained:
                nn.init.zeros_(layers[-1].weight)

    def prompts(self, batch: PackedBatch, texts_TE: Tensor, is_text_T: Tensor) -> Tensor:
        """Return a pack's `prompt` input [T, E]: a projected mean text embedding at each predicted image.

        The mean covers the text before the image in the same document. All other positions get zeros.
        """
        places_T = torch.arange(len(is_text_T), device=is_text_T.device)
        # Position 0 stands for "no image". No text precedes it, so its mean is zero.
        starts_I = torch.cat([places_T[:1], *(group.places_IM[:, 0] for group in batch.images)]).sort().values
        is_own_IT = batch.document_T == batch.document_T[starts_I, None]
        before_IT = is_own_IT & is_text_T & (places_T < starts_I[:, None])
        means_IE = (before_IT / before_IT.sum(1, keepdim=True).clamp(min=1)).to(texts_TE.dtype) @ texts_TE
        image_T = torch.searchsorted(starts_I[1:], places_T, right=True) * (batch.scale_T > 0)
        return embedding(image_T, self["prompt"](means_IE))


def encode_centres(grid: Grid) -> npt.NDArray[np.float32]:
    """Return the `position` features [M, F]: sines and cosines of each cell's relative centre."""
    centres_M2 = (np.indices(grid).reshape(2, -1).T + 0.5) / grid
    angles_MF = (np.pi * centres_M2[:, :, None] * np.arange(1, _WAVES + 1)).reshape(-1, 2 * _WAVES)
    return np.concatenate([np.sin(angles_MF), np.cos(angles_MF)], axis=1).astype(np.float32)
