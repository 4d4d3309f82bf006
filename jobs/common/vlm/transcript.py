"""Record a model's verbatim replies for one work unit in the stage's table `replies/<unit>.parquet`."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import FileEntry, Output
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.vlm.answer_monitor import UselessAnswersError, hash_topic, should_differ
from nextscale.jobs.common.vlm.question import A, Question, Reply, Vlm
from nextscale.jobs.common.vlm.settings import Asked, VlmSettings
from nextscale.jobs.common.vlm.usage import check_reached, merge_usage, usage

REPLIES = "replies/"

_SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("key", pa.string()),
        ("prompt", pa.string()),
        ("answer", pa.string()),  # JSON
        ("problem", pa.string()),
        ("detail", pa.string()),
        ("raw", pa.list_(pa.string())),  # One text for each attempt that the model answered.
        ("prompt_tokens", pa.int64()),
        ("completion_tokens", pa.int64()),
        ("topic", pa.string()),  # Answers with different topics should differ. Null if the answer may repeat.
    ]
)


class Transcript:
    """A log of one work unit's VLM questions, which collects the replies and their token usage."""

    def __init__(self, output: Output, unit: str) -> None:
        self._output, self._path = output, f"{REPLIES}{unit}.parquet"
        self._rows: list[dict[str, Any]] = []
        self.usage = usage([])

    def ask(self, vlm: Vlm, settings: VlmSettings, questions: Iterable[Question[A]]) -> list[Reply[A]]:
        """Ask a VLM the questions, log the replies, and return them in order.

        Raises:
            UserError: the model cannot be reached, or its answers are useless. Useless answers are written to
                the table first, so that the user can inspect them.
        """
        waiting: deque[Question[A]] = deque()
        replies = []

        def noted() -> Iterator[Question[A]]:
            for question in questions:
                waiting.append(question)
                yield question

        try:
            for reply in track(vlm.ask(noted())):
                question = waiting.popleft()
                replies.append(reply)
                if isinstance(settings, Asked):
                    self._rows.append(_row(question, reply))
        except UselessAnswersError as error:
            self.publish()
            place = storage.join(self._output.uri, self._path)
            raise UserError(error.what, error.where, f"{error.fix}. The answers are in {place}") from error
        check_reached(replies, settings)
        self.usage = merge_usage([self.usage, usage(replies, settings)])
        return replies

    def publish(self) -> tuple[FileEntry, ...]:
        """Write the table of replies and return its manifest entry. Return () if no model was asked."""
        if not self._rows:
            return ()
        return (self._output.publish_table(self._path, pa.Table.from_pylist(self._rows, schema=_SCHEMA)),)


def _row(question: Question[Any], reply: Reply[Any]) -> dict[str, Any]:
    sample = re.match("[0-9a-f]{16}", reply.key)
    return {
        "sample_id": int(sample[0], 16) if sample else None,
        "key": reply.key,
        "prompt": question.prompt,
        "answer": reply.answer and reply.answer.model_dump_json(),
        "problem": reply.problem,
        "detail": reply.detail or None,
        "raw": reply.raw,
        "prompt_tokens": reply.prompt_tokens,
        "completion_tokens": reply.completion_tokens,
        "topic": hash_topic(question) if should_differ(reply) else None,
    }
