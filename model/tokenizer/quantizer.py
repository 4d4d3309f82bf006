"""Quantise features scale by scale, with one index for a semantic and a pixel code (paper 2.1, TokenFlow).

For each grid, coarse to fine, the residual is averaged down to the grid. Its semantic and pixel halves are
each normalised to unit length, and the nearest codebook row (whose halves have unit length, too) is looked
up. The row is upsampled bicubically and subtracted from the residual before the next scale. Without
`unit_codes` nothing is normalised, as in VAR: rows have different lengths, and a row near zero means that
nothing is left to explain. VAR's tokenizer also convolves each upsampled scale (`residual_convolutions`).
Everything runs in full float32, since rounded distances would select different codes.

The nearest codes are searched block by block, without storing all distances. `argmin |z - e|^2` is `argmax
z.e - |e|^2 / 2`, so with weights folded into the rows one matrix product ranks both halves of a code at once.

Shapes: B batch, C codebook width (semantic + pixel), h w cells of the finest grid, n cells of one grid, N
cells of all grids, V codebook rows, S semantic width, P pixel width, M any number of vectors, m vectors of a
block, K = C + 1, L residual convolutions, F parameters of one convolution.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.portable_ops import copy_to_device, resize_by_area
from nextscale.model.residual_convolutions import convolve, filter_width
from nextscale.model.scales import Grid
from nextscale.model.tokenizer.config import TokenizerConfig

BLOCK_BYTES = {"cpu": 16 * 2**20, "cuda": 64 * 2**20}
"""The maximum bytes of scores in one block of the nearest-code search, by device type.

On a CPU, a block should fit into the cache.
"""


@dataclass
class Quantized:
    """The result of quantising a feature map on a pyramid of grids. Each list has one entry per grid.

    Attributes:
        features: the sum [B, C, h, w] of all scales. Gradients pass straight through it to the encoder.
        vectors: the residuals [B, n, C] that were looked up in the codebook.
        codes: the codebook rows [B, n, C] that were subtracted from the residuals.
        nearest: the indices [B, n] of the nearest rows.
        chosen: the indices [B, n] of the subtracted rows, which differ from `nearest` in self-correction.
    """

    features: Tensor
    vectors: list[Tensor]
    codes: list[Tensor]
    nearest: list[Tensor]
    chosen: list[Tensor]


class SharedQuantizer(nn.Module):
    """A multi-scale residual quantiser whose semantic [V, S] and pixel [V, P] codebooks share their indices.

    A tokenizer without a semantic branch has only the pixel codebook.
    """

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        self.widths = [config.semantic_width, config.pixel_width]
        self.pixel_distance_weight = config.pixel_distance_weight
        self.unit_codes = config.unit_codes
        self.semantic_VS: nn.Parameter | None = None
        if config.semantic_width:
            semantic_VS = unit(torch.randn(config.codebook_size, config.semantic_width))
            self.semantic_VS = nn.Parameter(semantic_VS)
        self.pixel_VP = nn.Parameter(unit(torch.randn(config.codebook_size, config.pixel_width)))
        self.filters_LF: nn.Parameter | None = None
        if config.residual_convolutions:
            shape = config.residual_convolutions, filter_width(config.codebook_width)
            self.filters_LF = nn.Parameter(torch.zeros(shape))

    def codebook(self) -> Tensor:
        """Return both codebooks side by side as [V, C], with each half normalised if `unit_codes` is set."""
        halves = [half.float() for half in (self.semantic_VS, self.pixel_VP) if half is not None]
        return self.prepare(torch.cat(halves, dim=1))

    @torch.no_grad()
    def set_rows(self, rows_M: Tensor, vectors_MC: Tensor) -> None:
        """Overwrite the codebook rows at `rows_M` with the vectors, normalised if `unit_codes` is set."""
        semantic_MS, pixel_MP = torch.split(self.prepare(vectors_MC), self.widths, dim=-1)
        if self.semantic_VS is not None:
            self.semantic_VS[rows_M] = semantic_MS.to(self.semantic_VS)
        self.pixel_VP[rows_M] = pixel_MP.to(self.pixel_VP)

    def prepare(self, vectors: Tensor) -> Tensor:
        """Normalise the semantic and pixel halves of vectors [..., C] if `unit_codes` is set."""
        if not self.unit_codes:
            return vectors
        return torch.cat([unit(half) for half in torch.split(vectors, self.widths, dim=-1)], dim=-1)

    def forward(
        self, features_BChw: Tensor, grids: Sequence[Grid], ranks_BN: Tensor | None = None
    ) -> Quantized:
        """Quantise a feature map on each grid in turn. The last grid must be the feature map's own.

        Args:
            ranks_BN: which code to subtract from each residual: 0 is the nearest (the default), 1 the second
                nearest, and so on. Keep the ranks on the CPU, which would otherwise wait for a GPU to read
                them.
        """
        with full_float32(features_BChw.device):
            residual_BChw = features_BChw.float()
            codebook_VC = self.codebook()
            weights_C = torch.ones_like(codebook_VC[0])
            weights_C[self.widths[0] :] = self.pixel_distance_weight
            # Convert the rows once to the memory layout that every scale's search needs.
            rows_VK = ranking_rows(codebook_VC.detach(), weights_C).T.contiguous().T
            result = Quantized(torch.zeros_like(residual_BChw), [], [], [], [])
            start = 0
            for scale, grid in enumerate(grids):
                vectors_BnC = self.prepare(shrink(residual_BChw, grid))
                place = slice(start, start := start + vectors_BnC.shape[1])
                ranks_M = None if ranks_BN is None else ranks_BN[:, place].flatten()
                found = nearest_codes(vectors_BnC.detach().flatten(0, 1), rows_VK, ranks_M)
                nearest_Bn, chosen_Bn = (indices_M.reshape(vectors_BnC.shape[:2]) for indices_M in found)
                codes_BnC = functional.embedding(chosen_Bn, codebook_VC)
                straight_BnC = vectors_BnC + (codes_BnC - vectors_BnC).detach()
                explained_BChw = self._contribution(straight_BnC, grids, scale)
                residual_BChw = residual_BChw - explained_BChw.detach()
                result.features = result.features + explained_BChw
                result.vectors.append(vectors_BnC)
                result.codes.append(codes_BnC)
                result.nearest.append(nearest_Bn)
                result.chosen.append(chosen_Bn)
            return result

    def features(self, indices_BN: Tensor, grids: Sequence[Grid], scales: int | None = None) -> Tensor:
        """Sum the codes of all scales, or of the first `scales`, into a feature map [B, C, h, w]."""
        with full_float32(indices_BN.device):
            codebook_VC = self.codebook()
            parts = torch.split(indices_BN, [height * width for height, width in grids], dim=1)
            enlarged = [
                self._contribution(codebook_VC[indices_Bn], grids, scale)
                for scale, indices_Bn in enumerate(parts[:scales])
            ]
            return torch.stack(enlarged).sum(dim=0)

    def _contribution(self, codes_BnC: Tensor, grids: Sequence[Grid], scale: int) -> Tensor:
        """Upsample and convolve the codes of one scale, counted from 0, into its part of the feature map."""
        return convolve(enlarge(codes_BnC, grids[scale], grids[-1]), self.filters_LF, scale, len(grids))


def ranking_rows(codebook_VC: Tensor, weights_C: Tensor) -> Tensor:
    """Build rows [V, K] whose dot product with [vector, 1] is highest for the vector's nearest code.

    Nearness is measured by the squared distance with the per-channel weights `weights_C`.
    """
    weighted_VC = codebook_VC * weights_C
    offsets_V1 = -0.5 * (weighted_VC * codebook_VC).sum(dim=1, keepdim=True)
    return torch.cat([weighted_VC, offsets_V1], dim=1)


@torch.no_grad()
def nearest_codes(
    vectors_MC: Tensor, rows_VK: Tensor, ranks_M: Tensor | None = None
) -> tuple[Tensor, Tensor]:
    """Return the index [M] of each vector's nearest code, and the index [M] of its code of a given rank.

    Args:
        vectors_MC: the vectors to look up.
        rows_VK: the codebook, as returned by `ranking_rows`.
        ranks_M: 0 for the nearest code, 1 for the second nearest, and so on. None takes the nearest. Keep the
            ranks on the CPU, as for `SharedQuantizer`.
    """
    nearest_M = torch.empty(len(vectors_MC), dtype=torch.int64, device=vectors_MC.device)
    chosen_M = nearest_M if ranks_M is None else torch.empty_like(nearest_M)
    ones_M1 = vectors_MC.new_ones(len(vectors_MC), 1)
    columns_KV = rows_VK.T.contiguous()
    bytes_ = BLOCK_BYTES.get(vectors_MC.device.type, BLOCK_BYTES["cuda"])
    size = max(1, bytes_ // (len(rows_VK) * vectors_MC.element_size()))
    scores_mV = vectors_MC.new_empty(min(size, len(vectors_MC)), len(rows_VK))
    for start in range(0, len(vectors_MC), size):
        block = slice(start, start + size)
        extended_mK = torch.cat([vectors_MC[block], ones_M1[block]], dim=1)
        block_mV = torch.mm(extended_mK, columns_KV, out=scores_mV[: len(extended_mK)])
        if _is_numpy_compatible(block_mV):
            nearest_M[block] = torch.from_numpy(block_mV.numpy().argmax(axis=1))
        else:
            torch.argmax(block_mV, dim=1, out=nearest_M[block])
        if ranks_M is not None:
            chosen_M[block] = _select_by_rank(block_mV, nearest_M[block], ranks_M[block])
    return nearest_M, chosen_M


def _select_by_rank(scores_mV: Tensor, nearest_m: Tensor, ranks_m: Tensor) -> Tensor:
    """Return, for each vector, the index of its k-th nearest code by `scores_mV`, with k from `ranks_m`.

    Rank 0 is the nearest code, which is taken from `nearest_m`.
    """
    places_j = ranks_m.nonzero()[:, 0]
    if not len(places_j):
        return nearest_m
    wanted_j = ranks_m[places_j]
    most = int(wanted_j.max()) + 1
    places_j, wanted_j = (copy_to_device(x_j, scores_mV.device) for x_j in (places_j, wanted_j))
    select = (
        _select_by_partition
        if _is_numpy_compatible(scores_mV) and most < scores_mV.shape[1]
        else _select_by_topk
    )
    return nearest_m.scatter(0, places_j, select(scores_mV[places_j], wanted_j, most))


def _select_by_topk(scores_jV: Tensor, ranks_j: Tensor, most: int) -> Tensor:
    return scores_jV.topk(most, dim=1).indices.gather(1, ranks_j[:, None])[:, 0]


def _select_by_partition(scores_jV: Tensor, ranks_j: Tensor, most: int) -> Tensor:
    """Return the index of the code with the given rank in each row of scores, using NumPy's fast partition.

    Rows with ties fall back to `_select_by_topk`, so that both functions give the same result.
    """
    values_jV, rows_j, places_j = scores_jV.numpy(), np.arange(len(ranks_j)), most - ranks_j.numpy()
    rising_jk = np.sort(np.partition(values_jV, -most - 1, axis=1)[:, -most - 1 :], axis=1)
    below_j, own_j, above_j = (rising_jk[rows_j, places_j + step] for step in (-1, 0, 1))
    codes_j = torch.from_numpy((values_jV == own_j[:, None]).argmax(axis=1))
    if (tied_j := torch.from_numpy(~((below_j < own_j) & (own_j < above_j)))).any():
        codes_j[tied_j] = _select_by_topk(scores_jV[tied_j], ranks_j[tied_j], most)
    return codes_j


def _is_numpy_compatible(scores_mV: Tensor) -> bool:
    """Return whether scores are a plain fp32 CPU tensor, which NumPy searches much faster than torch."""
    return type(scores_mV) is Tensor and scores_mV.is_cpu and scores_mV.dtype == torch.float32


def unit(vectors: Tensor) -> Tensor:
    """Normalise vectors [..., C] to unit length."""
    return functional.normalize(vectors, dim=-1)


def shrink(features_BChw: Tensor, grid: Grid) -> Tensor:
    """Downsample a feature map to a coarser grid by averaging, and flatten it to vectors [B, n, C]."""
    return resize_by_area(features_BChw, grid).flatten(2).transpose(1, 2)


def enlarge(vectors_BnC: Tensor, grid: Grid, size: Grid) -> Tensor:
    """Upsample the vectors of a grid bicubically to a feature map [B, C, h, w] of the given size."""
    coarse_BChw = vectors_BnC.transpose(1, 2).reshape(len(vectors_BnC), -1, *grid)
    return functional.interpolate(coarse_BChw, size=size, mode="bicubic", align_corners=False)


@contextmanager
def full_float32(device: torch.device) -> Iterator[None]:
    """Disable autocast and reduced-precision float32 matrix products and convolutions (TF32)."""
    precision, convolutions = torch.get_float32_matmul_precision(), torch.backends.cudnn.allow_tf32
    torch.set_float32_matmul_precision("highest")
    torch.backends.cudnn.allow_tf32 = False
    try:
        with torch.autocast(device.type, enabled=False):
            yield
    finally:
        torch.set_float32_matmul_precision(precision)
        torch.backends.cudnn.allow_tf32 = convolutions
