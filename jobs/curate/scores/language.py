"""The score `builtin:language`: language identification with py3langid, whose model is in its package.

A few words rarely identify a language, and the most probable language is wrong for most short English
captions. The score therefore weighs the allowed languages against the others, and a low limit rejects only
text that is clearly foreign. The odds against a caption count in full only if its script or its grammar
confirms them (`language_evidence.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import regex
from py3langid.langid import MODEL_FILE, LanguageIdentifier

from nextscale.infra.errors import UserError
from nextscale.infra.words import letters
from nextscale.jobs.curate.scores.language_evidence import (
    count_foreign_function_words,
    has_foreign_script,
    has_linking_word,
)

UNDETERMINED = "und"

_NO_LANGUAGE = "zxx"
"""The model's class for numbers, identifiers and markup, which count against no language."""

_SHORT = 20
"""The number of letters below which a text's log-odds are halved, as one name or loanword sways the model."""

_CLEAR, _LIKELY, _WEAK, _NONE = 1.0, 0.7, 0.5, 0.3
"""The factors on a caption's log-odds, by the strength of the evidence that it is in another language."""

_CERTAIN = 0.9
"""The probability of one language that counts as evidence. Borrowed words resemble several languages."""

_CLEARLY_OTHER = 0.1
"""The score below which a rule stands back. It is above the limit for rejecting, as less is at stake."""

_LIST_SEPARATOR = regex.compile(r"[,;|/•·]| [-–—] ")
_MIN_PHRASE_WORDS = 4
"""The number of words below which a phrase may be the name of a dish, a product or a place."""

_LATIN = "la"
"""The model's class for Latin, which in a caption is nearly always the name of a species."""

_NAME = regex.compile(r"\b\p{Lu}\w+(?: (?:(?:d[aeiou]|del|l[ae]|l[ao]s|v[ao]n) ){0,2}\p{Lu}\w+)+")
_MIN_LETTERS_WITHOUT_NAMES = 6
"""The minimum number of letters that must remain for a caption to be scored without its proper names."""

_EXCERPT, _EXCERPTS = 500, 5
"""The length in characters, and the number, of the evenly spaced excerpts by which a long text is scored."""


class Identifier:
    """The scorer behind `builtin:language`, which identifies languages. See `Language` for its options."""

    def __init__(self, allow: Sequence[str]) -> None:
        self._allow = set(allow)
        if unknown := sorted(self._allow - set(_model().labels)):
            known = ", ".join(sorted(set(_model().labels) - {_NO_LANGUAGE}))
            raise UserError(f"unknown language {unknown[0]!r}", "builtin:language", f"Use some of {known}")

    def __call__(self, texts: Sequence[str]) -> list[tuple[float, str]]:
        """Return, for each text, the confidence that it is in an allowed language, and its language code.

        The confidence is a / (a + b), where a and b are the probabilities of the best allowed language and
        the best other language. The code is `und` unless one language has more than half of the probability.
        """
        return [self._identify_ignoring_names(text) for text in texts]

    def _identify_ignoring_names(self, text: str) -> tuple[float, str]:
        """Score a text with and without its multi-word proper names, and return the higher result.

        This makes `Rio de Janeiro at night` English. Long texts are scored only once, because names have
        little weight in them. So are texts with foreign function words, because German capitalises nouns.
        """
        whole = self._identify(text)
        if len(text) > _EXCERPT or count_foreign_function_words(text, self._allow) > 0:
            return whole
        rest, names = _NAME.subn(" ", text)
        if not names or letters(rest.strip()) < _MIN_LETTERS_WITHOUT_NAMES:
            return whole
        return max(whole, self._identify(rest), key=lambda pair: pair[0])

    def _identify(self, text: str) -> tuple[float, str]:
        sample = _sample(text).lower()  # The model was trained on few capital letters.
        if not any(map(str.isalpha, sample)):
            return 1.0, UNDETERMINED
        ranked = [pair for pair in _model().rank(sample) if pair[0] != _NO_LANGUAGE]
        allowed = next((chance for code, chance in ranked if code in self._allow), 0.0)
        other = next((chance for code, chance in ranked if code not in self._allow), 0.0)
        code, chance = ranked[0]
        weight = 0.5 if letters(sample) < _SHORT else 1.0
        if other > allowed and len(text) <= _EXCERPT:
            weight = min(weight, self._weigh_evidence(text, code, chance))
        allowed, other = allowed**weight, other**weight
        score = allowed / (allowed + other) if allowed + other else 1.0
        return score, code if chance > 0.5 else UNDETERMINED

    def _weigh_evidence(self, text: str, code: str, chance: float) -> float:
        """Return the factor on the log-odds of a caption that the model takes for another language.

        `code` is the most probable language, and `chance` is its probability.
        """
        balance = count_foreign_function_words(text, self._allow)
        if balance > 0 or has_foreign_script(text, self._allow):
            return _CLEAR
        lengths = [len(phrase.split()) for phrase in _LIST_SEPARATOR.split(text)]
        is_long = max(lengths) >= _MIN_PHRASE_WORDS
        if code == _LATIN or _NAME.fullmatch(text) or (len(lengths) > 1 and not is_long):
            return _NONE
        if chance >= _CERTAIN:
            return _CLEAR if is_long else _LIKELY
        return _LIKELY if len(lengths) == 1 and balance == 0 and has_linking_word(text) else _WEAK


def is_in_other_language(text: str, known: Sequence[str]) -> bool:
    """Return whether a text is clearly in none of the languages for which a rule has words.

    Such a rule must not judge the text.
    """
    ((score, code),) = Identifier(known)([text])
    return score < _CLEARLY_OTHER and (code != UNDETERMINED or count_foreign_function_words(text, known) > 0)


@cache
def _model() -> LanguageIdentifier:
    return LanguageIdentifier.from_model_file(MODEL_FILE, norm_probs=True)


def _sample(text: str) -> str:
    if len(text) <= _EXCERPT * _EXCERPTS:
        return text
    step = (len(text) - _EXCERPT) // (_EXCERPTS - 1)
    return " ".join(text[n * step : n * step + _EXCERPT] for n in range(_EXCERPTS))
