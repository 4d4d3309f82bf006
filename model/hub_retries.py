"""Repeat requests for models that fail for a passing reason: a rate limit, a server error or a timeout.

huggingface_hub repeats only some of its requests, and waits for ever for the answers of its API.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

_PAUSES = (1, 2, 4, 8, 8)
"""The seconds before each further attempt, unless the hub asks for another pause."""
_QUERY_PATIENCE = 3
"""The timeout of a query, as a multiple of the download timeout. A mirror may first have to ask the hub."""


def retry_hub_call[T](call: Callable[[], T], *, has_fallback: bool = False) -> T:
    """Call a function of huggingface_hub, and repeat it after a passing failure.

    Args:
        has_fallback: whether the cache can stand in for the hub. The call is then not repeated.
    """
    for usual in () if has_fallback else _PAUSES:
        try:
            return _call_with_timeout(call)
        except Exception as error:
            if (pause := _choose_pause(error, usual)) is None:
                raise
        time.sleep(pause)
    return _call_with_timeout(call)


def _choose_pause(error: BaseException | None, usual: float) -> float | None:
    """Return the seconds to wait after an error, or None if another attempt would fail too.

    A refused connection or an unknown host is not repeated, so a machine without a network fails at once.
    """
    from huggingface_hub.errors import HfHubHTTPError
    from huggingface_hub.utils import httpx, parse_ratelimit_headers  # type: ignore[attr-defined]

    while error is not None:
        if isinstance(error, httpx.TimeoutException | httpx.ReadError | httpx.RemoteProtocolError):
            return usual
        if isinstance(error, HfHubHTTPError):
            status, headers = error.response.status_code, error.response.headers
            if status not in (408, 429) and status < 500:
                return None
            if status == 429 and (limit := parse_ratelimit_headers(headers)) and not limit.remaining:
                return limit.reset_in_seconds + 1
            asked = headers.get("Retry-After", "")
            return int(asked) + 1 if asked.isdecimal() else usual
        error = error.__cause__
    return None


def _call_with_timeout[T](call: Callable[[], T]) -> T:
    from huggingface_hub import get_session

    # huggingface_hub replaces its session after some errors.
    if _limit_wait not in (hooks := get_session().event_hooks["request"]):
        hooks.append(_limit_wait)
    return call()


def _limit_wait(request: Any) -> None:
    """Give a query about a model a timeout if it has none, and limit the wait for any connection."""
    from huggingface_hub import constants

    limits = request.extensions.get("timeout", {})
    if request.method == "GET" and "/api/models/" in request.url.path and limits.get("read") is None:
        seconds = constants.HF_HUB_DOWNLOAD_TIMEOUT
        request.extensions["timeout"] = limits | {"connect": seconds, "read": _QUERY_PATIENCE * seconds}
    elif (limits.get("connect") or 0) > constants.HF_HUB_DOWNLOAD_TIMEOUT:
        # A huge HF_HUB_ETAG_TIMEOUT would overflow the system's timer.
        request.extensions["timeout"] = limits | {"connect": constants.HF_HUB_DOWNLOAD_TIMEOUT}
