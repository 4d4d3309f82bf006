"""Ray's own client against a job server behind a proxy that fails."""

import asyncio
import threading
from itertools import count

import pytest
from aiohttp import web
from tests.waiting import DEADLINE_SECONDS, wait_for_thread

from nextscale.infra.config.section import Section
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.launching import job_server
from nextscale.infra.launching.launch import RayJobsLauncher
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import SilentReporter

LOG = "first line\nthe last line"


class Cluster:
    """Knows one job, which goes through `states`, one for each time that it is asked."""

    def __init__(self):
        self.states, self.fails = ["RUNNING", "SUCCEEDED"], lambda number, path: False
        self.submitted, self.stopped, self.numbers = [], 0, count()

    async def handle(self, request):
        path = request.path
        if self.fails(next(self.numbers), path):
            return web.Response(status=502, text="bad gateway; 404 workers")
        if path.endswith("/version"):
            return web.json_response({"ray_version": "2.60.0"})
        if path.endswith("/jobs/"):
            self.submitted.append((await request.json())["submission_id"])
            return web.json_response({"job_id": "j", "submission_id": self.submitted[-1]})
        if not self.submitted or not self.states:
            return web.Response(status=404, text="Job does not exist")
        return await self.about_job(request)

    async def about_job(self, request):
        if request.path.endswith("/tail"):
            await (socket := web.WebSocketResponse()).prepare(request)
            await socket.send_str(LOG[:15])
            await socket.close()
            return socket
        if request.path.endswith("/logs"):
            return web.json_response({"logs": LOG})
        if request.path.endswith("/stop"):
            self.stopped += 1
            return web.json_response({"stopped": True})
        state = self.states.pop(0) if self.states[1:] or self.states == ["PENDING"] else self.states[0]
        return web.json_response({"type": "SUBMISSION", "status": state, "entrypoint": "x"})


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(job_server, "FIRST_WAIT_SECONDS", 0.001)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    found, loop = Cluster(), asyncio.new_event_loop()

    async def start():
        runner = web.ServerRunner(web.Server(found.handle))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        return runner

    runner = loop.run_until_complete(start())
    found.address = f"http://127.0.0.1:{runner.addresses[0][1]}"
    (thread := threading.Thread(target=loop.run_forever)).start()
    yield found
    asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result(DEADLINE_SECONDS)
    loop.call_soon_threadsafe(loop.stop)
    wait_for_thread(thread, "the job server")
    loop.close()


def launch(cluster, folder, finished=True):
    output = str(folder / "out")
    if finished:
        Output(output).commit(Manifest(asset="a", partition=None, fingerprint="f", files=(), counts=Counts()))
    spec = JobSpec(
        asset="a", partition=None, fingerprint="f", seed=0, inputs={}, output=output, settings=Section()
    )
    return RayJobsLauncher(cluster.address).run("nextscale.jobs.a:run", spec, SilentReporter())


@pytest.mark.parametrize("failing", range(10))
def test_no_single_bad_gateway_ends_a_job_or_starts_a_second(cluster, tmp_path, failing):
    cluster.fails = lambda number, path: number == failing
    assert launch(cluster, tmp_path).asset == "a"
    assert len(cluster.submitted) == 1
    assert next(cluster.numbers) > failing


@pytest.mark.parametrize("has_websockets", [True, False])
def test_the_end_of_a_failed_jobs_log_arrives_whole(cluster, tmp_path, has_websockets):
    cluster.states = ["RUNNING"] * 8 + ["FAILED"]
    cluster.fails = lambda number, path: path.endswith("/tail") and not has_websockets
    with pytest.raises(RuntimeError, match=f"failed without a manifest\n{LOG}\n$"):
        launch(cluster, tmp_path)


def test_a_server_that_stays_away_is_one_line(cluster, tmp_path):
    cluster.fails = lambda number, path: bool(cluster.submitted)
    with pytest.raises(UserError, match=r"does not answer .*502.* run the same command again"):
        launch(cluster, tmp_path)


def test_a_job_that_the_cluster_forgets_is_not_followed_for_ever(cluster, tmp_path):
    cluster.states = ["RUNNING", "PENDING"]
    with pytest.raises(UserError, match="no longer knows job"):
        launch(cluster, tmp_path, finished=False)


@pytest.mark.parametrize(
    ("states", "stops", "warns"), [([], 0, False), (["RUNNING", "STOPPED"], 1, False), (["RUNNING"], 1, True)]
)
def test_a_cancelled_job_is_not_waited_for_for_ever(cluster, tmp_path, monkeypatch, states, stops, warns):
    said, refused = [], []
    if warns:  # only the job that never stops gets a short limit
        monkeypatch.setattr(job_server, "STOP_SECONDS", 0.1)

    def cancel(line, report):
        cluster.states = states
        cluster.fails = lambda number, path: path.endswith("/stop") and not refused and not refused.append(1)
        raise KeyboardInterrupt

    monkeypatch.setattr("nextscale.infra.launching.launch.deliver", cancel)
    monkeypatch.setattr(SilentReporter, "log", lambda _, line: said.append(line))
    with pytest.raises(KeyboardInterrupt):
        launch(cluster, tmp_path)
    assert cluster.stopped == stops
    assert any("may still be running" in line for line in said) == warns
