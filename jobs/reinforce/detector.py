"""Find objects in images with a pretrained detector, so that GenEval-style clauses can be checked."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any

import torch
from PIL import Image

from nextscale.infra.errors import UserError, one_line
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Network, Runner, require_finite
from nextscale.jobs.curate.pictures.embedders import LOADING_ERRORS, OpenClip
from nextscale.jobs.reinforce.settings import ObjectsReward
from nextscale.jobs.sample_data.scenes.find import Found, Region
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.model.exports.errors import blame_setting
from nextscale.model.hub import PIN, local_folder

COLOURS = ("red", "orange", "yellow", "green", "blue", "purple", "pink", "brown", "black", "white")
"""The colour names that GenEval uses."""

_COCO_NAMES = {"computer mouse": "mouse", "tv remote": "remote", "computer keyboard": "keyboard"}
"""A mapping from the class names that GenEval has changed to their original COCO names."""

_SAME_OBJECT = 0.7
"""The intersection over union above which two boxes of the same class count as one object."""

_FIX = "Use an object detector from transformers, or a folder with one"


def require_detector(reward: ObjectsReward, where: str) -> None:
    """Check from its configuration alone that a reward's model is an object detector.

    Raises:
        UserError: it is not one, or cannot be found. The error names the setting `<where>.detector`.
    """
    from transformers import MODEL_FOR_OBJECT_DETECTION_MAPPING, AutoConfig

    with blame_setting(f"{where}.detector", _FIX):
        folder = local_folder(reward.detector, weights=False)
        config = AutoConfig.from_pretrained(folder, trust_remote_code=False)
        if type(config) not in MODEL_FOR_OBJECT_DETECTION_MAPPING:
            raise ValueError(f"a model of type {config.model_type} is not an object detector")


class Detector:
    """A Hugging Face object detector, with an optional CLIP model that classifies the objects' colours.

    Only safetensors files are read, and no code that comes with the detector is run.
    """

    def __init__(self, reward: ObjectsReward, where: str, runner: Runner = ON_CPU) -> None:
        """Load the detector and the colour classifier. `where` is the reward's key in the recipe.

        Raises:
            UserError: a model cannot be loaded.
        """
        # Imported here because the import takes seconds.
        from transformers import AutoImageProcessor, AutoModelForObjectDetection

        from nextscale.model.pretrained import load_published, quiet

        with blame_setting(f"{where}.detector", _FIX):
            folder = local_folder(reward.detector)
        try:
            with quiet():
                self._processor: Any = AutoImageProcessor.from_pretrained(folder, trust_remote_code=False)
            with runner.loading():
                self._model = runner.prepare_network(
                    load_published(AutoModelForObjectDetection, folder).eval()
                )
        except LOADING_ERRORS as error:
            what = f"cannot load {reward.detector.partition(PIN)[0]}: {one_line(error)}"
            raise UserError(what, f"{where}.detector", _FIX) from error
        self._labels = {name: label for label, name in self._model.config.id2label.items()}
        self._labels |= {new: self._labels[old] for new, old in _COCO_NAMES.items() if old in self._labels}
        self._threshold, self._setting = reward.min_confidence, f"{where}.detector"
        self._runner, self._network = (
            runner,
            Network(self._forward, self._prepare, self._detections, gpu_batch=16),
        )
        self._clip = OpenClip(reward.colours, f"{where}.colours", runner) if reward.colours else None
        self._colour_names: dict[str, torch.Tensor] = {}

    @property
    def batch_size(self) -> int:
        """The number of images that the detector processes in one batch."""
        return self._runner.batch_size(self._network)

    def knows(self, truth: Truth) -> bool:
        """Return whether the detector can check every clause of a ground truth.

        It must know each object class and colour. It cannot check sizes or a background.
        """
        colours = (None, *(COLOURS if self._clip else ()))
        return truth.background is None and all(
            clause.kind in self._labels and clause.color in colours and clause.size is None
            for clause in (*truth.include, *truth.exclude)
        )

    def find(self, picture: Image.Image, truth: Truth) -> Found:
        """Detect the objects of the classes that `truth` mentions, and their colours if it mentions any."""
        return self.find_each([picture], [truth])[0]

    def find_each(self, images: Sequence[Image.Image], truths: Sequence[Truth]) -> list[Found]:
        """Detect objects in batches of images, keeping the classes that each image's truth mentions."""
        (detections,) = self._runner.over_images(images, self._network)
        return list(map(self._found, images, truths, detections, strict=True))

    def _prepare(self, image: Image.Image) -> Any:
        return self._processor(images=image, return_tensors="pt")

    def _forward(self, batch: list[Any]) -> list[Any]:
        """Run the detector on runs of equally sized images, because padding would change the detections."""
        outputs = []
        for _, same in groupby(batch, lambda inputs: inputs["pixel_values"].shape):
            group = list(same)
            inputs = {key: torch.cat([one[key] for one in group]).to(self._runner.device) for key in group[0]}
            outputs.append(self._model(**inputs))
        return outputs

    def _detections(self, outputs: list[Any]) -> Iterator[dict[str, torch.Tensor]]:
        for one in outputs:
            one.logits, one.pred_boxes = one.logits.float().cpu(), one.pred_boxes.float().cpu()
            # NaN is below every threshold, so it would count as an image without objects.
            require_finite(one.logits.sigmoid().sum() + one.pred_boxes.sum(), self._setting)
            yield from self._processor.post_process_object_detection(
                one, self._threshold, [(1, 1)] * len(one.logits)
            )

    def _found(self, image: Image.Image, truth: Truth, found: dict[str, torch.Tensor]) -> Found:
        from torchvision.ops import batched_nms

        clauses = (*truth.include, *truth.exclude)
        wanted = {self._labels[clause.kind]: str(clause.kind) for clause in clauses}
        regions = []
        for n in batched_nms(found["boxes"], found["scores"], found["labels"], _SAME_OBJECT):
            if kind := wanted.get(int(found["labels"][n])):
                left, top, right, bottom = box = tuple(found["boxes"][n].clamp(0, 1).tolist())
                x, y = (left + right) / 2, (top + bottom) / 2
                regions.append(Region(kind, "", "", x, y, float(found["scores"][n]), box))
        if regions and any(clause.color for clause in clauses):
            regions = self._with_colours(image, regions)
        return Found("", tuple(regions))

    def _with_colours(self, image: Image.Image, regions: list[Region]) -> list[Region]:
        assert self._clip is not None
        for kind in sorted({str(region.kind) for region in regions} - self._colour_names.keys()):
            self._colour_names[kind] = self._clip.texts([f"a photo of a {one} {kind}" for one in COLOURS])
        width, height = image.size
        boxes = (region.box for region in regions)
        crops = (
            image.crop((x0 * width, y0 * height, x1 * width + 1, y1 * height + 1)) for x0, y0, x1, y1 in boxes
        )
        return [
            replace(one, color=COLOURS[int((self._colour_names[str(one.kind)] @ embedding_D).argmax())])
            for one, embedding_D in zip(regions, self._clip.images(crops), strict=True)
        ]
