"""Define the interface of all VLM backends: a `Question`, its `Reply`, and the protocol `Vlm`."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol, TypeVar

from pydantic import BaseModel

from nextscale.jobs.common.formats.tar_reader import StoredImages
from nextscale.model.images.decoding import MAX_PIXELS

A = TypeVar("A", bound=BaseModel)

Problem = Literal["refused", "malformed", "unreachable", "no_answer"]
"""The reason why a question has no answer after all attempts.

- `refused`: the model or its content filter declined.
- `malformed`: the reply is truncated, does not match the schema, echoes the prompt or contradicts itself.
- `unreachable`: the server did not answer. Asking again later may help.
- `no_answer`: no answer is possible, because the source has no text for the question, an image cannot be
  decoded, or the server does not accept the question.
"""


@dataclass(frozen=True)
class Question[A: BaseModel]:
    """One question to a vision-language model, about images, text or both.

    Args:
        key: an identifier that is unique within one call, such as a sample id.
        prompt: the name of a template, `jobs/common/vlm/prompts/<name>.md`.
        answer: the pydantic model that the answer must match.
        images: the original bytes of the images, in the order in which the prompt refers to them.
        values: the text for each of the prompt's `{placeholders}`.
        own: an answer taken from the source's own text or from a measurement. Only the backend `source` uses
            it.
        max_pixels: the largest width times height at which an image is still decoded.
    """

    key: str
    prompt: str
    answer: type[A]
    images: Sequence[bytes] = ()
    values: Mapping[str, str] = field(default_factory=dict)
    own: A | None = None
    max_pixels: int = MAX_PIXELS

    @property
    def checksums(self) -> list[str]:
        """The hex SHA-256 of each image. Stored images are not read, so a cached answer costs no reading."""
        if isinstance(self.images, StoredImages):
            return [one.sha256.hex() for one in self.images.members]
        return [hashlib.sha256(data).hexdigest() for data in self.images]


@dataclass(frozen=True)
class Reply[A: BaseModel]:
    """The reply to a VLM question, with either an answer or the problem that prevented one.

    The token counts cover all attempts that led to the reply, even if it comes from the cache. `attempts`
    counts only the attempts of this run, so it is 0 for a cached answer.
    """

    key: str
    answer: A | None
    problem: Problem | None
    attempts: int = 0
    cached: bool = False
    prompt_tokens: int = 0
    completion_tokens: int = 0
    model: str = field(default="", compare=False)
    """The exact model version that the server reported. It is empty for a cached reply."""
    detail: str = field(default="", compare=False)
    """A more specific description of `problem`, such as "cut off at max_tokens"."""
    raw: tuple[str, ...] = field(default=(), compare=False)
    """The model's raw output in each attempt."""


class Vlm(Protocol):
    """The interface of a backend that answers questions about images and texts."""

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield a reply to each question, in order, with only a few questions in memory at a time.

        Raises:
            UserError: no question can be answered until the user fixes the settings.
        """
        ...
