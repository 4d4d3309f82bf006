"""Send requests to Ray's job server, with retries, because it may sit behind an unreliable proxy."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from ssl import SSLCertVerificationError
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError
from urllib.request import urlopen

from nextscale.infra.errors import UserError
from nextscale.infra.launching.local_ray import _require_answer

if TYPE_CHECKING:
    from ray.job_submission import JobSubmissionClient


FINAL = frozenset({"SUCCEEDED", "FAILED", "STOPPED"})
"""The states of a Ray job that has ended."""

MISSING = "MISSING"
"""The state that this module reports for a job that the cluster does not know."""

RECONNECTS = 5
"""The maximum number of retries of a failed request. The job itself keeps running after we give up."""

FIRST_WAIT_SECONDS = 1.0
"""The wait in seconds before the first retry. Each later wait is twice as long as the previous one."""

STOP_SECONDS = 120.0
"""The maximum time in seconds to wait for a cancelled job to end."""

ANSWER_SECONDS = 10.0
"""The time in seconds that `require_answer` waits for a server."""

_NO_SERVER = "no Ray job server answers"
_NO_SERVER_FIX = "Start Ray there with its dashboard, or correct ray_address in the recipe"
_STATUS = re.compile(r"Request failed with status code (\d+)")


def require_answer(address: str) -> None:
    """Raise a `UserError` within seconds if no Ray job server answers at an address.

    Ray's client has no time limit, so it would wait for minutes for a host behind a firewall.
    """
    if not address.startswith(("http://", "https://")):  # Ray asks such a cluster for its job server's URL.
        try:
            return _require_answer(address)
        except UserError as error:
            raise UserError(_NO_SERVER, address, _NO_SERVER_FIX) from error
    try:
        urlopen(f"{address.rstrip('/')}/api/version", timeout=ANSWER_SECONDS).close()
    except HTTPError as error:
        error.close()
        # `connect` handles any other status, such as that for a missing token.
        if error.code == 404:
            raise UserError(_NO_SERVER, address, _NO_SERVER_FIX) from error
    except (OSError, HTTPException, ValueError) as error:
        # Ray's client may trust other certificates than urllib does.
        if not isinstance(getattr(error, "reason", None), SSLCertVerificationError):
            raise UserError(_NO_SERVER, address, _NO_SERVER_FIX) from error


def connect(address: str) -> JobSubmissionClient:
    """Connect to the Ray job server at an address, and return a client for it.

    Raises:
        UserError: no server answers, or the server refuses the authentication token.
    """
    from ray._raylet import AuthenticationTokenLoader  # type: ignore[attr-defined]
    from ray.exceptions import AuthenticationError
    from ray.job_submission import JobSubmissionClient

    # Clusters started by Ray 2.60 require a token, from RAY_AUTH_TOKEN or ~/.ray/auth_token. The client sends
    # it only if RAY_AUTH_MODE=token was set before Ray was imported, so we pass it explicitly.
    tokens: Any = AuthenticationTokenLoader.instance()
    has_token = tokens.has_token(ignore_auth_mode=True)
    token = tokens.get_raw_token(ignore_auth_mode=True) if has_token else ""
    headers = {"Authorization": f"Bearer {token}"} if token else None

    def attempt() -> JobSubmissionClient:
        try:
            return JobSubmissionClient(address, headers=headers)
        except AuthenticationError as error:
            fix = "Set RAY_AUTH_TOKEN to the cluster's token"
            raise UserError("the job server does not accept our token", address, fix) from error
        except ConnectionError as error:
            raise UserError(_NO_SERVER, address, _NO_SERVER_FIX) from error

    return retry_with_backoff(attempt, address)


def retry_with_backoff[T](request: Callable[[], T], address: str) -> T:
    """Call `request` and return its result, retrying with backoff while the server is down or overloaded.

    Raises:
        UserError: the request still fails after about half a minute.
    """
    failures = 0
    while True:
        try:
            return request()
        except (RuntimeError, OSError) as error:
            status = _parse_http_status(error)
            if isinstance(error, RuntimeError) and status < 500 and status not in (408, 429):
                raise
            if failures == RECONNECTS:
                what = f"the job server does not answer ({' '.join(str(error).split())[:200]})"
                fix = "Its jobs keep running; run the same command again to follow them"
                raise UserError(what, address, fix) from error
        time.sleep(FIRST_WAIT_SECONDS * 2**failures)
        failures += 1


def state(client: JobSubmissionClient, name: str) -> str:
    """Return the state of a Ray job, or `MISSING` for an unknown job. Failed requests are retried."""
    return retry_with_backoff(partial(state_now, client, name), client.get_address())


def state_now(client: JobSubmissionClient, name: str) -> str:
    """Return the state of a Ray job, or `MISSING` for an unknown job, from one request without retries."""
    try:
        return str(client.get_job_status(name).value)
    except RuntimeError as error:
        if _parse_http_status(error) == 404:
            return MISSING
        raise


def stop(client: JobSubmissionClient, name: str) -> None:
    """Stop a Ray job and wait until it has ended, so that the next launch does not attach to a dying job.

    Raises:
        UserError: the server cannot be reached, or the job does not end within `STOP_SECONDS`.
    """
    with suppress(RuntimeError):  # The cluster may no longer know the job.
        retry_with_backoff(partial(client.stop_job, name), client.get_address())
    deadline = time.monotonic() + STOP_SECONDS
    while state(client, name) not in FINAL | {MISSING}:
        if time.monotonic() > deadline:
            raise UserError(f"job {name} does not stop", client.get_address(), f"Try: ray job stop {name}")
        time.sleep(0.2)


def _parse_http_status(error: Exception) -> int:
    """Parse the HTTP status code from the message of an error of Ray's client. Return 0 if there is none."""
    found = _STATUS.match(str(error))
    return int(found[1]) if found else 0
