"""Measure the bytes and the CPU time of a 1% change to a folder of photos, and the home's growth.

    python -m bench.curation.sharing PHOTOS WORK [--pieces disk-2000 s3-20000 history-2000] [--updates 10]

disk-N      N photos go to packs with the recipe `finetune`, and again after a change of 1%
s3-N        the same, with the source and the home on rclone's S3 server, which must be on the PATH
history-N   a short training, then several changes with `continue`; the home's size before and after `clean`

The photos have about 300 kB. They are enlarged crops, with grain, of the JPEG files below PHOTOS. The recipe
has its defaults, except that it generates no samples for replay and computes no metrics. WORK keeps the
photos and each finished piece, so an interrupted benchmark resumes. The result file has all pieces in WORK.

CPU time covers the command and all of its descendants, but not the S3 server. On S3, a proxy counts all bytes
to and from the server, including listings and headers. On a disk, the bytes are those of all read and write
calls (`rchar` and `wchar` of Linux). They also include Python's imports, pipes and logs, but no memory maps.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import random
import shutil
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import psutil
from PIL import Image, ImageChops

from bench.harness import describe_run, kept, write_result
from bench.orchestration.scale import rclone

PIECES = ("disk-2000", "s3-2000", "history-2000", "disk-20000", "s3-20000")
SIZE = (896, 672)
RECIPE = ("--recipe=finetune", "--set=replay.share=0")
STEPS = 12
"""The number of steps of the first training and of each continuation."""

_LOOPBACK = "127.0.0.1"
_PR_SET_CHILD_SUBREAPER = 36


class Photos:
    """A numbered supply of distinct photos. Each is generated once, and is then hard-linked."""

    def __init__(self, originals: Path, folder: Path) -> None:
        self._originals, self._folder = sorted(originals.rglob("*.jpg")), folder
        if not self._originals:
            raise SystemExit(f"{originals} has no JPEG photos")
        random.Random(0).shuffle(self._originals)
        self._grain = Image.fromarray(np.random.default_rng(0).integers(0, 28, SIZE[::-1], np.uint8))
        folder.mkdir(parents=True, exist_ok=True)

    def place(self, number: int, file: Path) -> None:
        """Link a photo to `file`, replacing any file of that name, and write its caption beside it."""
        original, stored = self._originals[number % len(self._originals)], self._folder / f"{number}.jpg"
        if not stored.exists():
            self._generate(original, number).save(stored.with_suffix(".partial"), "JPEG", quality=95)
            stored.with_suffix(".partial").replace(stored)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.hardlink_to(stored)
        file.with_suffix(".txt").write_text(f"a photo of {original.parent.name}, number {number}", "utf-8")

    def _generate(self, original: Path, number: int) -> Image.Image:
        rng, photo = random.Random(number), Image.open(original).convert("RGB")
        width, height = (side * rng.uniform(0.4, 0.7) for side in photo.size)
        x, y = rng.uniform(0, photo.width - width), rng.uniform(0, photo.height - height)
        crop = photo.resize(SIZE, Image.Resampling.BILINEAR, (x, y, x + width, y + height))
        return ImageChops.add(crop, self._grain.convert("RGB"), offset=-14)


def change_files(folder: Path, photos: Photos, unused: Iterator[int], seed: int) -> None:
    """Change 1% of the photos, but at least four: add, replace, recaption or remove a quarter each."""
    files = sorted(folder.rglob("*.jpg"))
    for number, file in enumerate(random.Random(seed).sample(files, max(4, len(files) // 100))):
        if number % 4 < 2:
            photos.place(next(unused), file if number % 4 else file.with_stem(f"{file.stem}-{seed}"))
        elif number % 4 == 2:
            file.with_suffix(".txt").write_text(f"another caption, number {seed}-{number}", "utf-8")
        else:
            file.unlink()
            file.with_suffix(".txt").unlink()


def run_command(work: Path, *arguments: str) -> dict[str, float]:
    """Run nextscale with its output in `out.txt`, and return the CPU time and bytes of its process tree.

    Linux adds a process's counters to those of the parent that waits for it, and this process adopts the
    orphans. Only the children of a parent that never waits have to be sampled.
    """
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    command = [str(Path(sys.executable).with_name("nextscale")), *arguments]
    env = os.environ | {"XDG_STATE_HOME": str(work / "state"), "AWS_EC2_METADATA_DISABLED": "true"}
    servers, start = set(psutil.Process().children()), time.monotonic()
    before, sampled = _count_ended_children(), dict[int, tuple[float, int, int]]()
    with (
        (work / "out.txt").open("wb") as out,
        subprocess.Popen(command, cwd=work, env=env, stdout=out) as run,
    ):
        while run.poll() is None:
            for one in psutil.Process(run.pid).children(recursive=True):
                with suppress(psutil.Error, OSError):
                    if int(_read_proc(f"{one.ppid()}/status")["SigIgn"], 16) >> (signal.SIGCHLD - 1) & 1:
                        io = _read_proc(f"{one.pid}/io")
                        sampled[one.pid] = sum(one.cpu_times()[:4]), int(io["rchar"]), int(io["wchar"])
            time.sleep(0.25)
    if run.returncode:
        raise SystemExit(f"nextscale {arguments[0]} failed; see {work / 'out.txt'}")
    wall_seconds = round(time.monotonic() - start, 1)
    while orphans := set(psutil.Process().children()) - servers:
        for one in orphans:
            one.wait(timeout=60)
            sampled.pop(one.pid, None)
    cpu, read, written = np.sum([_count_ended_children(), *sampled.values()], axis=0) - before
    moved = {"bytes_read": int(read), "bytes_written": int(written)}
    return {"cpu_seconds": round(float(cpu), 1), "wall_seconds": wall_seconds, **moved}


def _count_ended_children() -> tuple[float, int, int]:
    """Return the CPU seconds, the bytes read and the bytes written of the children that have ended."""
    total, own = _read_proc("self/io"), _read_proc("thread-self/io")
    read, written = (int(total[name]) - int(own[name]) for name in ("rchar", "wchar"))
    return sum(os.times()[2:4]), read, written


def _read_proc(path: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in Path("/proc", path).read_text("utf-8").splitlines())


class CountingProxy(socketserver.ThreadingTCPServer):
    """A proxy on loopback that counts the bytes to and from an S3 server."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self) -> None:
        super().__init__((_LOOPBACK, 0), socketserver.BaseRequestHandler)
        self._port, self._moved, self._lock = 0, Counter[str](), threading.Lock()

    @contextmanager
    def serving(self, folder: Path) -> Iterator[Counter[str]]:
        """Serve a folder's subfolders as buckets, and yield the counts. Each use sees the current files."""
        os.environ["RCLONE_DIR_CACHE_TIME"] = "24h"  # Otherwise rclone hashes all files every five minutes.
        with rclone(folder):
            self._port, self._moved = int(os.environ["AWS_ENDPOINT_URL"].rpartition(":")[2]), Counter()
            os.environ["AWS_ENDPOINT_URL"] = f"http://{_LOOPBACK}:{self.server_address[1]}"
            threading.Thread(target=self.serve_forever, daemon=True).start()
            try:
                yield self._moved
            finally:
                self.shutdown()

    def finish_request(self, request: Any, client_address: Any) -> None:  # noqa: ARG002
        """Forward one connection in both directions until it is closed."""
        with socket.create_connection((_LOOPBACK, self._port)) as server:
            threading.Thread(target=self._forward, args=(request, server, "bytes_written")).start()
            self._forward(server, request, "bytes_read")

    def _forward(self, source: socket.socket, target: socket.socket, name: str) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while block := source.recv(1 << 18):
                with self._lock:
                    self._moved[name] += len(block)
                target.sendall(block)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def measure_home(data: Path) -> dict[str, Any]:
    """Return the bytes of the images, and of the home by area. A file with several links counts once."""
    home, areas = data / "home", Counter[str]()
    for file in {one.stat().st_ino: one for one in sorted(home.rglob("*")) if one.is_file()}.values():
        areas[file.relative_to(home).parts[0]] += file.stat().st_size
    images = sum(file.stat().st_size for file in (data / "images").rglob("*.jpg"))
    multiple = round((areas.total() - areas["packs"] - areas["checkpoints"]) / images, 3)
    return {"image_bytes": images, "bytes_by_area": areas, "multiple_without_packs_and_checkpoints": multiple}


def run_to_packs(data: Path, proxy: CountingProxy | None) -> dict[str, Any]:
    """Build the packs of `data/images` in `data/home`, and return the cost. A proxy makes `data` a bucket."""
    root, work = f"s3://{data.name}" if proxy else data, data.parent
    arguments = ["run", "--json", *RECIPE, "--select=packs/*"]
    arguments += [f"--home={root}/home", f"--set=sources.t2i.uri={root}/images"]
    if proxy:
        with proxy.serving(work) as moved:
            cost = run_command(work, *arguments) | dict(moved)
    else:
        cost = run_command(work, *arguments)
    assets, seconds = json.loads((work / "out.txt").read_bytes())["assets"], Counter[str]()
    for asset in assets:
        seconds[asset["asset"]] += round(asset["seconds"])
    return {**cost, "packed": assets[-1]["counts"], "wall_seconds_by_asset": seconds, **measure_home(data)}


def measure_update(data: Path, photos: Photos, unused: Iterator[int], is_remote: bool) -> dict[str, Any]:
    """Measure a first run, and a second run after a change."""
    with CountingProxy() as proxy:
        first = run_to_packs(data, proxy if is_remote else None)
        change_files(data / "images", photos, unused, seed=0)
        update = run_to_packs(data, proxy if is_remote else None)
    fractions = {
        one: round(update[one] / first[one], 4) for one in ("cpu_seconds", "bytes_read", "bytes_written")
    }
    return {"first": first, "update": update, "update_fraction": fractions}


def measure_history(data: Path, photos: Photos, unused: Iterator[int], updates: int) -> dict[str, Any]:
    """Measure the home after a training, after each change with its continuation, and after `clean`."""
    settings = ("--set=sources.t2i.uri=images", f"--set=stages.finetune.steps={STEPS}", "--set=metrics=null")
    first = run_command(data, "run", "--home=home", *RECIPE, *settings) | measure_home(data)
    later = []
    for seed in range(updates):
        change_files(data / "images", photos, unused, seed)
        later.append(run_command(data, "continue", "--home=home", f"--steps={STEPS}") | measure_home(data))
    cleaned = run_command(data, "clean", "--home=home", "--yes") | measure_home(data)
    return {"first": first, "updates": later, "after_clean": cleaned}


def measure_piece(piece: str, photos: Photos, work: Path, updates: int) -> dict[str, Any]:
    """Measure one piece in a new folder, which is deleted if the piece succeeds."""
    kind, images, data = piece.partition("-")[0], int(piece.partition("-")[2]), work / piece / "data"
    shutil.rmtree(data.parent, ignore_errors=True)
    files = (data / f"images/{number // 1000:03}/{number:06}.jpg" for number in range(images))
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        list(threads.map(photos.place, range(images), files))
    if kind == "history":
        result = measure_history(data, photos, count(images), updates)
    else:
        result = measure_update(data, photos, count(images), kind == "s3")
    shutil.rmtree(data.parent)
    return result | describe_run()


def main(photos: Path, work: Path, pieces: Sequence[str], updates: int) -> None:
    """Measure the pieces that WORK lacks, and record all of its pieces."""
    for kind, _, images in (piece.partition("-") for piece in pieces):
        if kind not in ("disk", "s3", "history") or not images.isdigit():
            raise SystemExit(f"name the pieces like these: {' '.join(PIECES)}")
    supply, results = Photos(photos, work / "photos"), work / "results"
    for piece in pieces:
        kept(results, piece, partial(measure_piece, piece, supply, work.absolute(), updates))
    finished = {file.stem: json.loads(file.read_bytes()) for file in results.glob("*.json")}
    write_result("sharing", finished, ["torch", "ray", "pyarrow", "s3fs"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="a folder of JPEG photos")
    parser.add_argument("work", type=Path, help="a folder for the generated photos and the homes")
    parser.add_argument("--pieces", nargs="+", default=PIECES)
    parser.add_argument("--updates", type=int, default=10, help="the number of changes in a history")
    main(**vars(parser.parse_args()))
