"""Find evidence of a caption's language that borrowed words cannot give: its script and its function words.

English captions are full of dishes, species, brands and places, whose spelling sways a language model.
"""

from __future__ import annotations

from collections.abc import Collection

import regex

from nextscale.infra.words import letters

_FUNCTION_WORDS = {
    "en": "the an and with without of at on from near over under by for is are its his her their this two",
    "de": "ein eine einer einem einen eines der das dem und mit auf aus vor für über unter im ist sind zwei",
    "nl": "een het zijn voor naar boven tegen bij uit naast onder twee",
    "fr": "un une les des et avec dans sur sous pour devant près est sont qui deux",
    "es": "un una unos unas el en y sobre para por junto entre que está están dos",
    "it": "un una uno il gli che sul sulla nel nella tra sono davanti",
    "pt": "um uma em na nas nos com sobre para por que dois duas",
    "ca": "amb els una un",
    "ro": "un și şi pe cu în din pentru două",
    "sv": "en ett och på med från två är",
    "da": "en et og på med fra ved af",
    "no": "en et og på med fra ved av",
    "pl": "na się przed nad przy jest oraz dla",
    "cs": "na se před nad při je ve",
    "hr": "na se ispred je sa",
    "hu": "egy és az két előtt",
    "fi": "ja kaksi kanssa edessä",
    "tr": "bir ve ile için iki üzerinde",
    "id": "sebuah seekor seorang yang dan dengan dari untuk sedang",
    "sw": "katika kwenye na ya wa",
    "tl": "ang mga ng isang sa",
    "vi": "một và của trên trong với đang",
}
"""Common function words of languages in the Latin script.

Words that are also English, such as "die", are left out. So are words that mostly link the parts of names and
dishes, such as "de", "al" and "con".
"""
_LANGUAGES_OF = {
    word: {code for code, words in _FUNCTION_WORDS.items() if word in words.split()}
    for word in " ".join(_FUNCTION_WORDS.values()).split()
}

_LINKING_WORD = regex.compile(
    r"(?<=\w )(?:de|del|dell[ao]|di|d[aou]|la|le|lo|los|las|no|van) (?!l[ao]s? \p{Lu})\p{Ll}"
)
"""The pattern for a function word that is also common in the names of dishes, such as "dulce de leche"."""

_OTHER_SCRIPTS = frozenset(
    regex.findall(
        r"\w+",
        "am ar ary arz as ba be bg bn dz el fa grc gu hbo he hi hy ja ka kk km kn ko ky lo mk ml mn mr my ne "
        "or pa ps ru sa sdh si ta te tg th tt ug uk ur uzs wuu yue zh",
    )
)
"""The languages that are not written in the Latin script."""

_LATIN_OR_NO_LETTER = regex.compile(r"[\P{L}\p{Latin}]+")
_LATIN = regex.compile(r"\p{Latin}")
_WORD = regex.compile(r"(?<![\w'’.-])(?:\p{Ll}+|^\p{Lu}\p{Ll}+(?= \p{Ll})|^Eine?)(?![\w'’-])")
"""The pattern for a word that is not part of a name. German also capitalises the noun after an article."""
_PLACE = regex.compile(r"\b\p{Lu}\w+ (?:sur|sous|en|el|et|y|im|dos|das|des|les|nad|na|(?:\w\w )?der) \p{Lu}")
"""The pattern for a name that has a function word in it, such as "Rothenburg ob der Tauber"."""


def has_foreign_script(text: str, allow: Collection[str]) -> bool:
    """Return whether a text is mostly in a script other than Latin, or no allowed language uses Latin."""
    others = letters(_LATIN_OR_NO_LETTER.sub("", text))
    return others > len(_LATIN.findall(text)) or _OTHER_SCRIPTS.issuperset(allow)


def count_foreign_function_words(text: str, allow: Collection[str]) -> int:
    """Count a text's function words of other languages, minus its function words of the allowed languages."""
    words = _WORD.findall(text.lower() if text.isupper() or text.istitle() else _PLACE.sub("X", text))
    found = (_LANGUAGES_OF.get(word.lower()) for word in words)
    return sum(1 if codes.isdisjoint(allow) else -1 for codes in found if codes)


def has_linking_word(text: str) -> bool:
    """Return whether a text has a word such as "de" or "di" that is not followed by a capitalised name."""
    return _LINKING_WORD.search(text) is not None
