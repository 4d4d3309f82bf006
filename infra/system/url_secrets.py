"""Remove users, passwords, signatures and tokens from the URLs in a text that is logged or published."""

from __future__ import annotations

import re
from urllib.parse import quote, unquote

_URL = re.compile(r"(?<=[a-zA-Z\d]://)[^\s\"<>`\\]+")
"""The pattern for the part of a URL after its scheme."""

# A password may hold unescaped delimiters. After a colon, digits and a delimiter are a port instead.
_USER = re.compile(r"[\w.~%+!$*=&@{}-]*(?::(?!\d*(?:[/?#,;)]|$))[!-?A-~]*)?@(?:[\w.~%+!$*=&-]*@)*", re.ASCII)
_PUBLIC_LOGIN = re.compile(r"(?:(?<=ssh://)|(?<=sftp://))[\w.-]+@(?![^/]*@)")
"""The pattern for a login of SSH without a password. The URL does not work without it."""
_SHARED_USERS = ("admin", "anonymous", "git", "guest", "postgres", "root", "user", "username")
"""The users that name no person. They stay in a URL that has no password."""
_AZURE_SCHEMES = ("abfs://", "abfss://", "wasb://", "wasbs://")
"""The schemes in which the name before an `@` is a storage container."""

_PARAMETER = re.compile(
    r"(?P<separator>&amp;|[?&#]|(?P<in_path>;))(?P<name>[\w.%\[\]-]{1,64})="
    r"(?P<value>(?:(?![&#;')\]])(?(in_path)(?!\?))[!-~])*(?<![.,:!?]))",
    re.ASCII,
)
"""The pattern for a separator, a name and a value. Final punctuation belongs to the surrounding sentence."""

_SECRET = re.compile(
    r".*(?:token|signature|secret|password|passwd|credentials?|(?:api|access|auth|secret|private)key(?:id)?"
    r"|subscriptionkey|sessionid|sessid)"
    r"|sig|auth|authorization|jwt|hmac|pwd|pass|hdnts|hdnea|rlkey|resourcekey|googleaccessid|keypairid|qak"
)
"""The pattern for the names of secret parameters, in lower case and without punctuation."""
_SOMETIMES_SECRET = frozenset({"key", "code", "s", "sid", "sign", "session", "ticket", "hm", "oh"})
"""The names of the parameters that are secret if their value is as long as a key."""
_KEY = re.compile(r"(?=.*\d)[\w%+/=~.-]{20,}")
_SIGNED_WITH = re.compile(
    r"x(?:amz|goog).*|expires|policy|user(?:name)?|login|s[eprtv]|spr|sip|srt|ss|sk(?:oid|tid|[tesv])"
)
"""The pattern for the names of the parameters that accompany a secret, and are removed only with one."""

_PLACEHOLDER = re.compile(
    r"|\{.*|\$(?:[{(].*|[A-Z_]+|[a-z_]+|\d)|%(?:[sdv]|\(.*|[A-Z_]+%)"
    r"|[\[(][A-Za-z_ -]*\]?|:[a-z_]+|[*.xX-]{3,}"
    r"|(?i:(?:your|my|insert|enter|example|dummy)[a-z_-]*(?:key|token|secret|password|here|id)"
    r"|(?:[a-z]+_)*(?:api_?)?(?:key|token)|password|passwd|pass|secret)|[A-Z]+(?:_[A-Z]+)+"
)
"""The pattern for a value that code fills in, or that a reader replaces: `{key}`, `$TOKEN`, `YOUR_KEY`."""

_KNOWN_KEY = re.compile(
    r"(?<=/bot)\d{6,12}(?::|%3[Aa])[\w-]{34,}"  # Telegram
    r"|(?<=hooks\.slack\.com/services/)T\w+/B\w+/\w{20,}|(?<=/api/webhooks/)\d{16,}/[\w-]{60,}"  # and Discord
    r"|(?<![A-Za-z\d])(?:gh[opsur]_[A-Za-z\d]{36,}|github_pat_\w{60,}|glpat-[\w-]{20,}|hf_[A-Za-z]{34}\b"
    r"|sk-(?:proj-|svcacct-|ant-)[\w-]{40,}|sk-[A-Za-z\d]{48}\b|[rs]k_live_[A-Za-z\d]{24,}|AIza[\w-]{35}"
    r"|xox[abprs]-\d[\w-]{20,}|A[KS]IA[A-Z2-7]{16}\b|npm_[A-Za-z\d]{36}\b|pypi-AgE[\w-]{50,})",
    re.ASCII,
)
"""The pattern for the keys whose providers give them a recognisable form."""
_KNOWN_PREFIX = re.compile(
    r"/bot|/services/|/webhooks/|gh._|github_|glpat|hf_|sk-|k_live|AIza|xox|A[KS]IA|npm_|pypi-"
)
"""The pattern that finds a part of every known key, and is much faster."""
_MADE_UP = re.compile(r"EXAMPLE|(?i:x{8})")

_REMOVED = " "
"""The mark before the `?` or `#` of a removed parameter. No URL contains it."""
_AFTER_REMOVED = re.compile(rf"{_REMOVED}([?#])(&amp;|&)?")

_MAX_NESTING = 3
"""The number of levels to which URLs in the parameters of other URLs are cleaned."""


def remove_url_secrets(text: str) -> str:
    """Remove the user, the password and the secret parameters from each URL in a text.

    Secret parameters, such as signatures, tokens and API keys, are recognised by their names. Placeholders
    and all other parameters stay exactly as they are written. A key of a well-known form is replaced by
    `[secret]` wherever else it stands, such as in a path.
    """
    text = _clean_text(text, _MAX_NESTING)
    if not _KNOWN_PREFIX.search(text):
        return text
    return _KNOWN_KEY.sub(lambda key: key[0] if _MADE_UP.search(key[0]) else "[secret]", text)


def _clean_text(text: str, depth: int) -> str:
    def clean(found: re.Match[str]) -> str:
        # A proxy's or an archive's URL contains another URL.
        parts = found[0].split("://")
        if not (text.endswith(_AZURE_SCHEMES, 0, found.start()) or _PUBLIC_LOGIN.match(text, found.start())):
            parts = [_remove_login(part) for part in parts]
        return _clean_parameters("://".join(parts), depth)

    return _URL.sub(clean, text) if depth and "://" in text else text


def _remove_login(url: str) -> str:
    if (login := _USER.match(url)) is None:
        return url
    user, _, password = login[0].removesuffix("@").partition(":")
    is_shared = user in _SHARED_USERS and not password
    return url if is_shared or _PLACEHOLDER.fullmatch(password or user) else url[login.end() :]


def _clean_parameters(url: str, depth: int) -> str:
    found = [(one, re.sub(r"[\W_]", "", unquote(one["name"]).lower())) for one in _PARAMETER.finditer(url)]
    has_secret = any(_is_secret(name, one["value"]) for one, name in found)
    parts, at = [], 0
    for one, name in found:
        separator, written_name, value = one.group("separator", "name", "value")
        parts.append(url[at : one.start()])
        at = one.end()
        if has_secret and (_is_secret(name, value) or _SIGNED_WITH.fullmatch(name)):
            parts.append(_REMOVED + separator if separator in "?#" else "")
            continue
        if (inner := _clean_text(decoded := unquote(value), depth - 1)) != decoded:
            value = quote(inner, safe="") if value != decoded else inner
        parts.append(f"{separator}{written_name}={value}")
    # The next parameter that stays takes over a removed `?` or `#`.
    return _AFTER_REMOVED.sub(lambda one: one[1] if one[2] else "", "".join([*parts, url[at:]]))


def _is_secret(name: str, value: str) -> bool:
    is_named = _SECRET.fullmatch(name) or (name in _SOMETIMES_SECRET and _KEY.fullmatch(value))
    return bool(is_named) and not _PLACEHOLDER.fullmatch(value)
