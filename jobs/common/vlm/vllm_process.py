"""Answer questions with a vLLM server that the worker starts from another Python environment.

The server ends when the worker does. A separate environment is usually needed, because vLLM pins its own
version of torch.
"""

from __future__ import annotations

import json
import os
import shlex
import socket
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

from nextscale.infra.errors import UserError
from nextscale.infra.system.processes import Child
from nextscale.infra.system.telemetry import list_opt_outs
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.vlm.prompts import check_prompts
from nextscale.jobs.common.vlm.question import A, Question, Reply
from nextscale.jobs.common.vlm.server import ServerVlm
from nextscale.jobs.common.vlm.settings import Asked, InClusterVllm, OpenAiEndpoint
from nextscale.model.exports.errors import blame_setting
from nextscale.model.hub import local_folder

_HOST = "127.0.0.1"
_MAX_IMAGES = 8
_HIDDEN_VARIABLES = ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "VLLM_API_KEY")
"""The environment variables hidden from the server, since they would expose our packages or require a key."""


class StartedVlm:
    """A VLM backend that starts its own vLLM server process, and caches answers in the folder `cache`.

    Raises:
        UserError: the server does not start.
    """

    def __init__(self, settings: InClusterVllm, cache: str | None) -> None:
        check_prompts(settings.prompts)
        key = "vLLM server", settings.command, settings.model, settings.max_model_len, settings.gpus
        self._process = keep_loaded(key, lambda: _ServerProcess(settings))
        self.close = self._process.close
        """Stop the server and wait for it to exit. This also happens when nothing refers to the server."""
        endpoint = OpenAiEndpoint(
            **{
                **settings.model_dump(include={*Asked.model_fields, "extra_body"}),
                "model": self._process.name,
            },
            base_url=f"http://{_HOST}:{self._process.port}/v1",
            api_key=None,
            concurrency=settings.batch_size,
            timeout=600,
        )
        self._server = ServerVlm(endpoint, cache, named_by=settings)

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield the server's reply to each question, in order.

        Raises:
            UserError: the server has exited, or its answers are useless.
        """
        for reply in self._server.ask(questions):
            if reply.problem == "unreachable":
                self._process.require_running()
            yield reply


class _ServerProcess:
    """A running vLLM server, which a worker keeps from one drop to the next."""

    def __init__(self, settings: InClusterVllm) -> None:
        with socket.create_server((_HOST, 0)) as free:
            self.port = free.getsockname()[1]
        # The name is unique, so another program that takes the port first is not mistaken for this server.
        self.name = f"nextscale-{os.getpid()}-{self.port}"
        environment = {name: value for name, value in os.environ.items() if name not in _HIDDEN_VARIABLES}
        self._child = Child(self._command(settings), env=environment | list_opt_outs())
        self.close = self._child.close
        self._wait(settings.start_timeout)

    def _command(self, settings: InClusterVllm) -> list[str]:
        with blame_setting("vlm.command", "Add the missing closing quote"):
            program, *arguments = shlex.split(settings.command or "")
        with blame_setting("vlm.model", "Give a folder, or a name on Hugging Face"):
            folder = local_folder(settings.model)
        flags = {
            "--host": _HOST,
            "--port": self.port,
            "--served-model-name": self.name,
            "--max-model-len": settings.max_model_len,
            "--limit-mm-per-prompt": json.dumps({"image": _MAX_IMAGES}),
        }
        if settings.gpus > 1:
            flags["--tensor-parallel-size"] = settings.gpus
        # vLLM expects the model before any flag.
        first = next((n for n, one in enumerate(arguments) if one.startswith("--")), len(arguments))
        arguments.insert(first, str(folder))
        return [
            os.path.expanduser(program),
            *arguments,
            *(str(one) for pair in flags.items() for one in pair),
        ]

    def _wait(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not self._is_ready():
            self.require_running()
            if time.monotonic() > deadline:
                self.close()
                what = f"the server was not ready after {seconds:g} seconds{self._child.last_words()}"
                raise UserError(what, "vlm.command", "Raise vlm.start_timeout")
            time.sleep(0.1)

    def _is_ready(self) -> bool:
        with (
            suppress(OSError, HTTPException),
            closing(HTTPConnection(_HOST, self.port, timeout=5)) as server,
        ):
            server.request("GET", "/v1/models")
            return self.name.encode() in server.getresponse().read(1 << 16)
        return False

    def require_running(self) -> None:
        if not self._child.is_running():
            self.close()
            what = f"the server ended ({self._child.how_ended()}){self._child.last_words()}"
            fix = "Check that the command runs on every node, then run again: finished answers are kept"
            raise UserError(what, "vlm.command", fix)
