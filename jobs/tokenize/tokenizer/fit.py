"""The job behind `tokenizer.autoencoder`: fit a multi-scale codebook to a frozen autoencoder's latents.

Shapes: B batch, H W pixels, h w cells of the finest grid, P latent channels.
"""

from __future__ import annotations

import copy
import math
from contextlib import AbstractContextManager, suppress
from importlib.util import find_spec
from pathlib import Path

import torch
from pydantic import TypeAdapter, ValidationError
from torch import Tensor, nn

from nextscale import __version__
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_cached, write_cached
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, digest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.tokenize.tokenizer.dataset import (
    Batch,
    Pictures,
    find_first_images,
    hold_out_images,
    list_curated_folders,
)
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.jobs.tokenize.tokenizer.settings import CodebookSettings
from nextscale.model.exports.errors import blame_setting
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import CODES, config_for, find_file, load_networks
from nextscale.model.tokenizer.codebook import _fit_damped
from nextscale.model.tokenizer.config import CONFIG_FILE

LEAST_VECTORS, ENOUGH_VECTORS = 3, 40
"""The minimum and the desired number of k-means vectors per code. Each image token provides one vector."""
_LEAST_SAMPLE = 64
"""The minimum number of images to fit on, if available. With fewer, coarse scales would lack colours."""


def run(spec: JobSpec[CodebookSettings], report: Reporter) -> Manifest:
    """Fit a codebook to the autoencoder's latents of sample images, and publish the tokenizer under `model/`.

    The tokenizer refers to a Hugging Face autoencoder by name, and includes a copy of a local autoencoder.

    Raises:
        UserError: the autoencoder cannot be loaded, or there are too few images for the codebook.
    """
    settings, runner = spec.settings, Runner.of(spec)
    config = autoencoder_config(settings.autoencoder, settings.codebook_size)
    schedule = nearest(settings.level.schedules(), 1, 1)
    # `require_images` allows for half of the images to be held out.
    images = find_first_images(list_curated_folders(spec.inputs), 2 * sample_size(config, schedule))
    pictures = Pictures(images, runner.device)
    require_images(len(pictures.refs), config, schedule)
    training, _ = hold_out_images(pictures.refs)
    # Sample ids are hashes, so the first images are a random sample.
    sample = training[: sample_size(config, schedule)]
    with blame_autoencoder(), runner.loading():
        tokenizer = ImageTokenizer(config).eval()
        load_networks(tokenizer, config.autoencoder_weights or settings.autoencoder)
        # The autoencoder may be saved with the codebook, so only a copy of its encoder is converted.
        encoder = copy.deepcopy(tokenizer, {id(tokenizer.pixel_decoder): nn.Identity()})
    cache_latents(encoder, spec.cache, runner)
    runner.prepare_tokenizer(encoder)

    def encode(number: int) -> Tensor:
        # Extraction finds these latents in the cache only if it gets the same pixels.
        reduces = bool(spec.inference.reduced_decoding)
        return encoder.features(pictures.batch(Batch(schedule, [number]), reduces))

    latents = []
    with blame_autoencoder(), runner.one_at_a_time():
        for latents_1Phw in runner.map_images(encode, sample, schedule.width * schedule.height):
            latents.append(latents_1Phw)
            report.progress(len(latents), len(sample), "images")
        with torch.no_grad(), computing_on(threads=1):
            generator = torch.Generator().manual_seed(spec.seed)
            _fit_damped(tokenizer.quantizer.to(runner.device), torch.cat(latents), schedule, generator)
    output = Output(spec.output)
    with storage.temporary_folder(spec.output) as folder:
        tokenizer.cpu().save_pretrained(folder)
        files = [
            output.publish(f"model/{path.name}", path.read_bytes()) for path in sorted(Path(folder).iterdir())
        ]
    figures = {"codebook_size": config.codebook_size, "stride": config.stride, "images": len(sample)}
    return commit(spec, files, Counts(), figures)


def autoencoder_config(name: str, codebook_size: int | None) -> TokenizerConfig:
    """Return the configuration of the tokenizer built on the autoencoder `name`, without reading weights.

    Raises:
        UserError: the autoencoder is unavailable or unsupported.
    """
    with blame_autoencoder():
        return config_for(name, codebook_size or CODES)


def recall_autoencoder_config(name: str, codebook_size: int | None) -> TokenizerConfig:
    """Return the result of `autoencoder_config` from the user's cache, for checks and estimates.

    Validating an autoencoder imports diffusers, which takes longer than all other checks of a run.

    Raises:
        UserError: the autoencoder is unavailable or unsupported.
    """
    with blame_autoencoder():
        file = find_file(name, CONFIG_FILE)  # On the hub, its path names the commit.
        content = file.read_bytes().hex()
    key = [__version__, bool(find_spec("diffusers")), name, str(file), content, codebook_size]
    entry, adapter = f"autoencoders/{digest(key)[:32]}.json", TypeAdapter(TokenizerConfig)
    with suppress(ValidationError):
        return adapter.validate_json(read_cached(entry) or "")
    config = autoencoder_config(name, codebook_size)
    write_cached(entry, adapter.dump_json(config).decode())
    return config


def sample_size(config: TokenizerConfig, schedule: ScaleSchedule) -> int:
    """Return the number of images that a codebook should be fitted to, if the dataset has that many."""
    return max(_LEAST_SAMPLE, math.ceil(ENOUGH_VECTORS * config.codebook_size / schedule.tokens))


def require_images(images: int, config: TokenizerConfig, schedule: ScaleSchedule) -> None:
    """Check that there are enough images to fit the codebook, allowing for half of them to be held out.

    Raises:
        UserError: there are too few images. The message says how many are needed.
    """
    least = 2 * math.ceil(LEAST_VECTORS * config.codebook_size / schedule.tokens)
    if images < least:
        what = f"{config.codebook_size:,} codes need at least {least:,} images, but there are {images:,}"
        fix = "Add images, lower tokenizer.sizes.codebook_size, or fine-tune the model flowers-v2"
        raise UserError(what, "tokenizer.autoencoder", fix)


def blame_autoencoder() -> AbstractContextManager[None]:
    """Return a context that reports bad autoencoder files as an error of `tokenizer.autoencoder`."""
    return blame_setting("tokenizer.autoencoder", "Download or copy it again")
