"""Run several commands in one new Python process, for tests that need another user or mount namespace.

The process also lacks the shortcuts of `tests/dagster_databases.py`, so Dagster opens its databases as usual.
"""

import json
import subprocess
import sys
from typing import NamedTuple

from tests.waiting import JOB_DEADLINE_SECONDS

PROGRAM = """
import io, json, sys
from contextlib import redirect_stderr, redirect_stdout
from nextscale.pipelines.cli.main import main

results = []
for arguments in json.loads(sys.argv[1]):
    sys.argv = ["nextscale", *arguments]
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as errors:
        results.append([main(), out.getvalue(), errors.getvalue()])
print(json.dumps(results))
"""


class Result(NamedTuple):
    code: int
    out: str
    errors: str


def run_commands(commands, prefix=(), **options):
    """Return a `Result` for each list of arguments. `prefix` is a command that starts the process."""
    command = [*prefix, sys.executable, "-c", PROGRAM, json.dumps(commands, default=str)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=JOB_DEADLINE_SECONDS, **options)
    assert done.returncode == 0, done.stderr
    return [Result(*result) for result in json.loads(done.stdout.splitlines()[-1])]
