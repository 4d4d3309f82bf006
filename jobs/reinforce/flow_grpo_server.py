"""Serve one of flow_grpo's scorers as an `http` reward.

flow_grpo's own servers exchange pickles, which can run code in the process that reads them. This script uses
JSON instead. It runs in flow_grpo's environment, and does not need nextscale:

    python flow_grpo_server.py pickscore --device cuda --port 9000
"""

from __future__ import annotations

import argparse
import base64
import importlib
import io
import json
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import numpy as np
import torch
from PIL import Image

MAX_REQUEST = 2**30
"""The maximum size of a request body, in bytes."""

Scorer = Callable[[torch.Tensor, list[str], list[dict[str, Any]]], tuple[dict[str, Any], Any]]
"""The type of flow_grpo's `multi_score` function.

It takes images [B, 3, H, W] in [0, 1], prompts and metadata, and returns the scores by name.
"""


def make_server(scorer: Scorer, host: str, port: int) -> HTTPServer:
    """Build an HTTP server for a scorer. It handles one request at a time, as scorers are not thread-safe."""

    class Handler(BaseHTTPRequestHandler):
        timeout = 60

        def do_POST(self) -> None:
            try:
                size = int(self.headers["Content-Length"])
                if not 0 < size <= MAX_REQUEST:
                    raise ValueError(f"a request of {size} bytes")
                status, reply = 200, _answer(scorer, json.loads(self.rfile.read(size)))
            except Exception as error:  # the reply puts it in the training's log
                status, reply = 500, {"error": repr(error)}
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

    class Server(HTTPServer):
        request_queue_size = 1024  # all workers send their requests at once

    return Server((host, port), Handler)


@torch.no_grad()
def _answer(scorer: Scorer, asked: dict[str, Any]) -> dict[str, Any]:
    pictures = [Image.open(io.BytesIO(base64.b64decode(one)), formats=["PNG"]) for one in asked["images"]]
    pixels_BHWC = torch.from_numpy(np.stack([np.asarray(one.convert("RGB")) for one in pictures]))
    scores, _ = scorer(pixels_BHWC.permute(0, 3, 1, 2) / 255, asked["prompts"], asked["metadata"])
    return {"scores": [float(one) for one in scores["avg"]]}


def main() -> None:
    """Load the scorer named on the command line, and serve it until interrupted."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "scorer", help="the name of a flow_grpo scorer: pickscore, imagereward, geneval, ocr, ..."
    )
    parser.add_argument("--device", default="cuda" if torch.cuda.is_available() else "cpu")
    parser.add_argument(
        "--host",
        default="127.0.0.1",
        help="the address to listen on; anyone who reaches it can send requests",
    )
    parser.add_argument("--port", type=int, default=9000)
    options = parser.parse_args()
    try:
        torch.zeros(1, device=options.device).item()
    except RuntimeError, AssertionError, ImportError:
        usable = ["cpu", *(f"cuda:{number}" for number in range(torch.cuda.device_count()))]
        parser.exit(2, f"--device: {options.device!r} cannot be used. Use {' or '.join(usable)}\n")
    scorer = importlib.import_module("flow_grpo.rewards").multi_score(options.device, {options.scorer: 1.0})
    with make_server(scorer, options.host, options.port) as server:
        print(
            f"rewards: {{{options.scorer}: {{kind: http, url: 'http://{options.host}:{server.server_port}'}}}}",
            flush=True,
        )
        server.serve_forever()


if __name__ == "__main__":
    main()
