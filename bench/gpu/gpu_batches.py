"""Check the encoder of images and the local captioner in a device's default batches, against the CPU.

There are enough images for several batches on the largest card, so a batch is uploaded while the one before
still runs. A buffer that was reused too early would give an image another's result. `gpu_test.py` runs these
checks.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import io
import zlib
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from bench.gpu.gpu_agreement import Check, closeness, same
from bench.gpu.gpu_test import Checks, run_each
from bench.gpu.random_networks import save_dinov2, save_vlm
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.runtime.batch_runner import GPU_BATCH, MAX_CARD_FACTOR, Runner
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question


def _make_images(count: int) -> list[Image.Image]:
    pixels = np.random.default_rng(0).integers(256, size=(count, 2, 2, 3), dtype=np.uint8)
    return [Image.fromarray(one).resize((32, 32)) for one in pixels]


def _embed_images(device: str, dtype: torch.dtype) -> Tensor:
    """Return the embeddings [N, D] without their mean, which in a random network hides their differences."""
    runner = Runner(device, Inference(precision="fp32" if dtype == torch.float32 else "bf16"))
    with TemporaryDirectory() as folder:
        save_dinov2(Path(folder))
        embeddings_ND = PublishedEncoder(folder, runner).images(
            _make_images(2 * GPU_BATCH * MAX_CARD_FACTOR + 5)
        )
    return embeddings_ND - embeddings_ND.mean(0)


def _caption_images(device: str, _dtype: torch.dtype) -> Tensor:
    """Return a checksum [N] of the words that a random captioner writes for each image, in fp32."""
    with TemporaryDirectory() as folder:
        settings = save_vlm(Path(folder), spread=0.5).model_copy(update={"device": device, "max_tokens": 6})
        questions = []
        for number, image in enumerate(_make_images(settings.choose_batch(MAX_CARD_FACTOR) + 5)):
            image.save(file := io.BytesIO(), "PNG")
            questions.append(Question(str(number), "caption", Caption, (file.getvalue(),), {"caption": ""}))
        replies = open_vlm(settings, None, Inference(precision="fp32")).ask(questions)
        return torch.tensor([zlib.crc32(" ".join(reply.raw).encode()) for reply in replies])


CHECKS = {
    "embeddings": Check(_embed_images, closeness, {"float32": 0.99, "bfloat16": 0.9}),
    "captions": Check(_caption_images, same, {"float32": 0.9}),
}


def run_checks(device: str) -> Checks:
    """Run all checks of this module on a device."""
    return run_each(CHECKS, device)
