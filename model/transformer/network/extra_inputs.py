"""Add optional features to each image cell's input: its position, neighbours, source image and prompt.

The paper has none of these; see docs/results/ablations.md. A large model learns to gather this information by
attention, but a small model spends most of a short training on that. The *source* of an image is the previous
image in its document, such as the input of an edit.

Shapes: I images, C width of a code's row, H x W cells of a grid, M = H * W, P cells of several images, F
features of a cell, E hidden width, T positions of a pack.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import torch
from torch import Tensor, nn
from torch.nn.functional import embedding, pad, unfold

from nextscale.model.portable_ops import copy_to_device, resize_by_area
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.layout import PackedBatch

_WAVES = 16
"""The number of sine and cosine frequencies per axis that encode an image token's position as an input.

They are enough to separate 16 rows or columns linearly.
"""
WINDOW_CELLS = 9
"""The number of cells in a 3 x 3 neighbourhood."""


class ExtraInputs(nn.ModuleDict):
    """The small networks that add optional features to the input embedding of each image token.

    There is one network for each of the config's `extra_inputs`: the token's position, its neighbours, the
    previous image in the document, or the prompt.
    """

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        codes, hidden = config.codebook_width, config.hidden
        widths = {
            "position": 4 * _WAVES,
            "neighbours": WINDOW_CELLS * codes,
            "source": (WINDOW_CELLS + 1) * codes,
        }
        self.of_cells = [name for name in config.extra_inputs if name in widths]
        self.widths = [widths[name] for name in self.of_cells]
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

    def features(self, own_ICHW: Tensor, source_IMF: Tensor | None) -> list[Tensor]:
        """Build the features [I, M, F] of each image token for the enabled extra inputs, one tensor for each.

        `position` gets sines and cosines of the token's location. `neighbours` gets the differences within
        each 3 x 3 window of the feature map `own_ICHW`. `source` gets `source_IMF`, the comparison with the
        document's previous image from `source_features`, or zeros if that is None.
        """
        images, _, height, width = own_ICHW.shape
        found = []
        for name, size in zip(self.of_cells, self.widths, strict=True):
            if name == "position":
                found.append(_waves(height, width, own_ICHW.device).expand(images, -1, -1))
            elif name == "neighbours":
                found.append(_contrasts(own_ICHW))
            else:
                found.append(
                    own_ICHW.new_zeros(images, height * width, size) if source_IMF is None else source_IMF
                )
        return found

    def forward(self, features: Tensor) -> Tensor:
        """Project the concatenated extra features of image tokens to one embedding [..., E] per token.

        Each extra input, such as position or neighbours, has its own network, and their outputs are summed.
        """
        parts = zip(self.of_cells, torch.split(features, self.widths, dim=-1), strict=True)
        return torch.stack([self[name](part) for name, part in parts]).sum(0)

    def prompts(self, batch: PackedBatch, texts_TE: Tensor, is_text_T: Tensor, boi: int) -> Tensor:
        """Return a pack's `prompt` input [T, E]: a projected mean text embedding at each predicted image.

        The mean covers the text before the image in the same document. All other positions get zeros.
        """
        places_T = torch.arange(len(is_text_T), device=is_text_T.device)
        # Position 0 stands for "no image". No text precedes it, so its mean is zero.
        starts_I = torch.cat([places_T[:1], *(group.places_IM[:, 0] for group in batch.images)]).sort().values
        is_own_IT = batch.document_T == batch.document_T[starts_I, None]
        before_IT = (is_own_IT & is_text_T & (places_T < starts_I[:, None])).float()
        means_IE = (before_IT / before_IT.sum(1, keepdim=True).clamp(min=1)).to(texts_TE.dtype) @ texts_TE
        image_T = (batch.tokens_T == boi).cumsum(0) * (batch.scale_T > 0)
        return embedding(image_T, self["prompt"](means_IE))


def source_features(source_ICHW: Tensor, so_far_ICHW: Tensor) -> Tensor:
    """Build the `source` input [I, M, F], which compares each cell of a partial image with its source image.

    It holds the source minus the image so far, and the source's differences within each 3 x 3 window. The
    source may have any grid, and is pooled to the grid of `so_far_ICHW`.
    """
    pooled_ICHW = resize_by_area(source_ICHW, so_far_ICHW.shape[2:])
    return torch.cat([(pooled_ICHW - so_far_ICHW).flatten(2).mT, _contrasts(pooled_ICHW)], dim=2)


def optional_source_features(sources: Sequence[Tensor | None], so_far_ICHW: Tensor) -> Tensor:
    """Build features [I, M, F] that compare each partly generated image with the previous image (source).

    The sources [C, H, W] may differ in size. A CPU applies `source_features` image by image, and a GPU once
    for each size. An image whose source is None gets zeros.
    """
    images, codes, height, width = so_far_ICHW.shape
    found_IMF = so_far_ICHW.new_zeros(images, height * width, (WINDOW_CELLS + 1) * codes)
    batches: dict[object, dict[int, Tensor]] = {}
    for number, source_CHW in enumerate(sources):
        if source_CHW is not None:
            batches.setdefault(source_CHW.shape if source_CHW.is_cuda else number, {})[number] = source_CHW
    for batch in batches.values():
        rows_I = copy_to_device(torch.tensor(list(batch)), so_far_ICHW.device)
        found_IMF[rows_I] = source_features(torch.stack(list(batch.values())), so_far_ICHW[rows_I]).to(
            found_IMF.dtype
        )
    return found_IMF


def _contrasts(features_ICHW: Tensor) -> Tensor:
    """Return the difference between each cell and all cells of its 3 x 3 window: [I, M, 9 C]."""
    windows_IFM = unfold(pad(features_ICHW, (1, 1, 1, 1), mode="replicate"), 3)
    return (windows_IFM - features_ICHW.flatten(2).repeat_interleave(WINDOW_CELLS, dim=1)).mT


def _waves(height: int, width: int, device: torch.device) -> Tensor:
    """Return sine and cosine features [M, F] of each cell's centre, relative to the image's size."""
    rows_H, columns_W = ((torch.arange(side, device=device) + 0.5) / side for side in (height, width))
    return encode_centres(torch.cartesian_prod(rows_H, columns_W))


def encode_centres(centres_M2: Tensor) -> Tensor:
    """Return sine and cosine features [M, F] of points whose two coordinates are between 0 and 1."""
    frequencies_F = torch.arange(1, _WAVES + 1, device=centres_M2.device)
    angles_MF = (math.pi * centres_M2[:, :, None] * frequencies_F).flatten(1)
    return torch.cat([angles_MF.sin(), angles_MF.cos()], dim=1)
