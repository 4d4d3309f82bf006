"""Load the pretrained encoders that embed images for the metrics.

These judges are DINOv2, SigLIP, SigLIP 2, CLIP, or the Inception network of FID.

Shapes: N images, P prompts, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.jobs.common.encoders.transformers_encoder import CPU_BATCH, PublishedEncoder
from nextscale.jobs.common.runtime.batch_runner import Network, Runner
from nextscale.jobs.evaluate.settings import FID, INCEPTION, TEXT_ENCODER, is_inception
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.exports.errors import blame_setting
from nextscale.model.hub import local_file

_FIX = "Use a folder or hub name of DINOv2, SigLIP, SigLIP 2 or CLIP, or `inception`"


def load_judge(
    name: str,
    size: int | None = None,
    device: str = "cpu",
    setting: str = "judge",
    inference: Inference | None = None,
) -> EncoderJudge | InceptionJudge:
    """Load a pretrained encoder for the metrics, and download it if necessary.

    Args:
        name: a folder or hub name; `inception`; or a `.pth` file with torch-fidelity's Inception weights.
        size: the input resolution in pixels per side, rounded down to whole patches. The default is the
            encoder's training resolution. Inception always uses 299.
        setting: the recipe key that selects this judge, which error messages name.
        inference: the batch size and the precision.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    require_judge(name, setting)
    runner = Runner(device, inference or PLAIN_INFERENCE)
    with blame_setting(setting, _FIX):
        if is_inception(name) or setting == FID:
            return InceptionJudge(name, runner, setting)
        encoder = PublishedEncoder(name, runner)
        if setting == TEXT_ENCODER:
            encoder.load("text")
        return EncoderJudge(encoder, size)


def require_judge(name: str, setting: str) -> None:
    """Check from its configuration alone that an encoder suits a setting, without loading its weights.

    Inception has no configuration, and is only refused as a text encoder.

    Raises:
        UserError: the encoder is not available, or cannot do what the setting needs.
    """
    with blame_setting(setting, "Use SigLIP, SigLIP 2 or CLIP" if setting == TEXT_ENCODER else _FIX):
        if setting != TEXT_ENCODER and (is_inception(name) or setting == FID):
            return
        if is_inception(name):
            raise ValueError("Inception embeds only images, not text")
        config = read_encoder_config(name)
        config.require_embeddings()
        if setting == TEXT_ENCODER:
            config.text_tokenizer()


class EncoderJudge:
    """A Hugging Face image encoder for the metrics. Images are resized (bicubic), and never cropped."""

    def __init__(self, encoder: PublishedEncoder, size: int | None) -> None:
        self._encoder = encoder
        patch = encoder.config.vision.patch_size
        self.size: int = max(patch, (size or encoder.side) // patch * patch)

    def images(self, images: Iterable[Image.Image]) -> Tensor:
        """Return the image embeddings [N, D] on the CPU, not normalised.

        Their rounding depends on the order of the images.
        """
        return self._encoder.features(images, self.size)

    def texts(self, texts: Sequence[str]) -> Tensor:
        """Return unit-length text embeddings [P, D]. Long texts are truncated, but keep their end token.

        Raises:
            ValueError: the model has no text tower.
        """
        return self._encoder.texts(texts)


class InceptionJudge:
    """The Inception feature extractor of FID, which resizes images as FID's original implementation does."""

    size = 299

    def __init__(self, name: str, runner: Runner, setting: str) -> None:
        # Imported here because torchmetrics takes seconds to import.
        from nextscale.jobs.tokenize.tokenizer.metrics import load_inception

        # Use float32, because FID is compared with published results that were computed in it.
        self._runner = Runner(runner.device, runner.settings.model_copy(update={"precision": "fp32"}))
        fix = "Specify a .pth file with torch-fidelity's Inception weights"
        file = None if name == INCEPTION else str(local_file(name))
        with runner.loading():
            self._model = self._runner.prepare_network(load_inception(file, setting, fix))
        self._network = Network(self._embed, lambda one: np.asarray(one.convert("RGB")), cpu_batch=CPU_BATCH)

    def images(self, images: Iterable[Image.Image]) -> Tensor:
        """Return the Inception features [N, 2048] on the CPU. All images must have the same size."""
        return torch.stack(self._runner.over_images(images, self._network)[0]).cpu()

    def _embed(self, batch: list[Any]) -> Any:
        return self._model(torch.from_numpy(np.stack(batch)).permute(0, 3, 1, 2).to(self._runner.device))
