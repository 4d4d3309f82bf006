"""Who gets past the guard."""

from __future__ import annotations

import pytest
from fastapi import FastAPI, Request, WebSocket, WebSocketDisconnect
from fastapi.testclient import TestClient

from nextscale.infra.system.web import MAX_BODY_BYTES, Guard

TOKEN = "a-token-that-is-long"
app = FastAPI()


@app.api_route("/", methods=["GET", "POST"])
async def length(request: Request) -> int:
    return len(await request.body())


@app.websocket("/")
async def greet(socket: WebSocket) -> None:
    await socket.accept()
    await socket.send_text("hello")


def client(token: str | None = None) -> TestClient:
    return TestClient(Guard(app, token), "http://127.0.0.1:3000")


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("POST", {}, 200),
        ("POST", {"origin": "http://127.0.0.1:3000", "sec-fetch-site": "same-origin"}, 200),
        ("POST", {"host": "localhost:9", "origin": "http://localhost:9"}, 200),  # through a tunnel
        ("GET", {"host": "[::1]:3000"}, 200),
        ("GET", {"sec-fetch-site": "cross-site", "sec-fetch-dest": "document"}, 200),  # a link
        ("POST", {"sec-fetch-site": "cross-site", "sec-fetch-dest": "document"}, 403),  # a form
        ("GET", {"sec-fetch-site": "cross-site", "sec-fetch-dest": "image"}, 403),
        ("GET", {"sec-fetch-site": "same-site", "sec-fetch-dest": "iframe"}, 403),  # another port
        ("POST", {"origin": "http://evil.example"}, 403),
        ("POST", {"origin": "null"}, 403),
        ("GET", {"host": "evil.example:3000", "sec-fetch-site": "same-origin"}, 403),  # DNS rebinding
        ("GET", {"host": "localhost.evil.example"}, 403),
    ],
)
def test_only_our_own_pages_and_programs_may_ask(method: str, headers: dict[str, str], status: int) -> None:
    assert client().request(method, "/", headers=headers).status_code == status


@pytest.mark.parametrize(
    ("path", "headers", "passes"),
    [
        ("/v1/models", {"host": "host.docker.internal:8000"}, True),
        ("/v1/models", {"host": "host.containers.internal"}, True),
        ("/v1/models", {"host": "host.docker.internal", "origin": "http://host.docker.internal"}, False),
        ("/v1/models", {"host": "host.docker.internal.evil.example"}, False),
        ("/v1/models", {"host": "evil.internal"}, False),
        ("/dagster/graphql", {"host": "host.docker.internal"}, False),
    ],
)
def test_programs_in_containers_reach_only_the_api(path: str, headers: dict[str, str], passes: bool) -> None:
    assert client().get(path, headers=headers).status_code == (404 if passes else 403)


def test_a_secret_link_needs_no_token_and_opens_nothing_else() -> None:
    shared, local = (TestClient(Guard(app, one, "/v1/files/"), "http://127.0.0.1") for one in (TOKEN, None))
    embedded = {"sec-fetch-site": "cross-site", "sec-fetch-dest": "image"}
    assert [one.get("/v1/files/a", headers=embedded).status_code for one in (shared, local)] == [404, 404]
    assert shared.post("/v1/files/a").status_code == 401
    assert "needs the token" in shared.get("/v1/models").json()["error"]["message"]
    assert local.get("/v1/files/a", headers={"host": "evil.example"}).status_code == 403


def test_websockets_are_guarded_too() -> None:
    address = "ws://127.0.0.1:3000/"
    with client().websocket_connect(address, headers={"origin": "http://127.0.0.1:3000"}) as socket:
        assert socket.receive_text() == "hello"
    with (
        pytest.raises(WebSocketDisconnect),
        client().websocket_connect(address, headers={"origin": "http://x"}),
    ):
        pass


def test_a_token_admits_any_host_and_leaves_the_address() -> None:
    visitor = client(TOKEN)
    for wrong in ("", "?token=", "?token=wrong", "?token=%C3%BC"):
        assert visitor.get(f"/{wrong}").status_code == 401
    assert visitor.get("/", headers={"authorization": f"Bearer {TOKEN}", "host": "gpu-box"}).is_success
    assert str(visitor.get(f"/?page=2&token={TOKEN}").url) == "http://127.0.0.1:3000/?page=2"
    assert visitor.get("/").is_success


def test_a_huge_body_is_refused_whether_or_not_it_says_so() -> None:
    assert client().post("/", content=bytes(MAX_BODY_BYTES)).json() == MAX_BODY_BYTES
    assert client().post("/", content=bytes(MAX_BODY_BYTES + 1)).status_code == 413
    assert client().post("/", content=iter([bytes(MAX_BODY_BYTES), b"."])).status_code == 413
