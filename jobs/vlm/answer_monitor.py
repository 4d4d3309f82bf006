"""Stop asking a model whose answers are useless, before a whole drop has been paid for."""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.manifest import digest
from nextscale.infra.terminal_text import printable
from nextscale.jobs.vlm.answer_format import text_fields
from nextscale.jobs.vlm.invalid_answers import CUT_OFF, NO_TEXT, THINKING
from nextscale.jobs.vlm.question import Question, Reply
from nextscale.jobs.vlm.settings import Asked

_SLACK = 6
"""Malformed answers beyond the allowed share that may still be chance."""

_REFUSALS = 16
"""How many questions may be refused before any is answered."""

_SHOWN = 120

SAME_ANSWER_FIX = "Check that the model sees images; if they are all alike, set vlm.max_identical=null"


class UselessAnswersError(UserError):
    """A model answers, but not in a way that can be used."""


def topic_of(question: Question[Any]) -> str:
    """Tells apart questions that should get different answers: by image, or by prompt if it is a score.

    All images that a model generates for one prompt may well deserve the same verdict.
    """
    if "score" in question.answer.model_fields:
        return digest(dict(question.values))[:16]
    return digest([hashlib.sha256(image).hexdigest() for image in question.images])[:16]


def should_differ(reply: Reply[Any]) -> bool:
    """Whether an answer has free text. A choice alone may be right any number of times in a row."""
    if getattr(reply.answer, "shared", False):  # and so may the subject of an album
        return False
    texts = (getattr(reply.answer, name) for name in text_fields(type(reply.answer))) if reply.answer else ()
    return any(text.strip() and text not in NO_TEXT for text in texts)


def excerpt(text: str) -> str:
    """The start of what a model wrote, safe for a terminal."""
    return printable(repr(text[:_SHOWN] + ("..." if len(text) > _SHOWN else "")))


def malformed(number: int, asked: int, faults: Counter[str]) -> str:
    """How many answers cannot be used, and why."""
    why = ", ".join(f"{fault}: {times}" for fault, times in faults.most_common(3))
    return f"{number} of {asked} answers cannot be used" + (f" ({why})" if why else "")


def remedy(faults: Mapping[str, int], settings: Asked, section: str = "vlm") -> str:
    """The likeliest fix for malformed answers, given how often each fault was found."""
    fault = max(faults, key=faults.__getitem__, default="")
    more = f"Raise {section}.max_tokens (now {settings.max_tokens})"
    if fault == THINKING:
        return f"{more}, or turn thinking off in {section}.extra_body"
    if fault == CUT_OFF:
        return more
    short = f", set {section}.short_prompts=true for a small one" if section == "vlm" else ""
    return f"Choose a stronger {section}.model{short}, or raise {section}.max_malformed"


class Watch:
    """Follows the replies that one worker gets, cached ones too, in the order of their questions."""

    def __init__(self, settings: Asked, section: str = "vlm") -> None:
        self._settings, self._section = settings, section
        self._problems: Counter[str | None] = Counter()
        self._faults: Counter[str] = Counter()
        self._tokens = 0
        self._last: dict[str, Any] = {}
        self._topics: defaultdict[str, set[str]] = defaultdict(set)
        """By prompt: those that got its last answer in a row."""
        self._judges: set[str] = set()
        """Prompts whose verdicts have differed. On clean data, a good judge often repeats itself."""
        self._scores: set[int] = set()
        self._scored: set[str] = set()
        """The topics that were scored while there was only one score."""

    def count(self, reply: Reply[Any]) -> None:
        """Note a reply.

        Raises:
            UserError: too many were malformed, or all were refused.
        """
        settings, problems = self._settings, self._problems
        problems[reply.problem] += 1
        self._tokens += reply.prompt_tokens + reply.completion_tokens
        last = f"; the last: {excerpt(reply.raw[-1])}" if reply.raw and reply.raw[-1] else ""
        if reply.problem == "malformed":
            self._faults[reply.detail] += 1
            if problems["malformed"] >= _SLACK + settings.max_malformed * problems.total():
                what = malformed(problems["malformed"], problems.total(), self._faults)
                raise self._stop(what + last, remedy(self._faults, settings, self._section))
        if problems["refused"] >= _REFUSALS and not problems[None] and settings.min_answered:
            fix = f"Check that {self._section}.model accepts images, or choose another"
            raise self._stop(f"{problems['refused']} questions were refused and none was answered{last}", fix)

    def see(self, question: Question[Any], reply: Reply[Any]) -> None:
        """Note a reply, and compare it with those before.

        Raises:
            UserError: as `count`, or too many different images got the same answer in a row.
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
            topics.add(topic_of(question))
        if len(topics) > most:
            what = f"{len(topics)} different images in a row got the same answer"
            raise self._stop(f"{what}, {excerpt(reply.answer.model_dump_json())}", SAME_ANSWER_FIX)

    def see_score(self, question: Question[Any], reply: Reply[Any]) -> None:
        """For constrained decoding, which gets a score even from a model that cannot judge.

        Raises:
            UserError: it has given the same score to everything so far, whatever its reasons.
        """
        if (score := getattr(reply.answer, "score", None)) is None or not self._settings.max_identical:
            return
        self._scores.add(score)
        if len(self._scores) == 1:
            self._scored.add(topic_of(question))
        if len(self._scored) > self._settings.max_identical:
            fix = "Choose a larger model; if the score is right, set vlm.max_identical=null"
            raise self._stop(f"its first {len(self._scored)} verdicts all have the score {score}", fix)

    def _stop(self, what: str, fix: str) -> UselessAnswersError:
        return UselessAnswersError(
            f"{what}; stopped after {self._tokens:,} tokens", f"{self._section}.model", fix
        )
