"""Time the commands, pages and Python calls that `everyday.py` leaves out, on a small and on a large home.

    python -m bench.orchestration.interfaces PHOTOS WORK

PHOTOS is a folder of at least 1,000 JPEG photos, such as TensorFlow's `flower_photos`. Each home has
captioned tiles of 40 pixels, their packs, and two trainings of four steps. WORK keeps the homes and each
finished part. Everything runs once, on a copy of the home. `continue` evaluates its model
too, so it shows what a second evaluation on the same data costs.

A command's time is the CPU time of its process tree. The Python calls run in one process, so only the first
includes the imports. The pages are found by following links from the overview, and each kind of address is
requested once. A page's time is the wall time of that request, which needs idle cores.
"""

from __future__ import annotations

import argparse
import html
import json
import re
import shlex
import shutil
import sys
import time
import urllib.request
from functools import partial
from itertools import islice
from pathlib import Path
from urllib.parse import urlsplit

from bench.curation.updates import cut_tiles, save_tile
from bench.harness import kept, write_result
from bench.orchestration.everyday import ROOT, find_free_port, measure, nextscale
from bench.orchestration.startup import _answers

SIZES = {"small": 500, "large": 16_384}
SIDE = 40

COMMANDS = (
    "status",
    "run --select=training/finetune",
    "recipe",
    "plan",
    "doctor",
    "flops",
    "inspect {images}",
    "models",
    "label first --note=better",
    "compare first second",
    "adopt second --dry-run",
    "trace 000/000007.jpg",
    "trace packs/finetune#3",
    "trace training/finetune",
    "generate tulips -o out/tulips.png",
    "evaluate",
    "export -o out/model",
    "export-dataset -o out/imagefolder",
    "export-dataset -o out/webdataset --format=webdataset",
    "export-dataset -o out/parquet --format=parquet",
    "clean --dry-run",
    "continue --steps=4",
    "correct ../corrections.csv --apply",
    "forget 000/000009.jpg --dry-run",
    "forget 000/000009.jpg --yes",
    "forget 000/000009.jpg --purge --yes",
)
"""The commands in the order in which they run. Those that change the data come last."""

CALLS = (
    "project.recipe()",
    "project.status()",
    "project.datasets()",
    "project.current_model()",
    "project.compare('first', 'second')",
    "project.catalogue('t2i/captioned')",
    "sum(1 for _ in project.webdataset())",
    "sum(1 for _ in project.packs('finetune'))",
    "nextscale.load('first').generate('tulips')",
)

_TIME_CALLS = """import json, pathlib, sys, time, nextscale
project, seconds = nextscale.Project(), {}
for call in sys.argv[1:]:
    start = time.process_time()
    eval(call)
    seconds[call] = round(time.process_time() - start, 2)
pathlib.Path("calls.json").write_text(json.dumps(seconds))"""

_SETTINGS = "replay.share=0", "stages.finetune.steps=4", "stages.finetune.workers=1"

Seconds = dict[str, float]


def build_home(photos: Path, work: Path, count: int) -> None:
    """Write `count` tiles, and build their home with the trainings `first` and `second`."""
    for number, tile in enumerate(islice(cut_tiles(photos, SIDE), count)):
        save_tile(tile, work / f"images/{number // 1000:03}/{number:06}.jpg")
    (work / "corrections.csv").write_text("record,text\n000/000003.jpg,a corrected caption\n")
    settings = (f"--set={one}" for one in ("sources.t2i.uri=images", *_SETTINGS))
    run = partial(nextscale, "run", "--select=+training/finetune")
    measure(run("--recipe=finetune", "--name=first", *settings), work, ROOT)
    measure(run("--experiment", "--name=second", "--set=stages.finetune.learning_rate=1e-4"), work, ROOT)


def time_interfaces(work: Path) -> dict[str, Seconds]:
    """Copy the home in `work`, and time the pages, Python calls and commands on the copy."""
    shutil.rmtree(folder := work / "copy", ignore_errors=True)
    shutil.copytree(work / "home", folder / "home")
    (folder / "out").mkdir()
    found = {"pages": time_pages(folder), "commands": {}}
    measure([sys.executable, "-c", _TIME_CALLS, *CALLS], folder, ROOT)
    found["python"] = json.loads((folder / "calls.json").read_bytes())
    for line in COMMANDS:
        command = nextscale(*(word.format(images=work / "images") for word in shlex.split(line)))
        found["commands"][line] = measure(command, folder, ROOT)["cpu_seconds"]
        print(line, found["commands"][line], flush=True)
    return found


def time_pages(folder: Path) -> Seconds:
    """Serve the home in `folder`, and return the time of the first request for each kind of address."""
    port = find_free_port()
    seconds: Seconds = {}

    def visit_when_ready() -> bool:
        if _answers(f"http://127.0.0.1:{port}/dagster/"):
            seconds.update(follow_links(f"http://127.0.0.1:{port}"))
        return bool(seconds)

    measure(nextscale("up", f"--port={port}"), folder, ROOT, until=visit_when_ready)
    return seconds


def follow_links(site: str) -> Seconds:
    """Request the first address of each kind that a page refers to, starting from the overview."""
    opener, addresses = urllib.request.build_opener(urllib.request.ProxyHandler({})), ["/"]
    seconds: Seconds = {}
    for address in addresses:
        kind = re.sub(r"[0-9a-f]{8,}|\d{3,}", "*", urlsplit(address).path)
        if kind in seconds or kind.startswith(("/dagster", "/static")):
            continue
        start = time.perf_counter()
        with opener.open(site + address) as response:
            body = response.read()
        seconds[kind] = round(time.perf_counter() - start, 2)
        if response.headers.get_content_type() == "text/html":
            addresses += map(html.unescape, re.findall(r'(?:href|src)="(/[^"#]*)', body.decode()))
    return seconds


def main(photos: Path, work: Path) -> None:
    """Measure the parts that WORK lacks, and record all of them."""
    figures: dict[str, dict[str, object]] = {}
    for size, count in SIZES.items():
        folder = work.resolve() / size
        kept(folder, "build", partial(build_home, photos, folder, count))
        figures[size] = kept(folder, "seconds", partial(time_interfaces, folder))
    write_result("interfaces", figures, ["dagster", "pyarrow", "torch"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path)
    parser.add_argument("work", type=Path)
    main(**vars(parser.parse_args()))
