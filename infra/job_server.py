"""Requests to Ray's job server, which may sit behind a proxy that fails now and then."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from nextscale.infra.errors import UserError

if TYPE_CHECKING:
    from ray.job_submission import JobSubmissionClient

T = TypeVar("T")

FINAL = frozenset({"SUCCEEDED", "FAILED", "STOPPED"})
"""States of a Ray job that has ended."""

MISSING = "MISSING"
"""What we call the state of a job that the cluster does not know."""

RECONNECTS = 5
"""How many times in a row a request is repeated before we give up; the job itself continues."""

FIRST_WAIT = 1.0
"""Seconds before the first repetition; each wait is twice the one before."""

STOP_SECONDS = 120.0
"""How long a cancelled job is waited for."""

_STATUS = re.compile(r"Request failed with status code (\d+)")


def connect(address: str) -> JobSubmissionClient:
    """A client of the server at an address.

    Raises:
        UserError: no server answers, or it refuses our token.
    """
    from ray._raylet import AuthenticationTokenLoader  # type: ignore[attr-defined]
    from ray.exceptions import AuthenticationError
    from ray.job_submission import JobSubmissionClient

    # Clusters started by Ray 2.60 require a token. The client sends it only if RAY_AUTH_MODE=token was set
    # before Ray was loaded, so we pass it here: RAY_AUTH_TOKEN, or ~/.ray/auth_token.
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
            fix = "Start Ray there with its dashboard, or correct ray_address in the recipe"
            raise UserError("no Ray job server answers", address, fix) from error

    return patiently(attempt, address)


def patiently(request: Callable[[], T], address: str) -> T:
    """The result of a request, repeated while the server cannot be reached or is overloaded.

    Raises:
        UserError: that goes on for about half a minute.
    """
    failures = 0
    while True:
        try:
            return request()
        except (RuntimeError, OSError) as error:
            status = _status(error)
            if isinstance(error, RuntimeError) and status < 500 and status not in (408, 429):
                raise
            if failures == RECONNECTS:
                what = f"the job server does not answer ({' '.join(str(error).split())[:200]})"
                fix = "Its jobs keep running; run the same command again to follow them"
                raise UserError(what, address, fix) from error
        time.sleep(FIRST_WAIT * 2**failures)
        failures += 1


def state(client: JobSubmissionClient, name: str) -> str:
    """The state of a job; see `patiently`."""
    return patiently(partial(state_now, client, name), client.get_address())


def state_now(client: JobSubmissionClient, name: str) -> str:
    """The state of a job, from one request."""
    try:
        return str(client.get_job_status(name).value)
    except RuntimeError as error:
        if _status(error) == 404:
            return MISSING
        raise


def stop(client: JobSubmissionClient, name: str) -> None:
    """Stop a job and wait for its end, as the next launch would join a job that is ending.

    Raises:
        UserError: the server cannot be reached, or the job does not end.
    """
    with suppress(RuntimeError):  # the cluster may have forgotten it
        patiently(partial(client.stop_job, name), client.get_address())
    deadline = time.monotonic() + STOP_SECONDS
    while state(client, name) not in FINAL | {MISSING}:
        if time.monotonic() > deadline:
            raise UserError(f"job {name} does not stop", client.get_address(), f"Try: ray job stop {name}")
        time.sleep(0.2)


def _status(error: Exception) -> int:
    """The HTTP status behind an error of Ray's client, which has it only in its text; 0 if there is none."""
    found = _STATUS.match(str(error))
    return int(found[1]) if found else 0
