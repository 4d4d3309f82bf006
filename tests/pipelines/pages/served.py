"""Serve a home's web UI to a browser from this process, without the slow start of Dagster's servers."""

import threading
from contextlib import ExitStack

import pytest
import uvicorn
from tests.pipelines.pages.test_pages import visit
from tests.ports import find_free_port
from tests.waiting import wait_until


@pytest.fixture
def serve_pages():
    """`serve_pages(home)` returns the address of the home's web UI, which runs until the test ends."""

    def serve(home):
        port = find_free_port()
        server = uvicorn.Server(
            uvicorn.Config(stack.enter_context(visit(home)).app, port=port, log_level="error")
        )
        thread = threading.Thread(target=server.run, daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(setattr, server, "should_exit", True)
        wait_until(lambda: server.started, "the web UI")
        return f"http://127.0.0.1:{port}"

    with ExitStack() as stack:
        yield serve
