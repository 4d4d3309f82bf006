"""Tell e-mail addresses from code that looks like one, such as `x@self.weight` or `ssh pi@host.org`.

A missed address is worse than a damaged line, so the evidence depends on the domain. A name that is no
top-level domain is no address. One that is rare in mail, such as `.data`, is dropped on a hint of code. A
common one is dropped only where the syntax leaves no doubt.
"""

from __future__ import annotations

from functools import cache

import regex
from publicsuffixlist import PublicSuffixList

from nextscale.infra.system.url_secrets import remove_url_secrets

CONTEXT = 160
"""The number of characters before and after a match that decide about it."""

_COMMON = r"(?:com|org|net|edu|gov|mil|info|biz|[a-z]{2})"
_COMMON_DOMAIN = regex.compile(rf".*\.{_COMMON}", regex.I)
_RESERVED = regex.compile(r"(?:.*\.)?(?:example(?:\.(?:com|org|net))?|test|invalid)", regex.I)
"""The pattern for the domains that RFC 2606 reserves for examples. Nobody has an address there."""
_MISTYPED = regex.compile(
    r"(?i:gmail|googlemail|hotmail|outlook|yahoo|icloud|protonmail)\."
    rf"|[\w.-]*(?:\.{_COMMON}(?:\p{{Lu}}|\.\p{{Lu}}\p{{Ll}}{{2}})|\\-)"
)
"""The pattern for a domain with a wrong ending, the next word joined to it, or an escaped hyphen."""

_LOGIN_COMMAND = regex.compile(
    r"(?<![\w-])(?:(?:auto)?ssh|ssh-copy-id|sshfs|sftp|scp|rsync|mosh|slogin|rlogin|kinit)"
    r"(?: +(?:-\S+(?: +[^\s-]\S*)?|\S*[/.]\S*))* +[\"']?\Z"
)
"""The pattern for a command that takes `user@host`, followed only by its options and paths."""
_MESSAGE_ID = regex.compile(r"message-id\W{1,4}\S*\Z", regex.I)
_IN_URL = regex.compile(r"[a-zA-Z\d]://[^\s/?#,;\"'<>]*\Z")
_STRING_IN_CODE = regex.compile(r"(?:[=(\[{,:]\s*|\b(?:assert|return|echo) +|^\s+)[\"']|`\Z|<\w+[ >]")
_HINT_OF_CODE = regex.compile(r"[=`]|\w[(\[]|\breturn\b|<-|>>>")
_MENTION_OF_MAIL = regex.compile(r"mail|contact|author|<\Z", regex.I)

_SYNTAX = regex.compile(
    r"[+_%]++@"  # A decorator in a diff, or a pattern of SQL
    r"|(?:example|your[._]?(?:e?mail|name)?|user(?:name)?|foo)@"  # A placeholder
    r"|(?:git|hg)@(?:git|ssh\.|bitbucket\.|codeberg\.|heroku\.|[\w.-]++[:/]\S)"  # A code host's login
    r"|[^@]++@[\w.-]++:(?:[/~]|[\w.-]++/|[\w.-]+\.git\b)"  # The path of scp, or a shell's prompt
    r"|[^@]++@(?:self|cls|np|torch|v?\d+\.\d+)\."  # A product with an attribute, or a package's version
    r"|\w++@\w{1,2}\.(?:mT|mH|to\()"
    r"|[^@]++@[\w.]++(?<!\.(?:com|org|net|edu|gov|[a-z]{2}))[(\[]"
    r"|[^@]++@[\w.]+\.(?:to|mm|mv|t[rw]?)\("
    r"|[^@]++@[\w.-]+\.mp[34]\b"
    r"|[^@]++@(?:openssh\.com|libssh\.org)"  # The name of an algorithm or an extension of SSH
)
"""The pattern that matches at the start of something that looks like an address, but is code."""


@cache
def _load_suffixes() -> PublicSuffixList:
    return PublicSuffixList(accept_unknown=False, only_icann=True)  # The package has the list.


def is_address(before: str, match: str, domain: str, after: str) -> bool:
    """Return whether a match of the pattern for addresses is an e-mail address.

    Args:
        before: the end of the line's text before the match.
        domain: the match's domain, with plain dots.
        after: the start of the line's text after the match.
    """
    if url := _IN_URL.search(before):
        # The login of a URL stays if it is public or a placeholder.
        login: str = url[0] + match
        return remove_url_secrets(login) != login
    if _SYNTAX.match(match + after) or _LOGIN_COMMAND.search(before) or _MESSAGE_ID.search(before):
        return False
    if _RESERVED.fullmatch(domain):
        return not _STRING_IN_CODE.search(before)
    if _load_suffixes().publicsuffix(domain) is None:
        return bool(_MISTYPED.match(domain + after)) or (before.endswith("<") and after.startswith(">"))
    return bool(
        _COMMON_DOMAIN.fullmatch(domain) or _MENTION_OF_MAIL.search(before) or before.endswith(("'", '"'))
    ) or not _HINT_OF_CODE.search(before)
