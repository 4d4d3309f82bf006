"""Write several orders in one batch, and tell each what is new after every step."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy.typing as npt

from nextscale.infra.errors import UserError
from nextscale.jobs.generation.generator import Ask, Generator, of_images, sample_seeds
from nextscale.jobs.generation.output_files import images, texts
from nextscale.jobs.models.exported import unknown_words
from nextscale.jobs.models.load import model_hash
from nextscale.jobs.serve.order import Accepted, Ended, Order, Picture, Text
from nextscale.jobs.serve.settings import Trained
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.transformer.generate import generate
from nextscale.model.transformer.layout import ImagePart, TextPart
from nextscale.model.transformer.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.writer import Request, Writer

USUAL_CONTEXT = 1024
"""Positions besides one picture that each document of a full batch may have."""

_Kind = tuple[SamplingOptions, TextSampling]
"""What the documents of a batch have in common."""


@dataclass(eq=False)
class _Sample:
    """A document of an order, and how much of it has been told."""

    order: Order
    number: int
    request: Request
    positions: int
    """The most that it can grow to."""
    characters: int = 0
    pictures: int = 0
    ended: bool = False


class Engine:
    """A loaded model. Use it from one thread at a time."""

    def __init__(self, trained: Trained, batch: int) -> None:
        self.trained, self._batch = trained, batch
        level = trained.levels[trained.level]
        self._generator = Generator.load(
            trained.transformer, trained.tokenizer, level, trained.text_tokenizer
        )
        self._hashes = {"model": model_hash(trained.transformer), "tokenizer": model_hash(trained.tokenizer)}
        self.steps = 0
        """How many scales and text tokens it has written, over all documents."""

    def write(self, orders: Sequence[Order]) -> None:
        """Write orders until they end or are abandoned. One that is invalid fails alone."""
        kinds: dict[_Kind, list[_Sample]] = defaultdict(list)
        for order in (order for order in orders if not order.abandoned):
            try:
                kind, samples = self._accept(order)
                kinds[kind] += samples
            except Exception as error:
                order.tell(error)
        for kind, waiting in kinds.items():
            waiting.sort(key=lambda sample: sample.positions)
            while waiting := [sample for sample in waiting if not sample.order.abandoned]:
                batch = self._fitting(waiting)
                waiting = waiting[len(batch) :]
                requests = [sample.request for sample in batch]
                try:
                    generate(self._generator.transformer, requests, *kind, watch=partial(self._tell, batch))
                except Exception as error:
                    for sample in batch:
                        # Without its traceback, which would keep the cache of keys and values alive.
                        sample.order.tell(RuntimeError(f"{type(error).__name__}: {error}"))

    def _fitting(self, shortest_first: Sequence[_Sample]) -> list[_Sample]:
        """The next batch. Every row of its cache is as long as the longest, so fewer long documents fit."""
        room = self._batch * (self._generator.schedule.tokens + USUAL_CONTEXT)
        first = enumerate(shortest_first[: self._batch], 1)
        return [sample for rows, sample in first if rows == 1 or rows * sample.positions <= room]

    def _accept(self, order: Order) -> tuple[_Kind, list[_Sample]]:
        generator = self._sized(order)
        sampling = self.trained.sampling.model_copy(update=order.sampling)
        context = generator.read(order.turns, order.mode)
        words = " ".join(texts(order.turns[-1]))
        prompt = order.prompt or words
        seeds = sample_seeds(order.seed, prompt, order.samples)
        requests = [
            generator.request(context, seed, order.mode, order.max_text, Ask.max_images) for seed in seeds
        ]
        try:
            positions = requests[0].capacity(generator.transformer.config)
        except ValueError as error:
            raise UserError(str(error), "prompt") from error
        made_by = self._hashes | {
            "prompt": prompt,
            "seed": order.seed,
            "mode": order.mode,
            "images": [hashlib.sha256(image.tobytes()).hexdigest() for image in images(order.turns[-1])],
            "schedule": generator.schedule.name,
            "sampling": sampling.model_dump(),
        }
        read = sum(len(part.ids) for part in context if isinstance(part, TextPart))
        seen = sum(part.schedule.tokens for part in context if isinstance(part, ImagePart))
        kind = of_images(sampling), replace(generator.of_texts(sampling), **order.text_sampling)
        order.tell(Accepted(self.trained.name, read, seen, unknown_words(words, self.trained.words), made_by))
        return kind, [_Sample(order, number, request, positions) for number, request in enumerate(requests)]

    def _sized(self, order: Order) -> Generator:
        """The generator for the size of an order's pictures."""
        usual = self._generator
        if order.size is None:
            shapes = [image.size for turn in order.turns for image in images(turn)] or [(1, 1)]
            return replace(usual, schedule=nearest(usual.schedules, *shapes[-1]))
        levels = [usual.schedules, *(level.schedules() for level in self.trained.levels.values())]
        closest = [nearest(schedules, *order.size) for schedules in levels]
        for schedules, schedule in zip(levels, closest, strict=True):
            if (schedule.width, schedule.height) == order.size:
                return replace(usual, schedules=schedules, schedule=schedule)
        sizes = ", ".join(dict.fromkeys(f"{one.width}x{one.height}" for one in closest))
        raise UserError("the model does not draw this size", "size", f"Use auto, or the nearest: {sizes}")

    def _tell(self, samples: Sequence[_Sample], writers: Sequence[Writer]) -> None:
        """Tell what the last step has added, and stop writing what nobody waits for."""
        stepped = {
            sample: writer for sample, writer in zip(samples, writers, strict=True) if not sample.ended
        }
        self.steps += len(stepped)
        for sample, writer in stepped.items():
            writer.finished |= sample.order.abandoned
            self._tell_text(sample, writer)
        self._tell_pictures({one: writer for one, writer in stepped.items() if not one.order.abandoned})
        for sample, writer in stepped.items():
            if writer.finished:
                sample.ended = True
                codes = sum(len(part.targets) for part in writer.parts if isinstance(part, ImagePart))
                sample.order.tell(Ended(sample.number, writer.tokens_done + codes, not writer.text_left))

    def _tell_text(self, sample: _Sample, writer: Writer) -> None:
        pieces = [*(part.ids for part in writer.parts if isinstance(part, TextPart)), writer.ids]
        text = "\n".join(self._generator.decode_text(ids, not n) for n, ids in enumerate(pieces) if len(ids))
        stops = sample.order.stop
        if ends := [text.index(stop) for stop in stops if stop in text]:
            text, writer.finished = text[: min(ends)], True
        if writer.ids and not writer.finished:
            # Held back: the first bytes of a character, and what may become a stop.
            text = text.rstrip("\N{REPLACEMENT CHARACTER}")
            text = text[: max(0, len(text) - max(map(len, stops), default=0))]
        if new := text[sample.characters :]:
            sample.order.tell(Text(sample.number, new))
            sample.characters = len(text)

    def _tell_pictures(self, writers: dict[_Sample, Writer]) -> None:
        """Decode together those that are equally far."""
        due: dict[tuple[ScaleSchedule, int], dict[_Sample, npt.NDArray[Any]]] = defaultdict(dict)
        for sample, writer in writers.items():
            finished = [part for part in writer.parts if isinstance(part, ImagePart)]
            for part in finished[sample.pictures :]:
                due[part.schedule, len(part.schedule.grids)][sample] = part.targets
            sample.pictures = len(finished)
            if (image := writer.image) and image.scale - 1 in _shown(image.schedule, sample.order.previews):
                due[image.schedule, image.scale - 1][sample] = image.codes_N.numpy()
        for (schedule, scales), codes in due.items():
            pictures = replace(self._generator, schedule=schedule).pictures(list(codes.values()), scales)
            for sample, picture in zip(codes, pictures, strict=True):
                sample.order.tell(Picture(sample.number, picture, scales == len(schedule.grids)))


def _shown(schedule: ScaleSchedule, previews: int) -> set[int]:
    """The scales after which an unfinished picture is shown: evenly spread, from the first on."""
    return {1 + number * (len(schedule.grids) - 1) // previews for number in range(previews)}
