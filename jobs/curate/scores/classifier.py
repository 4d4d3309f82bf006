"""The scores `builtin:unsafe` and `builtin:watermark`, which classify images with a transformers model.

Shapes: B images, L labels, D embedding width.
"""

from __future__ import annotations

import difflib
from collections.abc import Sequence
from itertools import islice
from typing import Any

import numpy as np
import torch
import transformers
from PIL import Image
from transformers.models.auto import modeling_auto

from nextscale.infra.errors import UserError
from nextscale.model.hub import PIN, UnavailableError, local_folder

_LARGEST_SIDE = 1024

Prepared = dict[str, np.ndarray]
"""The model's inputs for one image, each with a batch axis of length 1."""


class Preprocessor:
    """The resizing and normalisation of a classifier's images, which needs no weights."""

    def __init__(self, model: str) -> None:
        self._processor = transformers.AutoImageProcessor.from_pretrained(_folder(model, weights=False))

    def prepare(self, image: Image.Image) -> Prepared | Image.Image:
        """Preprocess one image ahead of its batch. If that fails, leave it for the classifier to report."""
        try:
            return {name: values.numpy() for name, values in self.collate([image]).items()}
        except Exception:
            return image

    def collate(self, images: Sequence[Prepared | Image.Image]) -> Any:
        """Return the model's inputs for a batch of images, of which any may be prepared already."""
        raw = [one for one in images if isinstance(one, Image.Image)]
        if len(raw) == len(images):
            return self._processor(images=list(map(self._avoid_centre_crop, raw)), return_tensors="pt")
        parts = [one if isinstance(one, dict) else self.collate([one]) for one in images]
        return transformers.BatchFeature(
            {name: torch.cat([torch.as_tensor(one[name]) for one in parts]) for name in parts[0]}
        )

    def _avoid_centre_crop(self, image: Image.Image) -> Image.Image:
        """Resize an image to a square if the processor would otherwise keep only its centre.

        Watermarks are mostly at the edges, so a centre crop would remove them.
        """
        size = dict(getattr(self._processor, "size", None) or {})
        if not size.get("shortest_edge"):
            return image
        side = min(_LARGEST_SIDE, max(image.size))
        return image.resize((side, side), Image.Resampling.BICUBIC)


class Classifier:
    """The scorer that computes the probability of forbidden labels with a classifier or a zero-shot model.

    See `Unsafe` for its options.

    Raises:
        UserError: the model is missing, is of another kind, or lacks a label.
    """

    def __init__(self, model: str, forbidden: list[str], allowed: list[str], device: str) -> None:
        self._forbidden = forbidden_positions(model, forbidden, allowed)
        folder, self._device = _folder(model, weights=True), device
        transformers.logging.disable_progress_bar()
        kind = transformers.AutoModel if allowed else transformers.AutoModelForImageClassification
        self._model, info = kind.from_pretrained(
            folder, dtype=torch.float32, use_safetensors=True, output_loading_info=True
        )
        if info["missing_keys"]:  # Missing weights would be random, and so would the scores.
            raise _make_model_error(
                model, f"its weights lack {min(info['missing_keys'])}", "Use a trained model"
            )
        self._model.to(device).eval()
        self._preprocessor = Preprocessor(model)
        self._texts_LD = self._embed_texts(folder, [*forbidden, *allowed]) if allowed else None

    def __call__(
        self, images: Sequence[Prepared | Image.Image], others: Sequence[Sequence[Prepared | Image.Image]]
    ) -> list[float]:
        """Return, for each record, the highest probability of a forbidden label among its images."""
        records = [[first, *rest] for first, rest in zip(images, others, strict=True)]
        every, size = [image for record in records for image in record], max(len(images), 4)
        found = [self._probabilities(every[start : start + size]) for start in range(0, len(every), size)]
        # Unlike Python's `max`, torch's propagates NaN, so that the record is marked as errored.
        return [float(part.max()) for part in torch.split(torch.cat(found).cpu(), list(map(len, records)))]

    @torch.inference_mode()
    def _probabilities(self, images: Sequence[Prepared | Image.Image]) -> torch.Tensor:
        inputs = self._preprocessor.collate(images).to(self._device)
        if self._texts_LD is None:
            logits_BL: torch.Tensor = self._model(**inputs).logits
            if self._model.config.problem_type == "multi_label_classification" or logits_BL.shape[1] == 1:
                return logits_BL.sigmoid()[:, self._forbidden].amax(1)
        else:
            images_BD = _unit(self._model.get_image_features(**inputs))
            logits_BL = self._model.logit_scale.exp() * images_BD @ self._texts_LD.T
        return logits_BL.softmax(1)[:, self._forbidden].sum(1).clamp(max=1)

    @torch.inference_mode()
    def _embed_texts(self, folder: str, texts: list[str]) -> torch.Tensor:
        # SigLIP was trained with padding to the full length.
        length = self._model.config.text_config.max_position_embeddings
        tokens = transformers.AutoTokenizer.from_pretrained(folder)(
            texts, padding="max_length", max_length=length, truncation=True, return_tensors="pt"
        )
        return _unit(self._model.get_text_features(**tokens.to(self._device)))


def forbidden_positions(model: str, forbidden: Sequence[str], allowed: Sequence[str]) -> list[int]:
    """Return the indices of the forbidden labels among the model's labels, reading only its configuration.

    Case is ignored, and either name of a label such as `tabby, tabby cat` matches.

    Raises:
        UserError: the model is missing, is of another kind, or lacks a label.
    """
    try:
        config = transformers.AutoConfig.from_pretrained(_folder(model, False), trust_remote_code=False)
    except (OSError, ValueError) as error:
        raise _make_model_error(
            model, "transformers cannot read its config.json", "Use another model"
        ) from error
    is_classifier = config.model_type == "timm_wrapper" or any(
        "ForImageClassification" in name for name in config.architectures or ()
    )
    is_zero_shot = config.model_type in modeling_auto.MODEL_FOR_ZERO_SHOT_IMAGE_CLASSIFICATION_MAPPING_NAMES
    if is_classifier:
        if allowed:
            raise _make_model_error(model, "it is a classifier with labels of its own", "Remove `allowed`")
        return sorted({at for label in forbidden for at in _positions(model, label, config.id2label)})
    if not is_zero_shot:
        raise _make_model_error(
            model, "it is neither an image classifier nor an image-text model", "Use another model"
        )
    if not allowed:
        raise _make_model_error(
            model, "it has no labels", "Describe images in both `forbidden` and `allowed`"
        )
    return list(range(len(forbidden)))


def _positions(model: str, label: str, labels: dict[int, str]) -> list[int]:
    wanted = label.strip().lower()
    if found := [at for at, one in labels.items() if wanted in (one.lower(), *one.lower().split(", "))]:
        return found
    close = difflib.get_close_matches(label, labels.values()) or islice(labels.values(), 10)
    raise _make_model_error(
        model, f"it has no label {label!r}", f"Set `forbidden` to labels such as {list(close)}"
    )


def _folder(model: str, weights: bool) -> str:
    try:
        return str(local_folder(model, weights))
    except UnavailableError as error:
        raise UserError(error.what, "options.model", error.fix) from error


def _make_model_error(model: str, what: str, fix: str) -> UserError:
    return UserError(what, model.partition(PIN)[0], fix)


def _unit(features: Any) -> torch.Tensor:
    return torch.nn.functional.normalize(getattr(features, "pooler_output", features), dim=-1)
