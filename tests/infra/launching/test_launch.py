"""Jobs through a real Ray head and its job server: same bytes, one submission, live messages."""

from __future__ import annotations

import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from tests.forked_workers import warm_python
from tests.shipped_recipes import ALL_FAMILIES
from tests.waiting import child_process, wait_for_process, wait_until

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, load_job, spec_type
from nextscale.infra.launching import launch
from nextscale.infra.launching.job_server import connect
from nextscale.infra.launching.launch import InProcessLauncher, RayJobsLauncher, submission_id
from nextscale.infra.launching.messages import deliver
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.pictures.settings import Filters, ScoreSettings
from nextscale.jobs.discovery.discover import discover, raw_output
from nextscale.jobs.ingest.sources.settings import ScenesSource
from nextscale.jobs.main import main
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.project import load_recipe

ROOT = Path(__file__).parents[3]
SCORE = "nextscale.jobs.curate.t2i.score:run"


class Recorder(SilentReporter):
    """Remembers what it is told."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []

    def progress(self, done: int, total: int, unit: str) -> None:
        self.calls.append(("progress", done, total, unit))

    def picture(self, name: str, uri: str) -> None:
        self.calls.append(("picture", name, uri))

    def log(self, message: str) -> None:
        self.calls.append(("log", message))


@pytest.fixture(scope="module")
def ray_jobs(tmp_path_factory: pytest.TempPathFactory, forked_python: str) -> Iterator[str]:
    """The address of the job server of a Ray head of its own, on free ports.

    Ray gives a node 30 s to start, which a busy machine may exceed, so it may try three times.
    """
    for _ in range(3):
        dashboard, *others = _free_ports(5)
        folder = tmp_path_factory.mktemp("ray")
        head = _start_head(folder, dashboard, others)
        if _starts(head, folder / "log"):
            break
        _end(head)
    try:
        yield f"http://127.0.0.1:{dashboard}"
    finally:
        _end(head)
        shutil.rmtree(_ray_folder(dashboard), ignore_errors=True)


def _ray_folder(dashboard: int) -> str:
    """Ray's sockets need a short path."""
    return f"/tmp/nextscale-ray-{dashboard}"


def _start_head(folder: Path, dashboard: int, others: list[int]) -> subprocess.Popen[bytes]:
    gcs, agent, agent_grpc, client = others
    ray = "nextscale.infra.launching.ray_cli"
    command = [sys.executable, "-P", "-m", ray, "start", "--head", "--block", f"--port={gcs}"]
    command += [f"--ray-client-server-port={client}"]
    command += [f"--dashboard-port={dashboard}", "--dashboard-host=127.0.0.1", "--node-ip-address=127.0.0.1"]
    command += [f"--dashboard-agent-listen-port={agent}", f"--dashboard-agent-grpc-port={agent_grpc}"]
    command += ["--num-cpus=2", "--disable-usage-stats", f"--temp-dir={_ray_folder(dashboard)}"]
    with (folder / "log").open("wb") as log:
        # Jobs run where the server was started: not here, so that nothing works by accident.
        return subprocess.Popen(command, cwd=folder, stdout=log, stderr=log, start_new_session=True)


def _starts(head: subprocess.Popen[bytes], log: Path) -> bool:
    """Whether Ray says that it runs, before it gives up."""
    wait_until(
        lambda: head.poll() is not None or "Ray runtime started" in log.read_text(),
        "the Ray head to start or give up",
        interval=0.5,
        details=log.read_text,
    )
    return head.poll() is None


def _end(head: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(head.pid, signal.SIGKILL)
    wait_for_process(head, "the killed Ray head")


def _free_ports(number: int) -> list[int]:
    sockets = [socket.socket() for _ in range(number)]
    for s in sockets:
        s.bind(("127.0.0.1", 0))
    ports = [s.getsockname()[1] for s in sockets]
    for s in sockets:
        s.close()
    return ports


def _recipe(count: int) -> Recipe:
    sizes = [f"sources.t2i.count={count}", "sources.t2i.shard_records=100"]
    return load_recipe(ALL_FAMILIES, sizes)


def _spec(home: Path, name: str, count: int = 200) -> JobSpec[ScoreSettings]:
    """t2i/scored of a small drop: a real job that fans out over Ray Data."""
    recipe = _recipe(count)
    (drop,) = discover(recipe, str(home))["t2i"]
    source = recipe.sources.t2i
    assert isinstance(source, ScenesSource)
    return JobSpec(
        asset="t2i/scored",
        partition=drop,
        fingerprint="0123456789abcdef",
        inputs={"raw/t2i": [raw_output(recipe, str(home), "t2i", drop)]},
        output=str(home / name),
        settings=ScoreSettings(source=source, max_bytes=1_000_000, max_pixels=1_000_000),
    )


def _content(folder: str) -> dict[str, bytes]:
    return {f.uri.removeprefix(folder): storage.read_bytes(f.uri) for f in storage.list_files(folder)}


def _jobs_named(address: str, name: str) -> list[Any]:
    return [job for job in connect(address).list_jobs() if job.submission_id == name]


def test_the_command_of_a_ray_job_publishes_and_reports_as_a_job_in_process(ray_session, tmp_path, capsys):
    def submit(spec):
        (tmp_path / "spec.json").write_text(spec.model_dump_json())
        code = main(["--job", SCORE, "--spec", str(tmp_path / "spec.json")])
        for line in capsys.readouterr().out.splitlines():
            deliver(line, report)
        return code

    here, there, report = _spec(tmp_path, "here", 20), _spec(tmp_path, "there", 20), Recorder()
    InProcessLauncher().run(SCORE, here, SilentReporter())
    assert submit(there) == 0
    assert _content(there.output) == _content(here.output)
    assert ("progress", 20, 20, "images") in report.calls
    assert any(call[0] == "picture" for call in report.calls)
    mistake = {"inputs": {"raw/t2i": [str(tmp_path / "gone")]}, "output": str(tmp_path / "out")}
    with pytest.raises(UserError, match=r"gone.*no such file"):
        submit(there.model_copy(update=mistake))


@pytest.mark.integration
def test_a_ray_job_publishes_the_same_bytes_as_in_process(
    ray_session: None, ray_jobs: str, tmp_path: Path
) -> None:
    here, there = _spec(tmp_path, "here"), _spec(tmp_path, "there")
    report = Recorder()
    expected = InProcessLauncher().run("nextscale.jobs.curate.t2i.score:run", here, SilentReporter())
    manifest = RayJobsLauncher(ray_jobs).run("nextscale.jobs.curate.t2i.score:run", there, report)
    assert manifest.hash == expected.hash
    assert _content(there.output) == _content(here.output)
    done = [call for call in report.calls if call[0] == "progress"]
    assert done[-1][1:] == (200, 200, "images")
    assert any(call[0] == "picture" for call in report.calls)


@pytest.mark.integration
def test_a_users_mistake_arrives_as_a_user_error(ray_jobs: str, tmp_path: Path) -> None:
    spec = _spec(tmp_path, "out").model_copy(update={"inputs": {"raw/t2i": [str(tmp_path / "gone")]}})
    with pytest.raises(UserError, match=r"gone.*no such file"):
        RayJobsLauncher(ray_jobs).run("nextscale.jobs.curate.t2i.score:run", spec, SilentReporter())


@pytest.mark.chaos
def test_a_crash_comes_with_the_end_of_the_jobs_log_and_can_be_run_again(
    ray_jobs: str, tmp_path: Path
) -> None:
    spec = _spec(tmp_path, "out")
    with pytest.raises(RuntimeError, match="no_such_function"):
        RayJobsLauncher(ray_jobs).run(
            "nextscale.jobs.curate.t2i.score:no_such_function", spec, SilentReporter()
        )
    assert (
        RayJobsLauncher(ray_jobs)
        .run("nextscale.jobs.curate.t2i.score:run", spec, SilentReporter())
        .counts.total
        == 200
    )


def test_a_job_gets_the_request_for_a_tracker_but_not_the_key(tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "online")
    monkeypatch.setenv("WANDB_API_KEY", "0" * 40)
    variables = {}
    monkeypatch.setattr(launch.server, "state", lambda *_: launch.MISSING)
    monkeypatch.setattr(
        launch, "_submit", lambda *_, runtime_env, **__: variables.update(runtime_env["env_vars"])
    )
    RayJobsLauncher("http://127.0.0.1:1")._start(None, SCORE, _spec(tmp_path, "out"), SilentReporter())
    assert (variables["WANDB_MODE"], "WANDB_API_KEY" in variables) == ("online", False)


def test_no_job_server_is_one_line() -> None:
    (port,) = _free_ports(1)
    spec = JobSpec(asset="a", fingerprint="0", output="/nowhere", settings=Filters())
    with pytest.raises(UserError, match="no Ray job server answers"):
        RayJobsLauncher(f"http://127.0.0.1:{port}").run(
            "nextscale.jobs.curate.t2i.score:run", spec, SilentReporter()
        )


LAUNCH = """
import sys
from nextscale.infra.job import JobSpec
from nextscale.infra.launching.launch import RayJobsLauncher
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.pictures.settings import ScoreSettings
spec = JobSpec[ScoreSettings].model_validate_json(open(sys.argv[2]).read())
print(RayJobsLauncher(sys.argv[1]).run("nextscale.jobs.curate.t2i.score:run", spec, SilentReporter()).hash)
"""

REPORT_FOLLOWING = """
import pathlib, sys
from ray.job_submission import JobSubmissionClient
tail = JobSubmissionClient.tail_job_logs
def report_and_tail(client, name):
    pathlib.Path(sys.argv[3]).touch()
    return tail(client, name)
JobSubmissionClient.tail_job_logs = report_and_tail
"""
"""Put before `LAUNCH`, this code creates a file when the launcher starts to follow the job's log."""


@pytest.mark.chaos
def test_a_killed_launcher_finds_its_job_again(ray_jobs: str, tmp_path: Path) -> None:
    spec = _spec(tmp_path, "out", count=1500)
    (tmp_path / "spec.json").write_text(spec.model_dump_json())
    command = [warm_python(), "-c", LAUNCH, ray_jobs, str(tmp_path / "spec.json")]
    name = submission_id(spec)
    with child_process(command, cwd=ROOT) as first:
        wait_until(lambda: _jobs_named(ray_jobs, name), "the job's submission", interval=0.2, process=first)
        first.kill()
    assert find_manifest(spec.output) is None, "the job was over before the launcher was killed"
    (job,) = _jobs_named(ray_jobs, name)
    other = spec.model_copy(update={"settings": spec.settings.model_copy(update={"max_bytes": 999_999})})
    reports = [Recorder(), Recorder()]
    with ThreadPoolExecutor() as pool:
        found = list(pool.map(RayJobsLauncher(ray_jobs).run, [SCORE, SCORE], [spec, other], reports))
    (same,) = _jobs_named(ray_jobs, name)
    assert same.start_time == job.start_time, "a second job was submitted"
    assert found == [find_manifest(spec.output)] * 2
    warned = [any(kind == "log" and "other settings" in what for kind, what, *_ in r.calls) for r in reports]
    assert warned == [False, True]


@pytest.mark.chaos
def test_a_cancelled_run_stops_its_job(ray_jobs: str, tmp_path: Path) -> None:
    spec = _spec(tmp_path, "out", count=3000)
    (tmp_path / "spec.json").write_text(spec.model_dump_json())
    following, name, client = tmp_path / "following", submission_id(spec), connect(ray_jobs)
    arguments = [ray_jobs, str(tmp_path / "spec.json"), str(following)]
    command = [warm_python(), "-c", REPORT_FOLLOWING + LAUNCH, *arguments]
    with child_process(command, cwd=ROOT, stderr=subprocess.DEVNULL) as launcher:
        wait_until(following.exists, "the launcher to follow the job's log", process=launcher)
        wait_until(
            lambda: client.get_job_status(name) == "RUNNING", "the job to run", interval=0.2, process=launcher
        )
        launcher.send_signal(signal.SIGINT)
        wait_for_process(launcher, "the interrupted launcher")
    wait_until(lambda: client.get_job_status(name) != "RUNNING", "the job to stop", interval=0.2)
    assert client.get_job_status(name) == "STOPPED"
    assert find_manifest(spec.output) is None


def test_submission_ids_differ_by_what_is_made_and_where() -> None:
    spec = JobSpec(
        asset="tokens/t2i", partition="t2i-0000|demo", fingerprint="ab", output="/a", settings=Filters()
    )
    others = [
        spec,
        spec.model_copy(update={"output": "/b"}),
        spec.model_copy(update={"partition": "t2i-0001|demo"}),
        spec.model_copy(update={"fingerprint": "cd"}),
    ]
    names = {submission_id(other) for other in others}
    assert len(names) == len(others)
    assert all(name.replace("-", "").isalnum() for name in names)


@pytest.mark.parametrize("name", ["demo", "folder", "paper-7b"])
def test_every_job_can_read_what_is_sent_to_a_cluster(name: str) -> None:
    recipe = load_recipe(str(ROOT / f"pipelines/recipes/{name}.yaml"))
    for asset in job_assets(recipe):
        settings = asset.settings(recipe, f"drop|{asset.levels[0]}" if asset.levels else None)
        sent = JobSpec(asset=asset.key, fingerprint="", output="", settings=settings).model_dump_json()
        read = spec_type(load_job(asset.job)).model_validate_json(sent)
        assert read.settings.model_dump() == settings.model_dump(), asset.key
        assert b"JobSpec[" not in pickle.dumps(read), "a class that workers could not import"
