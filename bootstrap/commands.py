"""Run other programs, and report to the user."""

import re
import shutil
import subprocess
import sys
from contextlib import suppress

_UV_PROGRESS = re.compile(
    r"\s*([-+~] \S+( \(from .*\))?$"
    r"|(Using|Resolved|Downloading|Downloaded|Building|Built|Prepared|Uninstalled|Installed) )"
)


class SetupError(Exception):
    """A problem that the user can fix. The message says what went wrong and what to do."""


def report(message: str) -> None:
    """Print one line for the user."""
    print(message, file=sys.stderr, flush=True)


def capture(
    command: "list[str]", timeout: "float | None" = None, env: "dict[str, str] | None" = None
) -> "subprocess.CompletedProcess[str]":
    """Run a command and capture its output. A command that cannot start, or times out, has the status 127."""
    pipe = subprocess.PIPE
    try:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, errors="replace", env=env
        )
    except OSError as error:
        return subprocess.CompletedProcess(command, 127, "", str(error))
    try:
        stdout, stderr = process.communicate(timeout=timeout)
    except subprocess.TimeoutExpired:
        process.kill()
        with suppress(subprocess.TimeoutExpired):  # A process that hangs in a GPU driver survives the kill.
            process.wait(timeout=1)
        return subprocess.CompletedProcess(command, 127, "", f"no answer within {timeout} s")
    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)


def run_uv(command: "list[str]", failure: str) -> None:
    """Run uv, and show its progress in a single line if there is a terminal.

    Raises:
        SetupError: If uv fails. The message is uv's own, followed by `failure`.
    """
    messages = []
    # uv inherits the lock on the environment, so that the lock lasts even if only this process is killed.
    with subprocess.Popen(command, stderr=subprocess.PIPE, errors="replace", close_fds=False) as process:
        assert process.stderr
        for line in process.stderr:
            if _UV_PROGRESS.match(line):
                _show_progress(line.strip())
            else:
                messages.append(line)
    _show_progress("")
    if process.returncode:
        raise SetupError("".join(messages) + failure)


def _show_progress(text: str) -> None:
    if sys.stderr.isatty():
        width = shutil.get_terminal_size().columns - 1
        print("\r\033[K" + text[:width], end="", file=sys.stderr, flush=True)
