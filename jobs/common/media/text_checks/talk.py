"""Recognise sentences in which a model talks to its user: refusals, requests for an image, and chatter."""

from __future__ import annotations

import re
from dataclasses import dataclass

from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose, is_verbatim
from nextscale.jobs.common.media.text_checks.sentences import SENTENCE_END, mask_quotations
from nextscale.jobs.common.media.text_checks.signs import Sign, find_signs, split_words

_CLAUSE_END = re.compile("[,;\uff0c]")
_OPENER = re.compile(
    r"(?i)(?:sure(?: thing)?|certainly|of course|absolutely|okay|ok|alright|got it|no problem|great question"
    r"|gerne?|natürlich|klar|bien sûr|\u00a1?claro|certo|por supuesto|конечно"
    r"|好的|当然可以|当然|はい|もちろんです)[!,.\uff01\uff0c\u3002\u3001]\s*"
)
_PRESENTING = re.compile(
    r"(?i)(?:here(?: is|['\u2019]s| are| you go)|below is|the following is|hier ist|voici|aquí"
    r"|aqui|ecco|вот)\b|以下|这是|下面|こちら"
)
_ECHO = re.compile(r"(?i)(?:please )?(?:describe|(?:write|generate|provide) an? [\w ]{0,20}for) th")
_SEEING = re.compile(r"(?i)\b(?:see|sehe|vois|veo|vejo|vedo|zie|вижу)\b|看")
_PRAISE = re.compile(r"(?i)(?:what an? |great |nice )[\w ]{0,20}(?:image|picture|photo|shot)!")
_ANNOUNCING = re.compile(
    r"(?i)\b(?:let me|i['\u2019](?:ll|ve)|i (?:will|have)) .{0,30}(?:descri|caption|analy)"
)
_MORE_HELP = re.compile(r"(?i)helps|anything else|need|detail|version|shorter|longer|sharing|mehr")
_PERCEIVING = re.compile(r"(?i)\b(?:you|i|we) (?:can |could |also |will )*(?:see|notice|observe)\b")
_NOT_WRITER = re.compile(
    r"\bI(?=[-.]\w| \w{2,20}i\b)|(?<=[a-z] )(?:[A-Z][a-z]+ |letter )I\b|\bi (?!can|am|do|won|will|apol)"
)
"""The pattern of the letter I where it is no pronoun, as in "World War I", "I-95" or Italian and Czech."""

_TALK_SIGNS = frozenset(Sign) - {Sign.IMAGE, Sign.NEGATION, Sign.FAILURE, Sign.SYSTEM, Sign.DISPLAY}


_Verdict = tuple[str | None, bool]
"""The kind of talk that a sentence may be, if any, and whether the evidence is enough to remove it."""


@dataclass(frozen=True)
class _Sentence:
    """A sentence without its quotations, with its signs and what is known about its text."""

    text: str
    signs: set[Sign]
    by_model: bool
    purpose: Purpose

    def has(self, *signs: Sign) -> bool:
        """Return whether the sentence has any of the signs."""
        return not self.signs.isdisjoint(signs)

    @property
    def is_strict(self) -> bool:
        """Whether the sentence is of a model's description, which has no reason to address anyone."""
        return self.by_model and self.purpose == "description"

    @property
    def can_be_sure(self) -> bool:
        """Whether the sentence can be a certain fault. A user's dialogue may teach a refusal on purpose."""
        return self.by_model or self.purpose != "reply"


def remove_talk(text: str, by_model: bool, purpose: Purpose) -> CheckedText | None:
    """Reject a text that starts with a refusal, and remove the sentences that are addressed to a user.

    A user's instruction or reply keeps such sentences, with a doubt.
    """
    opener = _OPENER.match(text) if purpose != "reply" else None
    if (
        not opener
        and not (by_model and "?" in text)
        and _TALK_SIGNS.isdisjoint(find_signs(split_words(text)))
    ):
        return None
    masked, start = mask_quotations(text), opener.end() if opener else 0
    ends = [one.end() for one in SENTENCE_END.finditer(masked, start) if start < one.end() < len(text)]
    kept: list[str] = []
    # A person may start with "Okay, ...", but does not answer "Certainly!" before a description.
    is_answer = opener and purpose == "description" and "," not in opener[0] and text.count(" ") > 4
    doubt, is_cut = None, bool(opener and (by_model or is_answer))
    for begin, end in zip([start, *ends], [*ends, len(text)], strict=True):
        reason, is_sure = _classify_sentence(masked[begin:end], by_model, purpose)
        if is_sure and reason != "chatter" and not kept:
            return CheckedText(None, reason)
        if is_sure:
            is_cut = True
        else:
            kept.append(text[begin:end])
            doubt = doubt or reason
    if is_cut:
        cleaned = "".join(kept).strip()
        if is_verbatim(by_model, purpose) and split_words(cleaned):
            return CheckedText(text, None, "chatter")
        return CheckedText(cleaned if split_words(cleaned) else None, "chatter", doubt)
    if opener and purpose == "description" and len(text) > 2 * start:
        doubt = doubt or "chatter"
    return CheckedText(text, None, doubt) if doubt else None


def _is_unable(words: str, signs: set[Sign]) -> bool:
    is_negated = {Sign.WRITER, Sign.NEGATION} <= signs and re.search(r"\b(?:can|able)\b(?!')", words)
    return Sign.INABILITY in signs or bool(is_negated)


def _declines(clause: str, around: set[Sign]) -> bool:
    """Return whether one clause says that its writer will not do the task. `around` is of its sentence."""
    signs = find_signs(split_words(clause))
    evidence = signs & {Sign.WRITER, Sign.TASK} | around & {Sign.APOLOGY}
    return _is_unable(clause, signs) and len(evidence) >= 2


def _classify_sentence(text: str, by_model: bool, purpose: Purpose) -> _Verdict:
    sentence = _Sentence(text, find_signs(split_words(_NOT_WRITER.sub("", text))), by_model, purpose)
    for find in (_find_assistant, _find_missing_image, _find_refusal, _find_chatter):
        if verdict := find(sentence):
            return verdict
    return None, False


def _find_assistant(one: _Sentence) -> _Verdict | None:
    """Judge a sentence in which a model speaks of being a model, or of its user and its rules."""
    if not one.has(Sign.ASSISTANT) or not (one.is_strict or one.has(Sign.WRITER, Sign.TASK, Sign.IMAGE)):
        return None
    is_sure = one.can_be_sure and (one.by_model or one.has(Sign.WRITER, Sign.INABILITY))
    if one.has(Sign.INABILITY, Sign.NEGATION):
        return "refusal", is_sure
    return ("chatter", is_sure) if one.purpose == "description" else None


def _find_missing_image(one: _Sentence) -> _Verdict | None:
    """Judge a sentence that says that no image has arrived, or asks for an image."""
    if not {Sign.IMAGE, Sign.DELIVERY} <= one.signs or one.purpose == "instruction":
        return None
    if one.has(Sign.NEGATION):
        return "no_image", one.can_be_sure and (one.has(Sign.WRITER, Sign.READER) or len(one.text) < 50)
    if one.has(Sign.READER) and (one.has(Sign.TASK) or re.search(r"(?i)please|\?", one.text)):
        return "no_image", one.is_strict or (one.can_be_sure and {Sign.WRITER, Sign.TASK} <= one.signs)
    return None


def _find_refusal(one: _Sentence) -> _Verdict | None:
    """Judge a sentence that says what its writer cannot do, or cannot see."""
    if _is_unable(one.text, one.signs):
        evidence = len(one.signs & {Sign.WRITER, Sign.APOLOGY, Sign.TASK})
        if evidence >= 2 or (evidence and (one.has(Sign.IMAGE) or one.is_strict)):
            clauses = _CLAUSE_END.split(one.text)
            is_clear = one.is_strict or any(_declines(clause, one.signs) for clause in clauses)
            return "refusal", one.can_be_sure and one.has(Sign.WRITER, Sign.APOLOGY) and is_clear
        if one.has(Sign.WRITER) and len(one.text) < 30:
            return "refusal", False
    if {Sign.WRITER, Sign.IMAGE, Sign.NEGATION} <= one.signs and one.purpose == "description":
        return "no_image", one.is_strict or (len(one.text) < 50 and bool(_SEEING.search(one.text)))
    return None


def _find_chatter(one: _Sentence) -> _Verdict | None:
    """Judge a sentence that introduces a description, repeats the prompt, or turns to the reader."""
    text, is_personal = one.text.rstrip(), one.has(Sign.WRITER, Sign.READER)
    is_preface = text.endswith((":", "\uff1a"))
    is_about_answer = one.has(Sign.TASK) or (is_preface and one.has(Sign.WRITER, Sign.READER, Sign.IMAGE))
    if one.purpose != "reply" and is_about_answer and _PRESENTING.match(text):
        return "chatter", one.by_model or is_preface
    if one.purpose != "description":
        return None
    if (
        (one.has(Sign.IMAGE) and _ECHO.match(text))
        or _ANNOUNCING.search(text)
        or (one.by_model and _PRAISE.match(text))
    ):
        return "chatter", True
    if one.has(Sign.OFFER):
        is_about_task = one.has(Sign.TASK) or bool(_MORE_HELP.search(text))
        return "chatter", one.by_model or (
            is_about_task and (is_personal or "helps" in text or "sharing" in text)
        )
    if one.is_strict and (is_personal or text.endswith("?")) and not _PERCEIVING.search(text):
        # A pronoun late in a sentence may be impersonal, as in "a ride that drops you".
        is_early = not find_signs(split_words(text)[:4]).isdisjoint((Sign.WRITER, Sign.READER))
        return "chatter", is_early or one.has(Sign.TASK) or text.endswith("?")
    if {Sign.WRITER, Sign.TASK} <= one.signs and one.has(Sign.IMAGE, Sign.READER):
        return "chatter", False
    return None
