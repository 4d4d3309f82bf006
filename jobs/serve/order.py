"""What a request asks of a model, and the events in which the answer comes. Loads no torch."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.generation.output_files import Mode, Written
from nextscale.jobs.serve.conversation import Said


class _NoMemoryError(UserError):
    """An order is valid, but the device has no room for it."""


@dataclass(frozen=True)
class Accepted:
    """The first event: the order is valid."""

    model: str
    text_tokens: int
    image_tokens: int
    """Both of what the model reads."""
    unknown_words: Sequence[str]
    made_by: Mapping[str, Any]
    """All that is needed to draw the same again."""
    adjustments: Sequence[str] = ()
    """A line for everything that is done otherwise than the order says."""
    warnings: Sequence[str] = ()
    """Why the result may be nonsense."""
    reconstruction: Image.Image | None = None
    """An input image that the tokenizer garbles, beside what the model sees of it."""


@dataclass(frozen=True)
class Text:
    """The next characters of a sample."""

    sample: int
    text: str


@dataclass(frozen=True)
class Picture:
    """A picture of a sample, as it is after a scale."""

    sample: int
    image: Image.Image
    finished: bool


@dataclass(frozen=True)
class Ended:
    """The last event of a sample."""

    sample: int
    tokens: int
    cut_off: bool
    """Whether the text reached `max_text`."""


Event = Text | Picture | Ended


@dataclass(eq=False, kw_only=True)
class Order:
    """Samples to write for one dialogue. Create it in the event loop; any thread may `tell`."""

    model: str | None
    turns: Sequence[Written]
    """Questions and answers in turn, from a question to a question."""
    mode: Mode
    samples: int
    seed: int
    prompt: str = ""
    """The last question as it was typed, with the marks of its pictures."""
    size: tuple[int, int] | None = None
    """Width and height of pictures; None: the model's level, in the shape of the last picture it reads.
    If no level has it, the pictures come in the nearest shape, and the listener resizes them."""
    sampling: Mapping[str, float] = field(default_factory=dict)
    """Fields of `Sampling` that differ from the model's."""
    text_sampling: Mapping[str, Any] = field(default_factory=dict)
    """The same for `TextSampling`."""
    max_text: int = 256
    stop: Sequence[str] = ()
    """The text ends before the first of these."""
    previews: int = 0
    """How often an unfinished picture is shown; at most once for each scale."""
    abandoned: bool = False
    """Whether nobody listens any more."""
    messages: Sequence[Said] = ()
    """If given, the model reads these in the form that it was trained on, instead of `turns`."""
    negative_prompt: str = ""
    prompt_kind: str | None = None
    """With a mask, as in `Options`."""
    mask: Image.Image | None = None
    """Of the last picture, in its size and in mode `1`: white is redrawn."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._told: asyncio.Queue[Accepted | Event | BaseException] = asyncio.Queue()

    def tell(self, event: Accepted | Event | BaseException) -> None:
        """Pass an event to the listener, or the error that ends the order."""
        if not self.abandoned:
            self._loop.call_soon_threadsafe(self._told.put_nowait, event)

    async def place(self, models: Models) -> tuple[Accepted, AsyncGenerator[Event, None]]:
        """Wait until a model begins. The order is abandoned when the events are no longer read.

        Raises:
            UserError: the model cannot do what is asked.
        """
        events = self._listen(models)
        return await anext(events), events

    async def _listen(self, models: Models) -> AsyncGenerator[Any, None]:
        self._writing = asyncio.create_task(self._write(models))  # the loop holds tasks only weakly
        try:
            left = self.samples
            while left:
                event = await self._told.get()
                if isinstance(event, BaseException):
                    raise event
                left -= isinstance(event, Ended)
                yield event
        finally:
            self.abandoned = True

    async def _write(self, models: Models) -> None:
        try:
            await models.write(self)
        except Exception as error:
            self.tell(error)


class Models(Protocol):
    """What writes orders."""

    def names(self) -> list[str]:
        """The models that orders may name; the first is the default."""

    async def write(self, order: Order) -> None:
        """Tell an order its events, until it has ended or is abandoned."""
