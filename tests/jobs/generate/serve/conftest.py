"""The builtin model behind a server: in this process, and for `make chaos` as `nextscale serve`."""

from __future__ import annotations

import base64
import socket
import threading
from collections.abc import Iterator

import openai
import pytest
import uvicorn
from fastapi import FastAPI
from tests.jobs.generate.serve.support import PROMPT, SEED, Together, served
from tests.waiting import wait_for_thread

from nextscale.infra.system.web import Guard
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.pipelines.workspace.models.resolve import find_model


@pytest.fixture(scope="package")
def engine() -> Engine:
    return Engine(find_model("builtin").trained, batch=3)


@pytest.fixture(scope="package", params=["here", pytest.param("on Ray Serve", marks=pytest.mark.chaos)])
def client(request: pytest.FixtureRequest, engine: Engine) -> Iterator[openai.OpenAI]:
    if request.param != "here":
        with served() as (address, _, _):
            yield openai.OpenAI(base_url=f"{address}/v1", api_key="none", max_retries=0)
        return
    app = FastAPI()
    app.mount("/v1", create_api(Together(engine, 1)))
    server = uvicorn.Server(uvicorn.Config(Guard(app), log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        yield openai.OpenAI(
            base_url=f"http://127.0.0.1:{listener.getsockname()[1]}/v1", api_key="none", max_retries=0
        )
        server.should_exit = True
        wait_for_thread(thread, "the API server")


@pytest.fixture(scope="package")
def circle(client: openai.OpenAI) -> bytes:
    return base64.b64decode(client.images.generate(prompt=PROMPT, extra_body=SEED).data[0].b64_json)
