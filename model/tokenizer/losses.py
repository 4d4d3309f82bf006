"""Define the tokenizer's training losses (paper 2.1, TokenFlow) and the discriminator for its GAN loss.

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

_MIN_SIDE = 32
"""The minimum side in pixels of an image that the discriminator accepts."""
_MARGIN = 0.3
"""The distance beyond [-1, 1] to which the margin loss pushes pure black and white pixels."""

Perceptual = Callable[[Tensor, Tensor], Tensor]
"""A perceptual distance such as LPIPS, from images and reconstructions [B, 3, H, W] in [-1, 1] to [B]."""


@dataclass(frozen=True)
class LossWeights:
    """The weight of each term of the tokenizer's loss. The defaults are TokenFlow's."""

    reconstruction: float = 1.0
    perceptual: float = 1.0
    adversarial: float = 0.5
    codebook: float = 1.0
    commitment: float = 0.25
    semantic: float = 1.0
    clamp: bool = False
    """Whether the loss clamps reconstructions to [-1, 1] where the true pixel is exactly -1 or 1.

    Overshooting pure black or white then costs nothing.
    """
    l1: float = 0.0
    """The weight of the pixels' mean absolute error. `reconstruction` weights their mean squared error."""
    margin: float = 0.0
    """The weight of a hinge loss that pushes pure black and white beyond [-1, 1]. It implies `clamp`."""


class TokenizerLoss(nn.Module):
    """A module that computes the tokenizer's training losses, so that data-parallel training can wrap it.

    Under autocast, the networks compute in lower precision. Codes, reconstructions and losses are float32.

    Args:
        weights: the weight of each loss.
        teacher: the frozen module that gives the semantic decoder's targets, or None without that branch.
        perceptual: the perceptual distance, or None to omit that loss.
        decoder_alone: train only the pixel decoder. Images are then encoded with every scale, as in later
            use.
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
        # The tuple hides the frozen modules from torch, so they are neither saved nor distributed.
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
        """Return a batch's scalar losses by name, with their weighted sum as `loss`, and its reconstructions.

        Middle scales are dropped at random (paper 3.1). Workers whose generators are in the same state drop
        the same scales.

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
        """Encode and decode images as in a training step, without computing losses or counting code usage.

        The reconstructions equal those of `forward` if the generator, which drops scales, is in the same
        state.
        """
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
        """Decode quantised features to images, and return them both raw and as the losses compare them.

        With the loss option `clamp` or `margin`, the second result is clamped to [-1, 1] where the true pixel
        is at that limit. Otherwise the two are the same.
        """
        decoded_BCHW = self.tokenizer.reconstruct(quantized.features, schedule).float()
        clamp = self._weights.clamp or self._weights.margin
        return decoded_BCHW, _clamp_saturated(decoded_BCHW, images_BCHW) if clamp else decoded_BCHW

    def _code_losses(self, images_BCHW: Tensor, quantized: Quantized) -> dict[str, Tensor]:
        """Return the codebook, commitment and semantic losses, and add the batch's codes to `code_use`."""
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
    """Apply scale dropout: keep the first and last grid, and drop each other with probability `dropout`."""
    kept = torch.rand(len(schedule.grids), generator=generator) >= dropout
    kept[0] = kept[-1] = True
    return [grid for grid, keep in zip(schedule.grids, kept, strict=True) if keep]


def _clamp_saturated(reconstructions_BCHW: Tensor, images_BCHW: Tensor) -> Tensor:
    """Clamp reconstructions to [-1, 1] only where the true pixel is at that same limit.

    Elsewhere, clamping would cut off a gradient that is needed.
    """
    saturated_BCHW = (images_BCHW.abs() == 1) & (reconstructions_BCHW * images_BCHW > 1)
    return torch.where(saturated_BCHW, images_BCHW, reconstructions_BCHW)


def _margin_loss(decoded_BCHW: Tensor, images_BCHW: Tensor) -> Tensor:
    """Return a hinge loss that pushes the output for pure black and white pixels `_MARGIN` beyond [-1, 1].

    With this margin, small errors vanish when decoding clamps the image.
    """
    shortfall_BCHW = functional.relu(1 + _MARGIN - decoded_BCHW * images_BCHW)
    return (shortfall_BCHW * (images_BCHW.abs() == 1)).mean()


def _distance(moved: Sequence[Tensor], fixed: Sequence[Tensor]) -> Tensor:
    """Return the mean squared error between two lists of per-scale tensors, with `fixed` detached."""
    pairs = zip(moved, fixed, strict=True)
    return torch.stack([functional.mse_loss(one, other.detach()) for one, other in pairs]).mean()


def semantic_loss(decoded_BND: Tensor, teacher_BND: Tensor) -> Tensor:
    """Return 1 minus the cosine similarity of decoded and teacher features, averaged over all patches."""
    return (1 - functional.cosine_similarity(decoded_BND.float(), teacher_BND.float(), dim=-1)).mean()


class PatchDiscriminator(nn.Module):
    """The PatchGAN discriminator of pix2pix, as used in VQGAN and TokenFlow.

    It maps images [B, 3, H, W] to one logit per overlapping patch [B, 1, p, q], which is high for real
    images. Batches are normalised by their own statistics, so a forward pass changes no state.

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
        """Return one logit per image patch, [B, 1, p, q], which is high if the patch looks real."""
        if min(images_BCHW.shape[-2:]) < _MIN_SIDE:
            raise ValueError(f"images {tuple(images_BCHW.shape)} are smaller than {_MIN_SIDE} pixels a side")
        logits_B1pq: Tensor = self.layers(images_BCHW)
        return logits_B1pq.float()


class DiscriminatorLoss(nn.Module):
    """A module that computes the discriminator's hinge loss, so that data-parallel training can wrap it."""

    def __init__(self, discriminator: PatchDiscriminator) -> None:
        super().__init__()
        self.discriminator = discriminator

    def forward(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor) -> Tensor:
        """Return the discriminator's scalar hinge loss for telling real images from reconstructions."""
        real = functional.relu(1 - self.discriminator(images_BCHW)).mean()
        fake = functional.relu(1 + self.discriminator(reconstructions_BCHW.detach())).mean()
        return (real + fake) / 2


def adversarial_loss(discriminator: PatchDiscriminator, reconstructions_BCHW: Tensor) -> Tensor:
    """Return the generator's GAN loss: the negative mean logit that the discriminator gives reconstructions.

    The discriminator's weights get no gradients.
    """
    frozen = {name: value.detach() for name, value in discriminator.named_parameters()}
    logits_B1pq: Tensor = torch.func.functional_call(discriminator, frozen, (reconstructions_BCHW,))
    return -logits_B1pq.mean()


def _initialise(module: nn.Module) -> None:
    if isinstance(module, nn.Conv2d):
        nn.init.normal_(module.weight, 0.0, 0.02)
    if isinstance(module, nn.BatchNorm2d):
        nn.init.normal_(module.weight, 1.0, 0.02)
