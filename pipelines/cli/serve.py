"""Implement `nextscale serve`, which serves a model through an OpenAI-compatible API."""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
from functools import lru_cache
from typing import Annotated, Literal, NoReturn

import typer

from nextscale.pipelines.cli.arguments.generate_options import Dtype, Step
from nextscale.pipelines.cli.arguments.options import HomeOption, ModelOption, StageOption
from nextscale.pipelines.cli.up import LOOPBACK, require_free, share_token


def serve(
    home: HomeOption = None,
    model: ModelOption = None,
    stage: StageOption = None,
    port: Annotated[int, typer.Option(min=1, max=65535, help="Port on 127.0.0.1.")] = 8000,
    replicas: Annotated[int, typer.Option(min=1, help="Model replicas, one per GPU.")] = 1,
    batch: Annotated[
        int, typer.Option(min=1, help="Maximum batch size of a replica. Lower it to save memory.")
    ] = 16,
    queue: Annotated[
        int, typer.Option(min=1, help="Maximum number of waiting requests. Further ones get HTTP 503.")
    ] = 64,
    share: Annotated[
        bool,
        typer.Option(
            "--share",
            help="Accept requests from other machines, and require an API key. The key is "
            "`$NEXTSCALE_TOKEN` if that is set, and is generated otherwise.",
        ),
    ] = False,
    dtype: Dtype = None,
    step: Step = None,
    device: Annotated[
        Literal["cpu", "cuda", "mps"] | None,
        typer.Option(
            help="Device of each replica. Default: a CUDA GPU if there is one. `CUDA_VISIBLE_DEVICES` "
            "selects the GPUs."
        ),
    ] = None,
) -> None:
    """Serve a model through an OpenAI-compatible API, for image generation, editing and chat.

    ```python
    client = openai.OpenAI(base_url="http://127.0.0.1:8000/v1", api_key="none")
    client.images.generate(prompt="a red circle", n=4, extra_body={"seed": 7})
    client.images.edit(prompt="Change the background to black.", image=open("in.png", "rb"))
    ```

    The model is chosen as for `nextscale generate`. The server runs on Ray Serve, on this machine or on the
    cluster at `$RAY_ADDRESS`. Stop it with Ctrl-C.
    """
    from nextscale.jobs.generate.serve.settings import Serving
    from nextscale.pipelines.workspace.models.resolve import find_model, other_shipped

    require_free(port)
    token = share_token() if share else None
    trained = find_model(model, home, stage, step).trained
    # Clients that request `builtin` must keep getting that model, whichever model is the default.
    others = () if model else other_shipped(trained)
    print("starting", flush=True)

    from nextscale.jobs.generate.serve.deployment import deploy, withdraw  # This import loads torch and Ray.

    logging.getLogger("ray.serve").disabled = True
    on_term = signal.getsignal(signal.SIGTERM)
    metrics = deploy(trained, Serving(port, replicas, batch, queue, token, others, dtype, device))
    signal.signal(signal.SIGTERM, on_term)  # Ray has installed its own handler.
    try:
        print(f"metrics: {metrics}" + (f"\nAPI key: {token}" if token else ""))
        host = socket.gethostname() if share else LOOPBACK
        print(f"model {trained.name!r} is at http://{host}:{port}/v1 (Ctrl-C to stop)", flush=True)
        _print_log()
    finally:
        # A local Ray ends with this process, but an external cluster does not.
        if os.environ.get("RAY_ADDRESS"):
            withdraw()


def _print_log() -> NoReturn:
    """Print the server's log forever: why requests were rejected, and once each, how they were adjusted.

    Clients such as Open WebUI show neither message.
    """
    from nextscale.jobs.generate.serve.shared_actor import SharedStore

    def show(line: str) -> None:
        # Lines quote text from clients, so control characters must not reach the terminal.
        print("".join(one if one.isprintable() else "?" for one in line[:500]), file=sys.stderr, flush=True)

    shared, show_once = SharedStore(), lru_cache(1000)(show)
    while True:
        line = shared.next_line()
        (show_once if line.startswith("adjusted") else show)(line)
