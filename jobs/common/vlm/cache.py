"""Cache VLM answers across runs, as one entry per answer, named by a hash of all that determines it.

A file also holds the model's raw output and the token counts. Only usable answers are stored, so a question
with a refused or malformed answer is asked again next time. Two workers may write the same file: each write
is atomic, and either answer is valid.
"""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.vlm.invalid_answers import find_fault
from nextscale.jobs.common.vlm.question import A, Question, Reply
from nextscale.jobs.common.vlm.request import Request

_FORMAT = 1
"""The format version of the cache files. Version 1 is implied, and is not written into them."""


class _Entry(BaseModel):
    """The content of a cache file: the answer, and the raw outputs and token counts of all attempts."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    answer: dict[str, Any]
    prompt_tokens: int
    completion_tokens: int
    raw: tuple[str, ...] = ()


def read_answer(folder: str | None, name: str, question: Question[A]) -> Reply[A] | None:
    """Return the cached reply with this key, or None if it is missing, unreadable or of the wrong schema.

    Args:
        folder: the cache folder, local or on S3, or None if there is no cache.
        name: the cache key, `Request.name`.
        question: the question that the cached reply answers.

    Raises:
        UserError: a newer release wrote the file. Asking again would cost money and overwrite it.
    """
    if not folder:
        return None
    uri = _uri(folder, name)
    stored = read_entry(uri, or_plain_json=True) or b""
    try:
        data = require_json_format(stored, _FORMAT, "the cached answer", uri)
        entry = _Entry.model_validate_json(data)
        answer = question.answer.model_validate(entry.answer)
    except ValidationError:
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
    """Return the cached reply to a request, or None if there is no valid one.

    Cached answers are checked again, because a cache may hold echoes and contradictions.
    """
    reply = read_answer(folder, request.name, request.question)
    return reply if reply and reply.answer and not find_fault(reply.answer, request.template) else None


def store_answer(folder: str | None, name: str, reply: Reply[A]) -> None:
    """Write a reply to the cache folder under the key `name`, unless it has no answer or `folder` is None."""
    if folder and reply.answer is not None:
        answer = reply.answer.model_dump(mode="json", by_alias=True)
        tokens = {"prompt_tokens": reply.prompt_tokens, "completion_tokens": reply.completion_tokens}
        entry = _Entry(answer=answer, raw=reply.raw, **tokens)
        write_entry(_uri(folder, name), entry.model_dump_json().encode())


def remove_answer(folder: str | None, name: str) -> None:
    """Delete the cached answer with the key `name`, if there is one."""
    if folder and storage.exists(uri := _uri(folder, name)):
        storage.remove(uri)


def _uri(folder: str, name: str) -> str:
    return storage.join(folder, "vlm", name[:2], f"{name}.json")
