"""Load a small decoder from its files, and check that it decodes the latents of an image tokenizer.

The files hold a `SmallDecoder` (docs/formats.md) or an `AutoencoderTiny` of diffusers. They are untrusted, so
their sizes are checked before any network is built.

Shapes: B batch, C colours, H W pixels, P latent channels, h w cells of the finest grid.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

import torch
from torch import nn
from torch.nn.functional import avg_pool2d, interpolate

from nextscale.model.folder_format import read_config
from nextscale.model.meta_init import init_on_meta
from nextscale.model.tokenizer.autoencoder import build_networks, config_for, find_file, load_networks
from nextscale.model.tokenizer.config import CONFIG_FILE, TokenizerConfig
from nextscale.model.tokenizer.small_decoder import SmallDecoder
from nextscale.model.tokenizer.tokenizer import ImageTokenizer
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE, load_weights

FIX = "Name a SmallDecoder or an AutoencoderTiny for the tokenizer's autoencoder, or use auto"

_MAX_CONFIG_BYTES, _MAX_CHANNELS, _MAX_BLOCKS, _MAX_RESOLUTIONS = 2**16, 512, 16, 6
_KEYS = ("autoencoder", "blocks", "latent_channels", "widths")

_MAX_MISMATCH = 0.25
"""The largest result of `measure_mismatch` at which two decoders count as having the same latent space.

A barely trained decoder for Stable Diffusion 1 has 0.08 with that autoencoder, and 0.93 with SDXL's.
"""


@dataclass(frozen=True)
class SmallDecoderFiles:
    """The validated configuration of a small decoder, whose weights have not been read yet."""

    name: str
    settings: dict[str, Any]
    """The values of `config.json`."""
    latent_channels: int
    stride: int

    @classmethod
    def open(cls, name: str) -> Self:
        """Read the configuration in a folder, or of a model on Hugging Face.

        Raises:
            ValueError: the configuration is missing, damaged, too large, or of another kind of model.
        """
        path = find_file(name, CONFIG_FILE, FIX)
        if path.stat().st_size > _MAX_CONFIG_BYTES:
            raise ValueError(f"{path} has over {_MAX_CONFIG_BYTES:,} bytes")
        try:
            settings = read_config(path)
        except (ValueError, OSError, RecursionError) as error:
            raise ValueError(f"its {CONFIG_FILE} cannot be read ({error})") from error
        if settings.get("_class_name") == "AutoencoderTiny":
            _check_sizes(settings)
            config = config_for(name)
            widths = settings.get("decoder_block_out_channels", config.multipliers)
            return cls(name, settings, config.pixel_width, 2 ** (len(widths) - 1))
        if settings.keys() != set(_KEYS) or not isinstance(settings["autoencoder"], str):
            raise ValueError(
                f"it is no AutoencoderTiny, and no SmallDecoder with the keys {', '.join(_KEYS)}"
            )
        _check_sizes(settings)
        if len(settings["widths"]) != len(settings["blocks"]):
            raise ValueError("widths and blocks must have the same length")
        return cls(name, settings, settings["latent_channels"], 2 ** len(settings["widths"]))

    @property
    def _is_from_diffusers(self) -> bool:
        return "_class_name" in self.settings

    def is_distilled_from(self, tokenizer: TokenizerConfig) -> bool:
        """Return whether the decoder names the Hugging Face model that is the tokenizer's autoencoder."""
        name = tokenizer.autoencoder_weights
        return name is not None and name.partition("@")[0] == self.settings.get("autoencoder")

    def require_shape(self, tokenizer: TokenizerConfig) -> None:
        """Raise ValueError unless the tokenizer is an autoencoder with the decoder's channels and stride."""
        if not tokenizer.autoencoder:
            raise ValueError("it decodes the latents of a published autoencoder, and the tokenizer has none")
        if self.latent_channels != tokenizer.pixel_width:
            raise ValueError(
                f"it has {self.latent_channels} latent channels, and the tokenizer {tokenizer.pixel_width}"
            )
        if self.stride != tokenizer.stride:
            raise ValueError(f"it has a stride of {self.stride}, and the tokenizer of {tokenizer.stride}")

    def build(self) -> nn.Module:
        """Build the decoder with random weights."""
        if self._is_from_diffusers:
            return build_networks(self.settings)[1]
        return SmallDecoder(self.latent_channels, self.settings["widths"], self.settings["blocks"])

    def load(self, device: str | torch.device = "cpu") -> nn.Module:
        """Load the frozen decoder in fp32. It maps scaled latents [B, P, h, w] to images [B, C, H, W].

        Raises:
            ValueError: the weights are missing, damaged or not finite, or do not fit the configuration.
        """
        decoder: nn.Module
        if self._is_from_diffusers:
            with init_on_meta():
                encoder, decoder = build_networks(self.settings)
            load_networks(nn.ModuleDict({"pixel_encoder": encoder, "pixel_decoder": decoder}), self.name)
        else:
            with init_on_meta():
                decoder = self.build()
            load_weights(decoder, find_file(self.name, WEIGHTS_FILE, FIX).parent, dtype=torch.float32)
        if broken := [name for name, weight in decoder.named_parameters() if not weight.isfinite().all()]:
            raise ValueError(f"{broken[0]} contains NaN or infinite values")
        return decoder.to(device).eval().requires_grad_(False)


def require_same_latents(decoder: nn.Module, tokenizer: ImageTokenizer) -> None:
    """Raise ValueError if a decoder with the right shapes was made for another latent space.

    No configuration says so: the latents of Stable Diffusion 1 and of SDXL have the same shape.
    """
    if not (mismatch := measure_mismatch(decoder, tokenizer)) <= _MAX_MISMATCH:
        raise ValueError(
            "it was made for another latent space: on a test image, it differs from the tokenizer's decoder "
            f"by {mismatch:.0%} of the variance, and the limit is {_MAX_MISMATCH:.0%}"
        )


@torch.no_grad()
def measure_mismatch(decoder: nn.Module, tokenizer: ImageTokenizer) -> float:
    """Decode a colourful test image's latents with both decoders, on a CPU, and return how much they differ.

    The result is the mean squared difference over the variance of the tokenizer's image. Only each cell's
    mean colour counts, so a decoder is not blamed for being soft.
    """
    stride = tokenizer.config.stride
    colours_BChw = 1.6 * torch.rand(1, 3, 4, 4, generator=torch.Generator().manual_seed(0)) - 0.8
    latents_BPhw = tokenizer.features(interpolate(colours_BChw, size=12 * stride, mode="bilinear"))
    own_BChw, small_BChw = (
        avg_pool2d(one(latents_BPhw), stride) for one in (tokenizer.pixel_decoder, decoder)
    )
    return float((own_BChw - small_BChw).square().mean() / own_BChw.var())


def _check_sizes(settings: dict[str, Any]) -> None:
    """Raise ValueError unless the numbers of channels and of blocks are within the limits."""

    def is_within(size: object, least: int, most: int) -> bool:
        return type(size) is int and least <= size <= most

    if not is_within(settings.get("latent_channels", 1), 1, _MAX_CHANNELS):
        raise ValueError(f"latent_channels must be an integer from 1 to {_MAX_CHANNELS}")
    for key, sizes in settings.items():
        if key.endswith(("widths", "block_out_channels", "blocks")):
            least, most = (0, _MAX_BLOCKS) if key.endswith("blocks") else (1, _MAX_CHANNELS)
            is_list = isinstance(sizes, list) and 1 <= len(sizes) <= _MAX_RESOLUTIONS
            if not (is_list and all(is_within(size, least, most) for size in sizes)):
                raise ValueError(f"{key} must list 1 to {_MAX_RESOLUTIONS} integers from {least} to {most}")
