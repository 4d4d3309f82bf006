"""Published encoders as judges of images: DINOv2, SigLIP, SigLIP 2, CLIP, or the Inception of FID.

Shapes: N images, P prompts, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.inference import Inference
from nextscale.jobs.encoders.transformers_encoder import CPU_BATCH, PublishedEncoder
from nextscale.jobs.evaluate.settings import FID, INCEPTION, TEXT_ENCODER, is_inception
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.runtime.batch_runner import Network, Runner
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.hub import local_file

_FIX = "Use a folder or hub name of DINOv2, SigLIP, SigLIP 2 or CLIP, or `inception`"


def load_judge(
    name: str,
    size: int | None = None,
    device: str = "cpu",
    setting: str = "judge",
    inference: Inference | None = None,
) -> EncoderJudge | InceptionJudge:
    """Load a judge, and download it if necessary.

    Args:
        name: a folder or hub name; `inception`; or a `.pth` file with torch-fidelity's Inception weights.
        size: pixels per side that images are resized to, rounded down to whole patches; default: those of
            its training. Inception always takes 299.
        setting: what errors name.
        inference: the batch size and the precision.

    Raises:
        UserError: it cannot be loaded.
    """
    require_judge(name, setting)
    runner = Runner(device, inference or Inference())
    with blaming(setting, _FIX):
        if is_inception(name) or setting == FID:
            return InceptionJudge(name, runner, setting)
        encoder = PublishedEncoder(name, runner)
        if setting == TEXT_ENCODER:
            encoder.load("text")
        return EncoderJudge(encoder, size)


def require_judge(name: str, setting: str) -> None:
    """Check an encoder by its configuration alone. Inception has none.

    Raises:
        UserError: it cannot be had, or cannot do what the setting is for.
    """
    with blaming(setting, "Use SigLIP, SigLIP 2 or CLIP" if setting == TEXT_ENCODER else _FIX):
        if setting != TEXT_ENCODER and (is_inception(name) or setting == FID):
            return
        if is_inception(name):
            raise ValueError("Inception embeds only images, not text")
        config = read_encoder_config(name)
        config.require_embeddings()
        if setting == TEXT_ENCODER:
            config.text_tokenizer()


class EncoderJudge:
    """An encoder of transformers that sees the whole image: it is resized (bicubic), never cropped."""

    def __init__(self, encoder: PublishedEncoder, size: int | None) -> None:
        self._encoder = encoder
        patch = encoder.config.vision.patch_size
        self.size: int = max(patch, (size or encoder.side) // patch * patch)

    def images(self, images: Iterable[Image.Image]) -> Tensor:
        """Embeddings [N, D] on the CPU, not normalised. Their rounding depends on the order of the images."""
        return self._encoder.features(images, self.size)

    def texts(self, texts: Sequence[str]) -> Tensor:
        """Unit-length embeddings [P, D]. Long texts are cut off before their end token.

        Raises:
            ValueError: the model has no text tower.
        """
        return self._encoder.texts(texts)


class InceptionJudge:
    """The features of FID, with the resizing of its first implementation."""

    size = 299

    def __init__(self, name: str, runner: Runner, setting: str) -> None:
        from nextscale.jobs.tokenizer.metrics import load_inception  # torchmetrics takes seconds to import

        # FID is compared with published figures, which were computed in float32.
        self._runner = Runner(runner.device, runner.settings.model_copy(update={"precision": "fp32"}))
        fix = "Specify a .pth file with torch-fidelity's Inception weights"
        file = None if name == INCEPTION else str(local_file(name))
        with runner.loading():
            self._model = load_inception(file, setting, fix).to(runner.device)
        self._network = Network(self._embed, lambda one: np.asarray(one.convert("RGB")), cpu_batch=CPU_BATCH)

    def images(self, images: Iterable[Image.Image]) -> Tensor:
        """Embeddings [N, 2048] on the CPU, of images that all have one size."""
        return torch.stack(self._runner.over_images(images, self._network)[0]).cpu()

    def _embed(self, batch: list[Any]) -> Any:
        return self._model(torch.from_numpy(np.stack(batch)).permute(0, 3, 1, 2).to(self._runner.device))
