"""Time the forms of the web UI and the commands that `interfaces.py` leaves out, on small and large inputs.

    python -m bench.orchestration.forms_and_tools PHOTOS WORK

PHOTOS and WORK are as for `bench.orchestration.interfaces`, whose homes this script builds or reuses. The
folders `subjects` and `videos` beside PHOTOS are given to `example-data`.

A command's time is the CPU time of its process tree. A request's time is its wall time, together with the
page to which it redirects. Forms that only queue a command are left out, apart from the launch form.

The tokenizer's commands and `example-data` do not depend on a home. They get 20 or 200 photos per class, and
TokenFlow checkpoints with random weights, of a small size or of the published CLIP model's size. Embedding
the large home for `search` would take hours on two cores, so only the small home is searched.
"""

from __future__ import annotations

import argparse
import json
import shlex
import shutil
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import torch
from tests.model.tokenizer.tokenflow_weights import CLIPB, SMALL_CLIPB, random_weights

from bench.harness import kept, write_result
from bench.orchestration.everyday import ROOT, find_free_port, measure, nextscale, require_definitions
from bench.orchestration.interfaces import SIZES, Seconds, build_home
from bench.orchestration.startup import _answers

_REPLACE = {"find": "a", "replacement": "the"}
_SETTING = {"stages.finetune.steps": "8", "was:stages.finetune.steps": "4"}

FORMS = (
    ("/start/inspect", {"path": "{images}"}),
    ("/training/label", {"model": "first", "note": "better"}),
    ("/training/current", {"model": "second"}),
    ("/corrections/preview/t2i/captioned", _REPLACE),
    ("/corrections/add/t2i/captioned", _REPLACE | {"change": "replace", "everything": "true"}),
    ("/corrections/undo/", {"number": "1"}),
    ("/settings/preview", _SETTING),
    ("/settings", _SETTING),
    ("/dataset/t2i", {"form": "parquet"}),
    ("/thresholds/t2i/filtered", {"min_entropy": "1"}),
    ("/training/launch", {"stage": "finetune", "steps": "2"}),
)
"""The addresses and fields of the forms, in the order in which they are sent."""

COMMANDS = (
    "schema",
    "import-tokenizer checkpoint.pt -o tokenizer",
    "evaluate-tokenizer photos --tokenizer={trained}",
    "example-data data --photos=photos --subjects={subjects} --videos={videos}",
)
SEARCHES = "search", "search tulips"
_FEW_PHOTOS, _MANY_PHOTOS = 20, 200
"""The number of photos that each class has in the small and in the large input."""


def time_request(url: str, body: bytes, kind: str = "application/x-www-form-urlencoded") -> float:
    """Post a request, and return the seconds until the response has been read. An HTTP error is raised."""
    opener, start = urllib.request.build_opener(urllib.request.ProxyHandler({})), time.perf_counter()
    with opener.open(urllib.request.Request(url, body, {"Content-Type": kind})) as response:
        response.read()
    return round(time.perf_counter() - start, 2)


def time_server(folder: Path, command: str, ready: str, visit: Callable[[str], Seconds]) -> Seconds:
    """Start a server, and return its time until the address `ready` answers and the times of a visit."""
    port, start, seconds = find_free_port(), time.perf_counter(), dict[str, float]()

    def visit_when_ready() -> bool:
        if _answers(f"http://127.0.0.1:{port}{ready}"):
            seconds["start"] = round(time.perf_counter() - start, 2)
            seconds.update(visit(f"http://127.0.0.1:{port}"))
        return bool(seconds)

    measure(nextscale(command, f"--port={port}"), folder, ROOT, until=visit_when_ready)
    return seconds


def send_forms(images: Path, site: str) -> Seconds:
    """Send each form once."""
    filled = ((path, {key: one.format(images=images) for key, one in form.items()}) for path, form in FORMS)
    seconds = {path: time_request(site + path, urlencode(form).encode()) for path, form in filled}
    require_definitions(f"{site}/dagster/")
    return seconds


def request_images(site: str) -> Seconds:
    """Request one image twice, and then eight images."""
    url, counts = f"{site}/v1/images/generations", {"first image": 1, "second image": 1, "eight images": 8}
    bodies = {name: json.dumps({"prompt": "tulips", "n": count}).encode() for name, count in counts.items()}
    return {name: time_request(url, body, "application/json") for name, body in bodies.items()}


def time_all(photos: Path, work: Path, is_small: bool) -> dict[str, Seconds]:
    """Copy the home in `work`, and time the commands, the image server and the forms on the copy."""
    shutil.rmtree(folder := work / "copy", ignore_errors=True)
    shutil.copytree(work / "home", folder / "home")
    for kind in filter(Path.is_dir, photos.iterdir()):
        (folder / "photos" / kind.name).mkdir(parents=True)
        for file in sorted(kind.glob("*.jpg"))[: _FEW_PHOTOS if is_small else _MANY_PHOTOS]:
            shutil.copy(file, folder / "photos" / kind.name)
    torch.save({"model": random_weights(SMALL_CLIPB if is_small else CLIPB)}, folder / "checkpoint.pt")
    paths = {name: photos.parent / name for name in ("subjects", "videos")}
    paths["trained"] = next((folder / "home/checkpoints/tokenizer/joint").glob("*/model"))
    commands = {}
    for line in (*COMMANDS, *SEARCHES * is_small):
        command = nextscale(*(word.format(**paths) for word in shlex.split(line)))
        commands[line] = measure(command, folder, ROOT)["cpu_seconds"]
        print(line, commands[line], flush=True)
    served = time_server(folder, "serve", "/health", request_images)
    forms = time_server(folder, "up", "/dagster/", partial(send_forms, work / "images"))
    return {"commands": commands, "serve": served, "forms": forms}


def main(photos: Path, work: Path) -> None:
    """Measure the parts that WORK lacks, and record all of them."""
    figures = {}
    for size, count in SIZES.items():
        folder = work.resolve() / size
        kept(folder, "build", partial(build_home, photos, folder, count))
        figures[size] = kept(folder, "forms", partial(time_all, photos.resolve(), folder, size == "small"))
        print(size, figures[size], flush=True)
    write_result("forms-and-tools", figures, ["fastapi", "ray", "torch"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path)
    parser.add_argument("work", type=Path)
    main(**vars(parser.parse_args()))
