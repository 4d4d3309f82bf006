"""Run the web server of `nextscale up`: the web UI, Dagster's UI under /dagster, and Dagster's daemon.

Usage: `python -m nextscale.pipelines.pages.server PORT`. The home, recipe and token come from the
environment.

Dagster's application runs inside this server instead of behind a proxy, so that no port reaches it without
passing the `Guard`. Dagster takes several seconds longer to start than the web UI, and as long to load a
changed recipe. Only requests to Dagster wait for it.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import dagster as dg
import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send

from nextscale.assets.execution.dagster_internals import code_server, daemon_command, switch_instigator
from nextscale.assets.execution.history_files import share_history_files
from nextscale.assets.execution.runs import LOCATION
from nextscale.assets.planner.staleness_check import update_staleness_checks
from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.system.processes import Child
from nextscale.infra.system.web import Guard
from nextscale.pipelines.cli.up import LOOPBACK, TOKEN_VARIABLE
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.pages.common.home_models import read_ahead
from nextscale.pipelines.pages.common.snapshot import SnapshotCache
from nextscale.pipelines.pages.dagster_link import add_link_back
from nextscale.pipelines.pages.dagster_reloads import Reloads
from nextscale.pipelines.pages.site import DAGSTER
from nextscale.pipelines.staleness_sensor import name_current_model
from nextscale.pipelines.workspace.home import resume, take_turn_to_open

_MODULE = "nextscale.pipelines.code_location"
_GRACE_SECONDS = 5


def main(port: int) -> None:
    """Serve the web UI and Dagster on a port, until interrupted or until Dagster's daemon exits."""
    share_history_files()
    token = os.environ.pop(TOKEN_VARIABLE, "")
    workspace: Future[Any] = Future()
    dagster: Future[ASGIApp] = Future()
    with take_turn_to_open(os.environ["DAGSTER_HOME"]):
        opened = dg.DagsterInstance.get()
    reloads = Reloads(lambda: workspace.result().reload_code_location(LOCATION))

    def switch_trigger(name: str, on: bool) -> None:
        reloads.run_afterwards(lambda: switch_instigator(workspace.result(), LOCATION, name, on)).result()

    with (
        opened as instance,
        closing(reloads),
        open_site(resolve_home(), instance, reloads.request, switch_trigger) as site,
    ):
        pages = Guard(create_app(site))
        threading.Thread(target=read_ahead, args=(site.home,), daemon=True).start()
        threading.Thread(target=_show_stale_assets, args=(site.home,), daemon=True).start()
        # The shared UI has its own port, because visitors who come through a proxy or a tunnel would seem to
        # come from this machine.
        shared = Guard(create_app(replace(site, read_only=True)), token) if token else None
        addresses = [(LOOPBACK, port), *([("0.0.0.0", port + 1)] if token else [])]

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            chosen: ASGIApp = pages
            if shared and scope["server"][1] != port:
                chosen = shared
            elif f"{scope['path']}/".startswith(f"{DAGSTER}/"):
                # Shielded: a visitor who gives up waiting must not cancel the future for all others.
                chosen = await asyncio.shield(asyncio.wrap_future(dagster))
                await reloads.wait()
            await chosen(scope, receive, send)

        try:
            with _serving(app, addresses), _dagster(instance) as (context, daemon):
                # This import takes a second, so it comes after the web UI has started to serve.
                from dagster_webserver.app import create_app_from_workspace_process_context

                workspace.set_result(context)
                dagster.set_result(
                    Guard(add_link_back(create_app_from_workspace_process_context(context, DAGSTER)))
                )
                daemon.process.wait()
        finally:
            # Otherwise a request that waits for the workspace would keep this process alive.
            workspace.cancel()


def _show_stale_assets(home: SnapshotCache) -> None:
    """Update Dagster's checks `up_to_date` now, because their sensor starts later than Dagster's UI."""
    with suppress(UserError):  # The sensor's first tick reports the problem.
        project = resume(home.uri).project()
        update_staleness_checks(project, home.instance, name_current_model(project, home.instance))


@contextmanager
def _serving(app: ASGIApp, addresses: list[tuple[str, int]]) -> Iterator[None]:
    """Serve the application on the given addresses in a background thread, until the block ends."""
    server = uvicorn.Server(
        uvicorn.Config(app, lifespan="off", log_level="warning", timeout_graceful_shutdown=2)
    )
    sockets = [socket.create_server(address) for address in addresses]
    thread = threading.Thread(target=server.run, args=(sockets,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        server.should_exit = True
        thread.join(_GRACE_SECONDS)


@contextmanager
def _dagster(instance: dg.DagsterInstance) -> Iterator[tuple[Any, Child]]:
    """Start Dagster's code server and daemon, and yield the workspace context and the daemon's process."""
    file = Path(instance.root_directory, "up-workspace.yaml")
    with (
        code_server(instance, _MODULE, LOCATION, file) as workspace,
        # The daemon inherits our stdin, which holds the home's lock, and writes to our log.
        closing(Child(daemon_command(file), stdin=None, stdout=None, stderr=None)) as daemon,
    ):
        yield workspace, daemon


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(int(sys.argv[1]))
