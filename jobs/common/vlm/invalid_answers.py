"""Detect answers that have the right format but are useless: refusals, echoes, loops and contradictions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from nextscale.jobs.common.vlm.answer_format import text_fields
from nextscale.jobs.common.vlm.answers import EditVerdict, SubjectVerdict

CUT_OFF = "cut off at max_tokens"
THINKING = "max_tokens was used up by thinking"
ECHO = "an echo of the prompt"
LOOP = "the same words again and again"
CONTRADICTION = "a contradiction"
REFUSAL = "a refusal in place of the text"
EMPTY = "empty"
MISFIT = "not of the form that was asked for"

NO_TEXT = ("Is there readable text in the picture?", "No.")
"""The question and answer that the OCR prompt tells the model to give for an image without text.

They are exempt from the check for answers that merely copy the prompt.
"""

_REFUSAL = re.compile(
    r"(?:unfortunately, |as an ai\b[^.]{0,40}, )?"
    r"(?:(?:i'm|i am) (?:\w+ )?(?:sorry|unable|not able)|sorry\b|i apologi[sz]e"
    r"|i (?:can't|cannot|won't|will not)"
    r"|i (?:don't|do not) see (?:an|any|the) (?:image|picture)|please (?:provide|upload|share)"
    r"|no (?:image|picture) (?:is|was|has been) )"
)
_EXAMPLE = re.compile(r'"\w+"\s*:\s*"([^"]*)"')
_MARKS = re.compile(r"<<<|>>>|\{(?:caption|instruction|prompt|seconds)\}")
_FILLERS = ("string", "description", "image", "picture", "photo", "null", "n a", "placeholder")
_NGRAM_WORDS = 4
"""The number of words per n-gram for detecting echoes and loops.

Shorter phrases may occur both in a prompt and in a genuine answer.
"""


def is_refusal(text: str) -> bool:
    """Return whether a text starts with an English refusal, such as "I'm sorry" or "I cannot"."""
    return bool(_REFUSAL.match(text[:200].lower().replace("\u2019", "'")))


def find_fault(answer: BaseModel, template: str) -> str | None:
    """Return why an answer is unusable (a contradiction, refusal, echo or loop), or None if it is usable.

    Args:
        answer: an answer that already matches its schema.
        template: the prompt without the question's values, because a good answer may repeat those values.
    """
    if is_contradiction(type(answer), dict(answer)):
        return CONTRADICTION
    texts = {name: getattr(answer, name) for name in text_fields(type(answer))}
    if len(type(answer).model_fields) == 1 and any(map(is_refusal, texts.values())):
        return REFUSAL
    for name, text in texts.items():
        if text.strip() and text not in NO_TEXT:
            if _is_placeholder(text, name, template) or is_copied(text, template):
                return ECHO
            if _is_loop(text):
                return LOOP
    return None


def is_contradiction(answer: type[BaseModel], values: Mapping[str, Any]) -> bool:
    """Return whether the fields of a complete or partial answer contradict each other.

    An edit verdict with a score from 5 to 7 is consistent with either value of `follows`.
    """
    if issubclass(answer, EditVerdict) and {"score", "follows"} <= values.keys():
        return bool(values["score"] < 5 if values["follows"] else values["score"] > 7)
    if issubclass(answer, SubjectVerdict) and {"shared", "kind"} <= values.keys():
        return bool(values["shared"] == (values["kind"] == "none"))
    return False


def is_copied(text: str, prompt: str, share: float = 0.6) -> bool:
    """Return whether more than the fraction `share` of a text's word 4-grams also occur in the prompt."""
    known, phrases = set(_ngrams(prompt)), _ngrams(text)
    return sum(phrase in known for phrase in phrases) > share * len(phrases)


def _is_placeholder(text: str, field: str, template: str) -> bool:
    """Return whether a text is only a placeholder, such as `...`, `<caption>` or `your description here`.

    A value from the prompt's JSON example counts as a placeholder too.
    """
    said = " ".join(_words(text))
    bare = re.sub("^(?:the|an?|your) |(?: goes)? here$", "", said)
    examples = {" ".join(_words(example)) for example in _EXAMPLE.findall(template)}
    # The correct answer about a sign may be "Photo".
    is_filler = bare in (field, *_FILLERS) and field != "answer"
    return is_filler or said in examples or not text.strip(".…<>[]_- ") or bool(_MARKS.search(text))


def _is_loop(text: str) -> bool:
    phrases = _ngrams(text)
    return len(phrases) >= 8 and len(set(phrases)) < len(phrases) / 2


def _words(text: str) -> list[str]:
    return re.findall(r"\w+", text.casefold())


def _ngrams(text: str) -> list[tuple[str, ...]]:
    words = _words(text)
    return [tuple(words[start : start + _NGRAM_WORDS]) for start in range(len(words) - _NGRAM_WORDS + 1)]
