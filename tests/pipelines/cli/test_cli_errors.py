"""What a newcomer gets wrong: one line on stderr with what, where and how to fix it; code 1."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from tests.platforms import needs_linux
from tests.unfitted import begin

from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

Run = Callable[..., "CompletedProcess[str]"]


def line(done: CompletedProcess[str]) -> str:
    """The one line of a failed command, without `error: `."""
    assert done.returncode == 1, done.stderr
    assert done.stderr.count("\n") == 1, done.stderr
    assert "Traceback" not in done.stderr
    return done.stderr.removeprefix("error: ").rstrip("\n")


def run_folder(nextscale: Run, uri: str) -> CompletedProcess[str]:
    return nextscale(
        "run", "--recipe", "folder", "--set", f"sources.t2i.uri={uri}", "--select", "t2i/filtered"
    )


@pytest.mark.integration
def test_an_empty_folder(nextscale: Run, tmp_path: Path) -> None:
    (tmp_path / "pictures").mkdir()
    message = line(run_folder(nextscale, "pictures"))
    assert message.startswith(f"{tmp_path / 'pictures'}: no images found")
    assert "sources.t2i.uri" in message


@pytest.mark.integration
def test_a_missing_folder(in_process: Run, tmp_path: Path) -> None:
    assert line(run_folder(in_process, "nowhere")).startswith(f"{tmp_path / 'nowhere'}: no such folder")


@pytest.mark.integration
def test_a_missing_bucket(nextscale: Run, s3_root: str) -> None:
    assert s3_root
    message = line(run_folder(nextscale, "s3://no-such-bucket-here/pictures"))
    assert message.startswith(
        "s3://no-such-bucket-here/pictures: bucket 'no-such-bucket-here' does not exist"
    )


@pytest.mark.integration
def test_a_missing_bucket_as_home(nextscale: Run, s3_root: str) -> None:
    assert s3_root
    message = line(nextscale("run", "--recipe", "demo", "--home", "s3://no-such-bucket-here/home"))
    assert "bucket 'no-such-bucket-here' does not exist" in message


def test_a_misspelt_key(in_process: Run, tmp_path: Path) -> None:
    text = (SHIPPED / "demo.yaml").read_text().replace("batch_size: 64", "bach_size: 64", 1)
    (tmp_path / "mine.yaml").write_text(text)
    number = 1 + next(n for n, row in enumerate(text.splitlines()) if "bach_size" in row)
    message = line(in_process("run", "--recipe", "mine.yaml"))
    assert message == f"mine.yaml:{number}: unknown key 'tokens.bach_size'. Did you mean 'batch_size'?"


def test_a_missing_recipe(in_process: Run) -> None:
    message = line(in_process("run", "--recipe", "mine.yaml"))
    assert message.startswith("mine.yaml: no such recipe. ")
    assert {"demo", "emoji", "finetune", "folder"} <= set(message.replace(",", " ").split())


def test_a_misspelt_setting(in_process: Run) -> None:
    message = line(in_process("demo", "--set", "tokenizer.pixel.stpes=3"))
    assert message == "--set: unknown key 'tokenizer.pixel.stpes'. Did you mean 'steps'?"


def test_an_unknown_selection(in_process: Run) -> None:
    message = line(in_process("run", "--recipe", "demo", "--select", "t2i/captoined"))
    assert message == "--select: 't2i/captoined' selects nothing. Did you mean 't2i/captioned'?"


@pytest.mark.integration
def test_a_run_that_cannot_begin_leaves_the_home_its_recipe(in_process: Run, tmp_path: Path) -> None:
    begun = begin(str(tmp_path / "home"), "demo")
    message = line(in_process("run", "--set", "sources.t2i={kind: folder, uri: nowhere}"))
    assert str(tmp_path / "nowhere") in message
    assert resume(begun.home) == begun


def test_a_home_that_is_a_file(in_process: Run, tmp_path: Path) -> None:
    (tmp_path / "occupied").write_text("")
    message = line(in_process("run", "--recipe", "demo", "--home", "occupied"))
    assert str(tmp_path / "occupied") in message


@pytest.mark.parametrize("command", [["status"], ["generate", "a red circle", "--stage", "sft"], ["run"]])
def test_a_home_without_anything(in_process: Run, tmp_path: Path, command: list[str]) -> None:
    message = line(in_process(*command))
    assert message.startswith(
        f"{tmp_path / 'home'}: nothing has been run in this home yet. Run: nextscale demo"
    )
    assert not (tmp_path / "home").exists()


@pytest.mark.integration
def test_generate_without_a_trained_model(in_process: Run, tmp_path: Path) -> None:
    begin(str(tmp_path / "home"), "demo")
    assert "the default shipped model" in in_process("generate", "a red circle").stderr
    message = line(in_process("generate", "a red circle", "--home", "home"))
    assert message.startswith(f"{tmp_path / 'home'}: there is no trained model")
    assert f"nextscale run --home {tmp_path / 'home'}" in message


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "generate: no prompt given. "),
        (["--prompts", "nope.txt"], "nope.txt: cannot read the prompts"),
        (["a", "-o", "folder.png"], "folder.png: is a folder. "),
        (["a", "-o", "out.jpg"], "out.jpg: the image is written as PNG. "),
        (["a", "-o", "nowhere/out.png"], "nowhere: no such folder. "),
        pytest.param(
            ["a", "-o", "/proc/out.png"], "/proc/out.png: cannot be written (", marks=needs_linux("/proc")
        ),
        (["a", "-o", f"{'a' * 250}.png"], ".png: cannot be written (File name too long). "),
        (["a", "--interleaved", "-o", "out.png"], "out.png: the document is written as Markdown. "),
        (["a", "--text", "--think"], "generate: --text and --think cannot be combined. "),
    ],
)
def test_generate_says_what_is_wrong_before_any_work(
    in_process: Run, tmp_path: Path, arguments: list[str], message: str
) -> None:
    (tmp_path / "folder.png").mkdir()
    assert message in line(in_process("generate", *arguments))


def test_a_busy_port(nextscale: Run) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        message = line(nextscale("up", "--port", str(port)))
    assert message.startswith(f"--port: port {port} is in use. Try --port ")
    suggested = int(message.rsplit(" ", 1)[1])
    with socket.create_server(("127.0.0.1", suggested)):
        assert suggested > port
