"""Protect nextscale's web servers with middleware that checks who sends a request, and how large it is.

Listening on loopback is not enough. Any page in the user's browser can send requests there, and can read the
responses once its own host name resolves to 127.0.0.1 (DNS rebinding).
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
"""The host names by which Docker and Podman containers reach this machine.

They are safe to trust, because nobody can register a name below `.internal`.
"""

_API = "/v1/"


@dataclass(frozen=True)
class Guard:
    """ASGI middleware that keeps cross-site, unauthorised and oversized requests from reaching `app`."""

    app: ASGIApp
    token: str | None = None
    """The secret that clients must send, as a bearer token or once as `?token=` in the URL.

    With None, only requests addressed to a local host name are accepted.
    """
    secret_links: str | None = None
    """The path prefix of unguessable URLs, which may be read without the token and from other sites."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass an allowed HTTP or websocket request on to the wrapped `app`, with a limit on its body's size.

        Any other HTTP request gets an error or a redirect, and any other websocket is closed.
        """
        answer = None if scope["type"] == "lifespan" else self._answer(HTTPConnection(scope))
        if answer is None:
            await self.app(scope, _limit_body_size(receive), send)
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        else:
            await answer(scope, receive, send)

    def _answer(self, request: HTTPConnection) -> Response | None:
        """Return the error or redirect that answers a request, or None if the request may go on to `app`."""
        is_secret = self._is_secret_link(request)
        if _from_another_site(request) and not is_secret:
            return _build_error_response(request, "Cross-site requests are refused.", 403)
        length = request.headers.get("content-length", "")
        if length.isdecimal() and int(length) > MAX_BODY_BYTES:
            return _build_error_response(request, _TOO_LARGE, 413)
        if self.token is not None:
            return None if is_secret else _require_token(request, self.token)
        if not _is_local(request):
            fix = "From another machine, use an SSH tunnel, or start the server with --share."
            return _build_error_response(request, f"This server answers only to localhost. {fix}", 403)
        return None

    def _is_secret_link(self, request: HTTPConnection) -> bool:
        reads = request.scope.get("method") in ("GET", "HEAD")
        return reads and self.secret_links is not None and request.scope["path"].startswith(self.secret_links)


def _is_local(request: HTTPConnection) -> bool:
    """Return whether a request's Host header is a name that can only refer to this machine."""
    names: tuple[str, ...] = _LOCAL
    # A hostile DNS resolver could rebind even the containers' names. Accept them only for API calls without
    # an Origin header, which browsers send with every request except plain reads.
    if request.scope["path"].startswith(_API) and "origin" not in request.headers:
        names += _FROM_CONTAINERS
    host = request.headers.get("host", "").lower()
    return host in names or host.rpartition(":")[0] in names


def _build_error_response(request: HTTPConnection, why: str, status: int) -> Response:
    """Build an error response: JSON in OpenAI's format for API clients, and plain text for everyone else."""
    if request.headers.get("accept") == "application/json" or request.scope["path"].startswith(_API):
        return JSONResponse({"error": {"message": why, "type": "invalid_request_error"}}, status)
    return PlainTextResponse(why, status)


def _from_another_site(request: HTTPConnection) -> bool:
    """Return whether a browser sent the request on behalf of another site's page. Links do not count."""
    headers = request.headers
    if site := headers.get("sec-fetch-site"):
        is_link = request.scope.get("method") == "GET" and headers.get("sec-fetch-dest") == "document"
        return site not in ("same-origin", "none") and not is_link
    # Browsers omit Sec-Fetch-Site for websockets, and for hosts other than localhost without TLS.
    return "origin" in headers and urlsplit(headers["origin"]).netloc != headers.get("host")


def _require_token(request: HTTPConnection, token: str) -> Response | None:
    """Check a request's token, and return None if it may proceed, or else the response to send.

    A missing or wrong token gives a 401. A correct token in the URL gives a redirect that moves the token
    into a cookie, so that it is not visible in the address bar.
    """

    def is_right(given: str) -> bool:
        return secrets.compare_digest(given.encode(), token.encode())

    # Name the cookie after the host and port, because browsers share cookies between all ports of a host.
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
    return _build_error_response(request, text, 401)


def _limit_body_size(receive: Receive) -> Receive:
    """Wrap an ASGI `receive` function so that it raises HTTP 413 once the body exceeds `MAX_BODY_BYTES`.

    This is needed because a chunked body does not state its length in advance.
    """
    size = 0

    async def counted() -> Message:
        nonlocal size
        message = await receive()
        size += len(message.get("body", b""))
        if size > MAX_BODY_BYTES:
            raise HTTPException(413, _TOO_LARGE)
        return message

    return counted
