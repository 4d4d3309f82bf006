"""A recipe on several hosts, which are killed, cut off and restarted, gives the bytes of one host."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
import yaml
from tests.cluster.hosts import ADDRESS, BUCKET, PORT, Hosts, missing, started
from tests.pipelines.test_scheduling import COMMAND, LAUNCH, REPOSITORY, TINY
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, wait_for_line, wait_for_process, wait_until

from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.pipelines.cli.up import next_free

pytestmark = pytest.mark.cluster

LAST = "training/alignment"
SETTINGS = ["sources.t2i.count=1000", "sources.t2i.shard_records=50"]
SETTINGS += [
    f"stages.alignment.{one}" for one in ("workers=2", "steps=60", "checkpoint_every=10", "trainable=all")
]
RECIPE = ["--recipe", TINY, *(f"--set={one}" for one in SETTINGS)]
JOBS = f"http://{ADDRESS['head']}:{PORT['head']}"
ON_CLUSTER = [*RECIPE, "--set=launcher=ray_jobs", f"--set=ray_address={JOBS}"]

STATUS = "query ($run: ID!) { runOrError(runId: $run) { ... on Run { status } } }"
START = time.monotonic()


def say(words: str) -> None:
    print(f"{time.monotonic() - START:5.0f} s  {words}", flush=True)


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    if lacking := missing():
        pytest.exit(f"the cluster test needs {', '.join(lacking)}", 1)
    logs, shared = tmp_path_factory.mktemp("hosts"), tmp_path_factory.mktemp("dagster")
    database = {"postgres": {"postgres_url": f"postgresql+psycopg2://dagster@{ADDRESS['database']}/postgres"}}
    (shared / "dagster.yaml").write_text(
        yaml.safe_dump({"storage": database, "telemetry": {"enabled": False}})
    )
    with started(logs) as hosts:
        hosts.environment["NEXTSCALE_DAGSTER"] = str(shared)
        say(f"running: {ADDRESS}; logs: {logs}")
        yield hosts


class Laptop:
    """`nextscale up`, and someone who launches the run from it."""

    def __init__(self, hosts: Hosts) -> None:
        self._environment, self._port = os.environ | hosts.environment, next_free(3300)

    def start(self) -> None:
        command = [COMMAND, "up", *ON_CLUSTER, f"--home=s3://{BUCKET}/home", f"--port={self._port}"]
        self.up = psutil.Popen(command, env=self._environment, stdout=subprocess.PIPE, text=True)
        what = "`nextscale up` to print its address"
        wait_until(
            lambda: wait_for_line(self.up.stdout, what, seconds=JOB_DEADLINE_SECONDS).startswith(
                "nextscale is at"
            ),
            what,
            seconds=JOB_DEADLINE_SECONDS,
        )
        self.launch()

    def launch(self) -> None:
        config = {"ops": {"make": {"config": {"selection": f"+{LAST}"}}}}
        params = {"selector": REPOSITORY | {"jobName": "bring_up_to_date"}, "runConfigData": config}
        self._run = self._ask(LAUNCH, params=params)["launchRun"]["run"]["runId"]

    def kill(self) -> None:
        with suppress(psutil.NoSuchProcess):
            for process in (*self.up.children(recursive=True), self.up):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
        wait_for_process(self.up, "the killed `nextscale up`")

    def status(self) -> str:
        return self._ask(STATUS, run=self._run)["runOrError"].get("status")

    def _ask(self, query: str, **variables: object) -> Any:
        address, body = (
            f"http://127.0.0.1:{self._port}/dagster/graphql",
            {"query": query, "variables": variables},
        )
        return httpx.post(address, json=body, timeout=DEADLINE_SECONDS).json()["data"]


def hashes(home: Path) -> dict[str, str]:
    """Of every output, whose files must be what its manifest says."""
    found = {path.parent: read_manifest(str(path.parent)) for path in home.rglob("manifest.parquet")}
    assert not [path for folder, one in found.items() for path in Output(str(folder)).changed(one.files)]
    return {manifest.asset: manifest.hash for manifest in found.values()}


def list_jobs(hosts: Hosts, name: str) -> list[dict[str, Any]]:
    """Return the Ray jobs whose submission id contains `name`."""
    token = {"authorization": f"Bearer {hosts.environment['RAY_AUTH_TOKEN']}"}
    jobs = httpx.get(f"{JOBS}/api/jobs/", headers=token, timeout=DEADLINE_SECONDS).json()
    return [job for job in jobs if name in str(job["submission_id"])]


def trains(hosts: Hosts, name: str) -> bool:
    processes = hosts.processes(name)
    every = psutil.process_iter(["cmdline"])
    return any(one.pid in processes and "RayTrainWorker" in str(one.info["cmdline"]) for one in every)


def test_hosts_fail_and_the_bytes_are_those_of_one_host(hosts: Hosts, tmp_path: Path) -> None:
    home, laptop = hosts.folder / "s3" / BUCKET / "home", Laptop(hosts)

    def wait(what: str, happened: Callable[[], object], may_fail: bool = False) -> None:
        wait_until(
            lambda: happened() or laptop.status() in ("FAILURE", "SUCCESS"),
            f"the moment when {what}",
            seconds=JOB_DEADLINE_SECONDS,
            interval=0.3,
        )
        if may_fail and not happened():
            say("    the run has failed, and is launched again")
            laptop.launch()
            wait(what, happened)
            return
        assert happened(), f"the run ended as {laptop.status()} before: {what}"
        say(what)

    def restart(name: str) -> None:
        hosts.kill(name)
        say(f"    killed {name}")
        hosts.start(name)
        say(f"    {name} is back")

    def has(pattern: str) -> Callable[[], bool]:
        return lambda: any(home.glob(pattern))

    def has_started(name: str) -> Callable[[], bool]:
        return lambda: any(job["status"] != "PENDING" for job in list_jobs(hosts, name))

    laptop.start()
    try:
        wait("pictures are being scored", has("curated/t2i/scored/*/*/units/*.json"))
        restart("worker1")
        wait("the semantic encoder's job is submitted", has("checkpoints/tokenizer/semantic/*.spec.json"))
        restart("database")
        wait("the tokenizer's job has started", has_started("tokenizer-pixel"), may_fail=True)
        laptop.kill()
        say("    killed the web server, the daemon and the run")
        laptop.start()
        say("    they are back, and the run is launched again")
        wait("extraction's job has started", has_started("tokens-t2i"))
        restart("s3")
        wait("training has a checkpoint", has("checkpoints/alignment/*/checkpoints/step-*/rank-00001.json"))
        assert trains(hosts, "worker1")
        assert trains(hosts, "worker2")
        hosts.connect("worker2", False)
        say("    cut off worker2")
        wait("the other worker has given up", lambda: not trains(hosts, "worker1"))
        wait("training goes on, with both workers on the host that is left", lambda: trains(hosts, "worker1"))
        hosts.connect("worker2", True)
        restart("worker2")  # Ray does not take back a node that it has declared dead
        wait("the run has succeeded", lambda: laptop.status() == "SUCCESS")
    finally:
        laptop.kill()
    assert len(list_jobs(hosts, "tokenizer-pixel")) == 1, "it was joined"
    subprocess.run(
        [COMMAND, "run", *RECIPE, f"--select={LAST}", f"--home={tmp_path}"], check=True, capture_output=True
    )
    there, here = hashes(home), hashes(tmp_path)
    for asset in sorted(here):
        say(f"{asset:20} {there[asset][:16]} on the cluster, {here[asset][:16]} on one host")
    assert LAST in here
    assert there == here
    say("all hashes agree")


def test_what_is_wrong_with_a_cluster_is_said_before_anything_runs(hosts: Hosts, tmp_path: Path) -> None:
    def refusal(*options: str, **variables: str) -> str:
        command = [COMMAND, "run", *ON_CLUSTER, f"--home=s3://{BUCKET}/other", *options]
        done = subprocess.run(
            command, env=os.environ | hosts.environment | variables, capture_output=True, text=True
        )
        say(done.stderr.strip())
        # A check that takes long prints its phase, such as "checking what the run needs...", before the
        # error.
        *progress, error = done.stderr.splitlines()
        assert (done.returncode, [line for line in progress if not line.endswith("...")]) == (1, [])
        assert error.startswith("error: ")
        assert not (hosts.folder / "s3" / BUCKET / "other/curated").exists()
        return error

    assert "RAY_AUTH_TOKEN" in refusal(RAY_AUTH_TOKEN="wrong")
    assert "the cluster has none" in refusal("--set=device=cuda")
    root, weights = Path(__file__).parents[2], shutil.ignore_patterns("*.safetensors")
    other = shutil.copytree(root / "src/nextscale", tmp_path / "nextscale")
    for layer in ("assets", "infra", "jobs", "model", "pipelines"):
        shutil.copytree(root / layer, other / layer, ignore=weights)
    (other / "infra/words.py").write_text("")
    for fault, words in [
        ({"disk": "100m"}, "MiB are free"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "access denied"),
        ({"PYTHONPATH": str(tmp_path)}, "instead of nextscale"),
    ]:
        hosts.kill("worker2")
        hosts.start("worker2", **fault)
        said = refusal()
        assert said.startswith(f"error: node {ADDRESS['worker2']}: ")
        assert words in said
