"""The web server of `nextscale up`: our pages, Dagster's under /dagster, and Dagster's daemon beside them.

`python -m nextscale.pipelines.pages.server PORT`; home, recipe and token come from the environment. Dagster's
application runs in this server and not behind a proxy, so that no port leads to it without the `Guard`.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import dagster as dg
import uvicorn
import yaml
from dagster._cli.proxy_server_manager import ProxyServerManager
from dagster._core.workspace.context import WorkspaceProcessContext
from dagster._core.workspace.load_target import ModuleTarget, WorkspaceFileTarget
from dagster_webserver.app import create_app_from_workspace_process_context
from starlette.types import ASGIApp, Receive, Scope, Send

from nextscale.assets.execution.runs import LOCATION
from nextscale.infra.settings import resolve_home
from nextscale.infra.web import Guard
from nextscale.pipelines.cli.up import LOOPBACK, TOKEN_VARIABLE
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.pages.site import DAGSTER


def main(port: int) -> None:
    """Serve until interrupted, or until the daemon ends."""
    token = os.environ.pop(TOKEN_VARIABLE, "")
    with (
        dg.DagsterInstance.get() as instance,
        _dagster(instance) as (workspace, daemon),
        open_site(resolve_home(), instance, lambda: workspace.reload_code_location(LOCATION)) as site,
    ):
        pages = Guard(create_app(site))
        dagster = Guard(create_app_from_workspace_process_context(workspace, DAGSTER))
        # A port of its own: through a proxy or a tunnel, visitors would seem to come from this machine.
        shared = Guard(create_app(replace(site, read_only=True)), token)
        addresses = [(LOOPBACK, port), *([("0.0.0.0", port + 1)] if token else [])]

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            own: ASGIApp = dagster if f"{scope['path']}/".startswith(f"{DAGSTER}/") else pages
            await (own if scope["server"][1] == port else shared)(scope, receive, send)

        def end_with_daemon() -> None:
            daemon.wait()
            server.should_exit = True

        server = uvicorn.Server(
            uvicorn.Config(app, lifespan="off", log_level="warning", timeout_graceful_shutdown=2)
        )
        threading.Thread(target=end_with_daemon, daemon=True).start()
        server.run([socket.create_server(address) for address in addresses])


@contextmanager
def _dagster(
    instance: dg.DagsterInstance,
) -> Iterator[tuple[WorkspaceProcessContext, subprocess.Popen[bytes]]]:
    """As in `dagster dev`: one server of our definitions, which the web server and the daemon share."""
    module = ModuleTarget(
        module_name=LOCATION, attribute=None, working_directory=os.getcwd(), location_name=None
    )
    with ProxyServerManager(instance, module) as code:
        file = Path(instance.root_directory, "up-workspace.yaml")
        file.write_text(yaml.safe_dump({"load_from": code.get_code_server_specs()}))
        with subprocess.Popen(
            [sys.executable, "-m", "dagster._daemon", "run", "--workspace", str(file)]
        ) as daemon:
            try:
                target = WorkspaceFileTarget(paths=[str(file)])
                with WorkspaceProcessContext(instance, target, version=dg.__version__) as workspace:
                    yield workspace, daemon
            finally:
                daemon.terminate()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(int(sys.argv[1]))
