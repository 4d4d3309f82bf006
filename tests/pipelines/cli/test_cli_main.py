"""The command line itself: it starts fast, teaches, and fails on one line."""

from __future__ import annotations

import errno
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from subprocess import CompletedProcess

import psutil
import pytest
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line

pytestmark = pytest.mark.integration

Run = Callable[..., "CompletedProcess[str]"]

HEAVY = ("torch", "ray", "dagster", "cv2", "transformers", "deepspeed")
COMMANDS = (
    "demo",
    "continue",
    "evaluate",
    "clean",
    "run",
    "up",
    "status",
    "trace",
    "forget",
    "generate",
    "compare",
    "import-tokenizer",
    "evaluate-tokenizer",
    "export-dataset",
    "flops",
    "schema",
    "doctor",
)
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")


@pytest.mark.parametrize("argument", ["--help", "doctor"])
def test_help_and_doctor_load_nothing_heavy(argument: str) -> None:
    program = (
        "import sys; from nextscale.pipelines.cli.main import main; sys.argv[1:] = [sys.argv[1]]; main();"
        f"print('LOADED', [m for m in {HEAVY} if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", program, argument], capture_output=True, text=True)
    assert done.stdout.splitlines()[-1] == "LOADED []", done.stderr


def test_help_teaches(nextscale: Run) -> None:
    done = nextscale("--help")
    assert done.returncode == 0
    for word in (*COMMANDS, "recipe", "--select", "group:curation_t2i", "Examples"):
        assert word in done.stdout
    assert done.stdout.index("Models") < done.stdout.index("Examples")
    assert nextscale().stdout == done.stdout


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_has_help_without_control_characters(in_process: Run, command: str) -> None:
    done = in_process(command, "--help")
    assert done.returncode == 0
    assert not CONTROL.search(done.stdout)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["dmeo"], "error: No such command 'dmeo'"),
        (["run", "--recipee", "x"], "error: No such option: --recipee"),
        (["up", "--port", "high"], "error: Invalid value for '--port'"),
    ],
)
def test_a_wrong_command_line_is_one_line_and_code_2(
    nextscale: Run, arguments: list[str], message: str
) -> None:
    done = nextscale(*arguments)
    assert done.returncode == 2
    assert done.stderr.startswith(message)
    assert done.stderr.count("\n") == 1
    assert done.stderr.rstrip().endswith("--help'")


def test_a_traceback_only_with_debug(nextscale: Run) -> None:
    plain = nextscale("run", "--recipe", "nope.yaml")
    assert plain.returncode == 1
    assert plain.stderr.count("\n") == 1
    for place in (["--debug", "run"], ["run", "--debug"]):
        loud = nextscale(*place, "--recipe", "nope.yaml")
        assert loud.returncode == 1
        assert "Traceback" in loud.stderr


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        ("KeyboardInterrupt()", 130, "interrupted: run the same command again"),
        ("ImportError('initialization failed') from KeyboardInterrupt()", 130, "interrupted: run the same"),
        (
            f"OSError({errno.ENOSPC}, 'No space left on device', '/data/x')",
            1,
            "error: /data/x: the disk is full.",
        ),
        (
            f"RuntimeError('behind') from OSError({errno.EDQUOT}, 'Disk quota exceeded')",
            1,
            "error: disk: the disk is full.",
        ),
        ("ZeroDivisionError('by zero')", 1, "error: ZeroDivisionError: by zero. This is a defect"),
    ],
)
def test_other_failures_are_one_line_too(error: str, code: int, message: str) -> None:
    program = (
        "import sys, errno; from nextscale.pipelines.cli import main as m\n"
        "@m.app.command()\n"
        f"def fail() -> None: raise {error}\n"
        "sys.argv[1:] = ['fail']; sys.exit(m.main())"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr.count("\n")) == (code, 1)
    assert done.stderr.startswith(message)


@pytest.mark.parametrize(
    ("variables", "shown"),
    [
        ({"PYTHONIOENCODING": "ascii"}, b"caf\\xe9 \\U0001f98a"),
        ({"PYTHONIOENCODING": "latin-1"}, b"caf\xe9 \\U0001f98a"),
        # As in a locale of another encoding, of which not every machine has one.
        ({"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}, "café 🦊".encode()),
    ],
)
def test_names_are_utf8_whatever_the_terminal_and_the_locale_say(
    variables: dict[str, str], shown: bytes
) -> None:
    program = (
        "import sys; from nextscale.pipelines.cli.main import app, main\n"
        "@app.command()\n"
        "def say(text: str) -> None: assert text == 'caf\\xe9 \\U0001f98a'; print(text)\n"
        "sys.exit(main())"
    )
    command = [sys.executable, "-c", program, "say", "café 🦊"]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True)
    assert (done.stdout.strip(), done.stderr) == (shown, b"")


def test_a_history_that_no_longer_fits_the_disk_says_so() -> None:
    program = (
        "import sys, sqlite3; from sqlalchemy import create_engine, text\n"
        "from nextscale.pipelines.cli import main as m\n"
        "@m.app.command()\n"
        "def fail() -> None:\n"
        "    with create_engine('sqlite://').begin() as database:\n"
        "        database.execute(text('PRAGMA max_page_count = 1'))\n"
        "        database.execute(text('CREATE TABLE runs (body TEXT)'))\n"
        "sys.argv[1:] = ['fail']; sys.exit(m.main())"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert done.stderr.startswith("error: the home's run history: the disk is full. Free space")


BUSY = """
import select, subprocess, sys
from nextscale.pipelines.cli import main as m
@m.app.command()
def busy() -> None:
    print(subprocess.Popen(["sleep", "3600"]).pid, flush=True)
    while True:
        if select.select([sys.stdin], [], [], 0.1)[0]:
            print(input(), flush=True)
sys.argv[1:] = ["busy"]
sys.exit(m.main())
"""


@contextmanager
def busy(
    *, ignored: Collection[signal.Signals] = ()
) -> Iterator[tuple[subprocess.Popen[str], psutil.Process]]:
    """A command that echoes its input, and a process that it started."""

    def begin() -> None:
        for number in (signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN if number in ignored else signal.SIG_DFL)

    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with child_process(
        [sys.executable, "-c", BUSY], stop_signal=signal.SIGTERM, text=True, preexec_fn=begin, **pipes
    ) as process:
        child = psutil.Process(int(wait_for_line(process.stdout, "the process id of the command's child")))
        try:
            yield process, child
        finally:
            process.kill()
            with suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_every_polite_end_is_one_line_and_leaves_nothing(number: signal.Signals) -> None:
    with busy(ignored=[signal.SIGINT]) as (process, child):  # as a shell starts what ends with `&`
        process.send_signal(number)
        assert process.wait(DEADLINE_SECONDS) == 130
        assert not child.is_running()
        _, told = process.communicate(timeout=DEADLINE_SECONDS)
        assert told == "interrupted: run the same command again to continue\n"


def test_nohup_keeps_a_command_when_the_terminal_closes() -> None:
    with busy(ignored=[signal.SIGHUP]) as (process, _):
        process.send_signal(signal.SIGHUP)
        # The signal was sent first, so a handler would end the command before it echoes this line.
        print("at work", file=process.stdin, flush=True)
        assert wait_for_line(process.stdout, "the command to echo a line") == "at work\n"
