"""What a cell's input can hold besides its own features. The paper has none of it: see docs/findings.md.

A large model learns to collect all this by attention. A small one spends most of a short training on that.

Shapes: I images, C width of a code's row, H x W cells of a grid, M = H * W, P cells of several images,
F features of a cell, E hidden width, T positions of a pack.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import torch
from torch import Tensor, nn
from torch.nn.functional import embedding, interpolate, pad, unfold

from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.layout import PackedBatch

_WAVES = 16
"""Of a position along each axis; enough to tell the cells of a side of 16 apart by a linear map."""
_AROUND = 9
"""Cells in a window of 3 x 3."""


class ExtraInputs(nn.ModuleDict):
    """A small network for each of the configuration's `extra_inputs`; their outputs add up."""

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        codes, hidden = config.codebook_width, config.hidden
        widths = {"position": 4 * _WAVES, "neighbours": _AROUND * codes, "source": (_AROUND + 1) * codes}
        self._of_cells = [name for name in config.extra_inputs if name in widths]
        self.widths = [widths[name] for name in self._of_cells]
        for name in config.extra_inputs:
            deeper = (
                [] if name in ("position", "prompt") else [nn.GELU(), nn.Linear(hidden, hidden, bias=False)]
            )
            self[name] = nn.Sequential(nn.Linear(widths.get(name, hidden), hidden, bias=False), *deeper)

    def reset_parameters(self, is_trained: bool) -> None:
        """Initialise the networks; for a transformer that `is_trained`, so that they add nothing at first."""
        for network in self.values():
            layers = [layer for layer in network.modules() if isinstance(layer, nn.Linear)]
            for layer in layers:
                nn.init.normal_(layer.weight, std=(2 * layer.in_features) ** -0.5)
            if is_trained:
                nn.init.zeros_(layers[-1].weight)

    def features(self, own_ICHW: Tensor, source_IMF: Tensor | None) -> list[Tensor]:
        """What each network reads, [I, M, F], given the cells' features and any `source_features`."""
        images, _, height, width = own_ICHW.shape
        found = []
        for name, size in zip(self._of_cells, self.widths, strict=True):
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
        """The concatenated `features` [..., F] to what they add to the inputs, [..., E]."""
        parts = zip(self._of_cells, torch.split(features, self.widths, dim=-1), strict=True)
        return torch.stack([self[name](part) for name, part in parts]).sum(0)

    def prompts(self, batch: PackedBatch, texts_TE: Tensor, is_text_T: Tensor, boi: int) -> Tensor:
        """What `prompt` adds to the inputs of a pack, given its text embeddings: [T, E]."""
        places_T = torch.arange(len(is_text_T), device=is_text_T.device)
        # Position 0 stands for no image. Nothing comes before it, so it adds nothing.
        starts_I = torch.cat([places_T[:1], *(group.places_IM[:, 0] for group in batch.images)]).sort().values
        is_own_IT = batch.document_T == batch.document_T[starts_I, None]
        before_IT = (is_own_IT & is_text_T & (places_T < starts_I[:, None])).float()
        means_IE = (before_IT / before_IT.sum(1, keepdim=True).clamp(min=1)).to(texts_TE.dtype) @ texts_TE
        image_T = (batch.tokens_T == boi).cumsum(0) * (batch.scale_T > 0)
        return embedding(image_T, self["prompt"](means_IE))


def source_features(source_ICHW: Tensor, so_far_ICHW: Tensor) -> Tensor:
    """For each cell of an image so far, what it lacks to be the source, and the source's shape around it.

    The source may have any grid. Returns [I, M, F] on the grid of `so_far_ICHW`.
    """
    pooled_ICHW = interpolate(source_ICHW, so_far_ICHW.shape[2:], mode="area")
    return torch.cat([(pooled_ICHW - so_far_ICHW).flatten(2).mT, _contrasts(pooled_ICHW)], dim=2)


def source_features_of_some(sources: Sequence[Tensor | None], so_far_ICHW: Tensor) -> Tensor:
    """`source_features` of images whose sources [C, H, W] differ in size; zeros for those without one."""
    images, codes, height, width = so_far_ICHW.shape
    found_IMF = so_far_ICHW.new_zeros(images, height * width, (_AROUND + 1) * codes)
    for number, source_CHW in enumerate(sources):
        if source_CHW is not None:
            found_IMF[number] = source_features(source_CHW[None], so_far_ICHW[number, None])[0]
    return found_IMF


def _contrasts(features_ICHW: Tensor) -> Tensor:
    """How the cells of each window of 3 x 3 differ from its centre: [I, M, 9 C]."""
    windows_IFM = unfold(pad(features_ICHW, (1, 1, 1, 1), mode="replicate"), 3)
    return (windows_IFM - features_ICHW.flatten(2).repeat_interleave(_AROUND, dim=1)).mT


def _waves(height: int, width: int, device: torch.device) -> Tensor:
    """Sines and cosines of the cells' centres, as shares of the image's height and width: [M, F]."""
    rows_H, columns_W = ((torch.arange(side, device=device) + 0.5) / side for side in (height, width))
    centres_M2 = torch.cartesian_prod(rows_H, columns_W)
    angles_MF = (math.pi * centres_M2[:, :, None] * torch.arange(1, _WAVES + 1, device=device)).flatten(1)
    return torch.cat([angles_MF.sin(), angles_MF.cos()], dim=1)
