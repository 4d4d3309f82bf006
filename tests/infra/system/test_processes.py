"""A child and what it started end with their parent: politely if they listen, and by force if they do not."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import closing

import psutil
import pytest
from tests.waiting import child_process, wait_for_exit, wait_for_line, wait_for_process, wait_until

from nextscale.infra.system.processes import Child

FAMILY = "trap {!r} TERM; sleep 3600 & echo $$ $!; wait"
"""A shell that names itself and its child. With an empty trap, both ignore SIGTERM."""


@pytest.mark.parametrize(
    ("trap", "grace", "how"),
    [("exit 3", 3600, "exit status 3"), ("exit 3", 0, "Killed"), ("", 0.1, "Killed")],
)
def test_a_child_is_asked_and_then_killed_with_its_own(trap: str, grace: float, how: str) -> None:
    with closing(Child(["sh", "-c", FAMILY.format(trap)], grace)) as child:
        pids = wait_until(lambda: child.printed().split(), "the shell to print the process ids")
        wait_until(lambda: psutil.Process(int(pids[1])).name() == "sleep", "the shell's child to start")
        assert child.is_running()
    assert child.how_ended().startswith(how)
    wait_for_exit(pids, "the shell and its child")


def test_a_signal_is_described_on_macos_as_on_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.strsignal", lambda number: f"Killed: {number}")
    with closing(Child(["sh", "-c", "kill -9 $$"])) as child:
        assert child.how_ended() == "Killed, probably out of memory"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_stubborn_child_ends_however_its_parent_does(number: int) -> None:
    code = "import signal, sys; from nextscale.infra.system.processes import Child; "
    code += "signal.signal(signal.SIGINT, signal.default_int_handler); "
    code += "child = Child(['sh', '-c', sys.argv[1]], 0.1, stdout=None); child.process.wait()"
    with child_process([sys.executable, "-c", code, FAMILY.format("")], stdout=subprocess.PIPE) as parent:
        pids = wait_for_line(parent.stdout, "the process ids of the shell and its child").split()
        assert len(pids) == 2
        parent.send_signal(number)
        wait_for_process(parent, "the parent")
    wait_for_exit(pids, "the shell and its child")
