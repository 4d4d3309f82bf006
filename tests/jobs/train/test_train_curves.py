"""What trainings write for TensorBoard and Weights & Biases, as these read it."""

from __future__ import annotations

import json
import re
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

import pytest
import wandb
from PIL import Image
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting import trackers as module
from nextscale.jobs.common.training.reporting.trackers import FOLDER, curves
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint
from nextscale.jobs.train.settings import Lora

LOGGED: list[str] = []


@pytest.fixture(autouse=True)
def _without_error_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")


def write(output: str, steps: range) -> None:
    with curves(output, LOGGED.append) as add:
        for step in steps:
            add(step, {"loss": step / 8, "loss/text": 1.0 + steps.start})


def shown(folder: Path | str, name: str) -> dict[int, float]:
    """A curve as TensorBoard shows it."""
    board = EventAccumulator(str(folder))
    board.Reload()
    return {event.step: event.value for event in board.Scalars(name)}


def test_a_training_that_resumed_has_one_curve(tmp_path: Path) -> None:
    write(str(tmp_path), range(1, 7))
    write(str(tmp_path), range(4, 9))  # from its last checkpoint
    assert shown(tmp_path / FOLDER, "loss") == {step: step / 8 for step in range(1, 9)}
    assert shown(tmp_path / FOLDER, "loss/text") == {1: 2, 2: 2, 3: 2, 4: 5, 5: 5, 6: 5, 7: 5, 8: 5}


def test_curves_reach_a_bucket_while_training_goes_on(
    s3_root: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_UPLOAD_SECONDS", 0)
    output = f"{s3_root}/run"
    with curves(output, LOGGED.append) as add:
        add(1, {"loss": 1})
        add(2, {"loss": 2})
        files = [file.uri for file in storage.list_files(storage.join(output, FOLDER))]
        for uri in files:
            (tmp_path / uri.rpartition("/")[2]).write_bytes(storage.read_bytes(uri))
        assert shown(tmp_path, "loss") == {1: 1, 2: 2}


def test_a_board_that_fails_is_given_up_with_one_line(tmp_path: Path) -> None:
    (tmp_path / FOLDER).write_text("a file where the folder should be")
    LOGGED.clear()
    write(str(tmp_path), range(1, 4))
    (line,) = LOGGED
    assert line.startswith("logging to TensorBoard has stopped (FileExistsError")
    assert line.endswith("; training continues")


def test_settings_that_weights_and_biases_refuses_are_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WANDB_MODE", "on")
    wandb.teardown()  # it reads the environment once
    LOGGED.clear()
    write(str(tmp_path), range(1, 4))
    wandb.teardown()
    (line,) = LOGGED
    assert "logging to WeightsAndBiases has stopped (ValidationError: " in line
    assert "\n" not in line


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["offline", "dryrun"])
def test_who_uses_weights_and_biases_finds_the_curves_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    write(str(tmp_path), range(1, 3))
    assert not (tmp_path / "wandb").exists()  # nobody has asked for it
    monkeypatch.setenv("WANDB_MODE", mode)
    write(str(tmp_path), range(98765, 98768))  # losses that no time or load in the file looks like
    (file,) = (path for path in tmp_path.rglob("*.wandb") if path.is_file())
    written = file.read_bytes()
    assert [value in written for value in (b"12345.625", b"12345.75", b"12345.875")] == [True] * 3
    assert b"12346" not in written


def test_weights_and_biases_gets_the_samples_and_the_settings(tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "offline")
    Image.new("RGB", (8, 8), "red").save(png := tmp_path / "red.png")
    with curves(str(tmp_path), LOGGED.append, Lora(rank=987)) as add:
        add(1, {"loss": 1})
        add(1, {}, {"a red square": png.read_bytes()})
    run = tmp_path / "wandb/latest-run"
    (sample,) = (run / "files/media").rglob("*.png")
    assert Image.open(sample).getpixel((0, 0)) == (255, 0, 0)
    written = next(run.glob("*.wandb")).read_bytes()
    assert b"a red square" in written
    assert re.search(rb"rank.{0,12}987", written, re.DOTALL)


@pytest.mark.integration
def test_a_training_continues_its_run_and_one_that_begins_anew_has_its_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WANDB_MODE", "offline")
    ids = []
    for begins in (True, False, True):
        if begins:
            shutil.rmtree(tmp_path / "run", ignore_errors=True)
        write(str(tmp_path / "run"), range(1, 3))
        (file,) = (path for path in (tmp_path / "run/wandb/latest-run").iterdir() if path.suffix == ".wandb")
        ids.append(file.stem)
    assert ids[0] == ids[1] != ids[2]


WANDB_ANSWER = {
    "viewer": {"id": "1", "entity": "me", "username": "me", "flags": "{}", "teams": {"edges": []}},
    "upsertBucket": {
        "bucket": {"id": "2", "name": "run", "project": {"name": "nextscale", "entity": {"name": "me"}}},
        "inserted": True,
    },
    "createRunFiles": {"runID": "2", "uploadHeaders": [], "files": []},
}


class WandbServer(BaseHTTPRequestHandler):
    """As much of Weights & Biases as a run needs to start."""

    is_gone = False
    requests: ClassVar[list[bytes]] = []

    def do_POST(self) -> None:
        self.requests.append(self.rfile.read(int(self.headers["Content-Length"])))
        if not self.is_gone:
            answer = json.dumps({"data": WANDB_ANSWER}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.mark.integration
def test_a_training_ends_also_if_weights_and_biases_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise this waits for hours."""
    with ThreadingHTTPServer(("127.0.0.1", 0), WandbServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setenv("WANDB_BASE_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("WANDB_API_KEY", "0" * 40)
        monkeypatch.setenv("WANDB_MODE", "online")
        monkeypatch.setenv("WANDB_FINISH_TIMEOUT", "")
        monkeypatch.delenv("WANDB_FINISH_TIMEOUT")  # also afterwards
        monkeypatch.setattr(module, "LAST_SECONDS", 1)
        wandb.teardown()  # it reads the environment once
        LOGGED.clear()
        with curves(str(tmp_path), LOGGED.append) as add:
            assert wandb.run is not None
            monkeypatch.setattr(WandbServer, "is_gone", True)
            add(1, {"loss": 1})
        wandb.teardown()
        server.shutdown()
    assert LOGGED == []
    assert list(tmp_path.rglob("*.wandb"))  # for `wandb sync`


@pytest.mark.integration
@pytest.mark.parametrize(
    ("mode", "has_login", "is_sent"),
    [(None, True, False), ("disabled", True, False), ("online", True, True), ("online", False, False)],
)
def test_a_run_is_created_only_on_request(tmp_path, monkeypatch, mode, has_login, is_sent):
    monkeypatch.setattr(WandbServer, "requests", [])
    with ThreadingHTTPServer(("127.0.0.1", 0), WandbServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name, value in {
            "WANDB_BASE_URL": f"http://127.0.0.1:{server.server_port}",
            "WANDB_PROJECT": "another",
            "WANDB_FINISH_TIMEOUT": "1",
            "WANDB_API_KEY": "0" * 40 if has_login else None,
            "WANDB_MODE": mode,
            "NETRC": str(tmp_path / "netrc"),
        }.items():
            monkeypatch.setenv(name, value) if value else monkeypatch.delenv(name, raising=False)
        wandb.teardown()  # it reads the environment once
        LOGGED.clear()
        settings = OpenAiEndpoint(kind="openai", base_url="https://jane:hunter2@vlm.test/v1", model="m")
        with curves(str(tmp_path), LOGGED.append, settings) as add:
            add(1, {"loss": 1})
        wandb.teardown()
        server.shutdown()
    sent = b"".join(WandbServer.requests)
    assert (bool(sent), b"upsertBucket" in sent, b"https://vlm.test/v1" in sent) == (is_sent,) * 3
    assert b"hunter2" not in sent
    assert ["you are not logged in" in line for line in LOGGED] == [True] * (not has_login)
    assert shown(tmp_path / FOLDER, "loss") == {1: 1}
