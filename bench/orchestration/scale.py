"""Measure how the pipeline's bookkeeping scales, by timing each step on a large home and on a tenth of it.

    python -m bench.orchestration.scale [s3] [million]

s3       a million tiny records in 10,000 files, with the source and the home on rclone's S3 server
million  two billion records in a million empty files, in a local folder, without Dagster's database

The sources are really listed, but no job runs. Each output up to the tokens is only a manifest, which lists
one file per shard if the real output does. Each step runs in its own process. The S3 server's CPU time is not
counted.
"""

from __future__ import annotations

import io
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, redirect_stdout
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import dagster as dg
import pyarrow as pa
import sqlalchemy
from botocore.handlers import BUILTIN_HANDLERS  # type: ignore[import-untyped]
from PIL import Image
from s3fs import S3FileSystem
from starlette.testclient import TestClient

from bench.harness import write_result
from nextscale.assets.execution.build import asset_key, spec_of
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import CHECKS_TAG
from nextscale.assets.home.locate import Locator, Place, locate
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import DROPS, Drops, partition_keys
from nextscale.assets.planner.backlog import find_backlog
from nextscale.assets.planner.plan import materialize_stale
from nextscale.assets.selection import select
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, digest, table_bytes
from nextscale.jobs.ingest.sources.discover import discover, raw_outputs
from nextscale.jobs.pack.inputs import find_files
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.cli.status import status
from nextscale.pipelines.cli.up import LOOPBACK, next_free
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

TOKENS = "tokens/t2i"
PER_SHARD = {"t2i/scored": "scores.parquet", "t2i/captioned": "tar", TOKENS: "parquet"}

Figures = dict[str, Any]
Step = Callable[[str], Figures | None]
"""A benchmark step: a function that takes a home's location and may return extra metrics."""


def main() -> None:
    """Run the parts named on the command line, or all parts, and write a result file for each."""
    parts = {"s3": (on_s3, 10_000), "million": (in_folder, 1_000_000)}
    if not set(sys.argv[1:]) <= parts.keys():
        raise SystemExit(__doc__)
    for name in sys.argv[1:] or parts:
        part, most = parts[name]
        figures = {}
        for size in (most // 10, most):
            with TemporaryDirectory() as folder:
                figures[str(size)] = part(Path(folder), size)
        write_result(f"scale-{name}", figures, ["dagster", "s3fs", "pyarrow"])


def on_s3(folder: Path, shards: int) -> Figures:
    """Measure the operations that users and sensors trigger, on a home in a local S3 server.

    Dagster stores its events in SQLite.
    """
    os.environ["XDG_STATE_HOME"], home = str(folder), "s3://bucket/home"
    Image.effect_mandelbrot((64, 64), (-2, -1, 1, 1), 20).save(picture := io.BytesIO(), "JPEG")
    content = table_bytes(pa.table({"jpg": [picture.getvalue()] * 100, "caption": ["a fractal"] * 100}))
    write_source(folder / "bucket" / "source", shards, content)
    with rclone(folder):
        project = new_project(home, "s3://bucket/source", 64)
        figures = measure(home, listing=report, listing_again=report)
        with resume(home).open_instance() as instance:
            for place in publish(project, shards, 100):
                tags = {
                    "dagster/data_version": str(place.content),
                    "dagster/code_version": place.asset.code_version(project.recipe),
                    CHECKS_TAG: "passed",
                }
                event = dg.AssetMaterialization(
                    asset_key(place.asset.key), partition=place.partition, tags=tags
                )
                instance.report_runless_asset_event(event)
        figures |= measure(home, planning=planning, status=status, first_page=first_page)
        return figures | measure(home, backlog=backlog, last_drop=last_drop, plan=estimate)


def in_folder(folder: Path, shards: int) -> Figures:
    """Measure source listing and the search for packing inputs on a local home with `shards` shards.

    These are the steps that hold data for every shard.
    """
    write_source(folder / "source", shards, b"")
    project = new_project(str(folder / "home"), str(folder / "source"), 1000)
    figures = measure(project.home, listing=listing)
    outputs = sum(1 for _ in publish(project, shards, 2000))
    return figures | {"outputs": outputs} | measure(project.home, packing_inputs=packing_inputs)


def listing(home: str) -> None:
    """List the files of the home's sources, without reporting the drops to Dagster."""
    discover(resume(home).recipe, home)


def report(home: str) -> Figures:
    """Discover the source's drops and report them to Dagster, and return their number.

    This happens at the start of every run, and on each tick of the `discover` sensor.
    """
    workspace = resume(home)
    with workspace.open_instance() as instance:
        return {"drops": len(report_drops(workspace.project(), instance)["t2i"])}


def planning(home: str) -> None:
    """Plan a run up to token extraction, and assert that it reuses every output."""
    workspace = resume(home)
    project = workspace.project()
    with workspace.open_instance() as instance:
        assert all(
            one.reused for one in materialize_stale(project, instance, f"+{TOKENS}", drops_of(project))
        )


def estimate(home: str) -> None:
    """Run `nextscale plan` on the home. Its time includes timing the neural networks."""
    plan(home=home)


def first_page(home: str) -> Figures:
    """Request the web UI's overview page twice, and return the seconds of the second response."""
    with resume(home).open_instance() as instance, open_site(home, instance) as site:
        client = TestClient(create_app(site))
        _, again = (client.get("/").raise_for_status() for _ in range(2))
    return {"seconds_again": round(again.elapsed.total_seconds(), 2)}


def backlog(home: str) -> None:
    """Find the outputs that remain to be built, as one tick of the `pack_new_drops` sensor does."""
    workspace = resume(home)
    with workspace.open_instance() as instance:
        assert all(key.startswith("packs/") for key in find_backlog(workspace.project(), instance).ready)


def last_drop(home: str) -> None:
    """Locate the last drop's `t2i/captioned` output, as a run in a backfill does."""
    project = resume(home).project()
    drops = drops_of(project)
    assert locate(project, drops, "t2i/captioned", drops["t2i"][-1]).manifest


def packing_inputs(home: str) -> Figures:
    """Locate every output upstream of the packs, and list the token files as the packing job does.

    Returns:
        The number of records in those files, and the size of the serialised job spec in bytes.
    """
    project = resume(home).project()
    spec = spec_of(locate(project, drops_of(project), "packs/alignment"), project)
    records = sum(file.rows for file in find_files(spec.inputs[TOKENS]))
    return {"records": records, "spec_bytes": len(spec.model_dump_json())}


def measure(home: str, **steps: Step) -> Figures:
    """Run each step on the home in a new process, and return its time, peak memory and request counts.

    The new process preloads this process's `nextscale` modules, so that import time is not counted.
    """
    found, context = {}, get_context("forkserver")
    context.set_forkserver_preload([name for name in sys.modules if name.startswith("nextscale")])
    for name, step in steps.items():
        with ProcessPoolExecutor(1, context) as process:
            found[name] = process.submit(_measure, step, home, dict(os.environ)).result()
        print(name, found[name], flush=True)
    return found


def _measure(step: Step, home: str, environment: dict[str, str]) -> Figures:
    os.environ.update(environment)
    counts = Counter(requests=0, queries=0)
    BUILTIN_HANDLERS.append(("before-send.s3", lambda **_: counts.update(requests=1)))
    sqlalchemy.event.listen(sqlalchemy.Engine, "after_cursor_execute", lambda *_: counts.update(queries=1))
    start, cpu = time.perf_counter(), time.process_time()
    with redirect_stdout(io.StringIO()):
        own = step(home) or {}
    return {
        "seconds": round(time.perf_counter() - start, 1),
        "cpu_seconds": round(time.process_time() - cpu, 1),
        "peak_mib": int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]) >> 10,
        **counts,
        **own,
    }


def write_source(folder: Path, shards: int, content: bytes) -> None:
    """Write a source folder with one `.parquet` file per shard, all with the same content."""
    folder.mkdir(parents=True)
    for number in range(shards):
        (folder / f"{number:07d}.parquet").write_bytes(content)


def new_project(home: str, source: str, drop_shards: int) -> Project:
    """Create a home for the `folder` recipe with a Parquet source, and return its project."""
    t2i = f"{{kind: parquet, uri: '{source}', image_column: jpg, drop_shards: {drop_shards}}}"
    workspace = draft_with_fit(home, "folder", [f"sources={{t2i: {t2i}}}", "curation={}"], "off")
    workspace.keep_recipe()
    return workspace.project()


def drops_of(project: Project) -> Drops:
    """Return the names of the drops that the last discovery found, without querying Dagster."""
    count = len(raw_outputs(project.recipe, project.home, "t2i"))
    return {family: [f"t2i-{n:04d}" for n in range(count) if family == "t2i"] for family in DROPS}


def publish(project: Project, shards: int, records: int) -> Iterator[Place]:
    """Commit a manifest without data for each output up to the tokens, and yield the output locations.

    Each manifest claims `records` records per shard.
    """
    drops = drops_of(project)
    locator, size = Locator(project, drops), project.recipe.sources.given()["t2i"].drop_shards
    for asset in select(job_assets(project.recipe), f"+{TOKENS}"):
        for number, partition in enumerate(partition_keys(asset.partitioning, asset.levels, drops["t2i"])):
            place, own = locator.place(asset.key, partition), range(shards)[number * size :][:size]
            paths = [
                CATALOGUE,
                *(f"data/{n:06d}.{PER_SHARD[asset.key]}" for n in own if asset.key in PER_SHARD),
            ]
            checksum, total = digest(place.fingerprint), len(own) * records
            manifest = Manifest(
                asset=asset.key,
                partition=partition,
                fingerprint=place.fingerprint,
                files=tuple(FileEntry(path=path, bytes=0, sha256=checksum, rows=records) for path in paths),
                counts=Counts(total=total, kept=total),
            )
            Output(place.folder).commit(manifest)
            yield place


@contextmanager
def rclone(folder: Path) -> Iterator[None]:
    """Run rclone's S3 server on loopback within the context, with the subfolders of `folder` as buckets.

    The AWS environment variables are set to point at the server.
    """
    if not shutil.which("rclone"):
        raise SystemExit("rclone 1.65 or later is not installed")
    port = next_free(9100)
    os.environ.update(
        AWS_ENDPOINT_URL=f"http://{LOOPBACK}:{port}",
        AWS_ACCESS_KEY_ID="test",
        AWS_SECRET_ACCESS_KEY="test",
        AWS_RESPONSE_CHECKSUM_VALIDATION="when_required",
    )
    S3FileSystem.clear_instance_cache()
    command = [
        "rclone",
        "-q",
        "serve",
        "s3",
        str(folder),
        f"--addr={LOOPBACK}:{port}",
        "--auth-key=test,test",
    ]
    with subprocess.Popen(command) as server, socket.socket() as probe:
        try:
            while server.poll() is None and probe.connect_ex((LOOPBACK, port)):
                time.sleep(0.2)
            yield
        finally:
            server.kill()


if __name__ == "__main__":
    main()
