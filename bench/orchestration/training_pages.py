"""Measure how long the web UI's pages take to load in a home with 200 trainings of 100,000 steps each.

    python -m bench.orchestration.training_pages [HOME]

One short fine-tuning is real. The other trainings copy its files, and have their own recipes and synthetic
curves. Ten metrics tables are shared through hard links, to save 3 GB of disk. A page's time includes the
requests for its charts, its lineage graph and its sample lists, one after the other, but not its images. If
you name a home, it is kept and reused.
"""

from __future__ import annotations

import argparse
import html
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import urllib.request
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import nextscale
from bench.data.hearts_data import write_hearts
from bench.harness import timed, write_result
from nextscale.infra.outputs.manifest import MANIFEST, Output, read_manifest
from nextscale.jobs.common.training.reporting.run_files import METRICS
from nextscale.pipelines.cli.up import LOOPBACK, next_free
from nextscale.pipelines.workspace.home import Workspace, resume, was_begun
from nextscale.pipelines.workspace.models.labels import change_label

TRAININGS, STEPS, TABLES, REPEATS = 200, 100_000, 10, 5
SETTINGS = {
    "stages.finetune.steps": 4,
    "stages.finetune.workers": 1,
    "stages.finetune.checkpoint_every": 2,
    "stages.finetune.packing.held_out": 0.2,
    "replay.share": 0,
    "metrics": None,
}


def main() -> None:
    """Build the home, start the web UI, time its pages, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home", nargs="?")
    options, port = parser.parse_args(), next_free(3200)
    with nullcontext(options.home) if options.home else TemporaryDirectory() as home:
        if not was_begun(home):
            build_home(home)
        command = [
            str(Path(sys.executable).with_name("nextscale")),
            "up",
            "--home",
            home,
            "--port",
            str(port),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
            try:
                if not any("Ctrl-C" in line for line in up.stdout or ()):
                    raise SystemExit("the server did not start")
                at_once = round(timed(partial(fetch, port, "/training"), "cpu"), 3)
                fetch(port, "/dagster/server_info")  # Wait until Dagster's start no longer takes the cores.
                seconds = time_pages(port)
            finally:
                up.send_signal(signal.SIGINT)
    figures = {"trainings": TRAININGS, "steps": STEPS, "seconds": seconds}
    write_result("training-pages", figures | {"seconds_for_training_page_during_start": at_once}, ["pyarrow"])


def fetch(port: int, path: str) -> str:
    """Return the body of the web UI's response to a GET request."""
    with urllib.request.urlopen(f"http://{LOOPBACK}:{port}{path}") as answer:
        return str(answer.read().decode())


def load_page(port: int, path: str) -> None:
    """Request a page, and then the data that its scripts request."""
    page = fetch(port, path)
    lines = [line for found in re.findall(r"data-lines='(.*?)'", page) for line in json.loads(found)]
    parts = re.findall(r'(?:hx-get|data-url)="(/(?:way/|training/samples)[^"]*)"', page)
    for part in (*(f"{line['url']}&window=5000" for line in lines), *map(html.unescape, parts)):
        fetch(port, part)


def time_pages(port: int) -> dict[str, dict[str, float]]:
    """Return the time of each page's first load once the server is up, and the median of its later loads."""
    some = range(1 + REPEATS)
    pages = {
        "overview": ["/" for _ in some],
        "training": ["/training" for _ in some],
        "training, sorted and filtered": [f"/training?sort=held-out+loss&words=trial-{n}" for n in some],
        "a model": [f"/training/model?name=trial-{n}" for n in some],
        "compare two": [f"/variants?model=trial-{n}&model=trial-{n + 100}" for n in some],
        "compare the latest six": ["/variants" for _ in some],
        "generate": ["/draw" for _ in some],
        "a model's records": [f"/data/t2i/captioned?model=trial-{n}" for n in some],
        "a record with its lineage": [
            f"/record/t2i/captioned?drop=t2i-0000&source={n:02d}.png" for n in some
        ],
    }
    found = {}
    for name, paths in pages.items():
        first, *later = (timed(partial(load_page, port, path), "cpu") for path in paths)
        found[name] = {"first": round(first, 3), "median": round(statistics.median(later), 3)}
        print(name, found[name], flush=True)
    assert fetch(port, "/training").count("data-model=") == TRAININGS + 1
    return found


def build_home(home: str) -> None:
    """Train one model for a few steps, and add `TRAININGS` long trainings with other learning rates."""
    write_hearts(Path(home, "hearts"))
    made = nextscale.Project("finetune", home, SETTINGS | {"sources.t2i.uri": f"{home}/hearts"}).build()
    real = next(one.folder for one in made.outputs if one.asset == "training/finetune")
    recipe, manifest, tables = resume(home).recipe, read_manifest(real), []
    for number in range(TRAININGS):
        stage = recipe.stages["finetune"].model_copy(
            update={"steps": STEPS, "learning_rate": (number + 1) / 1e5}
        )
        workspace = Workspace(home, recipe.model_copy(update={"stages": {"finetune": stage}}))
        place = next(one for one in workspace.places() if one.asset.key == "training/finetune")
        shutil.copytree(real, place.folder, copy_function=os.link)
        for path in (METRICS, MANIFEST):
            os.unlink(f"{place.folder}/{path}")
        if number < TABLES:
            pq.write_table(
                make_metrics(pq.read_schema(f"{real}/{METRICS}"), number), f"{place.folder}/{METRICS}"
            )
            tables.append(f"{place.folder}/{METRICS}")
        else:
            os.link(tables[number % TABLES], f"{place.folder}/{METRICS}")
        changes = {"fingerprint": place.fingerprint, "metadata": manifest.metadata | {"steps": STEPS}}
        Output(place.folder).commit(manifest.model_copy(update=changes))
        workspace.keep_recipe()
        change_label(home, place.folder, recipe.trainings, f"trial-{number}", "A synthetic training.")


def make_metrics(schema: pa.Schema, seed: int) -> pa.Table:
    """Make a metrics table with the given columns and noisy falling curves. Held-out losses are sparse."""
    rng, steps_N = np.random.default_rng(seed), np.arange(1, STEPS + 1)
    columns = {}
    for name in schema.names:
        values_N = (
            1 + seed / 20 + 3 * steps_N**-0.2 + rng.normal(0, 0.01 if "held_out" in name else 0.1, STEPS)
        )
        if name.startswith("tokens"):
            values_N = rng.integers(3000, 4000, STEPS).astype(float)
        columns[name] = pa.array(values_N, mask=(steps_N % 1000 > 0) & ("held_out" in name))
    return pa.table(columns | {"step": steps_N}, schema)


if __name__ == "__main__":
    main()
