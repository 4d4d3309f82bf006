"""Initialise the codebook from data, revive unused codes, and measure how much of it is used.

One codebook serves all scales, so codes are fitted to a batch's residuals at all scales, which this file
calls *vectors* [M, C]. Workers that call these functions with the same images, generator and counts keep
identical codebooks.

Shapes: B batch, H W pixels, h w cells of the finest grid, N tokens of an image, M vectors or patches, C
codebook width, S semantic width, P pixel width, K = 3 * stride * stride values of a patch, V codebook rows, L
scales.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.branches import PixelDecoder, PixelEncoder
from nextscale.model.tokenizer.quantizer import Quantized, SharedQuantizer, enlarge, shrink, unit
from nextscale.model.tokenizer.tokenizer import ImageTokenizer

LLOYD_ROUNDS = 4
SEMANTIC_ROUNDS = 8

LENGTH_OF_A_SCALE = 2 / 3
"""The mean growth per scale in the norm of a quantised feature, which sums one unit-length code per scale.

The PCA initialisation of the encoder uses it to give features about the norm that the codes can reach.
"""


@dataclass(frozen=True)
class CodeUse:
    """A codebook's usage statistics: the fraction of codes used, the number unused, and the perplexity."""

    share: float
    dead: int
    perplexity: float


def code_use(counts_V: Tensor) -> CodeUse:
    """Compute a codebook's usage statistics from the number of times that each code occurred."""
    shares_V = counts_V.double() / counts_V.sum().clamp_min(1)
    entropy = -(shares_V * shares_V.clamp_min(1e-300).log()).sum()
    used = int((counts_V > 0).sum())
    return CodeUse(used / len(counts_V), len(counts_V) - used, float(entropy.exp()))


@torch.no_grad()
def initialize_codebook(
    tokenizer: ImageTokenizer,
    images_BCHW: Tensor,
    schedule: ScaleSchedule,
    generator: torch.Generator,
    damped: bool = False,
) -> None:
    """Initialise a tokenizer's codebook with k-means on the features of a batch of images.

    If the tokenizer has linear shortcuts around its CNNs (`linear_path`), they are first initialised by PCA.

    Call this once before training from scratch, with a few hundred images if available. Use `damped` for a
    tokenizer without `unit_codes`, where plain k-means oscillates on images with flat areas.
    """
    tokenizer.check(images_BCHW, schedule)
    if tokenizer.config.linear_path:
        start_linear_path(tokenizer.pixel_encoder, tokenizer.pixel_decoder, images_BCHW, len(schedule.grids))
    fit = _fit_damped if damped else fit_codebook
    fit(tokenizer.quantizer, tokenizer.features(images_BCHW), schedule, generator)
    tokenizer.code_use.zero_()


@torch.no_grad()
def fit_codebook(
    quantizer: SharedQuantizer, features_BChw: Tensor, schedule: ScaleSchedule, generator: torch.Generator
) -> None:
    """Fit the codebook to the residuals of features at all scales with a few rounds of k-means.

    Each code moves to the mean of its vectors, and unused codes move to randomly sampled vectors. Residuals
    depend on the codes, so every round quantises again.
    """
    every_row_V = torch.arange(len(quantizer.pixel_VP), device=features_BChw.device)
    vectors_MC = _vectors(quantizer(features_BChw, schedule.grids))
    quantizer.set_rows(every_row_V, sample(vectors_MC, len(every_row_V), generator))
    for _ in range(LLOYD_ROUNDS):
        quantized = quantizer(features_BChw, schedule.grids)
        vectors_MC = _vectors(quantized)
        rows_M = torch.cat([rows.flatten() for rows in quantized.nearest])
        counts_V = torch.bincount(rows_M, minlength=len(every_row_V))
        used_M = counts_V.nonzero()[:, 0]
        quantizer.set_rows(used_M, _means(vectors_MC, rows_M, len(every_row_V))[used_M])
        _replace_dead_codes(quantizer, counts_V == 0, vectors_MC, generator)


def _fit_damped(
    quantizer: SharedQuantizer, features_BChw: Tensor, schedule: ScaleSchedule, generator: torch.Generator
) -> None:
    """Fit the codebook with a damped k-means, which allows for a code being used at several scales.

    Such a code is added once per scale at the same position, so moving it all the way to its mean would
    overshoot by that factor. Codes start on residuals of the unquantised pyramid, sampled in proportion to
    their length. One code starts at zero.
    """
    grids, codes = schedule.grids, len(quantizer.pixel_VP)
    left_BChw, scales = features_BChw, []
    for grid in grids:
        scales.append(shrink(left_BChw, grid))
        left_BChw = left_BChw - enlarge(scales[-1], grid, grids[-1])
    vectors_MC = torch.cat(scales, dim=1).flatten(0, 1)
    weights_M = vectors_MC.norm(dim=1).float().cpu() + 1e-6
    drawn_V = torch.multinomial(weights_M, codes, replacement=len(weights_M) < codes, generator=generator)
    rows_VC = vectors_MC[drawn_V.to(vectors_MC.device)]
    rows_VC[0] = 0
    every_row_V = torch.arange(codes, device=rows_VC.device)
    quantizer.set_rows(every_row_V, rows_VC)
    for _ in range(LLOYD_ROUNDS):
        quantized, rows_VC = quantizer(features_BChw, grids), quantizer.codebook()
        vectors_MC, by_scale = _vectors(quantized), [rows.flatten() for rows in quantized.nearest]
        shares_LV = torch.stack([torch.bincount(rows, minlength=codes) / len(rows) for rows in by_scale])
        times_V = (shares_LV.sum(dim=0) / shares_LV.amax(dim=0).clamp_min(1e-9)).clamp_min(1)
        means_VC = _means(vectors_MC, torch.cat(by_scale), codes)
        quantizer.set_rows(every_row_V, rows_VC + (means_VC - rows_VC) / times_V[:, None])
        _replace_dead_codes(quantizer, shares_LV.sum(dim=0) == 0, vectors_MC, generator)


@torch.no_grad()
def start_linear_path(encoder: PixelEncoder, decoder: PixelDecoder, images_BCHW: Tensor, scales: int) -> None:
    """Initialise the linear path with the PCA of the images' patches, and zero the CNNs' output layers.

    A CNN needs many thousand steps to learn to encode colours and edges, but the best linear code of a patch
    can be computed directly. Training starts from it, and the CNNs learn to improve on it.

    Each component is divided by the square root of its standard deviation, so that the first, brightness,
    does not dominate distances. Features are about as long as the sum of the codes of `scales` scales.
    """
    if encoder.linear is None or decoder.linear is None:
        raise ValueError("this tokenizer has no linear path")
    stride = encoder.linear.kernel_size[0]
    mean_3 = images_BCHW.mean(dim=(0, 2, 3))
    centred_BCHW = images_BCHW - mean_3[:, None, None]
    axes_PK, deviations_P = principal_components(centred_BCHW, stride, encoder.project.out_channels)
    unit_length = deviations_P.sum().sqrt() / (LENGTH_OF_A_SCALE * scales)
    units_P1 = (unit_length * deviations_P.sqrt())[:, None]
    shape_P3SS = encoder.linear.weight.shape
    encoder.linear.weight.copy_((axes_PK / units_P1).reshape(shape_P3SS))
    decoder.linear.weight.copy_((axes_PK * units_P1).reshape(shape_P3SS))
    assert encoder.linear.bias is not None
    encoder.linear.bias.copy_(-encoder.linear.weight.sum(dim=(2, 3)) @ mean_3)
    assert decoder.linear.bias is not None
    decoder.linear.bias.copy_(mean_3)
    for last in (encoder.project, decoder.leave[-1]):
        for parameter in last.parameters():
            nn.init.zeros_(parameter)


def principal_components(centred_BCHW: Tensor, stride: int, count: int) -> tuple[Tensor, Tensor]:
    """Return the top `count` principal axes [P, K] of image patches, and their standard deviations [P]."""
    patches_MK = functional.unfold(centred_BCHW, stride, stride=stride).transpose(1, 2).flatten(0, 1).double()
    variances_K, axes_KK = torch.linalg.eigh(patches_MK.T @ patches_MK / len(patches_MK))
    axes_PK = axes_KK.T[-count:].flip(0)
    deviations_P = variances_K[-count:].flip(0).clamp(min=1e-8).sqrt()
    return axes_PK.to(centred_BCHW), deviations_P.to(centred_BCHW)


@torch.no_grad()
def revive_dead_codes(
    tokenizer: ImageTokenizer, images_BCHW: Tensor, schedule: ScaleSchedule, generator: torch.Generator
) -> int:
    """Move the codes that training has not used since the last call onto residuals of these images.

    Returns the number of codes moved. Sum `code_use` over all workers before calling this.
    """
    tokenizer.check(images_BCHW, schedule)
    dead_V = tokenizer.code_use == 0
    vectors_MC = _vectors(tokenizer.quantizer(tokenizer.features(images_BCHW), schedule.grids))
    _replace_dead_codes(tokenizer.quantizer, dead_V, vectors_MC, generator)
    tokenizer.code_use.zero_()
    return int(dead_V.sum())


@torch.no_grad()
def fit_semantic_codes(
    quantizer: SharedQuantizer,
    features_BChw: Tensor,
    schedule: ScaleSchedule,
    indices_BN: Tensor,
    generator: torch.Generator,
) -> None:
    """Fit the semantic codebook to semantic features, keeping the given code indices fixed (paper 3.1).

    The indices were chosen by the pixel branch alone. Each position is explained by the codes of all K scales
    together. Codes therefore start at zero, and each round adds to a code 1/K of the mean residual where it
    is used. This is gradient descent on the squared error, and cannot overshoot. Unused codes become copies
    of other codes.
    """
    assert quantizer.semantic_VS is not None
    quantizer.semantic_VS.zero_()
    grids, codes = schedule.grids, len(quantizer.semantic_VS)
    scales = torch.split(indices_BN, list(schedule.lengths), dim=1)
    rows_M = torch.cat([scale.flatten() for scale in scales])
    width = quantizer.widths[0]
    for _ in range(SEMANTIC_ROUNDS):
        left_BShw = (features_BChw - quantizer.features(indices_BN, grids))[:, :width]
        vectors_MS = torch.cat([shrink(left_BShw, grid).flatten(0, 1) for grid in grids])
        quantizer.semantic_VS.add_(_means(vectors_MS, rows_M, codes) / len(grids))
    named_V = torch.bincount(rows_M, minlength=codes) > 0
    copies_MS = sample(quantizer.semantic_VS[named_V], int((~named_V).sum()), generator)
    quantizer.semantic_VS[~named_V] = copies_MS
    if quantizer.unit_codes:
        quantizer.semantic_VS.copy_(unit(quantizer.semantic_VS))


def sample(vectors_MC: Tensor, count: int, generator: torch.Generator) -> Tensor:
    """Sample `count` of the vectors, with repeats only if there are too few, and add a little noise.

    The noise makes all sampled vectors different.
    """
    order = torch.randperm(len(vectors_MC), generator=generator)
    drawn = order[torch.arange(count) % len(order)]
    noise = torch.randn(count, vectors_MC.shape[1], generator=generator)
    return vectors_MC[drawn.to(vectors_MC.device)] + 0.01 * noise.to(vectors_MC)


def _replace_dead_codes(
    quantizer: SharedQuantizer, dead_V: Tensor, vectors_MC: Tensor, generator: torch.Generator
) -> None:
    """Replace the unused codes in the mask `dead_V` with vectors sampled from the data."""
    rows_M = dead_V.nonzero()[:, 0]
    quantizer.set_rows(rows_M, sample(vectors_MC, len(rows_M), generator))


def _vectors(quantized: Quantized) -> Tensor:
    """Concatenate a batch's residuals at all scales into one matrix [M, C], scale by scale."""
    return torch.cat([vectors.flatten(0, 1) for vectors in quantized.vectors])


def _means(vectors_MC: Tensor, rows_M: Tensor, codes: int) -> Tensor:
    """Return the mean [V, C] of the vectors assigned to each code, or zeros for a code without vectors."""
    sums_VC = vectors_MC.new_zeros(codes, vectors_MC.shape[1]).index_add(0, rows_M, vectors_MC)
    return sums_VC / torch.bincount(rows_M, minlength=codes).clamp_min(1)[:, None]
