"""Define `Order`, the server's internal form of a request, and the events that carry its response.

This module does not import torch.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.generate.serve.conversation import DecodedMessage
from nextscale.model.inference.outputs import Mode, Written


class _NoMemoryError(UserError):
    """The error for a valid request that does not fit in the device's memory. The API answers with 503."""


@dataclass(frozen=True)
class Accepted:
    """The first event of a response, which confirms that the request is valid and carries its metadata."""

    model: str
    text_tokens: int
    image_tokens: int
    """The number of image tokens in the model's input. `text_tokens` is the number of text tokens in it."""
    unknown_words: Sequence[str]
    made_by: Mapping[str, Any]
    """The provenance of the samples: everything that is needed to generate them again."""
    adjustments: Sequence[str] = ()
    """A note for each way in which the server departs from the request."""
    warnings: Sequence[str] = ()
    """Warnings that explain why the result may be nonsense."""
    reconstruction: Image.Image | None = None
    """An input image next to the tokenizer's reconstruction of it, if that reconstruction is poor."""


@dataclass(frozen=True)
class Text:
    """An event that carries the next piece of a sample's generated text."""

    sample: int
    text: str


@dataclass(frozen=True)
class Picture:
    """An event that carries a sample's generated image, either finished or as a preview after some scales."""

    sample: int
    image: Image.Image
    finished: bool


@dataclass(frozen=True)
class Ended:
    """The last event of a sample, which carries the number of generated tokens."""

    sample: int
    tokens: int
    cut_off: bool
    """Whether the text was cut off because it reached the limit `max_text`."""


Event = Text | Picture | Ended


@dataclass(eq=False, kw_only=True)
class Order:
    """A client's request for samples from one dialogue, with the event queue that carries the response.

    Create it in the event loop. Any thread may then call `tell`.
    """

    model: str | None
    turns: Sequence[Written]
    """The dialogue, as alternating user and assistant turns. The first and the last are the user's."""
    mode: Mode
    samples: int
    seed: int
    prompt: str = ""
    """The last user prompt as it was typed, including its `<image>` placeholders."""
    size: tuple[int, int] | None = None
    """The requested width and height of the images.

    None means the model's default level, with the aspect ratio of the last input image. If no level has the
    requested size, images are generated at the nearest aspect ratio, and the API resizes them.
    """
    sampling: Mapping[str, float] = field(default_factory=dict)
    """The fields of `Sampling` that the request sets, which override the model's defaults."""
    text_sampling: Mapping[str, Any] = field(default_factory=dict)
    """The fields of `TextSampling` that the request sets, which override the defaults for text."""
    max_text: int = 256
    stop: Sequence[str] = ()
    """The stop sequences. The generated text ends before the first occurrence of any of them."""
    previews: int = 0
    """The number of preview images to send during generation. At most one is sent per scale."""
    abandoned: bool = False
    """Whether the client has stopped reading the response, so that generation can stop."""
    messages: Sequence[DecodedMessage] = ()
    """The original chat messages. If given, they are converted to the model's format and replace `turns`."""
    reasons: bool = False
    """Whether the model may start its text with a `<think>` block."""
    negative_prompt: str = ""
    prompt_kind: str | None = None
    """The meaning of the prompt when there is a mask: `instruction`, `image` or `region`. See `Options`."""
    mask: Image.Image | None = None
    """The inpainting mask for the last image, in its size and in mode `1`. White pixels are regenerated."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._events: asyncio.Queue[Accepted | Event | BaseException] = asyncio.Queue()

    def tell(self, event: Accepted | Event | BaseException) -> None:
        """Queue a response event for the client, or an error that ends the request. This is thread-safe."""
        if not self.abandoned:
            self._loop.call_soon_threadsafe(self._events.put_nowait, event)

    async def place(self, models: Models) -> tuple[Accepted, AsyncGenerator[Event]]:
        """Submit this client request to the generation backend, and wait until it is accepted.

        Return the `Accepted` event, and a generator of the remaining events. Closing that generator cancels
        the request.

        Raises:
            UserError: the model cannot fulfil the request.
        """
        events = self._listen(models)
        return await anext(events), events

    async def _listen(self, models: Models) -> AsyncGenerator[Any]:
        # Keep a reference, because the event loop holds its tasks only weakly.
        self._writing = asyncio.create_task(self._write(models))
        try:
            left = self.samples
            while left:
                event = await self._events.get()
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
    """The interface of the backend that generates the samples for client requests."""

    def names(self) -> list[str]:
        """Return the names of the models that a request may select. The first is the default."""

    async def write(self, order: Order) -> None:
        """Generate a request's samples and stream them to its client, until done or the client leaves."""
