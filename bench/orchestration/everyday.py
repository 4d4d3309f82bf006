"""Measure the fixed costs of everyday commands, beside a floor, a peer or an earlier checkout.

    git worktree add --detach /tmp/before f9bdae27
    python -m bench.orchestration.everyday PHOTOS WORK [--before /tmp/before] [--data-juicer PYTHON]
    python -m bench.orchestration.everyday PHOTOS WORK --only-up

PHOTOS is a folder of at least 1,000 JPEG photos, such as TensorFlow's `flower_photos`. WORK keeps the inputs
and each finished row. Each command runs once with each checkout, in a new process, and with compiled modules.
CPU time is summed over its process tree, and memory is the peak of that tree's proportional set size.

`curate` runs `t2i/captioned` of the recipe `folder` on 300 photos that are enlarged to 1024x768. Its floor
decodes them with Pillow. Data-Juicer, in an environment of its own, applies its filters for size, shape and
aspect ratio and its perceptual hash, which is less work than ours.

`real` curates all of PHOTOS in the same way, as they are, and then again with one more photo. This includes
the search for altered copies, which the recipe of `add_one` leaves out.

The floor of `train` is Ray Train with two workers that do nothing. That of `up` is `dagster dev` with one
empty asset, and that of `plan` imports the class of the recipe's autoencoder from diffusers.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from PIL import Image

from bench.curation.updates import cut_tiles, save_tile
from bench.harness import kept, write_result
from bench.orchestration.startup import MAIN, _answers

ROOT = Path(__file__).parents[2]
PHOTOS, TILES, IDLE_SECONDS = 300, 10_000, 20
ROWS = {"status": 100_000, "status_million": 1_000_000}

_DECODE = "import glob, PIL.Image as I\nfor one in glob.glob('photos/*.jpg'): I.open(one).convert('RGB')"
_LIST = """import sys
from nextscale.jobs.ingest.sources.discover import discover
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
workspace = draft_with_fit("home", "photos", [f"sources.t2i.uri={sys.argv[1]}"], "off")
workspace.keep_recipe()
discover(workspace.recipe, workspace.home)"""
_RAY_TRAIN = """import os, ray.train, ray.train.torch
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.jobs.common.training.launching.loopback import LoopbackConfig
os.environ["RAY_TRAIN_ENABLE_PREEMPTION_WATCHER"] = "0"
ensure_ray()
ray.train.torch.TorchTrainer(
    lambda: None,
    torch_config=LoopbackConfig(),
    scaling_config=ray.train.ScalingConfig(num_workers=2),
    run_config=ray.train.RunConfig(storage_path=os.path.abspath("home")),
).fit()"""
_AUTOENCODER = "from diffusers import AutoencoderKL"
_CURATE = "run", "--recipe=folder", "--select=t2i/captioned"
_TRAIN = "run", "--select=training/finetune"

Cost = dict[str, float]


def measure(
    command: Sequence[str],
    work: Path,
    checkout: Path,
    until: Callable[[], bool] | None = None,
    kills: bool = False,
) -> Cost:
    """Run a command, and return its cost. If `until` becomes true, the command is interrupted or killed."""
    own = {"PYTHONPATH": str(checkout / "src"), "NEXTSCALE_HOME": "home", "PYTHONDONTWRITEBYTECODE": ""}
    seconds, peak, memory = dict[psutil.Process, float](), 0, 0
    before, start = sum(os.times()[2:4]), time.monotonic()
    with (work / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=work, env=os.environ | own, stdout=log, stderr=log)
    root = psutil.Process(process.pid)
    while process.poll() is None and not (until and until()):
        memory = 0
        for one in (root, *root.children(recursive=True)):
            with suppress(psutil.Error):
                seconds[one] = sum(one.cpu_times()[:2])
                memory += one.memory_full_info().pss
        peak = max(peak, memory)
        time.sleep(0.25)
    wall = time.monotonic() - start
    if process.poll() != (None if until else 0):
        sys.exit((work / "log").read_text())
    process.send_signal(signal.SIGKILL if kills else signal.SIGINT)
    process.wait(120)
    ended = time.monotonic()
    while any(map(_is_alive, seconds)):
        time.sleep(0.1)
    cpu = max(sum(seconds.values()), sum(os.times()[2:4]) - before)  # Nothing waits for Ray's workers.
    found = {"cpu_seconds": cpu, "wall_seconds": wall, "peak_gb": peak / 1e9, "last_gb": memory / 1e9}
    return {
        key: round(one, 2) for key, one in (found | {"children_seconds": time.monotonic() - ended}).items()
    }


def _is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    return False


def nextscale(*arguments: str) -> list[str]:
    """Return the command line of a command of nextscale."""
    return [sys.executable, "-c", MAIN, *arguments]


def write_inputs(photos: Path, work: Path) -> Cost:
    """Write the large photos and the tiles, and pack the tiles."""
    for number, file in enumerate(sorted(photos.rglob("*.jpg"))[:PHOTOS]):
        large = Image.open(file).convert("RGB").resize((1024, 768), Image.Resampling.BICUBIC)
        save_tile(
            (large, f"A photo of {file.parent.name}, number {number}."), work / f"photos/{number:03}.jpg"
        )
    tiles = cut_tiles(photos)
    for number in range(TILES):
        save_tile(next(tiles), work / "tiles" / _name_tile(number))
    save_tile(next(tiles), work / "added/added.jpg")
    settings = "--set=sources.t2i.uri=tiles", "--set=replay.share=0", "--set=stages.finetune.steps=4"
    return measure(
        nextscale("run", "--home=packed", "--recipe=finetune", *settings, "--select=packs/*"), work, ROOT
    )


def copy_with_captions(photos: Path, folder: Path) -> None:
    """Copy the photos into one folder, and give each a caption that names its class."""
    folder.mkdir(exist_ok=True)
    for file in photos.rglob("*.jpg"):
        copy = shutil.copyfile(file, folder / f"{file.parent.name}-{file.name}")
        copy.with_suffix(".txt").write_text(f"A photo of {file.parent.name}.")


def write_table(work: Path, rows: int) -> str:
    """Write a folder of copies of the tiles with a table of captions, and return the folder's name."""
    folder = work / f"table-{rows}"
    if not (table := folder / "metadata.csv").exists():
        for number in range(rows):
            (copy := folder / _name_tile(number)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(work / "tiles" / _name_tile(number % TILES), copy)
        table.write_text("".join(["file_name,text\n", *(f"{_name_tile(n)},a tile\n" for n in range(rows))]))
    return folder.name


def _name_tile(number: int) -> str:
    return f"{number // 1000:03}/{number:06}.jpg"


def measure_row(name: str, work: Path, checkout: Path) -> Cost:
    """Prepare a new home for one row, and measure the row's command with a checkout."""
    shutil.rmtree(work / "home", ignore_errors=True)
    for file in (work / "tiles/004").glob("added.*"):
        file.unlink()
    if name in ("add_one", "train", "up", "kill"):
        shutil.copytree(work / "packed", work / "home")
    run = partial(measure, work=work, checkout=checkout)
    match name:
        case "curate":
            return run(nextscale(*_CURATE, "--set=sources.t2i.uri=photos"))
        case "real":
            return measure_real_photos(work, checkout)
        case "add_one":
            shutil.copytree(work / "added", work / "tiles/004", dirs_exist_ok=True)
            return run(nextscale("run", "--select=packs/*"))
        case "status" | "status_million":
            run([sys.executable, "-c", _LIST, write_table(work, ROWS[name])])
            return {"first_cpu_seconds": run(nextscale("status"))["cpu_seconds"]} | run(nextscale("status"))
        case "plan":
            run(nextscale("plan", "photos"))
            return run(nextscale("plan", "photos"))
        case "train":
            return run(nextscale(*_TRAIN))
        case "kill":
            command = nextscale(*_TRAIN, "--set=stages.finetune.steps=5000")
            return run(command, until=lambda: "steps, " in (work / "log").read_text(), kills=True)
    port = find_free_port()
    return run(nextscale("up", f"--port={port}"), until=await_idle(f"http://127.0.0.1:{port}/dagster/"))


def measure_real_photos(work: Path, checkout: Path) -> Cost:
    """Curate the real photos, add one, and return the cost of the second run with the times of the first."""
    for file in (work / "real").glob("added.*"):
        file.unlink()
    first = measure(nextscale(*_CURATE, "--set=sources.t2i.uri=real"), work, checkout)
    save_tile((Image.open(work / "photos/000.jpg").rotate(90), "A turned photo."), work / "real/added.jpg")
    second = measure(nextscale("run", "--select=t2i/captioned"), work, checkout)
    return {f"first_{key}": first[key] for key in ("cpu_seconds", "wall_seconds")} | second


def measure_dagster(work: Path) -> Cost:
    """Measure an idle `dagster dev` that serves one empty asset."""
    shutil.rmtree(folder := work / "dagster", ignore_errors=True)
    folder.mkdir()
    (folder / "dagster.yaml").write_text("telemetry: {enabled: false}\n")
    (folder / "empty.py").write_text("import dagster\nempty = dagster.asset(name='empty')(lambda: None)\n")
    port = find_free_port()
    command = "env", f"DAGSTER_HOME={folder}", sys.executable, "-m", "dagster", "dev", "-f", "empty.py"
    return measure([*command, f"--port={port}"], folder, ROOT, await_idle(f"http://127.0.0.1:{port}/"))


def find_free_port() -> int:
    """Return a port on the loopback interface that nothing listens on."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def require_definitions(url: str) -> None:
    """Stop the benchmark if the Dagster at an address has failed to load its code, which costs less."""
    query = "{workspaceOrError {... on Workspace {locationEntries {locationOrLoadError {__typename}}}}}"
    body, headers = json.dumps({"query": query}).encode(), {"Content-Type": "application/json"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"{url}graphql", body, headers)) as response:
        (location,) = json.load(response)["data"]["workspaceOrError"]["locationEntries"]
    assert location["locationOrLoadError"] == {"__typename": "RepositoryLocation"}, location


def await_idle(url: str) -> Callable[[], bool]:
    """Return a function that says whether Dagster first answered at least `IDLE_SECONDS` ago."""
    served: list[float] = []

    def is_idle() -> bool:
        served.extend([time.monotonic()] * (not served and _answers(url)))
        if is_over := bool(served) and time.monotonic() > served[0] + IDLE_SECONDS:
            require_definitions(url)
        return is_over

    return is_idle


def main(photos: Path, work: Path, before: Path | None, data_juicer: str | None, only_up: bool) -> None:
    """Measure the rows that WORK lacks, and record all of them."""
    work = work.resolve()
    kept(work / "rows", "inputs", partial(write_inputs, photos, work))
    if only_up:
        costs = {"after": measure_row("up", work, ROOT), "dagster_dev": measure_dagster(work)}
        write_result("everyday-up", costs, ["dagster"])
        return
    kept(work / "rows", "real-inputs", partial(copy_with_captions, photos, work / "real"))
    checkouts = ({"before": before.resolve()} if before else {}) | {"after": ROOT}
    for checkout in checkouts.values():
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", "tests|/\\.", checkout], check=True)
    figures: dict[str, Any] = {}
    for row in ("curate", "real", "add_one", *ROWS, "plan", "train", "up", "kill"):
        figures[row] = {
            name: kept(work / "rows", f"{row}-{name}", partial(measure_row, row, work, checkout))
            for name, checkout in checkouts.items()
        }
        print(row, figures[row], flush=True)
    figures["curate"]["pillow"] = measure([sys.executable, "-c", _DECODE], work, ROOT)
    figures["plan"]["imports"] = measure([sys.executable, "-c", _AUTOENCODER], work, ROOT)
    figures["train"]["ray_train"] = measure([sys.executable, "-c", _RAY_TRAIN], work, ROOT)
    figures["up"]["dagster_dev"] = measure_dagster(work)
    if data_juicer:
        (work / "paths.txt").write_text("\n".join(map(str, sorted((work / "photos").glob("*.jpg")))))
        peer = [data_juicer, str(ROOT / "bench/peers/curation.py"), "data_juicer", "paths.txt"]
        figures["curate"]["data_juicer"] = [measure(peer, work, ROOT) for _ in range(2)][-1]
    write_result("everyday", figures, ["dagster", "ray", "torch", "pillow"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--before", type=Path)
    parser.add_argument("--data-juicer", help="a Python with data_juicer installed")
    parser.add_argument("--only-up", action="store_true", help="record only the memory of `nextscale up`")
    main(**vars(parser.parse_args()))
