"""Turn a dialogue and its options into requests for the transformer, and post-process the results."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.model.images.tensors import to_tensor
from nextscale.model.inference.generator import Ask, Generator, of_images
from nextscale.model.inference.input_frame import Frame, composite_on_white
from nextscale.model.inference.inputs import normalise_prompts
from nextscale.model.inference.mask_prompts import guess_kind
from nextscale.model.inference.options import Options
from nextscale.model.inference.out_of_memory import within_memory
from nextscale.model.inference.outputs import Mode, Written, images, texts
from nextscale.model.inference.settings import Sampling
from nextscale.model.scales import nearest
from nextscale.model.tokenizer.inpainting import Inpainting
from nextscale.model.transformer.generation.generate import Progress
from nextscale.model.transformer.generation.writer import Request


class Task:
    """One encoded prompt with its options, from which any number of samples can be generated.

    `Model.prepare` returns a task, and `run` generates its samples. A server does not call `run`. It batches
    the `request`s of tasks that have equal `sampling` and `text_sampling`, decodes the results with
    `generator`, and passes each image through `finish`.
    """

    def __init__(
        self,
        generator: Generator,
        sampling: Sampling,
        turns: Sequence[Written],
        mode: Mode,
        mask: Image.Image | None,
        options: Options,
        reasons: bool = False,
    ) -> None:
        given = [image for turn in turns for image in images(turn)]
        aspect = options.get("aspect")
        assert not isinstance(aspect, str)
        _require_maskable(mask, mode, options)
        schedule = nearest(generator.schedules, *(aspect or (given[-1].size if given else (1, 1))))
        self._frame = Frame(given[-1], schedule, mask) if given and aspect is None else None
        kind = "instruction" if mask is None else options.get("prompt_kind") or guess_kind(turns, mask)
        if mask is not None and kind == "region":
            self._frame = Frame.around_mask(given[-1], generator.schedules, mask)
            schedule = self._frame.schedule
        self.generator = replace(generator, schedule=schedule, show_scales=bool(options.get("show_scales")))
        changes = {name: value for name, value in options.items() if name in Sampling.model_fields}
        if changes.keys() & {"guidance", "final_guidance"}:
            changes.setdefault(
                "edit_guidance", None
            )  # The model's default would hide the requested guidance.
        self._settings = sampling.model_copy(update=changes)
        self.sampling, self.text_sampling = of_images(self._settings), generator.of_texts(self._settings)
        _require_skippable(self.sampling.skipped_scales, len(schedule.grids), mode, options)
        self.made_by: dict[str, Any] = {
            "mode": mode,
            "images": [_hash(composite_on_white(image)) for image in images(turns[-1])],
            "schedule": schedule.name,
            "sampling": self._settings.describe(),
        }
        """The provenance of the samples: the inputs and settings other than the model, prompt and seed."""

        prompt = " ".join(texts(turns[-1]))
        if kind != "instruction":
            turns = [texts(turns[-1])]
        turns = [[self._pad_if_image(part) for part in turn] for turn in turns]
        # An edit instruction is not a caption: "Remove the red circle." names what the image must not show.
        self._caption = "" if any(map(images, turns)) or mode == "interleaved" else prompt
        limits = options.get("max_text") or Ask.max_text, options.get("max_images") or Ask.max_images
        context = self.generator.read(turns, mode, reasons=reasons)
        self._request = self.generator.request(context, 0, mode, *limits)
        if negative := normalise_prompts(options.get("negative_prompt") or "")[0]:
            self._set_negative_prompt(negative, [image for turn in turns for image in images(turn)])
        if mask is not None:
            self._inpaint()
            self.made_by |= {"mask": _hash(mask), "prompt_kind": options.get("prompt_kind")}
        try:
            self.positions = self._request.capacity(generator.transformer.config)
            """The maximum sequence length that a sample can reach, including its context."""
        except ValueError as error:
            raise UserError(str(error), "prompt") from error

    def request(self, seed: int) -> Request:
        """Return the transformer's request for one sample. `seed` comes from `sample_seeds`."""
        return replace(self._request, seed=seed)

    def finish(self, image: Image.Image) -> Image.Image:
        """Crop a decoded image to the framing of the last input image, and restore the unmasked pixels.

        The image is returned unchanged if the task has no input image, or if `aspect` was given.
        """
        return self._frame.restore(image) if self._frame else image

    def run(self, seeds: Sequence[int], progress: Progress | None = None) -> list[Written]:
        """Generate one sample for each seed, in a single batch.

        Raises:
            UserError: the context is empty, so there is nothing to continue, or the model has diverged.
        """
        requests = [self.request(seed) for seed in seeds]
        samples = self.generator.complete(requests, self._settings, self._caption, progress)
        return [[part if isinstance(part, str) else self.finish(part) for part in one] for one in samples]

    def _pad_if_image(self, part: str | Image.Image) -> str | Image.Image:
        if isinstance(part, str):
            return part
        return Frame(part, nearest(self.generator.schedules, *part.size)).padded()

    def _set_negative_prompt(self, negative: str, read: Sequence[Image.Image]) -> None:
        """Use a negative prompt, after the input images `read`, as the unconditional input of guidance."""
        scales = len(self.generator.schedule.grids)
        weights = (self.sampling.branch_weights(scale, scales, bool(read)) for scale in range(1, scales + 1))
        if all(one.get("everything", 0) <= 1 for one in weights):
            raise UserError("has no effect without guidance", "negative_prompt", "Set guidance above 1")
        self._request = replace(self._request, negative=self.generator.read([[*read, negative]], "picture"))
        self.made_by["negative_prompt"] = negative

    def _inpaint(self) -> None:
        """Make the request keep the input image's content outside the mask."""
        assert self._frame is not None
        image_1CHW = to_tensor([self._frame.padded()])
        mask_HW = torch.tensor(np.asarray(self._frame.padded_mask())) / 255
        tokenizer = self.generator.tokenizer
        encode = partial(Inpainting, tokenizer, image_1CHW, mask_HW, self.generator.schedule)
        revise = within_memory(encode, "encode an image", tokenizer.code_use.device)
        self._request = replace(self._request, revise=revise)


def _require_maskable(mask: Image.Image | None, mode: Mode, options: Options) -> None:
    if mask is None:
        if "prompt_kind" in options:
            raise UserError("applies only with a mask", "prompt_kind", "Leave it out")
        return
    if mode in ("text", "interleaved"):
        raise UserError("applies only where a single image is generated", "mask", "Leave it out")
    if "aspect" in options:
        raise UserError("with a mask, the result has the size of the image", "aspect", "Leave it out")


def _require_skippable(skipped: int, scales: int, mode: Mode, options: Options) -> None:
    if mode == "interleaved" and options.get("skipped_scales"):
        raise UserError(
            "an interleaved document needs all scales of its images", "skipped_scales", "Leave it out"
        )
    if mode in ("picture", "think") and skipped >= scales:
        raise UserError(f"an image has only {scales} scales", "skipped_scales", f"Give at most {scales - 1}")


def _hash(image: Image.Image) -> str:
    return hashlib.sha256(image.tobytes()).hexdigest()
