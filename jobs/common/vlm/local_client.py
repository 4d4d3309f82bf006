"""Answer questions in batches with a transformers model that is loaded in this process.

The last bits of a row's logits depend on the rest of its batch. For reproducibility, batches are therefore
formed from the questions alone, regardless of which are cached. A run that was killed recomputes its last
batch exactly as before.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import islice
from typing import Any

from PIL import Image
from pydantic import BaseModel

from nextscale.infra.config.inference import Inference
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.vlm.answer_monitor import AnswerMonitor
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.cache import recall, store_answer
from nextscale.jobs.common.vlm.client import sampling
from nextscale.jobs.common.vlm.decoding import Style, Writer
from nextscale.jobs.common.vlm.invalid_answers import CUT_OFF
from nextscale.jobs.common.vlm.prompts import check_prompts
from nextscale.jobs.common.vlm.question import A, Problem, Question, Reply
from nextscale.jobs.common.vlm.request import Request, prepare
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.common.vlm.transformers_model import Model, count_weights
from nextscale.model.devices import can_use_gpu

_OPENING = "The image shows"
"""The prefill for a small model's caption.

The model continues with `a red car.`, where it would otherwise write `In this image I can see a car.`
"""

_SMALL_MODEL_PARAMETERS = 2_000_000_000
"""The parameter count below which a model gets the short prompts by default."""

_ORDINARY_SIZE = (224, 224)
"""The size of an image that every model accepts."""


@dataclass
class _Prepared[T: BaseModel]:
    """A request whose images can be decoded before their batch is due."""

    request: Request[T]
    max_side: int
    _images: list[Image.Image] | None = None

    def decode(self) -> list[Image.Image] | None:
        """Return the request's images, or None if one cannot be decoded. They are kept for the next call."""
        if self._images is None:
            with suppress(DecodeError):
                self._images = self.request.images(self.max_side)
        return self._images


class LocalVlm:
    """A VLM backend that runs a transformers model in-process, and caches answers in the folder `cache`."""

    def __init__(
        self, settings: TransformersModel, cache: str | None, inference: Inference | None = None
    ) -> None:
        check_prompts(settings.prompts)
        is_small = count_weights(settings.model) < _SMALL_MODEL_PARAMETERS
        if settings.short_prompts is None:
            settings = settings.model_copy(update={"short_prompts": is_small})
        self._settings, self._cache, self._inference = settings, cache, inference
        self._watch = AnswerMonitor(settings)

    @cached_property
    def _model(self) -> Model:
        """The transformers model, which is loaded when the first uncached question is asked."""
        key = self._settings.model_dump_json(), self._inference
        return keep_loaded(key, lambda: Model(self._settings, self._inference))

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield a reply to each question, in order. A GPU's next batch is decoded while the model answers.

        Raises:
            UserError: the model cannot be loaded, or its answers are useless.
        """
        on_gpu = self._settings.device != "cpu" and can_use_gpu()
        size = self._settings.choose_batch(Runner("cuda").card_factor if on_gpu else None)

        def prepare_early(question: Question[A]) -> _Prepared[A]:
            one = _Prepared(prepare(question, self._settings), self._settings.max_side)
            if on_gpu and not recall(self._cache, one.request):
                one.decode()
            return one

        def load(question: Question[A]) -> Load:
            return Load(1, sum(map(len, question.images)))

        # Decoding a photo in full takes far more memory than its file, so only the default few threads do it.
        left = ahead(questions, prepare_early, load, size if on_gpu else 0)
        while batch := list(islice(left, size)):
            requests = [one.request for one in batch]
            stored = [recall(self._cache, request) for request in requests]
            made = [] if all(stored) else self._replies(requests, [one.decode() for one in batch])
            for number, request in enumerate(requests):
                if not stored[number]:
                    store_answer(self._cache, request.name, made[number])
            for number, request in enumerate(requests):
                yield (reply := stored[number] or made[number])
                self._watch.see(request.question, reply)
                self._watch.see_score(request.question, reply)

    def _replies(
        self, requests: Sequence[Request[A]], decoded: Sequence[list[Image.Image] | None]
    ) -> list[Reply[A]]:
        replies: list[Reply[A]] = [
            Reply(one.question.key, None, "no_answer", detail="an image cannot be decoded")
            for one in requests
        ]
        images = {number: own for number, own in enumerate(decoded) if own is not None}
        for attempt in range(self._settings.attempts):
            pending = [number for number in images if replies[number].problem]
            # Some processors cannot batch rows with different numbers of images.
            for count in sorted({len(images[number]) for number in pending}):
                rows = [number for number in pending if len(images[number]) == count]
                asked = [requests[number] for number in rows]
                styles = [self._style(request, attempt) for request in asked]
                written = self._answer_batch(asked, [images[number] for number in rows], styles)
                for number, result in zip(rows, written, strict=True):
                    if result is None:
                        replies[number] = replace(
                            replies[number], detail="the model does not accept an image"
                        )
                        del images[number]
                    else:
                        replies[number] = _add_attempt(replies[number], requests[number], *result)
        return replies

    def _answer_batch(
        self, requests: Sequence[Request[A]], images: Sequence[list[Image.Image]], styles: Sequence[Style]
    ) -> Sequence[tuple[Writer, int] | None]:
        """Return the results of `Model.answer`, with None for a request whose images the model refuses.

        Some processors raise a `ValueError` for a whole batch if one image is very narrow, for example.
        """
        model = self._model
        try:
            return model.answer(requests, images, styles)
        except ValueError as error:
            raise_if_disk_full(error)
        if len(requests) > 1:
            rows = zip(requests, images, styles, strict=True)
            return [self._answer_batch([request], [own], [style])[0] for request, own, style in rows]
        # If the request fails with ordinary images too, its images are not the cause, and the run stops.
        model.answer(requests, [[Image.new("RGB", _ORDINARY_SIZE) for _ in images[0]]], styles)
        return [None]

    def _style(self, request: Request[Any], attempt: int) -> Style:
        settings, question = self._settings, request.question
        is_short = bool(settings.short_prompts) and question.prompt not in settings.prompts
        return Style(
            max_tokens=settings.max_tokens,
            temperature=sampling(settings.temperature, attempt)["temperature"],
            repetition_penalty=settings.repetition_penalty,
            # Small models continue after the requested sentence, and then hallucinate.
            one_sentence=is_short,
            seed=int(request.name[:12], 16) + attempt,
            opening=_OPENING if is_short and question.answer is Caption else "",
            start=question.values.get("opening", "") if is_short else "",
        )


def _add_attempt(before: Reply[A], request: Request[A], writer: Writer, prompt_tokens: int) -> Reply[A]:
    """Return the reply updated with one more attempt: its parsed answer, and the accumulated token counts."""
    answer = None if writer.text is None else request.parse(writer.text)
    problem: Problem | None = None
    detail = ""
    if answer is None:
        problem, detail = ("malformed", CUT_OFF) if writer.text is None else request.explain(writer.text)
    return Reply(
        key=before.key,
        answer=answer,
        problem=problem,
        attempts=before.attempts + 1,
        prompt_tokens=before.prompt_tokens + prompt_tokens,
        completion_tokens=before.completion_tokens + len(writer.tokens),
        detail=detail,
        raw=(*before.raw, writer.raw),
    )
