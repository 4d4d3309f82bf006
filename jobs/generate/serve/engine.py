"""Generate the samples of several client requests in one batch, and stream new output after every step."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from typing import Any

import numpy.typing as npt
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.jobs.generate.serve.conversation import to_training_format
from nextscale.jobs.generate.serve.order import Accepted, Ended, Order, Picture, Text, _NoMemoryError
from nextscale.jobs.generate.serve.resize import describe_resize, level_for, needs_padding
from nextscale.model.exports.exported import unknown_words
from nextscale.model.exports.resolve import text_tokenizer_of
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference import cautions
from nextscale.model.inference.generator import sample_seeds
from nextscale.model.inference.model import Model
from nextscale.model.inference.out_of_memory import within_memory
from nextscale.model.inference.outputs import Written, images, texts
from nextscale.model.inference.overflow import OVERFLOW_NOTICE
from nextscale.model.inference.settings import Trained
from nextscale.model.inference.task import Task
from nextscale.model.prompts.thoughts import has_thought_tokens
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.text import BUILTIN
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request, Writer, has_images
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart

USUAL_CONTEXT = 1024
"""The number of positions, in addition to one image, that is budgeted for each sample of a full batch."""

_ASK_FOR_LESS = (
    "Ask for a smaller `size`, set `skipped_scales`, or send less input; or serve with a lower --batch"
)

_BatchKey = tuple[SamplingOptions, TextSampling]
"""The image and text sampling options, which must be equal for all samples of a batch."""


@dataclass(eq=False)
class _Sample:
    """One sample of a client's request, with a record of how much of it has been sent to the client."""

    order: Order
    task: Task
    number: int
    request: Request
    positions: int
    """The maximum sequence length that the sample can reach, including its context."""
    characters: int = 0
    pictures: int = 0
    has_begun: bool = False
    """Whether any text or image of this sample has been sent to the client."""
    ended: bool = False


class Engine:
    """A loaded model that generates the samples of client requests in batches. It is not thread-safe."""

    def __init__(
        self, trained: Trained, batch: int, dtype: str | None = None, device: str | None = None
    ) -> None:
        self.trained, self._batch = trained, batch
        self._model = Model(trained, device, dtype)
        self._usual_tokens = nearest(trained.levels[trained.level].schedules(), 1, 1).tokens
        # Only a chat model's tokenizer has its own chat template.
        name = text_tokenizer_of(trained.text_tokenizer)
        self._converses = name != BUILTIN and load_text(name).markers is not None
        self.steps = 0
        """The total number of generation steps (scales and text tokens), summed over all samples."""

    def write(self, orders: Sequence[Order]) -> None:
        """Generate the samples of client requests in batches, until each is finished or its client has left.

        An invalid request receives its error without affecting the other requests.
        """
        kinds: dict[_BatchKey, list[_Sample]] = defaultdict(list)
        for order in (order for order in orders if not order.abandoned):
            try:
                kind, samples = self._accept(order)
                kinds[kind] += samples
            except OutOfMemoryError as error:
                order.tell(_NoMemoryError(error.what, error.where, _ASK_FOR_LESS))
            except Exception as error:
                order.tell(error)
        for kind, waiting in kinds.items():
            waiting.sort(key=lambda sample: sample.positions)
            most = self._batch
            while waiting := [sample for sample in waiting if not sample.order.abandoned]:
                batch = self._next_batch(waiting[:most])
                again = self._write_batch(batch, kind)
                waiting, most = again + waiting[len(batch) :], (len(batch) + 1) // 2 if again else most

    def _write_batch(self, batch: Sequence[_Sample], kind: _BatchKey) -> list[_Sample]:
        """Generate one batch of samples. If memory runs out, return the samples to retry in smaller batches.

        A sample fails instead if it is alone in its batch, or if part of it has already been sent.
        """
        generator, again, attempts = batch[0].task.generator, [], count()

        def work() -> None:
            if next(attempts):  # The model has overflowed in float16, and is now in float32.
                for sample in (sample for sample in batch if sample.has_begun and not sample.ended):
                    sample.ended = True
                    sample.order.tell(RuntimeError(f"{OVERFLOW_NOTICE}. Send the request again"))
            if left := [sample for sample in batch if not sample.ended]:
                requests = [sample.request for sample in left]
                generate(generator.transformer, requests, *kind, watch=partial(self._send_progress, left))

        try:
            within_memory(partial(generator.guard_overflow, work), "generate this sample", self._model.device)
        except OutOfMemoryError as error:
            for sample in (sample for sample in batch if not sample.ended):
                if len(batch) > 1 and not sample.has_begun:
                    again.append(sample)
                else:
                    sample.order.tell(_NoMemoryError(error.what, error.where, _ASK_FOR_LESS))
        except Exception as error:
            for sample in batch:
                # Send a new error, because the original's traceback would keep the KV cache alive.
                sample.order.tell(RuntimeError(f"{type(error).__name__}: {error}"))
        return again

    def _next_batch(self, shortest_first: Sequence[_Sample]) -> list[_Sample]:
        """Return the samples for the next batch: as many of the shortest as fit in the KV cache budget.

        Every row of the cache is as long as the longest sample, so fewer long samples fit.
        """
        room = self._batch * (self._usual_tokens + USUAL_CONTEXT)
        first = enumerate(shortest_first, 1)
        return [sample for rows, sample in first if rows == 1 or rows * sample.positions <= room]

    def _accept(self, order: Order) -> tuple[_BatchKey, list[_Sample]]:
        """Validate a client's request, and send it the `Accepted` event.

        Return the sampling options by which the request is batched, and its samples that are to be generated.
        """
        turns, notes = order.turns, list[str]()
        if order.messages:
            turns, notes = to_training_format(order.messages, self._converses, order.mode == "text")
        if not turns[-1]:
            raise UserError("is empty", "prompt", "Send text or an image")
        task = self._prepare(order, turns)
        config = task.generator.transformer.config
        max_text = min(order.max_text, 1 + config.max_positions - task.positions)
        notes += _adjustments(order, task, max_text)
        words = " ".join(texts(turns[-1]))
        prompt = order.prompt or words
        seeds = sample_seeds(order.seed, prompt, order.samples)
        requests = [replace(task.request(seed), max_text=max_text) for seed in seeds]
        context, positions = requests[0].context, requests[0].capacity(config)
        read = sum(len(part.ids) for part in context if isinstance(part, TextPart))
        seen = sum(part.schedule.tokens for part in context if isinstance(part, ImagePart))
        unknown = unknown_words(said := f"{words} {order.negative_prompt}", self.trained.words)
        given, inpaints = images(turns[-1]), order.mask is not None
        notices = list(cautions.of_images(self.trained, task.generator, given, order.mode, inpaints))
        warnings = [*map(str, notices), *(cautions.suggest_shipped_models(said, unknown) if unknown else ())]
        picture = next((one.picture for one in notices if isinstance(one, cautions.GarbledImage)), None)
        kind = task.sampling, replace(task.text_sampling, **order.text_sampling)
        made_by = task.made_by | {"prompt": prompt, "seed": order.seed}
        order.tell(Accepted(self.trained.name, read, seen, unknown, made_by, notes, warnings, picture))
        return kind, [_Sample(order, task, number, one, positions) for number, one in enumerate(requests)]

    def _prepare(self, order: Order, turns: Sequence[Written]) -> Task:
        """Encode the dialogue and the options of a client's request as a generation `Task`.

        The task allows only one text token, so that it is refused only if the prompt itself is too long.
        """
        given = [image.size for turn in turns for image in images(turn)]
        keeps_frame = order.mask or (given and order.size and not needs_padding(given[-1], order.size))
        options: Any = {
            **order.sampling,
            "negative_prompt": order.negative_prompt,
            "prompt_kind": order.prompt_kind,
            "max_text": 1,
            "level": level_for(self.trained, order.size),
            "aspect": None if keeps_frame else order.size,
        }
        return self._model.prepare(turns, order.mode, order.mask, reasons=order.reasons, **options)

    def _send_progress(self, samples: Sequence[_Sample], writers: Sequence[Writer]) -> None:
        """Send each sample's new output to its client after a step, and stop abandoned samples."""
        stepped = {
            sample: writer for sample, writer in zip(samples, writers, strict=True) if not sample.ended
        }
        self.steps += len(stepped)
        for sample, writer in stepped.items():
            writer.finished |= sample.order.abandoned
            self._send_text(sample, writer)
        self._send_images({one: writer for one, writer in stepped.items() if not one.order.abandoned})
        for sample, writer in stepped.items():
            if writer.finished:
                sample.ended = True
                made = (part for part in writer.parts if isinstance(part, ImagePart))
                codes = sum(sum(part.schedule.lengths[: part.scales]) for part in made)
                sample.order.tell(Ended(sample.number, writer.tokens_done + codes, not writer.text_left))

    def _send_text(self, sample: _Sample, writer: Writer) -> None:
        pieces = [*(part.ids for part in writer.parts if isinstance(part, TextPart)), writer.ids]
        decode = sample.task.generator.decode_text
        text = "\n".join(decode(ids, not n) for n, ids in enumerate(pieces) if len(ids))
        stops = sample.order.stop
        if ends := [text.index(stop) for stop in stops if stop in text]:
            text, writer.finished = text[: min(ends)], True
        if writer.ids and not writer.finished:
            # Hold back the bytes of an incomplete character, and text that may start a stop sequence.
            text = text.rstrip("\N{REPLACEMENT CHARACTER}")
            text = text[: max(0, len(text) - max(map(len, stops), default=0))]
        if new := text[sample.characters :]:
            sample.order.tell(Text(sample.number, new))
            sample.characters, sample.has_begun = len(text), True

    def _send_images(self, writers: dict[_Sample, Writer]) -> None:
        """Decode and send the finished images and the previews that are due.

        Images with the same schedule and the same number of finished scales are decoded in one batch.
        """
        due: dict[tuple[ScaleSchedule, int, bool], dict[_Sample, npt.NDArray[Any]]] = defaultdict(dict)
        for sample, writer in writers.items():
            finished = [part for part in writer.parts if isinstance(part, ImagePart)]
            for part in finished[sample.pictures :]:
                due[part.schedule, writer.scales, True][sample] = part.targets
            if (image := writer.image) and image.scale - 1 in _preview_scales(
                writer.scales, sample.order.previews
            ):
                due[image.schedule, image.scale - 1, False][sample] = image.codes_N.cpu().numpy()
        for (_, scales, is_finished), codes in due.items():
            pictures = next(iter(codes)).task.generator.pictures(list(codes.values()), scales)
            for sample, picture in zip(codes, pictures, strict=True):
                framed = sample.task.finish(picture)
                # With a mask, a preview has the input's full size, and many may be queued for a slow client.
                if not is_finished:
                    framed.thumbnail(picture.size)
                sample.order.tell(Picture(sample.number, framed, is_finished))
                sample.pictures, sample.has_begun = sample.pictures + is_finished, True


def _adjustments(order: Order, task: Task, max_text: int) -> Iterator[str]:
    """Yield a note for each way in which the prepared task departs from the client's request."""
    if max_text < order.max_text and order.mode != "picture":
        yield f"max_tokens: lowered to {max_text:,}, to fit the context length"
    if order.reasons and (order.mode == "picture" or not has_thought_tokens(task.generator.text)):
        yield "reasoning_effort: the model answered without reasoning first"
    if order.size and order.mode != "text":
        schedule = task.generator.schedule
        own = (order.mask or task.finish(Image.new("RGB", (schedule.width, schedule.height)))).size
        if own != order.size:
            yield describe_resize(own, order.size)
    reads_images = order.mode == "interleaved" or has_images(task.request(0).context)
    for name in ("image_guidance", "edit_guidance"):
        if name in order.sampling and not reads_images:
            yield f"{name}: has no effect without an input image"


def _preview_scales(scales: int, previews: int) -> set[int]:
    """Return the scales after which a preview image is sent, spread evenly from the first scale on."""
    return {1 + number * (scales - 1) // previews for number in range(previews)}
