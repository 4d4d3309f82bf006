"""Find e-mail addresses and phone numbers, in time that is linear in the length of the text.

Each pattern either has a bounded length, or starts only at the beginning of a run of its characters and never
backtracks. libphonenumber only validates candidates of bounded length, and never scans the text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import phonenumbers
import regex

from nextscale.jobs.curate.redaction.lookalikes import CONTEXT, is_address
from nextscale.jobs.curate.redaction.measurements import may_describe_device, strip_measurement

Span = tuple[int, int]

# `\w` is too wide: in scripts without spaces, it would also match the sentence around an address.
_LETTER = r"\p{Latin}\p{Cyrillic}\p{Greek}\p{M}"
# This includes invisible characters, such as the soft hyphens at which web pages let an address wrap.
_LOCAL = rf"[{_LETTER}\p{{Cf}}\d_.%+'-]"
_LABEL = rf"[{_LETTER}\p{{Cf}}\d-]{{1,63}}+"
_AT = (
    r"(?:\\?@|＠|&(?:\#0?64|\#x0{0,2}40|commat);| ?[\[({<](?:at|@)[\])}>] ?"
    r"| @ (?=\S{1,63}\.(?:com|org|net|edu)(?![a-z])))"
)
_IN_URL = "%40"
_NAME_AT = rf"(?:{_LOCAL}++{_AT}|(?:(?!{_IN_URL}){_LOCAL})++{_IN_URL})"
_DOT = r"(?:[.．]| ?[\[({<](?:dot|\.)[\])}>] ?)"
_EMAIL = regex.compile(
    rf"(?:\G|(?<!{_LOCAL}))[.'-]*+(?P<address>{_NAME_AT}(?P<domain>(?:{_LABEL}{_DOT}){{1,16}}\p{{Cf}}?"
    rf"(?:xn--[a-z\d-]{{1,59}}|[{_LETTER}]{{2,24}}+)))",
    regex.IGNORECASE,
)
_DOT_OR_INVISIBLE = regex.compile(rf"({_DOT})|\p{{Cf}}", regex.IGNORECASE)
_HAS_AT = re.compile(r"[@＠%&\[({<](?:(?<=[@＠])|(?<=%)40|(?<=&)[#cC]|[aA][tT][\])}>])")
"""The pattern that finds a part of every `_AT` and `_IN_URL`. `re` skips quickly to its first character."""

_DASH = r"\-‐-―−－"
_GAP = rf"(?:\p{{Zs}}?[{_DASH}/]\p{{Zs}}?|[.\p{{Zs}}]|\p{{Zs}}?[(（]|[)）][{_DASH}\p{{Zs}}]?)"
_RUN = regex.compile(rf"(?:\(?[+＋]\p{{Zs}}?\(?|[(（])?\d++(?:{_GAP}\d++)*+")
"""The pattern for a possible phone number: groups of digits separated by spaces, dashes or brackets.

Dots and slashes also separate groups. This module calls a match a *run*.
"""
_GROUP = regex.compile(r"\d+")
_AMERICAN = regex.compile(
    rf"(?<![\d.{_DASH}])(?:1[.{_DASH}\p{{Zs}}])?(?:\(\d{{3}}\)\p{{Zs}}?\d{{3}}[.{_DASH}\p{{Zs}}]"
    rf"|\d{{3}}([.{_DASH}])\d{{3}}\1)\d{{4}}(?![.{_DASH}]?\d)"
)
"""The pattern for North American numbers, which are recognised by punctuation even if not assigned."""
_CUE = regex.compile(
    r"(?<=(?:\b(?:t[eé]l|t[eé]l[eé](?:phone|fono?)|phone|cell(?:phone)?|mob(?:ile?)?|fax|call|sms|whatsapp"
    r"|hotline|тел(?:ефон)?)|电话|電話|手机|전화|[☎📞])"
    r"(?:\W{1,3}(?:me|us|now|at|on|is|no|number)){0,3}\W{0,4})",
    regex.IGNORECASE,
)
_DEVICE = regex.compile(
    r"(?<=(?:phone|cell|mobile|fax|(?:video|roll) call|sms|whatsapp|电话|電話|手机)[\p{Zs},(（-]{0,3})",
    regex.IGNORECASE,
)
"""The pattern that matches after a cue that can also be an ordinary noun, as in "a cell phone 1920 1080"."""
_JOINED = regex.compile(
    rf"(?<=[{_LETTER}\d_=#\p{{Sc}}][{_DASH}]?)|(?<=isbn(?:-1[03])?:?\s{{0,20}})", regex.IGNORECASE
)
"""The pattern that matches just before a number that is part of an identifier, a formula or a price."""
_DECIMAL = regex.compile(r"\+?\d+\.\d{1,9}")
_DATE = regex.compile(
    r"(?:\d{4}([./-])\d\d?\1\d\d?|\d\d?([./-])\d\d?\2\d{4}|(?:19|20)\d\d ?\D ?(?:19|20)\d\d)\b"
)

_IS_POSSIBLE = phonenumbers.ValidationResult.IS_POSSIBLE

_MIN_DIGITS, _MAX_DIGITS = 7, 17
"""The minimum and maximum number of digits in a phone number. E.164 allows 15, and prefixes add more."""
_MIN_NATIONAL_DIGITS = 9
_LONGEST_NATIONAL = 64
"""The maximum length of a string of digit groups that is searched for phone numbers without a calling code.

The length is in characters, and is enough for a few numbers in a row. A longer string is probably a table of
numbers.
"""
_LONGEST_SIZE = len("1920 1080")
_CONTEXT = 24
"""The number of characters after a string of digit groups that are searched for a unit or a similar word."""


def find_emails(text: str) -> Iterator[Span]:
    """Yield the spans of the e-mail addresses in a text, in order, including `name [at] host [dot] org`."""
    # No address spans two lines, so the slow pattern only reads the lines that may have one.
    end = 0
    while mark := _HAS_AT.search(text, end):
        start, end = text.rfind("\n", 0, mark.start()) + 1, text.find("\n", mark.end()) + 1 or len(text)
        for found in _EMAIL.finditer(text, start, end):
            first, last = found.span("address")
            domain = _DOT_OR_INVISIBLE.sub(lambda one: "." if one[1] else "", found["domain"])
            before, after = text[max(start, first - CONTEXT) : first], text[last : min(end, last + CONTEXT)]
            if is_address(before, found["address"], domain, after):
                yield first, last


def find_phones(text: str, regions: Sequence[str]) -> Iterator[Span]:
    """Yield the spans of the phone numbers in a text, in order and without overlaps.

    Ungrouped digits count only after `+` or a word such as "phone", because most are ids, times or amounts.
    Digits that `measurements.py` recognises as a size or a quantity do not count.

    Args:
        regions: the countries whose numbers are recognised in their usual grouping, without a calling code.
    """
    for run in _RUN.finditer(text):
        start, digits = run.start(), run[0]
        if len(digits) < _MIN_DIGITS:
            continue
        is_cued, is_joined = bool(_CUE.match(text, start)), _JOINED.match(text, start)
        is_label = is_cued and not _DEVICE.match(text, start)
        # After a label such as "Tel:", a number of full length counts whatever its digits are.
        if len(digits) <= (_LONGEST_SIZE if is_label else _LONGEST_NATIONAL):
            after = text[run.end() : run.end() + _CONTEXT]
            is_cued = is_label or (is_cued and not may_describe_device(digits, after))
            digits = strip_measurement(digits, after)
        end = _match_international(digits) if is_cued or not is_joined else 0
        if is_cued and not end:
            end = _match_any_number(digits)
        if end:
            yield start, start + end
        start, rest = start + end, digits[end:]
        found = [one.span() for one in _AMERICAN.finditer(rest)]
        for first, last in _merge_spans(
            [*found, *_find_national(rest, regions)] if end or not is_joined else found
        ):
            yield start + first, start + last


def _possible_ends(run: str) -> list[int]:
    """Return the offsets at which a phone number could end in a string of digit groups, largest first.

    The number is assumed to begin at the start of the string.
    """
    ends, digits = [], 0
    for group in _GROUP.finditer(run):
        digits += len(group[0])
        if digits > _MAX_DIGITS:
            break
        if digits >= _MIN_DIGITS:
            ends.append(group.end())
    return ends[::-1]


def _match_international(run: str) -> int:
    """Return the length of the international phone number that begins a string of digit groups, or 0."""
    if not run.lstrip("(").startswith(("+", "＋", "00")) or _DECIMAL.fullmatch(run):
        return 0
    possible = 0
    for end in _possible_ends(run):
        try:
            number = phonenumbers.parse(run[:end], "GB")  # In GB, 00 is the international prefix.
        except phonenumbers.NumberParseException:
            continue
        if phonenumbers.is_valid_number(number) and not (run.startswith("00") and run[:end].isdecimal()):
            return end
        is_whole = phonenumbers.is_possible_number_with_reason(number) == _IS_POSSIBLE
        possible = possible or (end if is_whole and not run.lstrip("(").startswith("00") else 0)
    return possible


def _match_any_number(run: str) -> int:
    """Return the length of a possible phone number at the start of a string of digit groups, or 0.

    Any digits of the right length count, unless they form a date or a decimal number.
    """
    if _DATE.match(run) or _DECIMAL.fullmatch(run):
        return 0
    american = _AMERICAN.match(run)
    return american.end() if american else next(iter(_possible_ends(run)), 0)


def _find_national(run: str, regions: Sequence[str]) -> Iterator[Span]:
    """Yield the spans of the phone numbers without a calling code in a string of digit groups.

    A number must be valid in one of the countries in `regions`, and grouped as is usual there.
    """
    groups = _GROUP.findall(run) if len(run) <= _LONGEST_NATIONAL else []
    digits = "".join(groups)
    # `regex` may know digits of a later Unicode version than `int` does.
    if len(groups) < 2 or len(digits) < _MIN_NATIONAL_DIGITS or not digits.isdecimal():
        return
    # The matcher is slow, so it searches within a run only if there is a trunk prefix.
    has_prefix = any(group[0] == "0" and group.strip("0") for group in groups)
    for region in regions:
        if not has_prefix and not _is_assigned(digits, region):
            continue
        for found in phonenumbers.PhoneNumberMatcher(run, region, phonenumbers.Leniency.STRICT_GROUPING):
            own = _GROUP.findall(found.raw_string)
            is_grouped = len(own) > 1 and not _DECIMAL.fullmatch(found.raw_string)
            if is_grouped and sum(map(len, own)) >= _MIN_NATIONAL_DIGITS:
                yield found.start, found.end


def _is_assigned(digits: str, region: str) -> bool:
    number = phonenumbers.PhoneNumber(phonenumbers.country_code_for_region(region), int(digits))
    return len(digits) <= _MAX_DIGITS and phonenumbers.is_valid_number_for_region(number, region)


def _merge_spans(spans: list[Span]) -> list[Span]:
    merged: list[Span] = []
    for start, end in sorted(spans):
        if merged and start < merged[-1][1]:
            start, before = merged.pop()
            end = max(end, before)
        merged.append((start, end))
    return merged
