"""Use a published autoencoder, diffusers' `AutoencoderKL` or `AutoencoderTiny`, as the tokenizer's CNNs.

The autoencoder stays frozen, and its latents are quantised like any other features, so only a codebook is
fitted. The paper trains its tokenizer instead. diffusers is imported only when the networks are built.

Shapes: B batch, H W pixels, h w cells of the finest grid, P latent channels.
"""

from __future__ import annotations

import importlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from nextscale.model.hub import PIN, UnavailableError, commit_of, is_hub_name, local_file, split_name
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.tokenizer.config import CONFIG_FILE, TokenizerConfig
from nextscale.model.transformer.loading.checkpoint import check_tensors, copy_tensors, list_tensors

CODES = 1024
"""The default size of the codebook."""

_CLASSES = ("AutoencoderKL", "AutoencoderTiny")
_WEIGHTS = "diffusion_pytorch_model.safetensors"
_FIX = f"Name an {' or '.join(_CLASSES)} of diffusers; that of a pipeline is in NAME/vae"
_OLD_NAMES = {"query": "to_q", "key": "to_k", "value": "to_v", "proj_attn": "to_out.0"}
"""The current names of the attention projections, keyed by their names before diffusers 0.17."""


class NotFiniteError(ValueError):
    """The error for an image tokenizer whose networks give NaN or infinite values."""


class LatentEncoder(nn.Module):
    """The encoder of a published autoencoder. It scales latents to about unit variance, as for diffusion."""

    def __init__(self, published: Any) -> None:
        super().__init__()
        self.encoder = published.encoder
        self.quant_conv = getattr(published, "quant_conv", None) or nn.Identity()
        self._channels, (self._shift, self._factor) = published.config.latent_channels, _scaling(published)

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Encode images to scaled latents [B, P, h, w]. For a variational autoencoder, return the means.

        Raises:
            NotFiniteError: the latents are not finite, which the search for the nearest codes would miss.
        """
        latents_BPhw: Tensor = self.quant_conv(self.encoder(images_BCHW))[:, : self._channels]
        if not (latents_BPhw.is_meta or latents_BPhw.isfinite().all()):
            raise NotFiniteError("the autoencoder's latents are not finite")
        return (latents_BPhw - self._shift) * self._factor


class LatentDecoder(nn.Module):
    """The decoder of a published autoencoder, which maps the scaled latents of `LatentEncoder` to images."""

    def __init__(self, published: Any) -> None:
        super().__init__()
        self.post_quant_conv = getattr(published, "post_quant_conv", None) or nn.Identity()
        self.decoder = published.decoder
        self._shift, self._factor = _scaling(published)

    def forward(self, latents_BPhw: Tensor) -> Tensor:
        """Decode scaled latents to images [B, 3, H, W]."""
        images_BCHW: Tensor = self.decoder(self.post_quant_conv(latents_BPhw / self._factor + self._shift))
        return images_BCHW


def build_networks(settings: Mapping[str, Any]) -> tuple[LatentEncoder, LatentDecoder]:
    """Build an autoencoder's encoder and decoder with random weights, from its diffusers config.

    Raises:
        ValueError: the config is invalid, or describes an unsupported class.
    """
    published = _build(settings)
    return LatentEncoder(published), LatentDecoder(published)


def config_for(name: str, codebook_size: int = CODES) -> TokenizerConfig:
    """Build the config of a tokenizer that uses a published autoencoder, without reading any weights.

    The CNN sizes in the config are those of a similar VQGAN with the same stride.

    Args:
        name: a folder, or `owner/name[/subfolder][@revision]` on Hugging Face.

    Raises:
        ValueError: the model is not available, or is not a supported autoencoder.
    """
    revision = _revision(name)
    settings = json.loads(find_file(revision or name, CONFIG_FILE).read_bytes())
    with init_on_meta():
        sizes = _build(settings).config
    if "encoder_block_out_channels" in sizes:
        widths, blocks = sizes.encoder_block_out_channels, max(sizes.num_encoder_blocks)
    else:
        widths, blocks = sizes.block_out_channels, sizes.layers_per_block
    return TokenizerConfig(
        codebook_size=codebook_size,
        semantic_width=0,
        pixel_width=sizes.latent_channels,
        unit_codes=False,
        scale_dropout=0.0,
        multipliers=tuple(-(-width // widths[0]) for width in widths),
        encoder_channels=widths[0],
        encoder_blocks=blocks,
        decoder_channels=widths[0],
        decoder_blocks=blocks,
        # Drop the other private keys, which hold the diffusers version and a path of the author's.
        autoencoder={key: one for key, one in settings.items() if key == "_class_name" or key[:1] != "_"},
        autoencoder_weights=revision,
    )


def weights_file(name: str) -> Path:
    """Return the path of a published autoencoder's weights file, downloading it if necessary.

    Raises:
        UnavailableError: the weights are not available as safetensors.
    """
    return find_file(name, _WEIGHTS)


def load_networks(
    tokenizer: nn.Module,
    name: str,
    device: str | torch.device = "cpu",
    dtype: torch.dtype = torch.float32,
) -> None:
    """Load a published autoencoder's weights into a tokenizer's `pixel_encoder` and `pixel_decoder`.

    The two networks are allocated first if they are still on the meta device.

    Raises:
        ValueError: the weights are not available, are damaged, or do not fit the configuration.
    """
    networks = nn.ModuleDict(
        {key: tokenizer.get_submodule(key) for key in ("pixel_encoder", "pixel_decoder")}
    )
    stored = list_tensors([weights_file(name)], _own_name)
    check_tensors(stored, dict(networks.named_parameters()), name.partition(PIN)[0])
    allocate(networks, device, dtype)
    copy_tensors(stored, dict(networks.named_parameters()))


def _build(settings: Any) -> Any:
    kind = settings.get("_class_name") if isinstance(settings, Mapping) else None
    if kind not in _CLASSES:
        raise UnavailableError(f"it is {f'a {kind}' if kind else 'no model of diffusers'}", _FIX)
    try:
        diffusers = importlib.import_module("diffusers")
    except ModuleNotFoundError as error:
        raise UnavailableError("a published autoencoder needs diffusers", "Install it") from error
    diffusers.logging.set_verbosity_error()  # diffusers warns about every unknown setting.
    try:
        published = getattr(diffusers, kind).from_config(dict(settings))
    except (ValueError, TypeError, LookupError, RuntimeError, ArithmeticError) as error:
        raise UnavailableError(f"the autoencoder's configuration is invalid ({error})", _FIX) from error
    sizes = published.config
    if (sizes.in_channels, sizes.out_channels) != (3, 3) or sizes.get("upsampling_scaling_factor", 2) != 2:
        raise UnavailableError("the autoencoder does not map RGB images to RGB images of the same size", _FIX)
    return published


def _scaling(published: Any) -> tuple[float, float]:
    return published.config.get("shift_factor") or 0.0, published.config.scaling_factor or 1.0


def _revision(name: str) -> str | None:
    """Return a hub name with its current commit appended after `@`, or None if the name is a local folder."""
    if not is_hub_name(name):
        return None
    repository, path, _ = split_name(name)
    return f"{'/'.join(filter(None, (repository, path)))}@{commit_of(name)}"


def find_file(name: str, file: str, fix: str = _FIX) -> Path:
    """Return the path of one file of a model, downloading it if necessary.

    Raises:
        UnavailableError: the hub does not answer, or the file is missing, for which `fix` is the advice.
    """
    root, at, revision = name.partition("@") if is_hub_name(name) else (name, "", "")
    try:
        return local_file(f"{root}/{file}{at}{revision}")
    except UnavailableError as error:
        if error.__cause__:  # the hub did not answer
            raise
        raise UnavailableError(f"{root} has no {file}", fix) from None


def _own_name(published: str) -> str:
    half = "pixel_encoder" if published.startswith(("encoder.", "quant_conv.")) else "pixel_decoder"
    current = re.sub(rf"(?<=\.)({'|'.join(_OLD_NAMES)})(?=\.\w+$)", lambda old: _OLD_NAMES[old[0]], published)
    return f"{half}.{current}"
