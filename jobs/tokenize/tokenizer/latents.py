"""Cache an autoencoder's latents on disk, shared by all jobs of a home.

A CPU takes a second to encode a small image, but only a millisecond to quantise it. With the cache, changing
the captions, views, codes or families does not repeat the encoding. On a GPU, the cache lets several families
share one encoding of an image. A GPU's latents are cheap to compute again, so `nextscale clean` removes them.

Shapes: B batch, H W pixels, h w cells of the finest grid, P latent channels.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import torch
from safetensors.torch import load, save
from torch import Tensor, nn

from nextscale.infra.files import storage
from nextscale.infra.files.caches import add_checksum, read_entry
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.tokenize.tokenizer.settings import GPU_LATENTS, LATENTS
from nextscale.model.inference.fp16_networks import computes_in_fp16
from nextscale.model.tokenizer import ImageTokenizer


def cache_latents(tokenizer: ImageTokenizer, cache: str | None, runner: Runner = ON_CPU) -> None:
    """Make a tokenizer cache its autoencoder's latents in the folder `cache`.

    This does nothing if `cache` is None or the tokenizer is not built on a published autoencoder. A GPU does
    not use a cache in a bucket, because a request takes longer than encoding an image.

    Call this before the `runner` prepares the tokenizer.
    """
    if cache and tokenizer.config.autoencoder:
        cached = _CachedEncoder(tokenizer.pixel_encoder, tokenizer.config.autoencoder, cache, runner)
        tokenizer.set_submodule("pixel_encoder", cached)


class _CachedEncoder(nn.Module):
    """An encoder wrapper that caches latents on disk.

    The cache key covers everything that affects rounding, so a cached result equals a fresh one exactly. On a
    GPU, this assumes that an image's latents depend on the size of its batch, but not on its position or on
    the other images. `make gpu-test` checks that.
    """

    def __init__(self, encoder: nn.Module, settings: object, cache: str, runner: Runner) -> None:
        super().__init__()
        self.encoder, self._cache = encoder, cache
        self._identity = _digest(settings, encoder.parameters())
        # The list is empty for plain fp32, so it adds nothing to the keys of those entries.
        self._conversions = ["bf16"] * (not runner.on_gpu and runner.in_bf16) + [
            "fast"
        ] * runner.uses_fast_kernels

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Return the latents [B, P, h, w] of the images, from the cache if possible."""
        if images_BCHW.is_cpu:
            return self._encode_on_cpu(images_BCHW)
        if storage.is_remote(self._cache):
            latents_BPhw: Tensor = self.encoder(images_BCHW)
            return latents_BPhw
        return self._encode_on_gpu(images_BCHW)

    def _encode_on_cpu(self, images_BCHW: Tensor) -> Tensor:
        """Encode a batch, which is a single entry of the cache."""
        rounding = [self._identity, torch.is_autocast_enabled("cpu"), torch.get_num_threads()]
        name = _digest([*rounding, *self._conversions, images_BCHW.shape], [images_BCHW.float()])
        uri = storage.join(self._cache, LATENTS, name[:2], name)
        if (latents_BPhw := _read_entry(uri)) is None:
            latents_BPhw = self.encoder(images_BCHW).detach().contiguous()
            storage.publish_bytes(uri, _serialize_entry(latents_BPhw))
        return latents_BPhw

    def _encode_on_gpu(self, images_BCHW: Tensor) -> Tensor:
        """Encode a batch, unless all of its images are cached.

        Each image has an entry of its own, because other jobs group the same images into other batches.
        """
        device = images_BCHW.device
        rounding = [self._identity, *_describe_gpu_arithmetic(self.encoder, device), images_BCHW.shape]
        names = [_digest(rounding, [image_CHW]) for image_CHW in _download_pixels(images_BCHW)]
        paths = [Path(self._cache, GPU_LATENTS, name[:2], name) for name in names]
        cached = [one_Phw for path in paths if (one_Phw := _read_entry(str(path))) is not None]
        if len(cached) == len(paths):
            return torch.stack(cached).to(device, non_blocking=True)
        latents_BPhw: Tensor = self.encoder(images_BCHW).contiguous()
        # Publishing would wait for the disk after every image. The checksum exposes an interrupted write
        # instead, and an entry that cannot be written only costs another encoding.
        with suppress(OSError):
            encoded_BPhw = latents_BPhw.cpu()
            for path in dict.fromkeys(paths):  # A batch may be padded with repeats of an image.
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(_serialize_entry(encoded_BPhw[paths.index(path)]))
        return latents_BPhw


def _describe_gpu_arithmetic(encoder: nn.Module, device: torch.device) -> list[object]:
    """Return the card, the torch build and the precision settings, which determine how a GPU rounds."""
    dtype = torch.get_autocast_dtype("cuda") if torch.is_autocast_enabled("cuda") else torch.float32
    dtype = torch.float16 if computes_in_fp16(encoder) else dtype
    cudnn = torch.backends.cudnn
    switches = [cudnn.deterministic, cudnn.allow_tf32, torch.get_float32_matmul_precision()]
    return [torch.cuda.get_device_name(device), torch.__version__, str(dtype), *switches]


def _download_pixels(images_BCHW: Tensor) -> Tensor:
    """Copy images to the CPU for hashing: as 8-bit values if that is lossless, which is four times faster."""
    bytes_BCHW = ((images_BCHW + 1) * 127.5).round().to(torch.uint8)
    return (bytes_BCHW if torch.equal(bytes_BCHW / 127.5 - 1, images_BCHW) else images_BCHW).cpu()


def _serialize_entry(latents: Tensor) -> bytes:
    return add_checksum(save({"latents": latents}))


def _read_entry(uri: str) -> Tensor | None:
    """Return the latents in a cache entry, or None if the entry is missing or damaged."""
    return load(content)["latents"] if (content := read_entry(uri)) else None


def _digest(settings: object, tensors: Iterable[Tensor]) -> str:
    found = hashlib.sha256(json.dumps(settings, sort_keys=True).encode())
    for tensor in tensors:
        found.update(tensor.detach().cpu().contiguous().numpy().data)
    return found.hexdigest()
