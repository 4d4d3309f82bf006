"""Detect the legacy code page of a text that is not UTF-8, and make no guess if the evidence is weak.

Almost any bytes are valid in most code pages, and statistical detectors are often wrong about one short
sentence. Latin scripts are therefore recognised by spelling rules, and charset-normalizer is used only for
longer texts.
"""

from __future__ import annotations

import re
from itertools import pairwise

_ALPHABETS = {
    "cp1252": ("àâæçéèêëîïôœùûü", "äöüßé", "áéíñóúü", "áàâãçéêíóôõú", "àèéìòù", "åäæöøé", "àçèéíïòóúü"),
    "cp1250": ("áčďéěíňóřšťúůýž", "áäčďéíĺľňóôŕšťúýž", "ąćęłńóśźż", "áéíóöőúüű", "čćđšž", "ăâîşţ"),
    "cp1254": ("âçğıİîöşûü",),
    "cp1257": ("ąčęėįšųūž", "āčēģīķļņšūž"),
}
"""The non-ASCII letters of each language, grouped by the code page in which the language is written."""

_LETTER = "A-Za-zÀ-ÖØ-öø-ÿŒœ"
_NOT_WESTERN = re.compile(
    rf"""
    [\x00-\x08\x0e-\x19ƒˆ˜¤¦¨¬¯¸Ÿ]                          # hardly ever typed
    | [a-zß-öø-ÿ][À-ÖØ-ÞŒŠŽ] | [À-ÖØ-ÞŒŠŽ]{{2}}[a-z]        # capitals inside of a word
    | [À-ÖØ-öø-ÿ]{{4}} | (?<![A-Za-z])[À-ÖØ-öø-ÿ]{{2,3}}(?![A-Za-z])    # accents only
    | [{_LETTER}][€‚„†‡‰‹›“”•¡-£¥§©-«¬®°-³µ¶¹-¿÷][{_LETTER}]   # a symbol inside of a word
    | [{_LETTER}][‚„¡¿£¥¹¼-¾±] | [³¹¼-¾][a-zß-ÿ]              # a symbol on the wrong side of a word
    | [À-ÖØ-öø-ÿ][€†‡‰•¢§©µ¶°²³ªº÷] | [€†‡‰¢£¥§©®°-³µ¶¹-¾÷][À-ÖØ-öø-ÿ]
    | [^\x00-\x7f\xa0]{{5}} | [ÂÃ][\x80-¿] | â€              # other scripts, and UTF-8
    | (?<![A-Za-z])[”†‡‰‚›][@-~](?![a-zåäö])                 # Shift JIS
    | (?<!\w)[ÿþýðçñãõëïìîùûÞÝÐÇÑÃÕËÏÌÎÙÛ](?![\w'’])        # no word by itself
    | [b-df-hj-np-tv-z]š[b-df-hj-np-tv-z§] | Ž | [A-Z]Š[a-z] | [aeiou]–[aeo]s?\b    # Mac OS Roman
    | ™[a-z] | [A-Za-z]Õ[a-z]
    # Letters where no Western language has them, but those of Central Europe, the Baltic or Turkey do:
    | [þðýÞÐÝ] | õ(?!e) | ã(?![oes]|\b) | (?<![mhçlfr])ã\b | œ(?![uidb]|so|no) | æ[aeiou]
    | è[aeiouáéíkj] | \bè(?!re)[a-z] | [êè]\w{{0,20}}[jkwy] | [jkwz]\w{{0,20}}ê | jeè | ê[dbg] | [a-z]ës\b
    """,
    re.VERBOSE,
)

_OWN_SCRIPTS = {"cp932": ("[ぁ-ヿ]", 0.3), "euc_jp": ("[ぁ-ヿ]", 0.3), "euc_kr": ("[가-힣]", 0.95)}
"""The script (Kana or Hangul) that identifies each Japanese or Korean codec, and a threshold.

The threshold is the minimum fraction of a text's non-ASCII characters that must be in that script. It is high
enough that no other text reaches it by chance.
"""

_OTHER_SCRIPTS = ("cp1251", "koi8_r", "cp1253", "cp1255", "cp1256", "gb18030", "cp950", "cp932", "cp949")
_MIN_EVIDENCE = 64
"""The minimum number of non-ASCII bytes that a text needs for its encoding to be guessed statistically."""
_SAMPLE_BYTES = 1 << 14


def guess_code_page(data: bytes) -> str | None:
    """Return the codec of a text that is not UTF-8, or None if it cannot be detected with confidence."""
    if is_western(data):
        return "cp1252"
    if fitting := _find_other_latin_code_pages(data):
        text, *rivals = {data.decode(codec) for codec in fitting}
        return fitting[0] if not rivals and len(_non_ascii_letters(text)) >= 3 else None
    for codec, (script, share) in _OWN_SCRIPTS.items():
        others = re.sub(r"[\x00-\x7f]", "", data.decode(codec, "replace"))
        if (
            len(others) >= 16
            and "\ufffd" not in others
            and len(re.findall(script, others)) >= share * len(others)
        ):
            return codec
    return _detect_by_statistics(
        data[:_SAMPLE_BYTES].rpartition(b"\n")[0] if len(data) > _SAMPLE_BYTES else data
    )


def is_western(data: bytes) -> bool:
    """Return whether bytes look like Western European text when decoded as Windows-1252 (or Latin-1)."""
    try:
        text = data.decode("cp1252")
    except UnicodeDecodeError:
        return False
    if _NOT_WESTERN.search(text) or not re.search("[A-Za-z0-9]", text):
        return False
    # Names and loanwords mix languages. Accept that, unless another code page decodes the bytes differently
    # and yields the letters of a single language.
    return _is_one_language(text, "cp1252") or all(
        data.decode(codec) == text for codec in _find_other_latin_code_pages(data)
    )


def _find_other_latin_code_pages(data: bytes) -> list[str]:
    """Return the Latin code pages other than cp1252 that decode the bytes to the letters of one language."""
    texts = {codec: data.decode(codec, "replace") for codec in _ALPHABETS if codec != "cp1252"}
    return [
        codec
        for codec, text in texts.items()
        if _is_one_language(text, codec)
        and _non_ascii_letters(text)
        and 2 * len(re.findall("[A-Za-z]", text)) > len(re.findall(r"[^\x00-\x7f]", text))
        and not re.search(r"\ufffd|[^\W\d][^\w\x00-\x7f\xa0’–—…]+[^\W\d]", text)
        and not any(a.islower() and b.isupper() and not b.isascii() for a, b in pairwise(text))
    ]


def _is_one_language(text: str, codec: str) -> bool:
    letters = _non_ascii_letters(text)
    return any(letters <= set(alphabet + alphabet.upper()) for alphabet in _ALPHABETS[codec])


def _non_ascii_letters(text: str) -> set[str]:
    return {one for one in set(text) if one.isalpha() and not one.isascii()} - set("ªºµ")


def _detect_by_statistics(data: bytes) -> str | None:
    # Drop the ASCII words, because paths, numbers and English text would dominate the statistics.
    words = b" ".join(word for word in re.split(rb'[\s,;"]+', data) if not word.isascii())
    if sum(byte > 0x7F for byte in words) < _MIN_EVIDENCE:
        return None
    from charset_normalizer import from_bytes

    found = from_bytes(words, cp_isolation=list(_OTHER_SCRIPTS), threshold=0.1, preemptive_behaviour=False)
    ranked = sorted(found, key=lambda match: -match.coherence)
    if not ranked or ranked[0].coherence < 0.2:
        return None
    rival = ranked[1].coherence if len(ranked) > 1 else 0.0
    return ranked[0].encoding if ranked[0].coherence >= rival + 0.1 else None
