"""The score `builtin:language`: language identification with py3langid, whose model is in its package.

A few words rarely identify a language, and the most probable language is wrong for most short English
captions. The score therefore weighs the allowed languages against the others, and a low limit rejects only
text that is clearly foreign.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import regex
from py3langid.langid import MODEL_FILE, LanguageIdentifier

from nextscale.infra.errors import UserError
from nextscale.jobs.media.words import letters

UNDETERMINED = "und"

_NO_LANGUAGE = "zxx"
"""The model's class for numbers, identifiers and markup, which count against no language."""

_SHORT = 20
"""The number of letters below which a text's log-odds are halved, as one name or loanword sways the model."""

_NAME = regex.compile(r"\b\p{Lu}\w+(?: (?:(?:d[aeiou]|del|l[ae]|v[ao]n) )?\p{Lu}\w+)+")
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
        little weight in them.
        """
        rest, names = _NAME.subn(" ", text) if len(text) <= _EXCERPT else (text, 0)
        found = [
            self._identify(text),
            *[self._identify(rest)] * bool(names and letters(rest.strip()) >= _MIN_LETTERS_WITHOUT_NAMES),
        ]
        return max(found, key=lambda pair: pair[0])

    def _identify(self, text: str) -> tuple[float, str]:
        sample = _sample(text).lower()  # The model was trained on few capital letters.
        if not any(map(str.isalpha, sample)):
            return 1.0, UNDETERMINED
        ranked = [pair for pair in _model().rank(sample) if pair[0] != _NO_LANGUAGE]
        allowed = next((chance for code, chance in ranked if code in self._allow), 0.0)
        other = next((chance for code, chance in ranked if code not in self._allow), 0.0)
        if letters(sample) < _SHORT:
            allowed, other = allowed**0.5, other**0.5
        code, chance = ranked[0]
        score = allowed / (allowed + other) if allowed + other else 1.0
        return score, code if chance > 0.5 else UNDETERMINED


@cache
def _model() -> LanguageIdentifier:
    return LanguageIdentifier.from_model_file(MODEL_FILE, norm_probs=True)


def _sample(text: str) -> str:
    if len(text) <= _EXCERPT * _EXCERPTS:
        return text
    step = (len(text) - _EXCERPT) // (_EXCERPTS - 1)
    return " ".join(text[n * step : n * step + _EXCERPT] for n in range(_EXCERPTS))
