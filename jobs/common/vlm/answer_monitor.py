"""Stop asking a model whose answers are useless, before a whole drop has been paid for."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.vlm.answer_format import text_fields
from nextscale.jobs.common.vlm.invalid_answers import CUT_OFF, NO_TEXT, THINKING
from nextscale.jobs.common.vlm.question import Question, Reply
from nextscale.jobs.common.vlm.settings import Asked

_MALFORMED_MARGIN = 6
"""The number of malformed VLM answers, beyond the allowed fraction, at which a worker stops with an error.

A smaller excess may be chance.
"""

_MAX_REFUSALS = 16
"""The number of refusals at which a worker stops, if the model has not answered any question yet."""

_EXCERPT_LENGTH = 120

SAME_ANSWER_FIX = "Check that the model sees images; if they are all alike, set vlm.max_identical=null"


class UselessAnswersError(UserError):
    """The error raised when a model replies, but its answers are malformed, refused or all identical."""


def hash_topic(question: Question[Any]) -> str:
    """Return a hash that differs between questions that should get different answers.

    The hash covers the question's images. For a score, it covers the prompt's values instead, because all
    images generated from one prompt may deserve the same verdict.
    """
    if "score" in question.answer.model_fields:
        return digest(dict(question.values))[:16]
    return digest(question.checksums)[:16]


def should_differ(reply: Reply[Any]) -> bool:
    """Return whether a reply has free text, which should differ from image to image.

    An answer that is only a choice may be correct any number of times in a row.
    """
    # Many pairs from one album may correctly name the same subject.
    if getattr(reply.answer, "shared", False):
        return False
    texts = (getattr(reply.answer, name) for name in text_fields(type(reply.answer))) if reply.answer else ()
    return any(text.strip() and text not in NO_TEXT for text in texts)


def excerpt(text: str) -> str:
    """Return the start of a model's output, quoted and escaped for printing to a terminal."""
    return printable(repr(text[:_EXCERPT_LENGTH] + ("..." if len(text) > _EXCERPT_LENGTH else "")))


def describe_malformed(number: int, asked: int, faults: Counter[str]) -> str:
    """Return a message with the number of unusable answers and the three most common reasons."""
    why = ", ".join(f"{fault}: {times}" for fault, times in faults.most_common(3))
    return f"{number} of {asked} answers cannot be used" + (f" ({why})" if why else "")


def suggest_fix(faults: Mapping[str, int], settings: Asked, section: str = "vlm") -> str:
    """Return advice on which setting to change, based on the most common fault among malformed answers."""
    fault = max(faults, key=faults.__getitem__, default="")
    more = f"Raise {section}.max_tokens (now {settings.max_tokens})"
    if fault == THINKING:
        return f"{more}, or turn thinking off in {section}.extra_body"
    if fault == CUT_OFF:
        return more
    short = f", set {section}.short_prompts=true for a small one" if section == "vlm" else ""
    return f"Choose a stronger {section}.model{short}, or raise {section}.max_malformed"


class AnswerMonitor:
    """A monitor of one worker's VLM replies that raises an error as soon as they prove useless.

    It receives all replies, including cached ones, in the order of their questions.
    """

    def __init__(self, settings: Asked, section: str = "vlm") -> None:
        self._settings, self._section = settings, section
        self._problems: Counter[str | None] = Counter()
        self._faults: Counter[str] = Counter()
        self._tokens = 0
        self._last: dict[str, Any] = {}
        self._topics: defaultdict[str, set[str]] = defaultdict(set)
        """The hashes of the distinct inputs in the current streak of identical answers, by prompt name.

        An input is a question's images or, for a score, its placeholder values (see `hash_topic`).
        """
        self._judges: set[str] = set()
        """The names of the scoring prompts to which the model has given at least two different answers.

        They are exempt from the check for identical answers, since a good judge repeats itself on clean data.
        """
        self._scores: set[int] = set()
        self._scored: set[str] = set()
        """The hashes of the distinct inputs that the model scored before it first gave a different score.

        Too many of them mean that it gives everything the same score. `hash_topic` computes the hashes.
        """

    def count(self, reply: Reply[Any]) -> None:
        """Count a reply, and stop the job if too many replies are unusable.

        Raises:
            UserError: too many replies were malformed, or many were refused and none was answered.
        """
        settings, problems = self._settings, self._problems
        problems[reply.problem] += 1
        self._tokens += reply.prompt_tokens + reply.completion_tokens
        last = f"; the last: {excerpt(reply.raw[-1])}" if reply.raw and reply.raw[-1] else ""
        if reply.problem == "malformed":
            self._faults[reply.detail] += 1
            if problems["malformed"] >= _MALFORMED_MARGIN + settings.max_malformed * problems.total():
                what = describe_malformed(problems["malformed"], problems.total(), self._faults)
                raise self._stop(what + last, suggest_fix(self._faults, settings, self._section))
        if problems["refused"] >= _MAX_REFUSALS and not problems[None] and settings.min_answered:
            fix = f"Check that {self._section}.model accepts images, or choose another"
            raise self._stop(f"{problems['refused']} questions were refused and none was answered{last}", fix)

    def see(self, question: Question[Any], reply: Reply[Any]) -> None:
        """Count a reply, and check that the model is not giving every image the same answer.

        Raises:
            UserError: `count` raises it, or too many different images in a row got the same answer.
        """
        self.count(reply)
        if reply.answer is None or (most := self._settings.max_identical) is None:
            return
        topics = self._topics[question.prompt]
        if self._last.get(question.prompt) != reply.answer:
            if question.prompt in self._last and hasattr(reply.answer, "score"):
                self._judges.add(question.prompt)
            self._last[question.prompt] = reply.answer
            topics.clear()
        if should_differ(reply) and question.prompt not in self._judges:
            topics.add(hash_topic(question))
        if len(topics) > most:
            what = f"{len(topics)} different images in a row got the same answer"
            raise self._stop(f"{what}, {excerpt(reply.answer.model_dump_json())}", SAME_ANSWER_FIX)

    def see_score(self, question: Question[Any], reply: Reply[Any]) -> None:
        """Record a reply's score, and check that the model is not giving everything the same score.

        This is needed with constrained decoding, which gets a score even from a model that cannot judge.

        Raises:
            UserError: all scores so far are equal, for more than `max_identical` distinct inputs.
        """
        if (score := getattr(reply.answer, "score", None)) is None or not self._settings.max_identical:
            return
        self._scores.add(score)
        if len(self._scores) == 1:
            self._scored.add(hash_topic(question))
        if len(self._scored) > self._settings.max_identical:
            fix = "Choose a larger model; if the score is right, set vlm.max_identical=null"
            raise self._stop(f"its first {len(self._scored)} verdicts all have the score {score}", fix)

    def _stop(self, what: str, fix: str) -> UselessAnswersError:
        return UselessAnswersError(
            f"{what}; stopped after {self._tokens:,} tokens", f"{self._section}.model", fix
        )
