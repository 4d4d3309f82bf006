"""Define `nextscale.Model`, the Python API for generating, editing and describing images with a model."""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Unpack, get_args

import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.model.inference import cautions, outputs
from nextscale.model.inference.generator import Ask, Generator, TotalProgress, refined_by, sample_seeds
from nextscale.model.inference.image_folder import OutputFolder
from nextscale.model.inference.inputs import ImageInput, normalise_prompts, read_images, read_mask
from nextscale.model.inference.options import Options, checked
from nextscale.model.inference.outputs import Generation, Mode, Written, with_pictures
from nextscale.model.inference.settings import Trained
from nextscale.model.inference.task import Task
from nextscale.model.levels import Level
from nextscale.model.prompts.placeholders import IMAGE_MARK
from nextscale.model.scales import nearest
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.model import NextScaleTransformer

Prompts = str | Iterable[str]
Images = ImageInput | Sequence[ImageInput]

_BATCH = 64
"""The maximum number of samples in a batch. Prompts never share a batch, so they cannot affect each other."""


class Model:
    """A loaded transformer with its tokenizers, which generates images and text. `nextscale.load` returns it.

    Every method takes the keyword arguments of `Options`, and raises `UserError` for problems that the caller
    can fix. Input images are PIL images, paths, the bytes of files, numpy arrays or tensors. They are padded
    to the model's nearest aspect ratio, never cropped.
    """

    def __init__(
        self,
        trained: Trained,
        device: str | torch.device | None = None,
        dtype: str | torch.dtype | None = None,
    ) -> None:
        self.trained = trained
        """The model's name, weight folders, resolution levels and default sampling settings."""
        level = trained.levels[trained.level]
        self._generator = Generator.load(
            trained.transformer,
            trained.tokenizer,
            level,
            trained.text_tokenizer,
            device=device,
            dtype=dtype,
            folders=trained.folders,
        )

    def __repr__(self) -> str:
        size = self._generator.schedule
        return f"<nextscale.Model {self.trained.name!r}: {size.width}x{size.height} pixels, on {self.device}>"

    @property
    def device(self) -> torch.device:
        """The device that the model is on."""
        return self.tokenizer.code_use.device

    @property
    def transformer(self) -> NextScaleTransformer:
        """The transformer as a torch module; training it changes what this model generates."""
        return self._generator.transformer

    @property
    def tokenizer(self) -> ImageTokenizer:
        """The image tokenizer as a torch module, which encodes images to codes and decodes them."""
        return self._generator.tokenizer

    def generate(
        self, prompt: Prompts, *, think: bool = False, **options: Unpack[Options]
    ) -> list[Image.Image]:
        """Generate `n` images from each text prompt, and return them in the order of the prompts.

        With `think`, the model generates a chain of thought before each image.
        """
        return _images(self.write(prompt, mode="think" if think else "picture", **options))

    def edit(
        self,
        image: Images,
        prompt: Prompts,
        *,
        mask: ImageInput | None = None,
        think: bool = False,
        mask_image: ImageInput | None = None,
        **options: Unpack[Options],
    ) -> list[Image.Image]:
        """Edit or inpaint an image, and return `n` results per prompt.

        The results have the model's resolution, and the framing of the last input image.

        Args:
            image: one input image, or several.
            prompt: the instruction. With several images, `<image>` placeholders mark their positions in it.
            mask: an inpainting mask, whose white pixels are regenerated. The results then have the input
                image's size, and its exact pixels outside the mask. The prompt may then also be a
                description: see `prompt_kind`.
            think: whether to generate a chain of thought before each image.
            mask_image: an alias of `mask`, as in diffusers.
        """
        mask = mask_image if mask is None else mask
        if isinstance(image, list | tuple) and not image:
            raise UserError("no image given", "image", "Give the image to edit")
        mode: Mode = "think" if think else "picture"
        return _images(self.write(prompt, image, mode=mode, mask=mask, **options))

    def describe(self, image: Images, question: str = "", **options: Unpack[Options]) -> str:
        """Caption an image, or answer a question about it (VQA)."""
        if checked(options, True).get("n") not in (None, 1):
            raise UserError("`describe` returns one text", "n", 'Use `write` with mode="text" for several')
        return " ".join(outputs.texts(self.write(question, image, mode="text", **options).written[0][0]))

    def write(
        self,
        prompt: Prompts,
        images: Images = (),
        *,
        mode: Mode = "picture",
        mask: ImageInput | None = None,
        **options: Unpack[Options],
    ) -> Generation:
        """Generate text, images or both. The result's `written[prompt][sample]` lists strings and images.

        Args:
            mode: the kind of output: `picture` (an image), `text`, `think` (a chain of thought, then an
                image), or `interleaved` (text and images).
        """
        options, prompts, inputs = (
            checked(options, mode == "text"),
            normalise_prompts(prompt, mode),
            read_images(images),
        )
        mask, count = _mask_of(mask, inputs), options.get("n") or 1
        self._warn(prompts, inputs, mode, mask is not None, options)
        batches = len(prompts) * math.ceil(count / _BATCH)
        whole = TotalProgress(progress, batches) if (progress := options.get("progress")) else None
        written, seeds, made_by = [], dict[str, list[int]](), dict[str, Any]()
        for text, first in _with_first_sample_numbers(prompts, count):
            task = self.prepare([with_pictures(text, inputs)], mode, mask, **options)
            new = sample_seeds(options.get("seed") or 0, text, count, first)
            written.append(_in_batches(task, new, whole))
            seeds.setdefault(text, []).extend(new)
            made_by = task.made_by
        return Generation(prompts, written, {"prompts": seeds, **made_by})

    def generate_to_folder(
        self,
        prompts: Prompts,
        folder: str | os.PathLike[str],
        images: Images = (),
        *,
        mask: ImageInput | None = None,
        think: bool = False,
        **options: Unpack[Options],
    ) -> list[Path]:
        """Generate images for many prompts into a folder, and return the paths of the images.

        The folder gets one PNG per sample, and `metadata.jsonl`. Calling again resumes an interrupted call,
        even with prompts added at the end, and gives the same bytes as a single run. `progress` is called
        with the unit `images`.

        Raises:
            UserError: the folder has files that would be overwritten, or was started with other prompts,
                options or weights.
        """
        mode: Mode = "think" if think else "picture"
        options, texts, inputs = checked(options), normalise_prompts(prompts, mode), read_images(images)
        if options.get("show_scales"):
            raise UserError("a folder has one image for each sample", "show_scales", "Leave it out")
        if not texts:
            raise UserError("no prompt given", "prompts", "Give at least one")
        mask, count, seed = _mask_of(mask, inputs), options.get("n") or 1, options.get("seed") or 0
        self._warn(texts, inputs, "picture", mask is not None, options)

        def task_of(text: str) -> Task:
            return self.prepare([with_pictures(text, inputs)], mode, mask, **options)

        made_by = task_of(texts[0]).made_by
        settings = {"n": count, "seed": seed, **made_by}
        settings["max_text"] = (options.get("max_text") or Ask.max_text) if think else None
        # Without input images, the recorded schedule already determines the aspect ratio.
        settings["aspect"] = options.get("aspect") if inputs else None
        progress = options.get("progress") or (lambda *_: None)
        with OutputFolder(Path(folder).expanduser(), texts, count, seed).opened(settings) as output:
            for index, (text, first) in enumerate(_with_first_sample_numbers(texts, count)):
                if not output.has(index):
                    seeds = sample_seeds(seed, text, count, first)
                    output.add(index, _run(task_of, text, seeds, index), first, made_by)
                progress((index + 1) * count, len(texts) * count, "images")
            return output.paths()

    def prepare(
        self,
        turns: Sequence[Written],
        mode: Mode = "picture",
        mask: Image.Image | None = None,
        *,
        reasons: bool = False,
        **options: Unpack[Options],
    ) -> Task:
        """Encode a dialogue and its options as a `Task`, for callers that do their own batching or streaming.

        The options `n`, `seed` and `progress` are ignored.

        Args:
            turns: alternating user and assistant turns, which consist of strings and RGB or RGBA images. The
                first and the last turn are the user's.
            mask: an inpainting mask for the last image, in that image's size and in mode `1`.
            reasons: whether the model may start a text with its own `<think>` block. Otherwise the prompt
                ends with the empty block of a chat template that has one, as Qwen3's does.
        """
        if mode not in get_args(Mode):
            raise UserError(f"no mode {mode!r}", "mode", f"Modes: {', '.join(get_args(Mode))}")
        options = checked(options, mode == "text")
        generator = self._refining_generator if options.get("refine") else self._generator
        generator = replace(generator, schedules=self._level(options).schedules())
        task = Task(generator, self.trained.sampling, turns, mode, mask, options, reasons)
        task.made_by |= self._hashes | (self._refined_by if options.get("refine") else {})
        return task

    def _level(self, options: Options) -> Level:
        levels, name = self.trained.levels, options.get("level") or self.trained.level
        if name not in levels:
            raise UserError(f"no level {name!r}", "level", f"Levels: {', '.join(levels)}")
        return levels[name]

    @cached_property
    def _hashes(self) -> dict[str, str]:
        return {
            "model": self.trained.folders.hash(self.trained.transformer),
            "tokenizer": self.trained.folders.hash(self.trained.tokenizer),
        }

    @cached_property
    def _refining_generator(self) -> Generator:
        if self.trained.refiner is None:
            fix = "Give its recipe a section `diffusion`, as in docs/reference/tokenizer.md, and run it"
            raise UserError(f"the model {self.trained.name} has no trained diffusion decoder", "refine", fix)
        return self._generator.refining(self.trained.refiner)

    @cached_property
    def _refined_by(self) -> dict[str, str]:
        return refined_by(self.trained.refiner, self.trained.folders)

    def _warn(
        self,
        prompts: Sequence[str],
        images: Sequence[Image.Image],
        mode: Mode,
        inpaints: bool,
        options: Options,
    ) -> None:
        """Warn about words, tasks, input images and aspect ratios that the model cannot handle."""
        said = " ".join([*prompts, options.get("negative_prompt") or ""]).replace(IMAGE_MARK, " ")
        generator = replace(self._generator, schedules=self._level(options).schedules())
        of_images = cautions.of_images(self.trained, generator, images, mode, inpaints)
        for notice in (*of_images, *cautions.check_prompt_words(self.trained, said)):
            warn(notice)
        if isinstance(aspect := options.get("aspect"), tuple):
            (width, height), size = aspect, nearest(self._level(options).schedules(), *aspect)
            if width * size.height != height * size.width:
                warn(
                    Notice(f"aspect {width}:{height}: the nearest size is {size.width}x{size.height} pixels")
                )


def _with_first_sample_numbers(prompts: Iterable[str], samples: int) -> Iterable[tuple[str, int]]:
    """Yield each prompt with the number of its first sample, so that a repeated prompt gets new samples."""
    seen = Counter[str]()
    for prompt in prompts:
        yield prompt, seen[prompt]
        seen[prompt] += samples


def _mask_of(mask: ImageInput | None, images: Sequence[Image.Image]) -> Image.Image | None:
    if mask is not None and not images:
        raise UserError("there is no image to apply it to", "mask", "Give the image to edit, too")
    return None if mask is None else read_mask(mask, images[-1])


def _in_batches(task: Task, seeds: Sequence[int], whole: TotalProgress | None = None) -> list[Written]:
    samples: list[Written] = []
    for start in range(0, len(seeds), _BATCH):
        samples += task.run(seeds[start : start + _BATCH], whole)
        if whole:
            whole.next()
    return samples


def _run(task_of: Callable[[str], Task], prompt: str, seeds: Sequence[int], index: int) -> list[Written]:
    """Generate the samples for one prompt of a list, and add the prompt's number to any `UserError`."""
    try:
        return _in_batches(task_of(prompt), seeds)
    except UserError as error:
        raise UserError(error.what, f"prompt {index + 1}", error.fix) from error


def _images(generation: Generation) -> list[Image.Image]:
    return [image for samples in generation.written for one in samples for image in outputs.images(one)]
