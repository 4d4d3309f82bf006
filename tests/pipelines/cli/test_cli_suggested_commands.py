"""The commands that a run suggests can be pasted into the user's shell."""

import shlex
import sys

import pytest

from nextscale.pipelines.api.suggested_commands import command


@pytest.fixture(autouse=True)
def program(tmp_path, monkeypatch):
    path = tmp_path / "my env/bin/nextscale"
    path.parent.mkdir(parents=True)
    path.touch(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", [str(path)])
    monkeypatch.setenv("PATH", str(path.parent))
    for name in ("NEXTSCALE_HOME", "UV_RUN_RECURSION_DEPTH"):
        monkeypatch.delenv(name, raising=False)
    return path


@pytest.mark.parametrize("home", ["/my results/it's $HOME", "s3://bucket/a b"])
def test_arguments_and_homes_survive_the_shell(home):
    assert shlex.split(command(home, "generate", "a cat!")) == [
        "nextscale",
        "generate",
        "a cat!",
        "--home",
        home,
    ]


def test_only_a_home_that_needs_no_variable_is_left_out(tmp_path, monkeypatch):
    home = str(tmp_path / ".nextscale")
    assert command(home, "up") == "nextscale up"
    monkeypatch.setenv("NEXTSCALE_HOME", "elsewhere")
    assert shlex.split(command(home, "up"))[-2:] == ["--home", home]


@pytest.mark.parametrize("variable", ["PATH", "UV_RUN_RECURSION_DEPTH"])
def test_a_program_that_the_shell_does_not_find_is_named_by_its_path(variable, program, monkeypatch):
    monkeypatch.setenv(variable, "1")
    assert command("/h", "up") == "'my env/bin/nextscale' up --home /h"
    monkeypatch.chdir(program.parent)
    assert command("/h", "up") == "./nextscale up --home /h"
    monkeypatch.setattr(sys, "argv", ["train.py"])
    assert command("/h", "up") == "nextscale up --home /h"
