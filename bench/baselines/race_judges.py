"""Score generated images with a small classifier and with DINOv2 features.

Shapes: N images, C channels, H W pixels, D features.
"""

from __future__ import annotations

from functools import cached_property
from pathlib import Path

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor

from bench.baselines.race_classifier import CLASSES, Classifier, train_classifier
from nextscale.jobs.evaluate.judges import EncoderJudge, InceptionJudge, load_judge
from nextscale.jobs.evaluate.scores import frechet_distance, precision_recall

ENCODER, ENCODER_SIZE = "facebook/dinov2-small", 56
PER_CLASS = 50
"""The number of images per class in a scored set. Fréchet distances are comparable only at equal counts."""
SEARCH_REFERENCE = 1000
"""The number of training images that replace the test set as the reference while sampling is tuned."""


class Judges:
    """A scorer that compares generated images with real ones, using a classifier and DINOv2.

    The classifier's weights and the features of the reference images are cached in a folder.

    Attributes:
        real_NCHW: the first `PER_CLASS` test images of each class, sorted by class. The remaining test images
            form the reference set `test`.
    """

    def __init__(self, folder: Path, train: tuple[Tensor, Tensor], test: tuple[Tensor, Tensor]) -> None:
        self._folder = folder
        self._training = train
        images_NCHW, labels_N = test
        firsts = torch.cat([(labels_N == label).nonzero()[:PER_CLASS, 0] for label in range(CLASSES)])
        self.real_NCHW = images_NCHW[firsts]
        self._references = {
            "test": images_NCHW[~torch.isin(torch.arange(len(labels_N)), firsts)],
            "search": self._training[0][:SEARCH_REFERENCE],
        }

    def score(self, images_NCHW: Tensor, reference: str) -> dict[str, float]:
        """Return the class accuracy, Fréchet distances, precision and recall of uint8 images.

        The images must be sorted by intended class, with equally many for each class. `reference` names the
        real images to compare with: `test` or `search`.
        """
        found, real = self._look(images_NCHW), self._reference(reference)
        precision, recall = precision_recall(found["classifier"], real["classifier"][: len(images_NCHW)])
        return {
            "accuracy": (found["labels"] == labels_for(len(images_NCHW))).double().mean().item(),
            "frechet_dinov2": frechet_distance(found["dinov2"], real["dinov2"]),
            "frechet_classifier": frechet_distance(found["classifier"], real["classifier"]),
            "precision": precision,
            "recall": recall,
        }

    def _reference(self, name: str) -> dict[str, Tensor]:
        path = self._folder / f"{name}.safetensors"
        if not path.exists():
            save(self._look(self._references[name]), path)
        return load_file(path)

    @torch.no_grad()
    def _look(self, images_NCHW: Tensor) -> dict[str, Tensor]:
        features, logits = zip(*map(self._classifier, torch.split(images_NCHW, 250)), strict=True)
        return {
            "labels": torch.cat(logits).argmax(dim=1),
            "classifier": torch.cat(features),
            "dinov2": self._encoder.images(
                map(Image.fromarray, images_NCHW.permute(0, 2, 3, 1).squeeze(3).numpy())
            ),
        }

    @cached_property
    def _encoder(self) -> EncoderJudge | InceptionJudge:
        return load_judge(ENCODER, ENCODER_SIZE)

    @cached_property
    def _classifier(self) -> Classifier:
        path = self._folder / "classifier.safetensors"
        if not path.exists():
            images_NCHW, labels_N = self._training
            with torch.enable_grad():
                save(train_classifier(images_NCHW, labels_N).state_dict(), path)
        classifier = Classifier(self.real_NCHW.shape[1]).eval()
        classifier.load_state_dict(load_file(path))
        return classifier


def labels_for(count: int) -> Tensor:
    """Return `count` class labels [N] in sorted order, with equally many for each class."""
    return torch.arange(CLASSES).repeat_interleave(count // CLASSES)


def save(tensors: dict[str, Tensor], path: Path) -> None:
    """Write tensors to a safetensors file atomically."""
    path.parent.mkdir(parents=True, exist_ok=True)
    save_file({name: value.contiguous() for name, value in tensors.items()}, path.with_suffix(".partial"))
    path.with_suffix(".partial").replace(path)
