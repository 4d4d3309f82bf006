"""Implement `nextscale up`, which serves the web UI and Dagster's UI, and runs Dagster's daemon."""

from __future__ import annotations

import os
import re
import secrets
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.options import HomeOption, SetOption

LOOPBACK = "127.0.0.1"

START_SECONDS = 120
"""The number of seconds to wait for the web server to accept connections."""

TOKEN_VARIABLE = "NEXTSCALE_TOKEN"

_SERVER = (
    "import gc, runpy; gc.set_threshold(50_000);"
    "runpy.run_module('nextscale.pipelines.pages.server', run_name='__main__')"
)
"""The Python code that starts the web server like `python -m`, with rare garbage collection from the start.
"""

LOG_LINES = 5
"""The number of lines from the end of the server's log that an error message shows."""


def up(
    home: HomeOption = None,
    recipe: Annotated[
        str | None,
        typer.Option(
            "--recipe",
            help="A YAML file, or the name of a shipped recipe. "
            "Default: the recipe that the home ran last, else `demo`.",
        ),
    ] = None,
    settings: SetOption = None,
    port: Annotated[int, typer.Option(min=1, max=65535, help="Port on 127.0.0.1.")] = 3000,
    share: Annotated[
        bool,
        typer.Option(
            "--share",
            help="Also serve a read-only web UI to other machines, on the next port. Visitors need a token, "
            "which is `$NEXTSCALE_TOKEN` if that is set, and is generated otherwise.",
        ),
    ] = False,
) -> None:
    """Start the web UI, to browse data, tune thresholds, follow trainings and generate images.

    Dagster's UI is at /dagster. The server listens on 127.0.0.1 only, because anyone who can reach it can run
    code on this machine. Stop it with Ctrl-C.
    """
    from nextscale.infra.config.settings import prepare_dagster_home, resolve_home

    end = _ShutdownFlag()
    place = resolve_home(home)
    folder = Path(prepare_dagster_home(place))
    address = f"http://{LOOPBACK}:{port}"
    with _lock_home(place, folder, address) as lock:
        require_free(port, 1 + share)
        token = share_token() if share else ""
        environment = _environment(place, folder, recipe, settings) | {TOKEN_VARIABLE: token}
        log = folder / "up.log"
        print(f"starting (log: {log})", flush=True)
        with _server(environment, folder, log, port, end, lock) as server:
            if _wait_until_listening(server, port, log, end):
                if token:
                    print(f"to share, read-only: http://{socket.gethostname()}:{port + 1}/?token={token}")
                print(f"nextscale is at {address} (Ctrl-C to stop)", flush=True)
            server.wait()
            if not end.is_asked():
                raise UserError("the web server stopped", str(log), _tail(log))
    raise KeyboardInterrupt


def is_free(port: int) -> bool:
    """Return whether a port on the loopback interface is free to listen on."""
    with socket.socket() as probe:
        # Without this, a port counts as taken for a minute after its last connection.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError, OverflowError:
            return False
    return True


def require_free(port: int, number: int = 1) -> None:
    """Check that `number` consecutive ports are free, starting at `port`.

    Raises:
        UserError: one of the ports is in use. The message suggests a free port.
    """
    if taken := [one for one in range(port, port + number) if not is_free(one)]:
        raise UserError(f"port {taken[0]} is in use", "--port", f"Try --port {next_free(port, number)}")


def next_free(port: int, number: int = 1) -> int:
    """Return the lowest port above `port` that starts a range of `number` free ports.

    Raises:
        UserError: there is no such range.
    """
    for candidate in range(port + 1, 65536):
        if all(map(is_free, range(candidate, candidate + number))):
            return candidate
    raise UserError(f"no port above {port} is free", "--port", "Choose a lower one")


def share_token() -> str:
    """Return the access token for `--share`: `$NEXTSCALE_TOKEN` if it is set, else a new random token.

    Raises:
        UserError: the token is short enough to guess, or has characters that are not safe in a URL.
    """
    token = os.environ.get(TOKEN_VARIABLE) or secrets.token_urlsafe(24)
    if not re.fullmatch(r"[\w-]{16,}", token, re.ASCII):
        raise UserError("is not a valid token", TOKEN_VARIABLE, "Use 16 or more letters, digits, - and _")
    return token


class _ShutdownFlag:
    """A flag that says whether `up` should shut down. Ctrl-C sets it.

    The flag is a pipe, because a `KeyboardInterrupt` can get lost, for example during an import.
    """

    def __init__(self) -> None:
        self.pipe, self._word = os.pipe()
        self.raises = True
        signal.signal(signal.SIGINT, self._interrupt)

    def _interrupt(self, *_: object) -> None:
        self.ask()
        if self.raises:
            raise KeyboardInterrupt

    def ask(self) -> None:
        os.write(self._word, b".")

    def is_asked(self) -> bool:
        return bool(select.select([self.pipe], [], [], 0)[0])


@contextmanager
def _lock_home(home: str, folder: Path, address: str) -> Iterator[int]:
    """Hold the lock that allows only one `nextscale up` per home, and yield its file descriptor.

    Raises:
        UserError: another process holds the lock. The message has that server's address.
    """
    from nextscale.infra.system.alive import TakenError, show_life

    try:
        with show_life(folder / "up.lock", address) as lock:
            yield lock
    except TakenError as taken:
        address, _, group = str(taken).partition("\n")
        what = f"another `nextscale up` is serving this home at {address}"
        kill = f", or stop it with: kill -- -{group}" if group else ""
        raise UserError(what, home, f"Open that address{kill}") from None


def _environment(home: str, folder: Path, recipe: str | None, settings: list[str] | None) -> dict[str, str]:
    """Store the recipe in the home, and return the environment variables that make Dagster load it."""
    from nextscale.infra.config.settings import DAGSTER_VARIABLE, HOME_VARIABLE, RECIPE_VARIABLE
    from nextscale.infra.files import storage
    from nextscale.pipelines.workspace.home import CURRENT
    from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

    new = not storage.exists(storage.join(home, CURRENT))
    workspace = draft_with_fit(
        home, recipe or ("demo" if new else None), settings or (), explains=True, follows_file=True
    )
    workspace.keep_recipe()
    for line in (*workspace.fit_note.splitlines(), *workspace.notes):
        print(line, file=sys.stderr)
    return {HOME_VARIABLE: home, RECIPE_VARIABLE: workspace.recipe_path, DAGSTER_VARIABLE: str(folder)}


@contextmanager
def _server(
    environment: dict[str, str], folder: Path, log: Path, port: int, end: _ShutdownFlag, lock: int
) -> Iterator[subprocess.Popen[bytes]]:
    """Run the web server under a supervisor that ends it after the block, or when this process dies."""
    from nextscale.infra.system.processes import adopt_orphans, end_descendants

    command = [sys.executable, "-P", "-c", _SERVER, str(port)]
    supervisor = [sys.executable, "-P", "-m", "nextscale.pipelines.cli.supervisor", str(end.pipe)]
    end.raises = False  # From here on, Ctrl-C waits for the supervisor to end instead of raising.
    adopt_orphans()
    with log.open("wb") as stream:
        server = subprocess.Popen(
            supervisor + command,
            cwd=folder,
            env=os.environ | environment,
            # Every child inherits the lock as its unread stdin, so the home stays locked until the last child
            # ends.
            stdin=lock,
            stdout=stream,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            pass_fds=[end.pipe],
        )
    os.write(lock, f"\n{server.pid}".encode())
    try:
        yield server
    finally:
        end.ask()
        server.wait()
        end_descendants()  # There are none, unless the supervisor was killed.


def _wait_until_listening(server: subprocess.Popen[bytes], port: int, log: Path, end: _ShutdownFlag) -> bool:
    """Wait until the server accepts connections. Return False if a shutdown is requested before that."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        if end.is_asked():
            return False
        if server.poll() is not None:
            raise UserError("the web server did not start", str(log), _tail(log))
        try:
            socket.create_connection((LOOPBACK, port), timeout=1).close()
        except OSError:
            time.sleep(0.05)
        else:
            return True
    raise UserError(f"the web server does not answer after {START_SECONDS} s", str(log), _tail(log))


def _tail(log: Path) -> str:
    """Return the last lines of the server's log, joined into one line."""
    lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
    return " | ".join(line.strip() for line in lines if line.strip())
