"""The tokenizer's losses (paper 2.1, TokenFlow), and the patch discriminator that takes part in them.

Shapes: B batch, H W pixels, h w cells of the finest grid, N patches, D teacher width, M tokens, p q patches
of the discriminator.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.scales import Grid, ScaleSchedule
from nextscale.model.tokenizer.quantizer import Quantized
from nextscale.model.tokenizer.tokenizer import ImageTokenizer

_LEAST_SIDE = 32
"""Sides of the smallest images that the discriminator has a patch for."""
_MARGIN = 0.3
"""How far beyond [-1, 1] the margin loss wants pure black and white."""

Perceptual = Callable[[Tensor, Tensor], Tensor]
"""(images, reconstructions), both [B, 3, H, W] in [-1, 1] -> distances [B], such as LPIPS."""


@dataclass(frozen=True)
class LossWeights:
    """Weight of each loss; the defaults are TokenFlow's."""

    reconstruction: float = 1.0
    perceptual: float = 1.0
    adversarial: float = 0.5
    codebook: float = 1.0
    commitment: float = 0.25
    semantic: float = 1.0
    clamp: bool = False
    """Whether values beyond [-1, 1] count as exact where the image is at that limit."""
    l1: float = 0.0
    """Of the pixels' mean absolute error; `reconstruction` is their mean squared error."""
    margin: float = 0.0
    """Of a hinge loss that pushes pure black and white beyond [-1, 1]; implies `clamp`."""


class TokenizerLoss(nn.Module):
    """The losses of a batch, as a module whose forward pass can be distributed.

    Under autocast, the networks compute in lower precision; codes, reconstructions and losses are float32.

    Args:
        weights: loss weights.
        teacher: frozen module with the semantic decoder's target features; None without that branch.
        perceptual: None leaves this loss out.
        decoder_alone: train only the pixel decoder; images are encoded with every scale, as in later use.
    """

    def __init__(
        self,
        tokenizer: ImageTokenizer,
        weights: LossWeights,
        teacher: nn.Module | None = None,
        perceptual: Perceptual | None = None,
        decoder_alone: bool = False,
    ) -> None:
        super().__init__()
        self.tokenizer = tokenizer
        self._weights = weights
        # In a tuple, so that frozen modules are neither saved nor distributed with the tokenizer.
        self._frozen = (teacher, perceptual)
        self._decoder_alone = decoder_alone
        if decoder_alone:
            tokenizer.requires_grad_(False)
            tokenizer.pixel_decoder.requires_grad_(True)

    def forward(
        self,
        images_BCHW: Tensor,
        schedule: ScaleSchedule,
        generator: torch.Generator,
        discriminator: PatchDiscriminator | None = None,
    ) -> tuple[dict[str, Tensor], Tensor]:
        """The scalar losses by name, with their weighted sum as `loss`, and the reconstructions.

        Middle scales are left out at random (paper 3.1); workers with generators in the same state leave out
        the same ones.

        Raises:
            ValueError: the images do not fit the schedule.
        """
        tokenizer = self.tokenizer
        tokenizer.check(images_BCHW, schedule)
        quantized = self._quantize(images_BCHW, schedule, generator)
        parts = {} if self._decoder_alone else self._code_losses(images_BCHW, quantized)
        decoded_BCHW, reconstructions_BCHW = self._decode(images_BCHW, quantized, schedule)
        parts["reconstruction"] = functional.mse_loss(reconstructions_BCHW, images_BCHW)
        if self._weights.margin:
            parts["margin"] = _margin_loss(decoded_BCHW, images_BCHW)
        if self._weights.l1:
            parts["l1"] = functional.l1_loss(reconstructions_BCHW, images_BCHW)
        perceptual = self._frozen[1]
        if perceptual is not None:
            parts["perceptual"] = perceptual(images_BCHW, reconstructions_BCHW).float().mean()
        if discriminator is not None:
            parts["adversarial"] = adversarial_loss(discriminator, reconstructions_BCHW)
        total = torch.stack([getattr(self._weights, name) * part for name, part in parts.items()]).sum()
        return {"loss": total, **parts}, reconstructions_BCHW

    @torch.no_grad()
    def reconstruct(self, images_BCHW: Tensor, schedule: ScaleSchedule, generator: torch.Generator) -> Tensor:
        """The reconstructions that `forward` returns for a generator in the same state; counts no codes."""
        return self._decode(images_BCHW, self._quantize(images_BCHW, schedule, generator), schedule)[1]

    def _quantize(
        self, images_BCHW: Tensor, schedule: ScaleSchedule, generator: torch.Generator
    ) -> Quantized:
        tokenizer, is_frozen = self.tokenizer, self._decoder_alone
        grids = (
            schedule.grids if is_frozen else kept_grids(schedule, tokenizer.config.scale_dropout, generator)
        )
        with torch.set_grad_enabled(torch.is_grad_enabled() and not is_frozen):
            quantized: Quantized = tokenizer.quantizer(tokenizer.features(images_BCHW), grids)
        return quantized

    def _decode(
        self, images_BCHW: Tensor, quantized: Quantized, schedule: ScaleSchedule
    ) -> tuple[Tensor, Tensor]:
        """The decoder's output, and the reconstructions that are compared with the images."""
        decoded_BCHW = self.tokenizer.reconstruct(quantized.features, schedule).float()
        clamp = self._weights.clamp or self._weights.margin
        return decoded_BCHW, _without_overshoot(decoded_BCHW, images_BCHW) if clamp else decoded_BCHW

    def _code_losses(self, images_BCHW: Tensor, quantized: Quantized) -> dict[str, Tensor]:
        """The losses of encoders, codes and semantic decoder; also counts the use of codes."""
        tokenizer, teacher = self.tokenizer, self._frozen[0]
        rows_M = torch.cat([rows.flatten() for rows in quantized.nearest])
        tokenizer.code_use.add_(torch.bincount(rows_M, minlength=len(tokenizer.code_use)))
        parts = {
            "codebook": _distance(quantized.codes, quantized.vectors),
            "commitment": _distance(quantized.vectors, quantized.codes),
        }
        if tokenizer.semantic_decoder is not None and isinstance(teacher, nn.Module):
            with torch.no_grad():
                teacher_BND = teacher(images_BCHW)
            semantic_BShw = quantized.features[:, : tokenizer.config.semantic_width]
            parts["semantic"] = semantic_loss(tokenizer.semantic_decoder(semantic_BShw), teacher_BND)
        return parts


def kept_grids(schedule: ScaleSchedule, dropout: float, generator: torch.Generator) -> Sequence[Grid]:
    """The first and the last grid, and a random choice of the others."""
    kept = torch.rand(len(schedule.grids), generator=generator) >= dropout
    kept[0] = kept[-1] = True
    return [grid for grid, keep in zip(schedule.grids, kept, strict=True) if keep]


def _without_overshoot(reconstructions_BCHW: Tensor, images_BCHW: Tensor) -> Tensor:
    """Clamp only where that gives the image's value: elsewhere a clamp would cut off a needed gradient."""
    saturated_BCHW = (images_BCHW.abs() == 1) & (reconstructions_BCHW * images_BCHW > 1)
    return torch.where(saturated_BCHW, images_BCHW, reconstructions_BCHW)


def _margin_loss(decoded_BCHW: Tensor, images_BCHW: Tensor) -> Tensor:
    """Mean shortfall of black and white pixels. With a margin, small errors vanish when decoding clamps."""
    shortfall_BCHW = functional.relu(1 + _MARGIN - decoded_BCHW * images_BCHW)
    return (shortfall_BCHW * (images_BCHW.abs() == 1)).mean()


def _distance(moved: Sequence[Tensor], fixed: Sequence[Tensor]) -> Tensor:
    """Mean squared distance that moves the first towards the second, averaged over scales."""
    pairs = zip(moved, fixed, strict=True)
    return torch.stack([functional.mse_loss(one, other.detach()) for one, other in pairs]).mean()


def semantic_loss(decoded_BND: Tensor, teacher_BND: Tensor) -> Tensor:
    """1 - cosine of decoded semantic features and the teacher's, averaged over patches."""
    return (1 - functional.cosine_similarity(decoded_BND.float(), teacher_BND.float(), dim=-1)).mean()


class PatchDiscriminator(nn.Module):
    """Pix2pix's PatchGAN, as in VQGAN and TokenFlow.

    Images [B, 3, H, W] to one logit per overlapping patch [B, 1, p, q]: high for real images.

    Batches are normalised by their own statistics, so a forward pass changes no state.

    Raises:
        ValueError: images are too small for a single patch.
    """

    def __init__(self, channels: int = 64, layers: int = 3) -> None:
        super().__init__()
        blocks: list[nn.Module] = [nn.Conv2d(3, channels, 4, 2, 1), nn.LeakyReLU(0.2)]
        width = channels
        for layer in range(1, layers + 1):
            width_in, width = width, channels * min(2**layer, 8)
            stride = 1 if layer == layers else 2
            blocks += [
                nn.Conv2d(width_in, width, 4, stride, 1, bias=False),
                nn.BatchNorm2d(width, track_running_stats=False),
                nn.LeakyReLU(0.2),
            ]
        self.layers = nn.Sequential(*blocks, nn.Conv2d(width, 1, 4, 1, 1))
        self.apply(_initialise)

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Logits of the patches."""
        if min(images_BCHW.shape[-2:]) < _LEAST_SIDE:
            raise ValueError(
                f"images {tuple(images_BCHW.shape)} are smaller than {_LEAST_SIDE} pixels a side"
            )
        logits_B1pq: Tensor = self.layers(images_BCHW)
        return logits_B1pq.float()


class DiscriminatorLoss(nn.Module):
    """Hinge loss for telling images from reconstructions, as a module that can be distributed."""

    def __init__(self, discriminator: PatchDiscriminator) -> None:
        super().__init__()
        self.discriminator = discriminator

    def forward(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor) -> Tensor:
        """A scalar."""
        real = functional.relu(1 - self.discriminator(images_BCHW)).mean()
        fake = functional.relu(1 + self.discriminator(reconstructions_BCHW.detach())).mean()
        return (real + fake) / 2


def adversarial_loss(discriminator: PatchDiscriminator, reconstructions_BCHW: Tensor) -> Tensor:
    """Hinge loss for reconstructions that should pass as images; the discriminator gets no gradients."""
    frozen = {name: value.detach() for name, value in discriminator.named_parameters()}
    logits_B1pq: Tensor = torch.func.functional_call(discriminator, frozen, (reconstructions_BCHW,))
    return -logits_B1pq.mean()


def _initialise(module: nn.Module) -> None:
    if isinstance(module, nn.Conv2d):
        nn.init.normal_(module.weight, 0.0, 0.02)
    if isinstance(module, nn.BatchNorm2d):
        nn.init.normal_(module.weight, 1.0, 0.02)
