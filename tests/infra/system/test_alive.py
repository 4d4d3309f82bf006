"""Who lives by a file: known at once after a kill, and never wrong about another machine."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.waiting import child_process, wait_for_line, wait_for_process

from nextscale.infra.system.alive import SILENCE_SECONDS, TakenError, find_dead, in_turn, show_life

HOLD = """
import sys, time
from pathlib import Path
from nextscale.infra.system.alive import show_life
with show_life(Path(sys.argv[1]), "at home"):
    print("here", flush=True)
    time.sleep(600)
"""


@contextmanager
def another_process(sign: Path) -> Iterator[subprocess.Popen[str]]:
    """One that lives by a file until it is killed, with the block at the latest."""
    command = [sys.executable, "-c", HOLD, str(sign)]
    with child_process(command, stdout=subprocess.PIPE, text=True) as process:
        assert wait_for_line(process.stdout, "the other process to take the lock") == "here\n"
        yield process


def test_a_killed_process_is_dead_at_once_and_a_living_one_never(tmp_path: Path) -> None:
    killed, living = tmp_path / "killed", tmp_path / "living"
    with another_process(living), another_process(killed) as process:
        os.utime(living, (0, 0))  # it slept for years: its lock still says that it lives
        assert find_dead(tmp_path) == []
        process.kill()
        wait_for_process(process, "the killed process")
        assert find_dead(tmp_path) == [killed]


def test_who_ends_by_itself_leaves_no_file(tmp_path: Path) -> None:
    with show_life(tmp_path / "sign"):
        assert list(tmp_path.iterdir()) == [tmp_path / "sign"]
    assert list(tmp_path.iterdir()) == []


def test_one_lives_by_a_file_at_a_time(tmp_path: Path) -> None:
    sign = tmp_path / "sign"
    with another_process(sign) as process:
        with pytest.raises(TakenError, match="at home"), show_life(sign):
            pass
        process.kill()
        wait_for_process(process, "the killed process")
        with show_life(sign):
            assert find_dead(tmp_path) == []


@pytest.mark.integration
def test_a_turn_comes_when_the_process_before_is_gone(tmp_path: Path) -> None:
    sign = tmp_path / "sign"
    waited = []
    with another_process(sign) as process:

        def end_it() -> None:
            waited.append(process.poll() is None)
            process.kill()

        with in_turn(sign, on_wait=end_it):
            assert process.poll() is not None
        with in_turn(sign, on_wait=end_it):
            pass
    assert waited == [True]


def test_another_machine_is_dead_only_after_a_long_silence(tmp_path: Path) -> None:
    """Its locks may not be seen here; the file is as its owner leaves it there."""
    sign = tmp_path / "sign"
    sign.write_text("another machine\nat work")
    assert find_dead(tmp_path) == []
    with pytest.raises(TakenError, match="at work"), show_life(sign):
        pass
    silent = time.time() - SILENCE_SECONDS - 60
    os.utime(sign, (silent, silent))
    assert find_dead(tmp_path) == [sign]
    with show_life(sign):
        assert find_dead(tmp_path) == []


def test_an_error_of_the_block_passes_through_in_turn(tmp_path):
    with pytest.raises(TakenError, match="inner"), in_turn(tmp_path / "turn"):
        raise TakenError("inner")
    with show_life(tmp_path / "turn"):
        pass
