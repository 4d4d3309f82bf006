"""What stands before each of our web servers: it decides who may ask, and how much they may send.

Listening on loopback is not enough. Any page in the user's browser can send requests there, and can read the
answers once its own name resolves to 127.0.0.1.
"""

from __future__ import annotations

import hashlib
import secrets
from dataclasses import dataclass
from urllib.parse import urlsplit

from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

MAX_BODY_BYTES = 50_000_000
_TOO_LARGE = f"The request has over {MAX_BODY_BYTES:,} bytes. Send fewer or smaller images."

_LOCAL = ("localhost", "127.0.0.1", "[::1]")

_FROM_CONTAINERS = ("host.docker.internal", "host.containers.internal")
"""What Docker and Podman call this machine. Nobody can register a name below `.internal`."""

_API = "/v1/"


@dataclass(frozen=True)
class Guard:
    """An ASGI application that passes only trusted requests of limited size on to another."""

    app: ASGIApp
    token: str | None = None
    """What callers must know: as a bearer token, or once as `?token=`. None admits only local addresses."""
    secret_links: str | None = None
    """Paths below this one cannot be guessed, so they may be read without the token, and from other sites."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request or a websocket."""
        answer = None if scope["type"] == "lifespan" else self._answer(HTTPConnection(scope))
        if answer is None:
            await self.app(scope, _limited(receive), send)
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        else:
            await answer(scope, receive, send)

    def _answer(self, request: HTTPConnection) -> Response | None:
        """The response to a request that is not passed on."""
        is_secret = self._is_secret_link(request)
        if _from_another_site(request) and not is_secret:
            return _refusal(request, "Cross-site requests are refused.", 403)
        length = request.headers.get("content-length", "")
        if length.isdecimal() and int(length) > MAX_BODY_BYTES:
            return _refusal(request, _TOO_LARGE, 413)
        if self.token is not None:
            return None if is_secret else _require_token(request, self.token)
        if not _is_local(request):
            fix = "From another machine, use an SSH tunnel, or start the server with --share."
            return _refusal(request, f"This server answers only to localhost. {fix}", 403)
        return None

    def _is_secret_link(self, request: HTTPConnection) -> bool:
        reads = request.scope.get("method") in ("GET", "HEAD")
        return reads and self.secret_links is not None and request.scope["path"].startswith(self.secret_links)


def _is_local(request: HTTPConnection) -> bool:
    """Whether a request was sent to a name that can only mean this machine."""
    names: tuple[str, ...] = _LOCAL
    # A hostile network's resolver could rebind even these. Browsers send an origin with all but plain reads.
    if request.scope["path"].startswith(_API) and "origin" not in request.headers:
        names += _FROM_CONTAINERS
    host = request.headers.get("host", "").lower()
    return host in names or host.rpartition(":")[0] in names


def _refusal(request: HTTPConnection, why: str, status: int) -> Response:
    """A line for people, or the same where OpenAI's clients look for it."""
    if request.headers.get("accept") == "application/json" or request.scope["path"].startswith(_API):
        return JSONResponse({"error": {"message": why, "type": "invalid_request_error"}}, status)
    return PlainTextResponse(why, status)


def _from_another_site(request: HTTPConnection) -> bool:
    """Whether a browser sent a request for a foreign page. Following a link to us is fine."""
    headers = request.headers
    if site := headers.get("sec-fetch-site"):
        is_link = request.scope.get("method") == "GET" and headers.get("sec-fetch-dest") == "document"
        return site not in ("same-origin", "none") and not is_link
    # Browsers leave that header out for websockets, and without TLS beyond localhost.
    return "origin" in headers and urlsplit(headers["origin"]).netloc != headers.get("host")


def _require_token(request: HTTPConnection, token: str) -> Response | None:
    """Refuse a request without the token; move one from the address into a cookie, out of people's sight."""

    def is_right(given: str) -> bool:
        return secrets.compare_digest(given.encode(), token.encode())

    # Browsers share cookies between all ports of a host.
    cookie = f"nextscale-{hashlib.sha256(request.headers.get('host', '').encode()).hexdigest()[:8]}"
    if is_right(request.query_params.get("token", "")):
        url = request.url.remove_query_params("token")
        response = RedirectResponse(f"/{url.path.lstrip('/')}?{url.query}".removesuffix("?"), 303)
        response.set_cookie(cookie, token, httponly=True, secure=request.url.scheme == "https")
        return response
    bearer = request.headers.get("authorization", "").removeprefix("Bearer ")
    if is_right(bearer) or is_right(request.cookies.get(cookie, "")):
        return None
    text = "This server needs the token that it printed when it started: in the link, or as the API key."
    return _refusal(request, text, 401)


def _limited(receive: Receive) -> Receive:
    """Stop reading a body that turns out too large: one that comes in chunks does not state its length."""
    size = 0

    async def counted() -> Message:
        nonlocal size
        message = await receive()
        size += len(message.get("body", b""))
        if size > MAX_BODY_BYTES:
            raise HTTPException(413, _TOO_LARGE)
        return message

    return counted
