"""A cache of answers for other runs: one JSON file per answer, named by everything that determines it.

A file also holds what the model wrote, and the tokens that it took. Only usable answers are stored, so a
refused or malformed one is asked for again next time. Two workers may write the same file: each write is
atomic, and either answer is valid.
"""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.formats import NewerFormatError, require_json_format
from nextscale.jobs.vlm.invalid_answers import fault_of
from nextscale.jobs.vlm.question import A, Question, Reply
from nextscale.jobs.vlm.request import Request

_FORMAT = 1
"""Not written while it is 1."""

_LIMIT = 1 << 20
"""Size limit of a file, in bytes."""


class _Entry(BaseModel):
    """The content of a file: the answer, and the texts and tokens of all attempts that led to it."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    answer: dict[str, Any]
    prompt_tokens: int
    completion_tokens: int
    raw: tuple[str, ...] = ()


def read_answer(folder: str | None, name: str, question: Question[A]) -> Reply[A] | None:
    """The answer stored under this name; None if it is missing, unreadable or does not fit the schema.

    Args:
        folder: local or on S3; None if there is no cache.
        name: of a `Request`.
        question: the question that it answers.

    Raises:
        UserError: a newer release stored it. Asking again would cost money and overwrite it.
    """
    uri = _uri(folder, name) if folder else None
    if uri is None or not storage.exists(uri):
        return None
    try:
        data = require_json_format(storage.read_bytes(uri, _LIMIT), _FORMAT, "the cached answer", uri)
        entry = _Entry.model_validate_json(data)
        answer = question.answer.model_validate(entry.answer)
    except NewerFormatError:
        raise
    except (ValidationError, UserError):
        return None
    return Reply(
        question.key,
        answer,
        None,
        cached=True,
        prompt_tokens=entry.prompt_tokens,
        completion_tokens=entry.completion_tokens,
        raw=entry.raw,
    )


def recall(folder: str | None, request: Request[A]) -> Reply[A] | None:
    """The stored answer to a request, unless it is an echo or a contradiction: 0.1.1 kept those."""
    reply = read_answer(folder, request.name, request.question)
    return reply if reply and reply.answer and not fault_of(reply.answer, request.template) else None


def store_answer(folder: str | None, name: str, reply: Reply[A]) -> None:
    """Store a reply, if there is a cache and the reply has an answer."""
    if folder and reply.answer is not None:
        answer = reply.answer.model_dump(mode="json", by_alias=True)
        tokens = {"prompt_tokens": reply.prompt_tokens, "completion_tokens": reply.completion_tokens}
        entry = _Entry(answer=answer, raw=reply.raw, **tokens)
        storage.publish_bytes(_uri(folder, name), entry.model_dump_json().encode())


def _uri(folder: str, name: str) -> str:
    return storage.join(folder, "vlm", name[:2], f"{name}.json")
