"""The supervisor leaves nothing of a command. Here without Dagster, which is slow to start."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import psutil
import pytest
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line, wait_until

FAMILY = """
import subprocess, sys, time
lasting = "import signal, sys, time; "
if sys.argv[1] == "stubborn":
    lasting += "signal.signal(signal.SIGINT, signal.SIG_IGN); "
lasting += "print('here', flush=True); time.sleep(3600)"
lost = "import subprocess, sys; "
lost += f"subprocess.Popen([sys.executable, '-c', {lasting!r}], start_new_session=True)"
subprocess.run([sys.executable, "-c", lost])  # its child has no parent any more, and a session of its own
time.sleep(3600)
"""


@pytest.mark.parametrize(
    ("end", "manners"),
    [
        ("word", "polite"),
        ("starter dies", "polite"),
        ("SIGTERM", "polite"),
        pytest.param("SIGHUP", "stubborn", marks=pytest.mark.chaos),  # sits out the time it is given
    ],
)
def test_nothing_is_left(end: str, manners: str) -> None:
    pipe, word = os.pipe()
    command = [sys.executable, "-m", "nextscale.pipelines.cli.supervisor", str(pipe)]
    command += [sys.executable, "-c", FAMILY, manners]
    with child_process(
        command,
        stop_signal=signal.SIGTERM,
        pass_fds=[pipe],
        start_new_session=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    ) as supervisor:
        assert wait_for_line(supervisor.stdout, "the orphan to start") == "here\n"
        root = psutil.Process(supervisor.pid)
        wait_until(
            lambda: len(root.children(recursive=True)) == 2,
            "the process between the command and the orphan to exit",
            process=supervisor,
        )
        family = root.children(recursive=True)
        if end == "word":
            os.write(word, b".")
        elif end == "starter dies":
            os.close(word)  # as the kernel does
        else:
            supervisor.send_signal(getattr(signal, end))
        supervisor.wait(DEADLINE_SECONDS)
    assert not any(process.is_running() for process in family)
