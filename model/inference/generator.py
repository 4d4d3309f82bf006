"""Generate images and text from prompts.

`Generator` holds the loaded transformer and tokenizers. It encodes a prompt and its input images, samples
tokens from the transformer, and decodes them to text and images.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar

import numpy as np
import numpy.typing as npt
import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.infra.outputs.text_segment import TextSegment
from nextscale.model.devices import PIXELS_AT_ONCE, count_free_bytes
from nextscale.model.diffusion.settings import Denoising, Refiner
from nextscale.model.exports.folders import FOLDERS, ModelFolders
from nextscale.model.exports.loading import (
    explain_not_finite,
    load_tokenizer,
    load_transformer,
    require_match,
)
from nextscale.model.exports.text_loading import load_text
from nextscale.model.images.resizing import fit_to
from nextscale.model.images.tensors import to_images, to_tensor
from nextscale.model.inference.batch_size import PROMPT_POSITIONS, choose_gpu_batch, count_branches
from nextscale.model.inference.device import (
    choose_device,
    choose_dtype,
    memory_advice,
    speed_up_tokenizer,
    tokenizer_dtype,
)
from nextscale.model.inference.inputs import normalise_prompts
from nextscale.model.inference.out_of_memory import (
    SmallerBatches,
    generate_within_memory,
    in_batches,
    within_memory,
)
from nextscale.model.inference.outputs import Mode, SystemPrompt, Written, images, with_pictures
from nextscale.model.inference.overflow import OVERFLOW_NOTICE, has_infinite_weights, is_fp16, retry_in_fp32
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.portable_ops import copy_to_device
from nextscale.model.prompts.documents import DocumentTokens, SegmentTokens
from nextscale.model.prompts.sequences import as_dialogue, lay_out_prompt, to_parts, tokenize_segments
from nextscale.model.prompts.thoughts import EMPTY_THOUGHTS, decode_answer
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.text import Markers, TextTokenizer
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.generation.generate import Progress
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request, has_images
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, position_count

if TYPE_CHECKING:
    from nextscale.model.diffusion.decoder import DiffusionDecoder

R = TypeVar("R")

MapImages = Callable[[Callable[[Any], Image.Image], Sequence[Any], int], Iterable[Image.Image]]
"""A function that applies a function to each of some items, given the pixels of the resulting images."""

_REFINE_MEMORY_ADVICE = "Leave out `refine`, or free memory and run again"


@dataclass(frozen=True)
class Ask:
    """A user's request for generation: a prompt, its input images, and the kind of output.

    The images replace the `<image>` placeholders of the prompt in order. Images without a placeholder come
    before the prompt.
    """

    prompt: str
    images: tuple[Image.Image, ...] = ()
    mode: Mode = "picture"
    max_text: int = 256
    """The maximum number of text tokens to generate."""
    max_images: int = 4
    """The maximum number of images to generate in an interleaved document."""


@dataclass(frozen=True)
class Generator:
    """A loaded transformer with its image and text tokenizers, which generates images and text.

    `schedules` are the scale schedules of one resolution level, and are used to encode input images.
    `schedule` is the scale schedule of the generated images. By default, `load` uses a GPU if there is one.
    """

    transformer: NextScaleTransformer
    tokenizer: ImageTokenizer
    text: TextTokenizer
    schedules: tuple[ScaleSchedule, ...]
    schedule: ScaleSchedule
    where: str
    """The folder that the transformer was loaded from, for error messages."""
    show_scales: bool = False
    """Whether to return an intermediate image after every scale, followed by the refined image if any."""
    diffusion: DiffusionDecoder | None = None
    """An optional diffusion decoder that replaces the tokenizer's decoder. `denoising` has its settings."""
    denoising: Denoising = field(default_factory=Denoising)
    map_images: MapImages | None = None
    """A function that gives each image its own thread, on a CPU whose tokenizer is faster that way."""
    folders: ModelFolders = FOLDERS
    small_decoder: torch.nn.Module | None = None
    """A fast approximation that replaces the tokenizer's decoder, for rollouts and previews."""
    may_use_fp32: bool = False
    """Whether a transformer that overflows in float16 is converted to float32, instead of failing."""
    smaller_batches: SmallerBatches = field(default_factory=dict, compare=False, repr=False)
    """The batch sizes after a GPU has run out of memory. Copies of this generator share them."""

    @classmethod
    def load(
        cls,
        checkpoint: str,
        tokenizer: str,
        level: Level,
        text_tokenizer: str,
        aspect: tuple[int, int] = (1, 1),
        show_scales: bool = False,
        device: str | torch.device | None = None,
        dtype: str | torch.dtype | None = None,
        folders: ModelFolders = FOLDERS,
        prepare: Callable[[ImageTokenizer], ImageTokenizer] | None = None,
    ) -> Self:
        """Load the transformer from `checkpoint`, and the image and text tokenizers.

        Args:
            aspect: the aspect ratio of generated images, as (width, height). The level's nearest schedule is
                used.
            show_scales: whether to return the intermediate image after every scale.
            device: the device to load onto. The default is a GPU if there is one.
            dtype: the transformer's dtype. The default is that of `choose_dtype`, and changes from float16
                to float32 if the model overflows. Guidance and sampling always use fp32.
            folders: the way from `checkpoint` and `tokenizer` to their files.
            prepare: a function that converts the loaded image tokenizer, in place of `speed_up_tokenizer`.

        Raises:
            UserError: a folder holds no readable model, the vocabularies differ, or the device is missing or
                has too little memory.
        """
        device, schedules = choose_device(device), level.schedules()
        may_use_fp32, dtype = dtype is None, choose_dtype(dtype, device)

        def load() -> tuple[NextScaleTransformer, ImageTokenizer]:
            transformer = load_transformer(checkpoint, device, dtype, folders)
            if may_use_fp32 and is_fp16(transformer) and has_infinite_weights(transformer):
                warn(Notice(OVERFLOW_NOTICE))
                del transformer
                transformer = load_transformer(checkpoint, device, torch.float32, folders)
            loaded = load_tokenizer(tokenizer, device, tokenizer_dtype(dtype, device), folders)
            return transformer, prepare(loaded) if prepare else speed_up_tokenizer(loaded, dtype)

        transformer, image_tokenizer = within_memory(
            load, "load the model", device, memory_advice(device, dtype)
        )
        text = load_text(text_tokenizer)
        # A pretrained model's embedding may have far more rows than its text tokenizer has ids.
        require_match(checkpoint, transformer.config, text, image_tokenizer.config.codebook_size, math.inf)
        schedule = nearest(schedules, *aspect)
        return cls(
            transformer,
            image_tokenizer,
            text,
            schedules,
            schedule,
            checkpoint,
            show_scales,
            folders=folders,
            may_use_fp32=may_use_fp32,
        )

    @property
    def on_gpu(self) -> bool:
        """Whether the networks are on another device than the CPU."""
        return self._device.type != "cpu"

    @property
    def _device(self) -> torch.device:
        return self.tokenizer.code_use.device

    def refining(self, refiner: Refiner | None) -> Self:
        """Return a copy of this generator with the refiner's diffusion decoder loaded.

        If `refiner` is None, the generator is returned unchanged.

        Raises:
            UserError: the diffusion decoder cannot be loaded.
        """
        if refiner is None:
            return self
        # Imported here because the diffusion decoder's dependencies are optional.
        from nextscale.model.diffusion.decoder import DiffusionDecoder

        how = refiner.refinement
        load = partial(DiffusionDecoder.load, refiner.weights, how.backbone, str(self._device), self.folders)
        decoder = within_memory(load, "load the diffusion decoder", self._device, _REFINE_MEMORY_ADVICE)
        return replace(self, diffusion=decoder, denoising=how.sampling)

    def sample(
        self, prompt: str, seeds: Sequence[int], sampling: Sampling, progress: Progress | None = None
    ) -> list[Image.Image]:
        """Generate one image from the prompt for each seed.

        Raises:
            UserError: the prompt is too long, or the model has diverged.
        """
        written = self.write(Ask(prompt), seeds, sampling, progress)
        return [image for parts in written for image in images(parts)]

    def write(
        self, ask: Ask, seeds: Sequence[int], sampling: Sampling, progress: Progress | None = None
    ) -> list[Written]:
        """Generate one sample, of text, images or both, from the prompt and input images for each seed.

        Raises:
            UserError: the prompt is too long or has more `<image>` placeholders than there are images, or the
                model has diverged.
        """
        context = self.context(ask)
        requests = [self.request(context, seed, ask.mode, ask.max_text, ask.max_images) for seed in seeds]
        # An edit instruction is not a caption: "Remove the red circle." names what the image must not show.
        caption = "" if ask.images or ask.mode == "interleaved" else ask.prompt
        return self.complete(requests, sampling, caption, progress)

    def choose_batch(self, sampling: Sampling, requests: Sequence[Request] = ()) -> int | None:
        """Return how many images fit into a GPU's free memory at once, or None on another device.

        Without `requests`, the images are assumed to have short prompts and no input images.
        """
        weight, config = self.transformer.lm_head.weight, self.transformer.config
        if not weight.is_cuda:
            return None
        schedules = [one.schedule for one in requests if one.schedule]
        schedule = max(schedules, key=lambda one: one.tokens, default=self.schedule)
        lengths = (
            position_count(one.context, config.context_mode)
            + one.most_tokens
            + max(0, one.images - 1) * schedule.tokens * (1 + config.read_again)
            for one in requests
        )
        reads_images = any(has_images(one.context) or one.images > 1 for one in requests)
        return choose_gpu_batch(
            count_free_bytes(weight.device),
            config,
            weight.dtype,
            schedule,
            count_branches(of_images(sampling), schedule, reads_images),
            max(lengths, default=PROMPT_POSITIONS),
            max((one.scored_scales for one in requests), default=0),
        )

    def guard_overflow(self, work: Callable[[], R], model: NextScaleTransformer | None = None) -> R:
        """Call `work`, and again in float32 if it overflows in a float16 that the user has not asked for.

        `model` is the transformer that `work` uses, if that is not this generator's.
        """
        return retry_in_fp32(model or self.transformer, work) if self.may_use_fp32 else work()

    def sample_tokens(
        self,
        requests: Sequence[Request],
        sampling: Sampling,
        progress: Progress | None = None,
        at_once: int | None = None,
    ) -> list[tuple[Part, ...]]:
        """Run the transformer on the requests, `at_once` or all at a time, and return the undecoded results.

        Raises:
            ValueError: a request is invalid.
            FloatingPointError: the model's logits are not finite.
        """
        how = of_images(sampling), self.of_texts(sampling), progress, at_once, self.smaller_batches
        return self.guard_overflow(partial(generate_within_memory, self.transformer, requests, *how))

    def complete_each(self, requests: Sequence[Request], sampling: Sampling) -> list[Written]:
        """Do what `complete` does for requests with any schedules, and without a caption.

        A CPU handles one request at a time. A GPU takes as many requests of one schedule as fit.
        """
        batches: dict[object, list[int]] = {}
        for number, request in enumerate(requests):
            key = request.schedule if self.transformer.lm_head.weight.is_cuda else number
            batches.setdefault(key, []).append(number)
        written: dict[int, Written] = {}
        for numbers in batches.values():
            batch = [requests[number] for number in numbers]
            generator = replace(self, schedule=batch[0].schedule or self.schedule)
            found = generator.complete(batch, sampling, "", at_once=self.choose_batch(sampling, batch))
            written |= zip(numbers, found, strict=True)
        return [written[number] for number in range(len(requests))]

    def complete(
        self,
        requests: Sequence[Request],
        sampling: Sampling,
        caption: str,
        progress: Progress | None = None,
        at_once: int | None = None,
    ) -> list[Written]:
        """Run the transformer on the requests, and decode each result to text and images.

        Args:
            caption: the text that conditions the diffusion decoder, if there is one.
            at_once: the maximum number of requests in a batch, such as the result of `choose_batch`.

        Raises:
            UserError: a request is invalid, such as a prompt that is too long, or the model has diverged.
        """
        try:
            documents = self.sample_tokens(requests, sampling, progress, at_once)
        except FloatingPointError as error:
            if is_fp16(self.transformer):
                raise UserError("the model overflows in float16", "dtype", "Use float32") from error
            raise UserError(str(error), self.where, "Train it again with a lower learning_rate") from error
        except ValueError as error:
            raise UserError(str(error), "generate", "Change the prompt or the options") from error
        seeds = [request.seed for request in requests]
        return self.decode(documents, self._refine_images(documents, caption, seeds, progress))

    def _refine_images(
        self,
        documents: Sequence[Sequence[Part]],
        caption: str,
        seeds: Sequence[int],
        progress: Progress | None,
    ) -> list[Image.Image] | None:
        """Decode every image of the documents with the diffusion decoder. Without one, return None."""
        if self.diffusion is None:
            return None
        wanted = [
            (part, seed)
            for parts, seed in zip(documents, seeds, strict=True)
            for part in parts
            if isinstance(part, ImagePart)
        ]
        pictures: list[Image.Image] = []
        for part, seed in wanted:
            codes_1N = torch.tensor(part.targets[None], device=self._device).long()
            features = self.tokenizer.code_features(codes_1N, self.schedule, part.scales)
            refine = partial(self.diffusion.draw, features, self.schedule, caption, seed, self.denoising)
            pictures += to_images(
                within_memory(refine, "refine an image", self._device, _REFINE_MEMORY_ADVICE)
            )
            if progress:
                progress(len(pictures), len(wanted), "refined")
        return pictures

    def request(
        self, context: Sequence[Part], seed: int, mode: Mode, max_text: int, max_images: int
    ) -> Request:
        """Build the transformer's request for one sample in the given mode.

        `max_text` limits the number of text tokens, and `max_images` the images of an interleaved document.
        """
        return Request(
            seed=seed,
            context=context,
            schedule=None if mode == "text" else self.schedule,
            images={"text": 0, "interleaved": max_images}.get(mode, 1),
            text_first=mode != "picture",
            until_end=mode == "interleaved",
            max_text=max_text,
        )

    def of_texts(self, sampling: Sampling) -> TextSampling:
        """Build the options for sampling text tokens: the temperature, vocabulary size and end token."""
        return TextSampling(
            temperature=of_images(sampling).temperature_of_text,
            ids=self.text.size,
            end_id=self._markers.end[-1] if self._markers else None,
        )

    @property
    def _markers(self) -> Markers | None:
        """The text tokenizer's chat template tokens, or None unless the model was trained on dialogues."""
        return self.text.markers if self.transformer.config.dialogue else None

    def context(self, ask: Ask) -> tuple[Part, ...]:
        """Encode a prompt and its input images as the context that the transformer continues.

        Raises:
            UserError: the prompt has more `<image>` placeholders than there are images.
        """
        (prompt,) = normalise_prompts(ask.prompt, ask.mode)
        return self.read([with_pictures(prompt, ask.images)], ask.mode)

    def read(
        self, turns: Sequence[Written], mode: Mode, answer_start: Written = (), reasons: bool = False
    ) -> tuple[Part, ...]:
        """Encode a dialogue as the transformer's context, in the layout that it has in training.

        Args:
            turns: alternating turns of the user and the assistant. The first and the last are the user's.
                Without turns, the model continues a document that begins with `answer_start`.
            answer_start: the texts and images with which the answer has already begun.
            reasons: whether the model may start a text with its own `<think>` block.
        """
        config = self.transformer.config
        segments: list[TextSegment | SegmentTokens] = []
        for number, turn in enumerate(turns):
            # In chat format, even an empty turn has its markers.
            for part in turn or [""] * bool(self._markers):
                segments.append(self._to_segment(part, loss=number % 2 == 1))
        segments += [self._to_segment(part, loss=True) for part in answer_start]
        answer: TextSegment | SegmentTokens = SegmentTokens("image", True)
        if mode in ("text", "think") or (reasons and mode == "interleaved"):
            answer = TextSegment(text=EMPTY_THOUGHTS if reasons else "a")
        has_system_prompt = any(isinstance(part, SystemPrompt) for turn in turns[:1] for part in turn[:1])
        prompt = lay_out_prompt(
            segments, answer, self.text, has_system_prompt, config.read_again, config.dialogue
        )
        schedules = {schedule.name: schedule for schedule in self.schedules}
        return tuple(
            ImagePart(schedules[one.schedule], one.inputs, one.targets, one.loss)
            if one.kind == "image"
            else TextPart(one.ids.tolist(), loss=False)
            for one in prompt
        )

    @torch.no_grad()
    def lay_out(self, question: Written, answer: Written) -> list[Part]:
        """Encode a question and its answer as a training document, with a loss only on the answer."""
        config = self.transformer.config
        segments = [self._to_segment(part, loss=False) for part in question or [""] * bool(self._markers)]
        segments += [self._to_segment(part, loss=True) for part in answer]
        document = DocumentTokens(0, "", tokenize_segments(segments, self.text, False, config.read_again))
        schedules = {schedule.name: schedule for schedule in self.schedules}
        return to_parts(as_dialogue(document, self.text) if self._markers else document, schedules)

    def _to_segment(self, part: str | Image.Image, loss: bool) -> TextSegment | SegmentTokens:
        if isinstance(part, str):
            return TextSegment(text=part, loss=loss)
        image = self.encode_image(part)
        codes_N = image.targets.astype(np.uint16)
        return SegmentTokens("image", loss, schedule=image.schedule.name, targets=codes_N, inputs=codes_N)

    @explain_not_finite()
    def encode_image(self, image: Image.Image) -> ImagePart:
        """Encode an input image to codes, using the level's schedule with the nearest aspect ratio."""
        schedule = nearest(self.schedules, *image.size)
        pixels_BCHW = to_tensor([fit_to(image, schedule)])

        def encode() -> torch.Tensor:
            return self.tokenizer.encode(pixels_BCHW.to(self._device), schedule)

        codes = within_memory(encode, "encode an image", self._device)[0].cpu().numpy()
        return ImagePart(schedule, codes, codes, loss=False)

    def decode(
        self, documents: Sequence[Sequence[Part]], refined: list[Image.Image] | None = None
    ) -> list[Written]:
        """Decode the text tokens of each document to strings, and its image codes to images.

        Args:
            refined: the diffusion decoder's images for all documents, in order. They replace the tokenizer's
                images, or follow them if `show_scales` is set.
        """
        made = [part for parts in documents for part in parts if isinstance(part, ImagePart)]
        codes = [part.targets for part in made]
        last = min((part.scales for part in made if part.scales), default=len(self.schedule.grids))
        shown = range(1, last + 1) if self.show_scales else [] if refined else [last]
        columns = [self.pictures(codes, scales) for scales in shown]
        left = zip(*columns, *([refined] if refined else []), strict=True)
        written: list[Written] = []
        for parts in documents:
            found: list[str | Image.Image] = []
            for part in parts:
                if isinstance(part, ImagePart):
                    found += next(left)
                else:
                    found.append(self.decode_text(part.ids, starts_answer=not found))
            written.append(found)
        return written

    def decode_text(self, ids: Iterable[Any], starts_answer: bool) -> str:
        """Decode generated token ids to text.

        If the ids start an answer, a leading space that belongs to the chat template is removed.
        """
        space = self._markers.answer_space if self._markers and starts_answer else ""
        return decode_answer(list(map(int, ids)), self.text).removeprefix(space)

    @explain_not_finite()
    def pictures(self, codes: Sequence[npt.NDArray[Any]], scales: int) -> list[Image.Image]:
        """Decode each array of codes [N] to an image, using only the first `scales` scales.

        The codes of the finer scales may be missing.
        """
        pixels = self.schedule.width * self.schedule.height
        whole = [
            torch.from_numpy(np.pad(one, (0, self.schedule.tokens - len(one))).astype(np.int64))
            for one in codes
        ]

        def decode(batch: Sequence[torch.Tensor]) -> list[Image.Image]:
            codes_BN = copy_to_device(torch.stack(list(batch)), self._device)
            return to_images(self.tokenizer.decode(codes_BN, self.schedule, scales, self.small_decoder))

        def decode_each(batch: Sequence[torch.Tensor]) -> list[Image.Image]:
            assert self.map_images is not None
            return list(self.map_images(lambda codes_N: decode([codes_N])[0], batch, pixels))

        # A small tokenizer of our own is faster in batches, and a single image is faster on all threads.
        is_published = self.tokenizer.config.autoencoder and self.small_decoder is None
        decodes_separately = self.map_images and is_published and len(codes) > 1
        work, at_once = decode_each if decodes_separately else decode, max(1, PIXELS_AT_ONCE // pixels)
        return in_batches(
            work, whole, at_once, "decode an image", self._device, smaller=self.smaller_batches, kind=pixels
        )


def of_images(sampling: Sampling) -> SamplingOptions:
    """Convert a recipe's sampling settings to the transformer's options for sampling image codes."""
    return SamplingOptions(**dict(sampling))


def refined_by(refiner: Refiner | None, folders: ModelFolders) -> dict[str, str]:
    """Return the provenance entry for a diffusion decoder: the hash of its weights, and its settings.

    The result is empty if `refiner` is None.
    """
    if refiner is None:
        return {}
    settings = ", ".join(f"{name} {value:g}" for name, value in refiner.refinement.sampling)
    return {"refined by": f"{folders.hash(refiner.weights)[:12]} ({settings})"}


def sample_seeds(seed: int | str, prompt: str, samples: int, first: int = 0) -> list[int]:
    """Derive a random seed for each of a prompt's samples, which are numbered from `first`.

    A sample's seed depends only on `seed`, the prompt and the sample's number, so other prompts and samples
    do not change it.
    """
    numbers = range(first, first + samples)
    digests = (hashlib.blake2b(f"{seed}/{n}/{prompt}".encode(), digest_size=7) for n in numbers)
    return [int.from_bytes(digest.digest(), "little") for digest in digests]


@dataclass
class TotalProgress:
    """A progress callback that sums the progress of consecutive batches, and reports it as one total."""

    progress: Progress
    asks_left: int
    before: Counter[str] = field(default_factory=Counter)
    now: Counter[str] = field(default_factory=Counter)

    def __call__(self, done: int, most: int, unit: str) -> None:
        """Report the progress of the current batch as a part of the total."""
        self.now[unit] = done
        before = self.before[unit]
        self.progress(before + done, before + self.asks_left * most, unit)

    def next(self) -> None:
        """Add the finished batch's counts to the total, and start counting the next batch."""
        self.before += self.now
        self.now.clear()
        self.asks_left -= 1
