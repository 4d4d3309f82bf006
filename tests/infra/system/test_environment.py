"""Whatever a shell and its folder bring along, the processes of the command line find what they need."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

SAY = "import json, os, sys, tempfile, {module}; print(json.dumps({what}))"


def ask(what: str, cwd: Path, module: str = "os", clean: bool = True, **variables: str | None) -> Any:
    """The value of an expression in a process that one with our command line started."""
    child = [sys.executable, "-c", SAY.format(module=module, what=what)]
    first = "import nextscale.pipelines.cli; " if clean else ""
    parent = f"{first}import subprocess; subprocess.run({child!r}, check=True)"
    environment = {k: v for k, v in (os.environ | variables).items() if v is not None}
    # -P: as the installed command, which has its own folder on its path and not the current one.
    done = subprocess.run(
        [sys.executable, "-P", "-c", parent], cwd=cwd, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.fixture
def here(tmp_path: Path) -> Path:
    """A user's folder with a file that is called as a module is."""
    (tmp_path / "yaml.py").write_text("")
    return tmp_path


@pytest.mark.parametrize("extra", ["", ":{path}", "{path}:", ".:{path}", "{path}:/of/mine"])
def test_modules_come_from_where_they_are_installed(here: Path, extra: str) -> None:
    path = extra.format(path=os.environ.get("PYTHONPATH") or "/of/mine") or os.environ.get("PYTHONPATH")
    found = ask("yaml.__file__", here, module="yaml", PYTHONPATH=path, PYTHONSAFEPATH=None)
    assert not found.startswith(str(here))


def test_without_cleaning_up_the_folder_would_win(here: Path) -> None:
    found = ask("yaml.__file__", here, module="yaml", clean=False, PYTHONSAFEPATH=None)
    assert found == str(here / "yaml.py")


def test_a_path_of_the_users_own_counts_from_everywhere(tmp_path: Path) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "of_the_user.py").write_text("")
    path = f"lib:{os.environ.get('PYTHONPATH', '')}"
    found = ask("of_the_user.__file__", tmp_path, module="of_the_user", PYTHONPATH=path)
    assert found == str(tmp_path / "lib" / "of_the_user.py")


@pytest.mark.parametrize("name", ["x" * 100, "two words", "é"])
def test_a_temporary_folder_has_a_short_plain_name(tmp_path: Path, name: str) -> None:
    folder = tmp_path / name
    folder.mkdir()
    used, place = ask(
        "[tempfile.gettempdir(), os.path.realpath(tempfile.gettempdir())]", tmp_path, TMPDIR=str(folder)
    )
    assert len(used) <= 36
    assert used.isascii()
    assert " " not in used
    assert place == str(folder)
    assert not os.path.lexists(used)


def test_what_does_not_work_is_replaced(tmp_path: Path) -> None:
    missing = str(tmp_path / "missing")
    home, folder = ask(
        "[os.path.expanduser('~'), os.environ['TMPDIR']]", tmp_path, HOME=missing, TMPDIR=missing
    )
    assert os.access(home, os.W_OK)
    assert os.access(folder, os.W_OK)
    assert not os.path.exists(missing)


@pytest.mark.integration
def test_ray_gets_another_folder_where_its_own_cannot_be_used(tmp_path: Path) -> None:
    folder = "os.environ.get('RAY_TMPDIR')"
    (tmp_path / "ray").mkdir()
    assert ask(folder, tmp_path, TMPDIR=str(tmp_path), RAY_TMPDIR=None) is None
    (tmp_path / "ray").rmdir()
    (tmp_path / "ray").touch(0o600)  # no folder: root, too, cannot enter it, as others cannot somebody's own
    used = ask(folder, tmp_path, TMPDIR=str(tmp_path), RAY_TMPDIR=None)
    assert used.startswith("/tmp/nextscale-")
    assert not os.path.exists(used)
    assert ask(folder, tmp_path, TMPDIR=str(tmp_path), RAY_TMPDIR="/mine") == "/mine"


def test_what_works_stays(tmp_path: Path) -> None:
    given = {"HOME": str(tmp_path), "no_proxy": "example.org"}
    home, spared = ask("[os.environ['HOME'], os.environ['NO_PROXY']]", tmp_path, **given)
    assert home == str(tmp_path)
    assert spared.split(",")[:2] == ["example.org", "localhost"]


def test_the_command_line_starts_if_no_temporary_file_can_be_written() -> None:
    limit = "import resource, tempfile; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))"

    def exit_code(code: str) -> int:
        return subprocess.run(
            [sys.executable, "-B", "-c", f"{limit}; {code}"], capture_output=True
        ).returncode

    assert exit_code("tempfile.gettempdir()") == 1
    assert exit_code("import nextscale.pipelines.cli; tempfile.gettempdir()") == 0
