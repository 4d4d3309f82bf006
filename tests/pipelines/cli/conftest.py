"""Run the real command, in a process of its own or in this one."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from nextscale.pipelines.cli.main import main

Run = Callable[..., "subprocess.CompletedProcess[str]"]

COMMAND = str(Path(sys.executable).with_name("nextscale"))


@pytest.fixture
def nextscale(forked_python: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Run `nextscale ARGUMENTS` with its home below the test's folder; return its output and exit code."""
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.delenv("DAGSTER_HOME", raising=False)

    def run(*arguments: str, cwd: Path = tmp_path) -> subprocess.CompletedProcess[str]:
        command = [forked_python, COMMAND, *arguments]
        return subprocess.run(command, cwd=cwd, env=dict(os.environ), capture_output=True, text=True)

    return run


@pytest.fixture
def in_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Like `nextscale`, but in this process, which has imported the commands already."""
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("DAGSTER_HOME", raising=False)
    monkeypatch.chdir(tmp_path)

    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments])
        capfd.readouterr()
        return subprocess.CompletedProcess(arguments, main(), *capfd.readouterr())

    return run
