"""Send requests to one OpenAI-compatible server, with retries and limits on rate and concurrency."""

from __future__ import annotations

import asyncio
import logging
import math
import random
import re
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import cache
from typing import Any, cast

import httpx2
from openai import APIStatusError, AsyncOpenAI, DefaultAsyncHttpxClient, OpenAIError
from pydantic import BaseModel, ValidationError

from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.vlm.answer_format import without_thoughts
from nextscale.jobs.common.vlm.invalid_answers import CUT_OFF, THINKING
from nextscale.jobs.common.vlm.question import A, Problem, Reply
from nextscale.jobs.common.vlm.request import Message, Request
from nextscale.jobs.common.vlm.retired_models import describe_shutdown
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint

MAX_REPLY = 4 << 20
"""The maximum size of one HTTP reply, in bytes. The rest of a longer reply is not read."""

GIVE_UP = 16
"""The number of consecutive unanswered questions at which the client gives up on the server."""

MAX_WAIT = 600.0
"""The longest `Retry-After` that is honoured, in seconds. A longer one stops the job with an error."""

_LONGEST_PAUSE = 60.0

_MAX_DECODING = 2
"""The maximum number of questions whose images are decoded at once. The largest images take 300 MB each."""

_RETRY_STATUSES = (408, 409, 425, 429)
_FILTERED = ("content_filter", "content_policy_violation", "safety", "recitation")
_CUT_OFF = ("length", "model_length", "max_tokens", "repetition")
_ABORTED = ("abort", "aborted", "cancelled", "error", "insufficient_system_resource")

_MAX_RAW_LENGTH = 1 << 14
"""The maximum number of characters kept from the end of a model's raw output."""

_REJECTION_PATTERNS = {
    "max_tokens": "max_completion_tokens",
    "temperature": "temperature",
    "seed": "seed",
    "response_format": "response_format|schema|grammar",
}
"""The parameters that some servers reject, each with a regular expression that matches the server's error."""

OPENAI_HOST = "api.openai.com"

_NECESSARY_HEADERS = frozenset(
    ("accept", "accept-encoding", "authorization", "content-length", "content-type", "host", "user-agent")
) | {"x-stainless-raw-response"}  # The library reads this one back from its request.

_LOG = logging.getLogger(__name__)


class _TooLongError(Exception):
    """The error raised when a server's HTTP reply is larger than `MAX_REPLY` bytes."""


@dataclass(frozen=True)
class Outcome[A: BaseModel]:
    """The result of one HTTP request: an answer or a problem, with the token counts.

    `wait` is the delay in seconds that the server requested before the next request, if any.
    """

    answer: A | None = None
    problem: Problem | None = None
    prompt_tokens: int = 0
    completion_tokens: int = 0
    wait: float | None = None
    detail: str = ""
    model: str = ""
    status: int | None = None
    """The HTTP status with which the server has answered a failed request."""
    raw: str | None = None
    """The model's raw output, including its reasoning."""


@cache
def _tls_context() -> ssl.SSLContext:
    """Return the TLS context that all clients of a process share, since loading certificates takes 0.1 s."""
    return httpx2.create_ssl_context()


async def _drop_openai_headers(request: httpx2.Request) -> None:
    """Remove all but the necessary headers from a request to any server but OpenAI's.

    The library adds an organisation, a project and custom headers from the environment, and facts about this
    machine.
    """
    if request.url.host != OPENAI_HOST:
        for name in request.headers.keys() - _NECESSARY_HEADERS:
            del request.headers[name]


class Client:
    """An asynchronous client for one OpenAI-compatible server, with limits on rate and concurrency.

    All methods run in one event loop. The client adds the parameters that the server does not accept to the
    set `rejected`, so that later clients can omit them.
    """

    def __init__(self, settings: OpenAiEndpoint, key: str, rejected: set[str] | None = None) -> None:
        self._settings = settings
        self._key = key
        self._decoding = asyncio.Semaphore(_MAX_DECODING)
        self._places = asyncio.Semaphore(settings.concurrency)
        # Attempts are counted and paced here, so the library must not retry.
        self._openai = AsyncOpenAI(
            base_url=settings.base_url,
            api_key=key,
            timeout=settings.timeout,
            max_retries=0,
            # Without this header, one in `$OPENAI_CUSTOM_HEADERS` would replace the key.
            default_headers={"Authorization": f"Bearer {key}"},
            http_client=DefaultAsyncHttpxClient(
                verify=_tls_context(), event_hooks={"request": [_drop_openai_headers]}
            ),
        )
        per_minute = settings.requests_per_minute
        # Requests are evenly spaced, so that no minute exceeds the limit. The first request waits too,
        # because the previous work unit may have sent one a moment ago.
        self._interval = 60 / per_minute if per_minute else 0.0
        self._next_at = time.monotonic() + self._interval
        self._unanswered = 0
        self._answered = False
        self._rejected = set() if rejected is None else rejected

    async def close(self) -> None:
        """Close the HTTP connections to the server."""
        await self._openai.close()

    def count_answered(self) -> None:
        """Record that the server or the cache answered a question, and reset the failure count."""
        self._unanswered = 0
        self._answered = True

    async def ask(self, request: Request[A]) -> Reply[A]:
        """Send a request to the server, and retry until it is answered or the attempts are used up.

        Raises:
            UserError: no request can succeed until the user fixes something, or too many consecutive
                questions went unanswered for a single question to be the cause.
        """
        settings = self._settings
        try:
            async with self._decoding:
                messages = await asyncio.to_thread(request.messages, settings.max_side)
        except DecodeError:
            return Reply(request.question.key, None, "no_answer", detail="an image cannot be decoded")
        outcomes: list[Outcome[A]] = []
        while True:
            reasked = sum(outcome.problem in ("refused", "malformed") for outcome in outcomes)
            async with self._places:
                outcome = await self._send(request, messages, reasked)
            outcomes.append(outcome)
            # A model that used all its tokens on reasoning would do so again, at the same price.
            is_final = outcome.problem in (None, "no_answer") or outcome.detail == THINKING
            if is_final or len(outcomes) == settings.attempts:
                break
            if outcome.problem == "unreachable":  # The backoff is exponential, with jitter.
                errors = len(outcomes) - reasked
                pause = min(settings.retry_wait * 2 ** (errors - 1), _LONGEST_PAUSE)
                await asyncio.sleep(pause * random.uniform(0.75, 1.25))
        # If the server has answered other questions, a rejection concerns this question only.
        if outcome.problem == "unreachable" or (outcome.problem == "no_answer" and not self._answered):
            self._unanswered += 1
            if self._unanswered >= GIVE_UP:
                problem = f"{GIVE_UP} questions in a row were not answered; the last: {outcome.detail}"
                fix = "Check the server, then run again: finished answers are kept"
                raise UserError(problem, settings.base_url, fix)
        return Reply(
            key=request.question.key,
            answer=outcome.answer,
            problem=outcome.problem,
            attempts=len(outcomes),
            prompt_tokens=sum(outcome.prompt_tokens for outcome in outcomes),
            completion_tokens=sum(outcome.completion_tokens for outcome in outcomes),
            model=outcome.model,
            # The text of a network error differs from run to run, so it must not enter an output.
            detail="" if outcome.problem == "unreachable" else outcome.detail,
            raw=tuple(outcome.raw for outcome in outcomes if outcome.raw is not None),
        )

    async def _send(self, request: Request[A], messages: list[Message], reasked: int) -> Outcome[A]:
        """Send one request, and resend it without any optional parameter that the server rejects.

        Args:
            request: the question to ask.
            messages: the chat messages, including the images.
            reasked: the number of refused or malformed answers to this question so far, which changes the
                sampling.
        """
        rejected = set(self._rejected)
        while True:
            body = _body(self._settings, request, reasked, rejected)
            outcome = await self._send_rate_limited(
                {"model": self._settings.model, "messages": messages}, body, request
            )
            ours = [
                name for name in _REJECTION_PATTERNS if name in body and name not in self._settings.extra_body
            ]
            blamed = [name for name in ours if re.search(_REJECTION_PATTERNS[name], outcome.detail)]
            # Servers word this error in many ways, so any invalid request is retried without the parameter.
            blamed += (
                ["response_format"] if "response_format" in ours and outcome.status in (400, 422) else []
            )
            if not blamed or outcome.status is None:
                break
            rejected.add(blamed[0])
        # Only a successful reply proves that the parameters caused the error, and not the question.
        if outcome.raw is not None and (new := rejected - self._rejected):
            _LOG.info("the server does not accept %s", ", ".join(sorted(new)))
            self._rejected |= new
        return outcome

    async def _send_rate_limited(
        self, messages: dict[str, Any], body: dict[str, Any], request: Request[A]
    ) -> Outcome[A]:
        settings = self._settings
        while (wait := self._next_at - time.monotonic()) > 0:
            await asyncio.sleep(wait)
        self._next_at = time.monotonic() + self._interval
        try:
            async with asyncio.timeout(settings.timeout):
                received = await self._post(messages | {"extra_body": body})
        except _TooLongError:
            return Outcome(problem="malformed", detail=f"more than {MAX_REPLY} bytes")
        except (OpenAIError, httpx2.RequestError, TimeoutError) as error:
            try:
                outcome: Outcome[A] = read_error(error, settings, self._key)
            except UserError as fatal:
                raise fatal from None  # The cause may hold the request, and with it the API key.
        else:
            outcome = read_completion(received, request)
        if outcome.wait is not None:
            self._next_at = max(self._next_at, time.monotonic() + outcome.wait)
        if outcome.problem in (None, "refused", "malformed"):
            self.count_answered()
        return outcome

    async def _post(self, body: dict[str, Any]) -> bytes:
        # The reply is read in chunks, so that an endless one does not fill the memory.
        create = cast("Any", self._openai.chat.completions.with_streaming_response.create)
        received = b""
        async with create(**body) as response:
            async for piece in response.iter_bytes():
                received += piece
                if len(received) > MAX_REPLY:
                    raise _TooLongError
        return received


def _body(
    settings: OpenAiEndpoint, request: Request[Any], reasked: int, rejected: set[str]
) -> dict[str, Any]:
    """Build a request's sampling and format parameters, omitting those that the server has rejected."""
    is_renamed = "max_tokens" in rejected or "max_completion_tokens" in settings.extra_body
    body = {"max_completion_tokens" if is_renamed else "max_tokens": settings.max_tokens}
    ours: dict[str, Any] = body | sampling(settings.temperature, reasked)
    if request.schema:
        schema = {"name": request.question.answer.__name__, "schema": request.schema, "strict": True}
        ours["response_format"] = {"type": "json_schema", "json_schema": schema}
    merged = {name: value for name, value in ours.items() if name not in rejected} | settings.extra_body
    return {name: value for name, value in merged.items() if value is not None}


def sampling(temperature: float, reasked: int) -> dict[str, Any]:
    """Return the temperature and seed for a question that has been retried `reasked` times.

    After each refusal or malformed answer, the temperature rises by 0.25, up to 2, and the seed changes. A
    request therefore depends only on the recipe and the number of retries. The seed is omitted at temperature
    0, where nothing is sampled.
    """
    warmer = min(temperature + 0.25 * reasked, 2.0)
    return {"temperature": warmer, "seed": reasked} if warmer else {"temperature": warmer}


# These models declare only the fields of a completion that are read here. Servers differ in the others.


class _Part(BaseModel):
    type: str = "text"
    text: str = ""


class _Message(BaseModel):
    content: str | list[_Part] | None = None
    refusal: str | None = None
    reasoning: Any = None
    reasoning_content: Any = None

    @property
    def text(self) -> str:
        if isinstance(self.content, list):
            return "".join(part.text for part in self.content if part.type == "text")
        return self.content or ""

    @property
    def thoughts(self) -> str:
        return next(
            (one for one in (self.reasoning_content, self.reasoning) if one and isinstance(one, str)), ""
        )


class _Choice(BaseModel):
    message: _Message
    finish_reason: str | None = None


class _Tokens(BaseModel):
    prompt_tokens: int | None = None
    completion_tokens: int | None = None


class _Completion(BaseModel):
    choices: list[_Choice]
    usage: _Tokens | None = None
    model: str | None = None


def read_completion(body: bytes, request: Request[A]) -> Outcome[A]:
    """Parse a chat completion into an `Outcome`. Any other body counts as an unreachable server."""
    try:
        completion = _Completion.model_validate_json(body)
    except ValidationError:
        return Outcome(problem="unreachable", detail="the reply is not a chat completion")
    choice = completion.choices[0] if completion.choices else _Choice(message=_Message())
    message, tokens = choice.message, completion.usage or _Tokens()
    answer, problem, detail = _read_choice(choice, request)
    raw = (f"<think>{message.thoughts}</think>" if message.thoughts else "") + (
        message.refusal or message.text
    )
    return Outcome(
        answer,
        problem,
        tokens.prompt_tokens or 0,
        tokens.completion_tokens or 0,
        detail=detail,
        model=completion.model or "",
        raw=raw[-_MAX_RAW_LENGTH:],
    )


def _read_choice(choice: _Choice, request: Request[A]) -> tuple[A | None, Problem | None, str]:
    """Parse one choice of a chat completion into (answer, problem, detail of the problem)."""
    message, reason = choice.message, (choice.finish_reason or "").lower()
    text = message.text
    if message.refusal or reason in _FILTERED:
        return None, "refused", ""
    if reason in _ABORTED:
        return None, "unreachable", f"the server stopped with finish_reason {reason}"
    # Hosted models hide their reasoning, so a reply that was cut off during reasoning has no text.
    if reason in _CUT_OFF:
        return None, "malformed", CUT_OFF if without_thoughts(text) else THINKING
    if not text and request.schema and re.fullmatch(r"(?s)\s*\{.*\}\s*", message.thoughts):
        # A schema prevents the model from closing its reasoning, so some servers return the answer as
        # reasoning.
        text = message.thoughts
    if (answer := request.parse(text)) is not None:
        return answer, None, ""
    return None, *request.explain(text)


def read_error(error: Exception, settings: OpenAiEndpoint, key: str) -> Outcome[A]:
    """Convert an HTTP, connection or timeout error into the `Outcome` of a request.

    Args:
        error: an error from the HTTP client, or a `TimeoutError`.
        settings: the server's settings.
        key: the API key. It is removed from messages, because some servers repeat it.

    Raises:
        UserError: no question can be answered until the user fixes something.
    """
    if isinstance(error, APIStatusError):
        detail = f"HTTP {error.status_code}: {error.message}"
    elif isinstance(error, TimeoutError):
        detail = "no answer in time"
    else:
        # The innermost cause says what happened. The outer ones only say `Connection error.`
        cause: BaseException = error
        while inner := cause.__cause__ or cause.__context__:
            cause = inner
        detail = str(cause) or type(cause).__name__
    detail = " ".join(detail.replace(key, "***").split())[:300]
    if not isinstance(error, APIStatusError):
        return Outcome(problem="unreachable", detail=detail)
    _raise_if_fatal(error, settings, detail)
    if error.code in _FILTERED:
        return Outcome(problem="refused", detail=detail, status=error.status_code)
    if error.status_code >= 500 or error.status_code in _RETRY_STATUSES:
        wait = _retry_after(error.response.headers, settings)
        return Outcome(problem="unreachable", detail=detail, wait=wait, status=error.status_code)
    return Outcome(problem="no_answer", detail=detail, status=error.status_code)


def _raise_if_fatal(error: APIStatusError, settings: OpenAiEndpoint, detail: str) -> None:
    """Raise a `UserError` if an HTTP error means a wrong key, model or URL, or an account without credit.

    The server's message is omitted if it may contain the key.
    """
    url = settings.base_url
    if error.status_code in (401, 403):
        what = f"the key in ${settings.api_key}" if settings.api_key else "the request"
        fix = "Set the right key" if settings.api_key else "Set api_key to the variable that holds your key"
        raise UserError(f"the server does not accept {what} ({error.status_code})", url, fix)
    if error.status_code in (404, 405):
        fix = "Correct vlm.model, or vlm.base_url, which usually ends in /v1"
        if shutdown := describe_shutdown(settings.model):
            fix = (
                f"{shutdown}; docs/reference/benchmarks.md#judges lists others. Otherwise, correct `base_url`"
            )
        raise UserError(f"no model {settings.model!r}, or a wrong URL ({detail})", url, fix)
    if error.status_code == 402 or error.code == "insufficient_quota":
        raise UserError(f"the account has no credit left ({detail})", url, "Top it up, then run again")


def _retry_after(headers: Mapping[str, str], settings: OpenAiEndpoint) -> float | None:
    """Return the seconds to wait according to the `Retry-After` header, or None if it is missing or invalid.

    The header holds either a number or a date.

    Raises:
        UserError: the wait is longer than `MAX_WAIT`.
    """
    value = headers.get("retry-after", "")
    try:
        seconds = float(value)
    except ValueError:
        try:
            seconds = (parsedate_to_datetime(value) - datetime.now(UTC)).total_seconds()
        except ValueError, TypeError, OverflowError:
            return None
    if math.isnan(seconds):
        return None
    if seconds > MAX_WAIT:
        problem = f"the server asks to wait {seconds:.0f} seconds"
        raise UserError(problem, settings.base_url, "Run again after that: finished answers are kept")
    return max(seconds, 0.0)
