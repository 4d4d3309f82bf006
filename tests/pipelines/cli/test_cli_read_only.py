"""A home that somebody else made can be looked at, and says so where it would have to be written."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

import pytest
from PIL import Image
from tests.unfitted import begin

from nextscale.assets.execution.sources import report_drops
from nextscale.pipelines.cli.main import main

SOMEBODY = 65534

Say = Callable[..., tuple[int, str, str]]


@pytest.fixture
def home() -> Iterator[Path]:
    """A home that knows a drop. Its parents can be read by everybody, other than those of `tmp_path`."""
    folder = Path(mkdtemp())
    folder.chmod(0o755)
    (folder / "pictures").mkdir()
    Image.new("RGB", (64, 64)).save(folder / "pictures" / "one.png")
    workspace = begin(str(folder / "home"), "folder", [f"sources.t2i.uri={folder / 'pictures'}"])
    with workspace.open_instance() as instance:
        report_drops(workspace.project(), instance)
    yield folder / "home"
    shutil.rmtree(folder)


@contextmanager
def only_reading(home: Path) -> Iterator[None]:
    """Let this process be of somebody who may read the home and not write it."""
    folders = [home, *(path for path in home.rglob("*") if path.is_dir())]
    try:
        if os.getuid() == 0:
            os.setresgid(SOMEBODY, SOMEBODY, 0)
            os.setresuid(SOMEBODY, SOMEBODY, 0)
        else:
            for path in (*home.rglob("*.db"), *folders):
                path.chmod(0o555)
        yield
    finally:
        if os.geteuid() == SOMEBODY:
            os.setresuid(0, 0, 0)
            os.setresgid(0, 0, 0)
        for path in folders:
            path.chmod(0o755)


@pytest.fixture
def say(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], home: Path) -> Say:
    """The command line in this process: its code and what it says."""
    monkeypatch.setenv("NEXTSCALE_HOME", str(home))
    monkeypatch.chdir(home.parent)  # The other user may be unable to enter the checkout.

    def call(*arguments: str) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments])
        code = main()
        said = capsys.readouterr()
        return code, said.out, said.err

    return call


def test_a_home_that_can_only_be_read(home: Path, say: Say) -> None:
    status = say("status", "--json")
    assert "t2i-0000" in status[1]
    with only_reading(home):
        assert say("status", "--json") == status
        refused = say("run", "--set", "seed=3")
    assert refused[:2] == (1, "")
    assert refused[2].startswith(f"error: {home}/dagster: the home is read-only (this folder belongs to ")
    assert refused[2].endswith(f"+rwX {home}\n")
