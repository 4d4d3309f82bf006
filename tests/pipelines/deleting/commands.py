"""Run `nextscale` commands on a home, either in this process or in a fork that is killed part of the way."""

import errno
import os
import shutil
import signal
import subprocess
from contextlib import nullcontext
from unittest.mock import patch

from tests.dagster_databases import close_connections
from tests.forked_workers import kill_group, warm_python
from tests.pipelines.test_unified import call
from tests.waiting import JOB_DEADLINE_SECONDS, child_process

KILLED = -signal.SIGKILL

WATCHED_COMMAND = """
import errno, itertools, os, signal, sys
from nextscale.pipelines.cli.main import main

limit, area, has_links = int(sys.argv.pop(1)), sys.argv.pop(1), sys.argv.pop(1) == "True"
numbers = itertools.count(1)
tree = ""

def watch(event, arguments):
    global tree
    if event == "shutil.rmtree":  # It names the files that it removes without their folder.
        tree = os.fsdecode(arguments[0])
    if event not in ("os.remove", "os.rename", "os.link", "os.rmdir"):
        return
    if event == "os.link" and not has_links:
        raise OSError(errno.EPERM, "Operation not permitted")
    path = os.path.join(tree, os.fsdecode(arguments[event in ("os.rename", "os.link")]))
    if path.startswith(area) and "/dagster/" not in path:
        os.write(2, f"\\nmutation: {event} {path.removeprefix(area)}\\n".encode())
        if next(numbers) == limit:
            os.killpg(os.getpid(), signal.SIGKILL)

sys.addaudithook(watch)
sys.exit(main())
"""
"""Runs a command, logs its file mutations in `area`, and kills its process group before mutation `limit`."""


def list_mutations(done):
    """Return the file mutations that a forked command has logged. A killed command never made the last."""
    lines = done.stderr.splitlines()
    return [line.removeprefix("mutation: ") for line in lines if line.startswith("mutation: ")]


class Commands:
    """The command line of one home, on a file system with or without hard links."""

    def __init__(self, home, has_links):
        self.home, self.has_links = home, has_links

    def run(self, *arguments):
        refusal = OSError(errno.EPERM, os.strerror(errno.EPERM))
        try:
            with nullcontext() if self.has_links else patch("os.link", side_effect=refusal):
                return call(self.home, *arguments)
        finally:
            # Reading a database as a plain file would release the locks of this process's connections.
            close_connections()

    def kill(self, arguments, number, area=""):
        """Kill a command before its mutation `number` in a folder of the home, unless it ends earlier."""
        return self._fork(self.home, arguments, number, area)

    def rehearse(self, arguments):
        """Return the file mutations that a command would make, by running it on a copy of the home."""
        copy = shutil.copytree(self.home, self.home.with_name("rehearsal"), symlinks=True)
        try:
            return list_mutations(self._fork(copy, arguments, 0, ""))
        finally:
            shutil.rmtree(copy)

    def _fork(self, home, arguments, number, area):
        watching = (str(number), os.path.join(home, area, ""), str(self.has_links))
        command = [warm_python(), "-c", WATCHED_COMMAND, *watching, *arguments, f"--home={home}"]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "cwd": home.parent}
        with child_process(command, start_new_session=True, **options) as process:
            try:
                output = process.communicate(timeout=JOB_DEADLINE_SECONDS)
            finally:
                kill_group(process)
        return subprocess.CompletedProcess(arguments, process.returncode, *output)
