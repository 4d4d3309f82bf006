"""A server that is started from another environment; a small program stands in for vLLM."""

import json
import subprocess
import sys

import numpy as np
import pytest
from common.vlm.questions import ask_one, question
from safetensors.numpy import save_file
from tests.waiting import child_process, wait_for_exit, wait_for_line

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import InClusterVllm

STAND_IN = """
import json, os, subprocess, sys
from http.server import BaseHTTPRequestHandler, HTTPServer

flags = dict(zip(sys.argv[3::2], sys.argv[4::2]))
engine = subprocess.Popen(["sleep", "600"])
facts = {"pids": [os.getpid(), engine.pid], "arguments": sys.argv[1:], "path": os.environ.get("PYTHONPATH")}
facts["no_usage_stats"] = os.environ.get("VLLM_NO_USAGE_STATS")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send({"data": [{"id": flags["--served-model-name"]}]})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert body["model"] == flags["--served-model-name"]
        self.send({"choices": [{"message": {"content": f"A cat, of the top {body.get('top_k')}."}}]})

    def send(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


with open(f"{sys.argv[0]}.json", "w") as file:
    json.dump(facts, file)
HTTPServer((flags["--host"], int(flags["--port"])), Handler).serve_forever()
"""

STARTS = """
import sys
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.settings import InClusterVllm

vlm = open_vlm(InClusterVllm.model_validate_json(sys.argv[1]), None)
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def settings(tmp_path):
    (tmp_path / "model").mkdir()
    save_file({"weight": np.zeros(1)}, tmp_path / "model/model.safetensors")
    (tmp_path / "vllm").write_text(STAND_IN)
    return InClusterVllm(
        model=str(tmp_path / "model"), command=f"{sys.executable} {tmp_path}/vllm serve --seed 1"
    )


def facts(tmp_path):
    return json.loads((tmp_path / "vllm.json").read_text())


@pytest.mark.integration
def test_a_server_is_started_on_loopback_asked_and_ended(settings, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "ours")
    settings = settings.model_copy(update={"extra_body": {"top_k": 3}})
    vlm = open_vlm(settings, str(tmp_path))
    assert ask_one(vlm).answer.caption == "A cat, of the top 3."
    assert facts(tmp_path)["arguments"][:6] == ["serve", settings.model, "--seed", "1", "--host", "127.0.0.1"]
    assert facts(tmp_path)["path"] is None
    assert next(tmp_path.glob("vlm/*/*")).stem == prepare(question(), settings).name
    del vlm
    wait_for_exit(facts(tmp_path)["pids"], "the server and its engine")


@pytest.mark.parametrize(("given", "passed"), [(None, "1"), ("0", "0")])
def test_a_server_reports_its_usage_only_on_request(settings, tmp_path, monkeypatch, given, passed):
    monkeypatch.setenv("VLLM_NO_USAGE_STATS", given or "")
    open_vlm(settings, None).close()
    assert facts(tmp_path)["no_usage_stats"] == passed


@pytest.mark.chaos
def test_a_server_ends_when_its_worker_is_killed(settings, tmp_path):
    command = [sys.executable, "-c", STARTS, settings.model_dump_json()]
    with child_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        assert wait_for_line(worker.stdout, "the server to start") == "ready\n"
        worker.kill()
    wait_for_exit(facts(tmp_path)["pids"], "the server and its engine")


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_server_ends_with_its_stage(settings, tmp_path):
    class Worker:
        def __init__(self):
            self.vlm = open_vlm(settings, None)

        def __call__(self, unit):
            (reply,) = self.vlm.ask([Question("k", "caption", Caption, values={"caption": ""})])
            return Receipt(unit=unit.name, files=(), counts=Counts(), metadata=reply.answer.model_dump())

    (receipt,) = run_units(Output(str(tmp_path / "out")), [Unit("one", None)], Worker, SilentReporter())
    assert receipt.metadata["caption"].startswith("A cat")
    wait_for_exit(facts(tmp_path)["pids"], "the server and its engine")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("/missing/vllm serve", r"ended \(exit status 1\): /missing/vllm: No such file"),
        ("sh -c 'echo out of memory; exit 3'", r"ended \(exit status 3\): out of memory"),
        ("vllm 'serve", "No closing quotation"),
    ],
)
def test_a_server_that_does_not_start_is_one_line(settings, command, error):
    with pytest.raises(UserError, match=f"^vlm.command: .*{error}"):
        open_vlm(settings.model_copy(update={"command": command}), None)


@pytest.mark.integration
def test_a_server_that_never_gets_ready_is_ended(settings):
    with pytest.raises(UserError, match=r"not ready after 0\.1 seconds"):
        open_vlm(settings.model_copy(update={"command": "sh -c 'sleep 600'", "start_timeout": 0.1}), None)
