"""The helpers in `waiting.py`, and a check that no test waits without a deadline."""

import ast
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.waiting import (
    child_process,
    is_running,
    wait_for_exit,
    wait_for_line,
    wait_for_process,
    wait_for_thread,
    wait_until,
)

TESTS = Path(__file__).parent
HANG = ["sleep", "600"]
POLLING_METHODS = {"poll", "exists", "is_alive", "is_running", "is_set"}
"""A loop whose condition calls one of these methods waits for another process or thread."""


def test_a_wait_returns_the_first_true_value():
    assert wait_until(iter([None, 0, "found", "later"]).__next__, "a value") == "found"


def test_a_wait_that_times_out_says_what_it_waited_for():
    with pytest.raises(AssertionError, match=r"^Timed out after 0\.05 s waiting for the file\.\nthe log$"):
        wait_until(lambda: False, "the file", seconds=0.05, details=lambda: "the log")


def test_a_wait_fails_when_its_process_exits_unless_the_condition_holds():
    with child_process(["sh", "-c", "exit 3"]) as process:
        with pytest.raises(
            AssertionError, match="exited with code 3 while the test was waiting for the file"
        ):
            wait_until(lambda: False, "the file", process=process)
        assert wait_until(lambda: "there", "the file", process=process) == "there"


def test_a_process_that_misses_its_deadline_is_killed():
    with child_process(HANG) as process:
        with pytest.raises(AssertionError, match="waiting for the job to exit"):
            wait_for_process(process, "the job", seconds=0.05)
        assert wait_for_process(process, "the killed job") == -signal.SIGKILL


def test_a_zombie_counts_as_exited():
    with child_process(HANG) as process:
        assert is_running(process.pid)
        process.kill()
        wait_for_exit([process.pid], "the killed process")
        assert process.returncode is None, "nobody has reaped it"
    assert not is_running(process.pid)


def test_a_child_process_is_killed_when_its_block_fails():
    with pytest.raises(KeyError), child_process(HANG) as process:
        raise KeyError
    assert process.returncode == -signal.SIGKILL


def test_a_thread_that_does_not_end_is_named():
    release = threading.Event()
    (thread := threading.Thread(target=release.wait, daemon=True)).start()
    with pytest.raises(AssertionError, match="waiting for the server to end"):
        wait_for_thread(thread, "the server", seconds=0.05)
    release.set()
    wait_for_thread(thread, "the server")


def test_lines_are_read_one_at_a_time_until_the_deadline_or_the_end_of_the_output():
    code = "print('one\\ntwo\\nhalf', end='', flush=True); input()"
    with child_process(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert [wait_for_line(process.stdout, "a number") for _ in range(2)] == ["one\n", "two\n"]
        with pytest.raises(AssertionError, match=r"Timed out .* waiting for the address"):
            wait_for_line(process.stdout, "the address", seconds=0.05)
        process.kill()
        with pytest.raises(AssertionError, match=r"The pipe was closed .* waiting for the address"):
            wait_for_line(process.stdout, "the address")


def called_name(node):
    """Return the name of the function or method that a node calls, or None if the node is not a call."""
    if not isinstance(node, ast.Call):
        return None
    return getattr(node.func, "attr", None) or getattr(node.func, "id", None)


def is_polling_loop(loop):
    """Return whether a `while` loop sleeps, polls in its condition, or does no work in its body."""
    return (
        any(called_name(node) == "sleep" for node in ast.walk(loop))
        or any(called_name(node) in POLLING_METHODS for node in ast.walk(loop.test))
        or all(isinstance(statement, ast.Pass | ast.Continue | ast.Assert) for statement in loop.body)
    )


def lacks_timeout(call):
    """Return whether a call waits for a process, a thread or an event without a time limit."""
    if not isinstance(call.func, ast.Attribute):
        return False
    if call.func.attr == "communicate":  # its first argument is the input
        return len(call.args) < 2 and all(keyword.arg != "timeout" for keyword in call.keywords)
    return call.func.attr in ("wait", "join") and not call.args and not call.keywords


def find_unbounded_waits(source, name):
    """Return a message with the file and the line for each wait without a deadline."""
    if not re.search(r"^\s*while\b|\.(wait|join)\(\s*\)|\.communicate\(", source, re.MULTILINE):
        return []  # parsing every file would take seconds
    nodes = list(ast.walk(ast.parse(source)))
    # `asyncio.wait_for` gives its argument a deadline.
    bounded = {argument for node in nodes if called_name(node) == "wait_for" for argument in node.args}
    found = []
    for node in nodes:
        if isinstance(node, ast.While) and is_polling_loop(node):
            found.append((node.lineno, "a loop that polls"))
        elif isinstance(node, ast.Call) and lacks_timeout(node) and node not in bounded:
            found.append((node.lineno, f"{called_name(node)}() without a timeout"))
    return [f"{name}:{line}: {problem}" for line, problem in sorted(found)]


def test_no_test_waits_without_a_deadline():
    found = [
        message
        for file in sorted(TESTS.rglob("*.py"))
        if file != TESTS / "waiting.py"
        for message in find_unbounded_waits(file.read_text(), file.relative_to(TESTS.parent))
    ]
    assert not found, "Use the helpers in tests/waiting.py instead of:\n" + "\n".join(found)


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        ("while not ready():\n    time.sleep(1)", "a loop that polls"),
        ("while True:\n    if ready(): break\n    sleep(1)", "a loop that polls"),
        ("while not ready():\n    pass", "a loop that polls"),
        ("while not ready():\n    assert not event.wait(1)", "a loop that polls"),
        ("while process.poll() is None:\n    log = read()", "a loop that polls"),
        ("assert start().wait() == 0", "wait() without a timeout"),
        ("thread.join()", "join() without a timeout"),
        ("process.communicate(b'input')", "communicate() without a timeout"),
    ],
)
def test_the_check_names_the_file_and_line_of_a_wait_without_a_deadline(source, problem):
    assert find_unbounded_waits(f"import time\n{source}", "test_a.py") == [f"test_a.py:2: {problem}"]


def test_the_check_accepts_deadlines_and_loops_that_do_work():
    source = """
while x < width:
    x += draw(x)
process.wait(60), thread.join(timeout=60), process.communicate(timeout=60), ", ".join(words)
asyncio.wait_for(event.wait(), 60)
"""
    assert find_unbounded_waits(source, "test_a.py") == []
