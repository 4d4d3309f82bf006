"""Objects in pictures, as a published detector finds them: what GenEval's clauses are held against."""

from __future__ import annotations

from typing import Any

import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.pictures.embedders import LOADING_ERRORS, OpenClip
from nextscale.jobs.models._errors import blaming
from nextscale.jobs.reinforce.settings import ObjectsReward
from nextscale.jobs.scenes.find import Found, Region
from nextscale.jobs.scenes.truth import Truth
from nextscale.jobs.sources.files import one_line
from nextscale.model._hub import PIN, local_folder

COLOURS = ("red", "orange", "yellow", "green", "blue", "purple", "pink", "brown", "black", "white")
"""GenEval's."""

_COCO_NAMES = {"computer mouse": "mouse", "tv remote": "remote", "computer keyboard": "keyboard"}
"""Classes that GenEval has renamed."""

_SAME_OBJECT = 0.7
"""Intersection over union from which two boxes of a class count once."""

_FIX = "Name an object detector of transformers, or a folder with one"


def require_detector(reward: ObjectsReward, where: str) -> None:
    """Refuse a model that detects no objects, from its configuration.

    Raises:
        UserError: names the setting below `where`.
    """
    from transformers import MODEL_FOR_OBJECT_DETECTION_MAPPING, AutoConfig

    with blaming(f"{where}.detector", _FIX):
        folder = local_folder(reward.detector, weights=False)
        config = AutoConfig.from_pretrained(folder, trust_remote_code=False)
        if type(config) not in MODEL_FOR_OBJECT_DETECTION_MAPPING:
            raise ValueError(f"a model of type {config.model_type} detects no objects")


class Detector:
    """An object detector of transformers, on the CPU. Only safetensors are read; none of its code runs."""

    def __init__(self, reward: ObjectsReward, where: str) -> None:
        """Load the models of a reward; `where` is its place in the recipe.

        Raises:
            UserError: one cannot be loaded.
        """
        from transformers import AutoImageProcessor, AutoModelForObjectDetection  # takes seconds

        from nextscale.model.pretrained import load_published, quiet

        with blaming(f"{where}.detector", _FIX):
            folder = local_folder(reward.detector)
        try:
            with quiet():
                self._processor: Any = AutoImageProcessor.from_pretrained(folder, trust_remote_code=False)
            self._model = load_published(AutoModelForObjectDetection, folder).eval()
        except LOADING_ERRORS as error:
            what = f"cannot load {reward.detector.partition(PIN)[0]}: {one_line(error)}"
            raise UserError(what, f"{where}.detector", _FIX) from error
        self._labels = {name: label for label, name in self._model.config.id2label.items()}
        self._labels |= {new: self._labels[old] for new, old in _COCO_NAMES.items() if old in self._labels}
        self._threshold = reward.min_confidence
        self._clip = OpenClip(reward.colours, f"{where}.colours") if reward.colours else None
        self._colour_names: dict[str, torch.Tensor] = {}

    def knows(self, truth: Truth) -> bool:
        """Whether it can find everything that is claimed."""
        colours = (None, *(COLOURS if self._clip else ()))
        return truth.background is None and all(
            clause.kind in self._labels and clause.color in colours and clause.size is None
            for clause in (*truth.include, *truth.exclude)
        )

    @torch.no_grad()
    def find(self, picture: Image.Image, truth: Truth) -> Found:
        """The objects of the classes that a truth names; with their colours, if it names any."""
        from torchvision.ops import batched_nms

        clauses = (*truth.include, *truth.exclude)
        wanted = {self._labels[clause.kind]: str(clause.kind) for clause in clauses}
        outputs = self._model(**self._processor(images=picture, return_tensors="pt"))
        (found,) = self._processor.post_process_object_detection(outputs, self._threshold, [(1, 1)])
        regions = []
        for n in batched_nms(found["boxes"], found["scores"], found["labels"], _SAME_OBJECT):
            if kind := wanted.get(int(found["labels"][n])):
                left, top, right, bottom = box = tuple(found["boxes"][n].clamp(0, 1).tolist())
                width, height = picture.size
                crop = picture.crop((left * width, top * height, right * width + 1, bottom * height + 1))
                colour = self._colour(crop, kind) if any(clause.color for clause in clauses) else ""
                x, y = (left + right) / 2, (top + bottom) / 2
                regions.append(Region(kind, colour, "", x, y, float(found["scores"][n]), box))
        return Found("", tuple(regions))

    def _colour(self, crop: Image.Image, kind: str) -> str:
        assert self._clip is not None
        if kind not in self._colour_names:
            self._colour_names[kind] = self._clip.texts([f"a photo of a {one} {kind}" for one in COLOURS])
        return COLOURS[int((self._colour_names[kind] @ self._clip.images([crop])[0]).argmax())]
