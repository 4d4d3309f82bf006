"""Time a Dagster backfill of 10,000 drops through `nextscale up`, with Dagster's storage in PostgreSQL.

    python -m bench.orchestration.scale_backfill [--drops 10000] [--seconds 60]

Each drop is one synthetic scene. The daemon queues runs for `--seconds` while the concurrency pool has no
slots. The pool then gets one slot until two runs have succeeded. The `discover` sensor is off. The script
needs the PostgreSQL server and the `postgres` extra.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from glob import glob
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import dagster as dg
import psutil
import yaml
from tests.unfitted import begin

from bench.harness import write_result
from nextscale.assets.execution.pools import CORES
from nextscale.assets.execution.runs import LOCATION
from nextscale.jobs.ingest.sources.discover import discover
from nextscale.pipelines.cli.up import LOOPBACK, next_free

LAUNCH = """mutation { launchPartitionBackfill(backfillParams: {
  assetSelection: [{path: ["t2i", "scored"]}], allPartitions: true }) {
  ... on LaunchBackfillSuccess { backfillId } ... on PythonError { message } } }"""
PARTITIONS = """{ assetNodeOrError(assetKey: {path: ["t2i", "scored"]}) {
  ... on AssetNode { partitionStats { numPartitions numMaterialized numMaterializing } } } }"""
SENSOR = f"""{{ sensorOrError(sensorSelector: {{sensorName: "discover", repositoryName: "__repository__",
  repositoryLocationName: "{LOCATION}"}}) {{ ... on Sensor {{ sensorState {{ id }} }} }} }}"""


def main() -> None:
    """List the drops, serve the home, launch the backfill, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--drops", type=int, default=10_000)
    parser.add_argument("--seconds", type=int, default=60)
    options, port = parser.parse_args(), next_free(3300)
    with TemporaryDirectory() as home, postgres():
        sizes = {"count": options.drops, "shard_records": 1, "drop_shards": 1}
        workspace = begin(home, "demo", [f"sources.t2i.{name}={size}" for name, size in sizes.items()])
        discover(workspace.recipe, home)
        command = [str(Path(sys.executable).with_name("nextscale")), "up", f"--home={home}", f"--port={port}"]
        with workspace.open_instance() as instance, subprocess.Popen(command, stdout=subprocess.PIPE) as up:
            try:
                if not any(b"Ctrl-C" in line for line in up.stdout or ()):
                    raise SystemExit("the server did not start")
                figures = backfill(instance, f"http://{LOOPBACK}:{port}", options.drops, options.seconds)
            finally:
                up.send_signal(signal.SIGINT)
    write_result("scale-backfill", figures, ["dagster", "dagster-postgres"])


def backfill(instance: dg.DagsterInstance, address: str, drops: int, seconds: int) -> dict[str, Any]:
    """Launch a backfill of all drops, and return each phase's wall time, CPU time and final number of runs.

    The CPU time is summed over all child processes.
    """
    figures: dict[str, Any] = {"drops": drops, "storage": type(instance.run_storage).__name__}

    def ask(query: str) -> Any:
        body, headers = json.dumps({"query": query}).encode(), {"Content-Type": "application/json"}
        with urllib.request.urlopen(
            urllib.request.Request(f"{address}/dagster/graphql", body, headers)
        ) as got:
            (answer,) = json.load(got)["data"].values()
        return answer

    def runs(*statuses: dg.DagsterRunStatus) -> int:
        return instance.get_runs_count(dg.RunsFilter(statuses=statuses or None))

    def until(is_done: Callable[[], bool]) -> None:
        while not is_done():
            assert not runs(dg.DagsterRunStatus.FAILURE)
            time.sleep(2)

    @contextmanager
    def phase(name: str) -> Iterator[None]:
        start, cpu = time.monotonic(), cpu_seconds()
        yield
        taken = {"seconds": time.monotonic() - start, "cpu_seconds": cpu_seconds() - cpu, "runs": runs()}
        figures[name] = {what: round(value, 1) for what, value in taken.items()}
        print(name, figures[name], flush=True)

    ask(f'mutation {{ stopSensor(id: "{ask(SENSOR)["sensorState"]["id"]}") {{ __typename }} }}')
    instance.event_log_storage.set_concurrency_slots(CORES, 0)
    with phase("launch"):
        assert "backfillId" in ask(LAUNCH)
    with phase("first run queued"):
        until(lambda: runs() > 0)
    with phase("queue"):
        end = time.monotonic() + seconds
        until(lambda: runs() == drops or time.monotonic() > end)
    with phase("partitions in the UI"):
        assert ask(PARTITIONS)["partitionStats"]["numPartitions"] == drops
    instance.event_log_storage.set_concurrency_slots(CORES, 1)
    with phase("two runs"):
        until(lambda: runs(dg.DagsterRunStatus.SUCCESS) >= 2)
    return figures


def cpu_seconds() -> float:
    """Return the total CPU seconds of this process's descendants, including their reaped children."""
    own = {process.pid for process in psutil.Process().children(recursive=True)}
    return float(
        sum(sum(p.info["cpu_times"][:4]) for p in psutil.process_iter(["cpu_times"]) if p.pid in own)
    )


@contextmanager
def postgres() -> Iterator[None]:
    """Run a temporary PostgreSQL server on loopback within the context, as Dagster's storage.

    All homes use this server, because `NEXTSCALE_DAGSTER` is set to point at its configuration.
    """
    path = os.pathsep.join([os.environ["PATH"], *glob("/usr/lib/postgresql/*/bin")])
    if not shutil.which("initdb", path=path):
        raise SystemExit("PostgreSQL's server is not installed")
    user, port = None if os.getuid() else "nobody", next_free(5500)  # PostgreSQL refuses to run as root.
    with TemporaryDirectory() as folder:
        shutil.chown(folder, user or os.getuid())
        start = partial(
            subprocess.Popen, cwd=folder, env={"PATH": path}, user=user, stdout=subprocess.DEVNULL
        )
        start(["initdb", "--no-sync", "-A", "trust", "-U", "dagster", "-E", "UTF8", "data"]).wait()
        url = f"postgresql+psycopg2://dagster@{LOOPBACK}:{port}/postgres"
        settings = {
            "storage": {"postgres": {"postgres_url": url}},
            "concurrency": {"pools": {"granularity": "run", "default_limit": 1}},
        }
        Path(folder, "dagster.yaml").write_text(yaml.safe_dump(settings))
        os.environ["NEXTSCALE_DAGSTER"] = folder
        with start(["postgres", "-D", "data", "-h", LOOPBACK, "-p", str(port), "-k", folder]) as server:
            try:
                while (
                    server.poll() is None and start(["pg_isready", "-d", url.replace("+psycopg2", "")]).wait()
                ):
                    time.sleep(0.2)
                yield
            finally:
                server.send_signal(signal.SIGINT)


if __name__ == "__main__":
    main()
