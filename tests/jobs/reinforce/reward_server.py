"""A real reward server: the brighter a picture, the better."""

from __future__ import annotations

import base64
import io
import json
import time
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import numpy as np
from PIL import Image

from nextscale.infra.reporter import SilentReporter

Answer = Callable[[list[Image.Image]], bytes]


def brightness(pictures: list[Image.Image]) -> list[float]:
    return [float(np.asarray(picture).mean()) / 255 for picture in pictures]


def scores(values: list[Any]) -> bytes:
    return json.dumps({"scores": values}).encode()


def hang(_: list[Image.Image]) -> bytes:
    """Do not answer while a test runs. The server's threads are daemons, so nothing waits for this one."""
    time.sleep(3600)
    return b""


class Judge:
    """A server that answers as its `answer` says, and counts the requests."""

    def __init__(self) -> None:
        self.answer: Answer = lambda pictures: scores(brightness(pictures))
        self.asked = 0
        self.last: dict[str, Any] = {}
        judge = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                judge.asked += 1
                judge.last = asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                data = [base64.b64decode(image) for image in asked["images"]]
                assert len(data) == len(asked["prompts"])
                reply = judge.answer([Image.open(io.BytesIO(png)) for png in data])
                self.send_response(200)
                self.send_header("Content-Length", str(len(reply)))
                with suppress(OSError):  # the client may have given up
                    self.end_headers()
                    self.wfile.write(reply)

            def log_message(self, *_: object) -> None: ...

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/score"


class Listener(SilentReporter):
    """Keeps the log."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def log(self, text: str) -> None:
        self.lines.append(text)
