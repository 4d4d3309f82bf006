"""A child and what it started end with their parent: politely if they listen, and by force if they do not."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from contextlib import closing, suppress

import psutil
import pytest

from nextscale.infra.processes import Child

FAMILY = "trap {!r} TERM; sleep 3600 & echo $$ $!; wait"
"""A shell that names itself and its child. With an empty trap, both ignore SIGTERM."""


def wait_for_end(pids: list[str]) -> None:
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            while psutil.Process(int(pid)).status() != psutil.STATUS_ZOMBIE:
                time.sleep(0.02)


@pytest.mark.parametrize(
    ("trap", "grace", "how"),
    [("exit 3", 3600, "exit status 3"), ("exit 3", 0, "Killed"), ("", 0.1, "Killed")],
)
def test_a_child_is_asked_and_then_killed_with_its_own(trap: str, grace: float, how: str) -> None:
    with closing(Child(["sh", "-c", FAMILY.format(trap)], grace)) as child:
        while not (pids := child.printed().split()) or psutil.Process(int(pids[1])).name() != "sleep":
            time.sleep(0.02)
        assert child.is_running()
    assert child.how_ended().startswith(how)
    wait_for_end(pids)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_stubborn_child_ends_however_its_parent_does(number: int) -> None:
    code = "import signal, sys; from nextscale.infra.processes import Child; "
    code += "signal.signal(signal.SIGINT, signal.default_int_handler); "
    code += "child = Child(['sh', '-c', sys.argv[1]], 0.1, stdout=None); child.process.wait()"
    with subprocess.Popen([sys.executable, "-c", code, FAMILY.format("")], stdout=subprocess.PIPE) as parent:
        pids = parent.stdout.readline().decode().split()
        assert len(pids) == 2
        parent.send_signal(number)
    wait_for_end(pids)
