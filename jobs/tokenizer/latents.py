"""Cache an autoencoder's latents on disk, shared by all jobs of a home.

A CPU takes a second to encode a small image, but only a millisecond to quantise it. With the cache, changing
the captions, views, codes or families does not repeat the encoding.

Shapes: B batch, H W pixels, h w cells of the finest grid, P latent channels.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable

import torch
from safetensors.torch import load, save
from torch import Tensor, nn

from nextscale.infra import storage
from nextscale.model.tokenizer import ImageTokenizer

_CHECKSUM = 32


def cache_latents(tokenizer: ImageTokenizer, cache: str | None) -> None:
    """Make a tokenizer cache its autoencoder's latents in the folder `cache` when it encodes on a CPU.

    This does nothing if `cache` is None or the tokenizer is not built on a published autoencoder.
    """
    if cache and tokenizer.config.autoencoder:
        folder = storage.join(cache, "latents-1")
        cached = _CachedEncoder(tokenizer.pixel_encoder, tokenizer.config.autoencoder, folder)
        tokenizer.set_submodule("pixel_encoder", cached)


class _CachedEncoder(nn.Module):
    """An encoder wrapper that caches latents on disk.

    The cache key covers everything that affects rounding, so a cached result equals a fresh one exactly.
    """

    def __init__(self, encoder: nn.Module, settings: object, folder: str) -> None:
        super().__init__()
        self.encoder, self._folder = encoder, folder
        self._identity = _digest(settings, encoder.parameters())

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Return the latents [B, P, h, w] of the images, from the cache if possible."""
        if not images_BCHW.is_cpu:  # encoding on a GPU is faster than reading a file per image
            latents_BPhw: Tensor = self.encoder(images_BCHW)
            return latents_BPhw
        rounding = [self._identity, torch.is_autocast_enabled("cpu"), torch.get_num_threads()]
        name = _digest([*rounding, images_BCHW.shape], [images_BCHW])
        uri = storage.join(self._folder, name[:2], name)
        data = storage.find_bytes(uri) or b""
        checksum, content = data[:_CHECKSUM], data[_CHECKSUM:]
        if checksum != hashlib.sha256(content).digest():
            content = save({"latents": self.encoder(images_BCHW).contiguous()})
            storage.publish_bytes(uri, hashlib.sha256(content).digest() + content)
        return load(content)["latents"]


def _digest(settings: object, tensors: Iterable[Tensor]) -> str:
    found = hashlib.sha256(json.dumps(settings, sort_keys=True).encode())
    for tensor in tensors:
        found.update(tensor.detach().cpu().contiguous().numpy().data)
    return found.hexdigest()
