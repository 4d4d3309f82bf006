"""Questions to a vision-language model, and its replies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Generic, Literal, Protocol, TypeVar

from pydantic import BaseModel

from nextscale.jobs.media.images import MAX_PIXELS

A = TypeVar("A", bound=BaseModel)

Problem = Literal["refused", "malformed", "unreachable", "no_answer"]
"""Why a question has no answer, after all attempts.

`refused`: the model or its content filter declined. `malformed`: the reply is cut off, does not fit the
schema, echoes the prompt or contradicts itself.
`unreachable`: the server did not answer; asking later may help. `no_answer`: no answer is possible, because
the source has no text for it, the picture cannot be decoded, or the server does not accept the question.
"""


@dataclass(frozen=True)
class Question(Generic[A]):
    """One question about pictures, text or both.

    Args:
        key: unique in a call, such as a sample id.
        prompt: name of a file `jobs/vlm/prompts/<name>.md`.
        answer: the pydantic model that the answer has to fit.
        images: original bytes of pictures, in the order in which the prompt refers to them.
        values: for the prompt's `{placeholders}`.
        own: the answer by the source's own text or by a measurement. Only the kind `source` returns it.
        max_pixels: width times height above which a picture is not decoded.
    """

    key: str
    prompt: str
    answer: type[A]
    images: tuple[bytes, ...] = ()
    values: Mapping[str, str] = field(default_factory=dict)
    own: A | None = None
    max_pixels: int = MAX_PIXELS


@dataclass(frozen=True)
class Reply(Generic[A]):
    """The reply to a question: either an answer or a problem.

    The tokens are those of all attempts that led to it, even if it comes from the cache. `attempts` counts
    only those made now: 0 for a cached answer.
    """

    key: str
    answer: A | None
    problem: Problem | None
    attempts: int = 0
    cached: bool = False
    prompt_tokens: int = 0
    completion_tokens: int = 0
    model: str = field(default="", compare=False)
    """The exact version that a server says has answered just now."""
    detail: str = field(default="", compare=False)
    """What exactly the problem is."""
    raw: tuple[str, ...] = field(default=(), compare=False)
    """What the model wrote in each attempt."""


class Vlm(Protocol):
    """Anything that answers questions."""

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Answer questions in order, holding only a few of them at a time.

        Raises:
            UserError: no question can be answered until the user fixes the settings.
        """
        ...
