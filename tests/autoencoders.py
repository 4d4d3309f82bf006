"""Autoencoders of diffusers with random weights, as small as their classes allow."""

import diffusers
import torch

_KL = {
    "block_out_channels": (4, 4, 8, 8),
    "down_block_types": ["DownEncoderBlock2D"] * 4,
    "up_block_types": ["UpDecoderBlock2D"] * 4,
    "norm_num_groups": 2,
}
_TINY = {f"{half}_block_out_channels": (8, 8, 8, 8) for half in ("encoder", "decoder")}
_WIDE = {"latent_channels": 16, "shift_factor": 0.1, "scaling_factor": 0.4}

KINDS = {
    "kl": ("AutoencoderKL", _KL),
    "flux": ("AutoencoderKL", _KL | _WIDE | {"use_quant_conv": False, "use_post_quant_conv": False}),
    "tiny": ("AutoencoderTiny", _TINY),
    "wide tiny": ("AutoencoderTiny", _TINY | {"latent_channels": 16}),
}


def save_autoencoder(folder, kind="kl", seed=0, **changes):
    """Write one as diffusers does, and return the module."""
    name, sizes = KINDS[kind]
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        autoencoder = getattr(diffusers, name)(**sizes | changes).eval().requires_grad_(False)
    autoencoder.save_pretrained(folder)
    return autoencoder
