"""Run a published autoencoder in fp16, for GPUs that have tensor cores but no bf16.

A value above 65,504 overflows in fp16, and makes the output of its image infinite or NaN. The weights
therefore stay in fp32, and such an image is computed again in fp32.

Shapes: B batch, C channels, H W pixels or latent cells.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, cast

import torch
from torch import Tensor, nn

from nextscale.model.tokenizer.autoencoder import LatentDecoder, LatentEncoder

_STABLE_DIFFUSION_SCALING = 0.18215
"""The `scaling_factor` of the autoencoders of Stable Diffusion 1 and 2, which is also diffusers' default."""


class Fp16Network(nn.Module):
    """A mixin for a network from one batch of feature maps to another, which computes in fp16 on a GPU."""

    def forward(self, inputs_BCHW: Tensor) -> Tensor:
        """Return the network's output in fp32. Each image that overflows is computed again alone, in fp32."""
        if not inputs_BCHW.is_cuda:
            outputs_BCHW: Tensor = super().forward(inputs_BCHW)
            return outputs_BCHW
        with torch.autocast("cuda", torch.float16):
            outputs_BCHW = super().forward(inputs_BCHW).float()
        with torch.autocast("cuda", enabled=False):
            for row, is_finite in enumerate(outputs_BCHW.isfinite().flatten(1).all(1).tolist()):
                if not is_finite:
                    outputs_BCHW[row : row + 1] = super().forward(inputs_BCHW[row : row + 1])
        return cast(Tensor, outputs_BCHW)


def is_safe_in_fp16(autoencoder: Mapping[str, Any] | None) -> bool:
    """Return whether a tokenizer's networks are expected to stay within the range of fp16.

    A VQGAN is not, because nothing in its training limits its activations. A published autoencoder is judged
    by `force_upcast`. The first configurations of Stable Diffusion's autoencoder, which is safe, and of
    SDXL's, which is not, both lack that key, and are told apart by their `scaling_factor`.

    Args:
        autoencoder: the diffusers configuration of the tokenizer's autoencoder, or None for a VQGAN.
    """
    if not autoencoder:
        return False
    if (forces_upcast := autoencoder.get("force_upcast")) is not None:
        return not forces_upcast
    scaling: float = autoencoder.get("scaling_factor", _STABLE_DIFFUSION_SCALING)
    return autoencoder["_class_name"] == "AutoencoderTiny" or scaling == _STABLE_DIFFUSION_SCALING


def convert_to_fp16(tokenizer: nn.Module) -> None:
    """Make the encoder and the decoder of a tokenizer's autoencoder compute in fp16, in place.

    A network whose weights are already in half precision is left as it is.
    """
    networks = [one.encoder for one in tokenizer.modules() if isinstance(one, LatentEncoder)]
    networks += [one.decoder for one in tokenizer.modules() if isinstance(one, LatentDecoder)]
    for network in networks:
        if not isinstance(network, Fp16Network) and next(network.parameters()).dtype == torch.float32:
            # A wrapping module would change the names of the weights.
            network.__class__ = _derive_fp16_class(network.__class__)


def computes_in_fp16(network: nn.Module) -> bool:
    """Return whether `convert_to_fp16` has converted a part of a network."""
    return any(isinstance(one, Fp16Network) for one in network.modules())


@cache
def _derive_fp16_class(original: type) -> type:
    return type(f"Fp16{original.__name__}", (Fp16Network, original), {})
