"""Add a link back to the web UI to every page of Dagster's UI, which has no setting for such a link.

The link comes with `static/dagster.js`, which marks stale assets in Dagster's graph.
"""

from __future__ import annotations

import re

from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

_LINK = (
    b'<link rel="stylesheet" href="/static/dagster.css">'
    b'<a id="nextscale-link" href="/">nextscale overview</a>'
    b'<script type="module" nonce="%s" src="/static/dagster.js"></script>'
)


def add_link_back(app: ASGIApp) -> ASGIApp:
    """Wrap Dagster's application so that the link is inserted at the end of its HTML page."""

    async def with_link(scope: Scope, receive: Receive, send: Send) -> None:
        is_page, nonce = False, b""

        async def insert(message: Message) -> None:
            nonlocal is_page, nonce
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                if is_page := headers.get("content-type", "").startswith("text/html"):
                    del headers["content-length"]
                    # Dagster's policy allows only scripts that have this response's nonce.
                    found = re.search(r"'nonce-(\w+)'", headers.get("content-security-policy", ""))
                    nonce = found[1].encode() if found else b""
            elif is_page and message["type"] == "http.response.body":
                message["body"] = message.get("body", b"").replace(b"</body>", _LINK % nonce + b"</body>")
            await send(message)

        await app(scope, receive, insert)

    return with_link
