"""Generate pictures and text from prompts with trained models, for `nextscale generate` and evaluation."""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import numpy as np
import numpy.typing as npt
import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.diffusion.settings import Denoising, Refiner
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.formats.sequences import LINE_BREAK
from nextscale.jobs.generation.device import choose_device, choose_dtype, to_fit, tokenizer_dtype
from nextscale.jobs.generation.out_of_memory import generate_within_memory, in_batches, within_memory
from nextscale.jobs.generation.output_files import (
    Generation,
    Mode,
    Written,
    _SystemPrompt,
    images,
    with_pictures,
)
from nextscale.jobs.media.images import fit_to
from nextscale.jobs.media.tensors import to_images, to_tensor
from nextscale.jobs.models.load import (
    load_text,
    load_tokenizer,
    load_transformer,
    model_hash,
    require_match,
)
from nextscale.jobs.tokenizer.settings import Level
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.text import Markers, TextTokenizer
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.generate import Progress
from nextscale.model.transformer.layout import ImagePart, Part, TextPart
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.writer import Request

if TYPE_CHECKING:
    from nextscale.jobs.diffusion.decoder import DiffusionDecoder

PIXELS_AT_ONCE = 2**20
"""How many pixels are decoded together; a picture of 1024x1024 takes about 5 GiB in fp32."""

_UNREFINED = "Leave out `refine`, or free memory and run again"


@dataclass(frozen=True)
class Ask:
    """A prompt, its input pictures, and what to generate.

    Pictures replace the `<image>` marks in order; pictures without a mark come first.
    """

    prompt: str
    images: tuple[Image.Image, ...] = ()
    mode: Mode = "picture"
    max_text: int = 256
    """Maximum number of text ids."""
    max_images: int = 4
    """Maximum number of pictures in an interleaved document."""


@dataclass(frozen=True)
class Generator:
    """Loaded models, the schedules of a level, and the schedule of the pictures to generate. Uses a GPU if
    there is one."""

    transformer: NextScaleTransformer
    tokenizer: ImageTokenizer
    text: TextTokenizer
    schedules: tuple[ScaleSchedule, ...]
    schedule: ScaleSchedule
    where: str
    """The transformer's folder, for error messages."""
    show_scales: bool = False
    """Whether each picture comes as several: what it was after every scale, and then refined."""
    diffusion: DiffusionDecoder | None = None
    """Draws the pictures in place of the tokenizer's decoder, by `denoising`."""
    denoising: Denoising = field(default_factory=Denoising)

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
    ) -> Self:
        """Load the models from finished outputs of `training/<stage>` and `tokenizer/decoder`.

        Args:
            aspect: width and height of the pictures to generate; the level's nearest schedule is used.
            show_scales: whether to return each picture as it was after every scale.
            device: default: a GPU if there is one.
            dtype: default: bfloat16 on a GPU that has it, else float32. Guidance and sampling use fp32.

        Raises:
            UserError: a folder holds no readable model, the vocabularies differ, or the device is missing or
                too small.
        """
        device, schedules = choose_device(device), level.schedules()
        dtype = choose_dtype(dtype, device)

        def load() -> tuple[NextScaleTransformer, ImageTokenizer]:
            transformer = load_transformer(checkpoint, device, dtype)
            return transformer, load_tokenizer(tokenizer, device, tokenizer_dtype(dtype))

        transformer, image_tokenizer = within_memory(load, "load the model", device, to_fit(device, dtype))
        text = load_text(text_tokenizer)
        # A published model may have been trained on far fewer text ids than it has rows for.
        require_match(checkpoint, transformer.config, text, image_tokenizer.config.codebook_size, math.inf)
        schedule = nearest(schedules, *aspect)
        return cls(transformer, image_tokenizer, text, schedules, schedule, checkpoint, show_scales)

    @property
    def _device(self) -> torch.device:
        return self.tokenizer.code_use.device

    def refining(self, refiner: Refiner | None) -> Self:
        """The same with a diffusion decoder, if one is given.

        Raises:
            UserError: it cannot be loaded.
        """
        if refiner is None:
            return self
        from nextscale.jobs.diffusion.decoder import DiffusionDecoder  # its libraries are optional

        how = refiner.refinement
        load = partial(DiffusionDecoder.load, refiner.weights, how.backbone, str(self._device))
        decoder = within_memory(load, "load the diffusion decoder", self._device, _UNREFINED)
        return replace(self, diffusion=decoder, denoising=how.sampling)

    def sample(
        self, prompt: str, seeds: Sequence[int], sampling: Sampling, progress: Progress | None = None
    ) -> list[Image.Image]:
        """Generate one picture of a prompt for each seed.

        Raises:
            UserError: the prompt is too long, or the model has diverged.
        """
        written = self.write(Ask(prompt), seeds, sampling, progress)
        return [image for parts in written for image in images(parts)]

    def write(
        self, ask: Ask, seeds: Sequence[int], sampling: Sampling, progress: Progress | None = None
    ) -> list[Written]:
        """Generate the document for an ask, once for each seed.

        Raises:
            UserError: the prompt is too long or has more marks than pictures, or the model has diverged.
        """
        context = self.context(ask)
        requests = [self.request(context, seed, ask.mode, ask.max_text, ask.max_images) for seed in seeds]
        # An instruction is no caption: "Remove the red circle." names what the picture must not show.
        caption = "" if ask.images or ask.mode == "interleaved" else ask.prompt
        return self.complete(requests, sampling, caption, progress)

    def complete(
        self, requests: Sequence[Request], sampling: Sampling, caption: str, progress: Progress | None = None
    ) -> list[Written]:
        """Generate and decode the documents of requests; a diffusion decoder reads the `caption`.

        Raises:
            UserError: as `write`.
        """
        text = self.of_texts(sampling)
        try:
            documents = generate_within_memory(
                self.transformer, requests, of_images(sampling), text, progress
            )
        except FloatingPointError as error:
            if self.transformer.lm_head.weight.dtype == torch.float16:
                raise UserError("the model overflows in float16", "dtype", "Use float32") from error
            raise UserError(str(error), self.where, "Train it again with a lower learning_rate") from error
        except ValueError as error:
            raise UserError(str(error), "generate", "Change the prompt or the options") from error
        seeds = [request.seed for request in requests]
        return self.decode(documents, self._refined(documents, caption, seeds, progress))

    def _refined(
        self,
        documents: Sequence[Sequence[Part]],
        caption: str,
        seeds: Sequence[int],
        progress: Progress | None,
    ) -> list[Image.Image] | None:
        """The pictures of all documents as the diffusion decoder draws them, if there is one."""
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
            pictures += to_images(within_memory(refine, "refine an image", self._device, _UNREFINED))
            if progress:
                progress(len(pictures), len(wanted), "refined")
        return pictures

    def request(
        self, context: Sequence[Part], seed: int, mode: Mode, max_text: int, max_images: int
    ) -> Request:
        """What the transformer is asked for; the limits are those of `Ask`."""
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
        """How the ids of texts are sampled."""
        return TextSampling(
            temperature=of_images(sampling).temperature_of_text,
            ids=self.text.size,
            end_id=self._markers.end[-1] if self._markers else None,
        )

    @property
    def _markers(self) -> Markers | None:
        """Those of the text tokenizer, if the transformer was trained on dialogues."""
        return self.text.markers if self.transformer.config.dialogue else None

    def context(self, ask: Ask) -> tuple[Part, ...]:
        """What the model reads before it writes.

        Raises:
            UserError: the prompt has more marks than pictures.
        """
        return self.read([with_pictures(ask.prompt, ask.images)], ask.mode)

    def read(self, turns: Sequence[Written], mode: Mode) -> tuple[Part, ...]:
        """The context for a dialogue: questions and answers in turn, from a question to a question."""
        markers = self._markers
        parts: list[Part] = [TextPart(markers.begin, loss=False)] if markers else []
        first_space = markers.question_space if markers else ""
        if markers and (system := markers.system) and turns[0] and isinstance(turns[0][0], _SystemPrompt):
            prompt = self.text.encode(system.space + turns[0][0])
            parts = [TextPart((*system.begin, *prompt, *system.question), loss=False)]
            turns, first_space = [turns[0][1:], *turns[1:]], system.question_space
        for number, turn in enumerate(turns):
            space = (markers.answer_space if number % 2 else markers.question_space) if markers else ""
            space = space if number else first_space
            for part in turn:
                if isinstance(part, str):
                    parts.append(TextPart(self.text.encode(space + part), loss=False))
                else:
                    parts.append(self._read(part))
                space = ""
            text_follows = number + 1 < len(turns) or mode in ("text", "think")
            if markers:
                ids = (*markers.end, *markers.go_on) if number % 2 else markers.answer
                parts.append(TextPart(ids, loss=False))
            elif text_follows and parts and isinstance(parts[-1], TextPart):
                parts.append(TextPart(self.text.encode(LINE_BREAK), loss=False))
        return tuple(parts)

    def _read(self, image: Image.Image) -> ImagePart:
        """Encode a picture with the level's nearest schedule."""
        schedule = nearest(self.schedules, *image.size)
        pixels_BCHW = to_tensor([fit_to(image, schedule)])

        def encode() -> torch.Tensor:
            return self.tokenizer.encode(pixels_BCHW.to(self._device), schedule)

        codes = within_memory(encode, "encode an image", self._device)[0].cpu().numpy()
        return ImagePart(schedule, codes, codes, loss=False)

    def decode(
        self, documents: Sequence[Sequence[Part]], refined: list[Image.Image] | None = None
    ) -> list[Written]:
        """Decode ids to text, and codes to pictures, unless these are given as `refined`."""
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
        """The text of written ids. A space at the start of an answer may belong to its marker."""
        space = self._markers.answer_space if self._markers and starts_answer else ""
        return self.text.decode(list(map(int, ids))).removeprefix(space)

    def pictures(self, codes: Sequence[npt.NDArray[Any]], scales: int) -> list[Image.Image]:
        """Pictures after some scales, from their codes [N]; those of finer scales may be missing."""
        at_once = max(1, PIXELS_AT_ONCE // (self.schedule.width * self.schedule.height))
        whole = [np.pad(codes_N, (0, self.schedule.tokens - len(codes_N))) for codes_N in codes]

        def decode(batch: Sequence[npt.NDArray[Any]]) -> list[Image.Image]:
            codes_BN = torch.from_numpy(np.stack(batch)).to(self._device)
            return to_images(self.tokenizer.decode(codes_BN, self.schedule, scales))

        return in_batches(decode, whole, at_once, "decode an image", self._device)


def of_images(sampling: Sampling) -> SamplingOptions:
    """How the codes of images are sampled."""
    return SamplingOptions(**dict(sampling))


def refined_by(refiner: Refiner | None) -> dict[str, str]:
    """What identifies a refinement, for the record of how pictures were made; nothing without one."""
    if refiner is None:
        return {}
    settings = ", ".join(f"{name} {value:g}" for name, value in refiner.refinement.sampling)
    return {"refined by": f"{model_hash(refiner.weights)[:12]} ({settings})"}


def sample_seeds(seed: int | str, prompt: str, samples: int, first: int = 0) -> list[int]:
    """A seed for each sample of a prompt from number `first` on, whatever other prompts and samples."""
    numbers = range(first, first + samples)
    digests = (hashlib.blake2b(f"{seed}/{n}/{prompt}".encode(), digest_size=7) for n in numbers)
    return [int.from_bytes(digest.digest(), "little") for digest in digests]


def generate(
    checkpoint: str,
    tokenizer: str,
    level: Level,
    asks: Sequence[Ask],
    *,
    text_tokenizer: str,
    samples: int,
    seed: int,
    sampling: Sampling,
    aspect: tuple[int, int] = (1, 1),
    show_scales: bool = False,
    refiner: Refiner | None = None,
    progress: Progress | None = None,
) -> Generation:
    """Generate the documents for each ask, `samples` times.

    Args:
        checkpoint: output folder of `training/<stage>`.
        tokenizer: output folder of `tokenizer/decoder`.
        level: the pictures use its schedule nearest to `aspect`.
        show_scales: whether to return each picture as it was after every scale.
        refiner: a diffusion decoder to draw the pictures.
        progress: receives the scales, tokens and refined pictures of all asks together.

    Raises:
        UserError: a folder holds no finished model, an ask is invalid, or the model has diverged.
    """
    generator = Generator.load(checkpoint, tokenizer, level, text_tokenizer, aspect, show_scales)
    generator = generator.refining(refiner)
    seeds = {ask.prompt: sample_seeds(seed, ask.prompt, samples) for ask in asks}
    whole = _Whole(progress, len(asks)) if progress else None
    written = []
    for ask in asks:
        written.append(generator.write(ask, seeds[ask.prompt], sampling, whole))
        if whole:
            whole.next()
    made_by = {
        "prompts": seeds,
        "mode": asks[0].mode,
        "images": [hashlib.sha256(image.tobytes()).hexdigest() for image in asks[0].images],
        "schedule": generator.schedule.name,
        "sampling": sampling.model_dump(),
        "model": model_hash(checkpoint),
        "tokenizer": model_hash(tokenizer),
        **refined_by(refiner),
    }
    return Generation([ask.prompt for ask in asks], written, made_by)


@dataclass
class _Whole:
    """Combines the progress of consecutive asks."""

    progress: Progress
    asks_left: int
    before: Counter[str] = field(default_factory=Counter)
    now: Counter[str] = field(default_factory=Counter)

    def __call__(self, done: int, most: int, unit: str) -> None:
        self.now[unit] = done
        before = self.before[unit]
        self.progress(before + done, before + self.asks_left * most, unit)

    def next(self) -> None:
        """Start the next ask."""
        self.before += self.now
        self.now.clear()
        self.asks_left -= 1
