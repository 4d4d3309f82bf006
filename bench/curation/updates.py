"""Measure how the cost from a folder to packs grows with the folder, and what a change of 1% costs.

    python -m bench.curation.updates PHOTOS WORK [--images 10000 100000]

The images are JPEG files with captions: tiles of 64 pixels that do not overlap, cut from the photos below
PHOTOS. The recipe is `finetune`, whose tokenizer is frozen. CPU time and memory cover the command and all of
its child processes. WORK keeps each finished size, so an interrupted benchmark resumes.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import psutil
from PIL import Image

from bench.harness import kept, write_result

SIDE = 64
SETTINGS = (
    "sources.t2i.uri=images",
    "sources.t2i.shard_records=500",
    "sources.t2i.drop_shards=32",
    "tokens.batch_size=16",
    "replay.share=0",
)
"""The recipe's shards and batches suit a few dozen large photos, so they are enlarged."""

Tile = tuple[Image.Image, str]


def cut_tiles(photos: Path, side: int = SIDE) -> Iterator[Tile]:
    """Yield the tiles of all photos in a seeded order, each with a caption from its photo's folder."""
    files = sorted(photos.rglob("*.jpg"))
    for file in random.Random(0).sample(files, len(files)):
        photo = Image.open(file).convert("RGB")
        for x, y in product(*(range(0, length - side + 1, side) for length in photo.size)):
            yield photo.crop((x, y, x + side, y + side)), f"a part of a photo of {file.parent.name}"
    raise SystemExit(f"{photos} has too few photos")


def save_tile(tile: Tile, file: Path) -> None:
    """Write an image, and its caption beside it."""
    file.parent.mkdir(parents=True, exist_ok=True)
    tile[0].save(file, quality=90)
    file.with_suffix(".txt").write_text(tile[1], "utf-8")


def change_files(folder: Path, tiles: Iterator[Tile]) -> None:
    """Change 1% of the images, all over the folder: add, replace, recaption or remove a quarter each."""
    files = sorted(folder.rglob("*.jpg"))
    for number, file in enumerate(random.Random(1).sample(files, len(files) // 100)):
        if number % 4 < 2:
            save_tile(next(tiles), file if number % 4 else file.with_stem(f"{file.stem}-new"))
        elif number % 4 == 2:
            file.with_suffix(".txt").write_text("another caption", "utf-8")
        else:
            file.unlink()
            file.with_suffix(".txt").unlink()


def run_to_packs(work: Path) -> dict[str, Any]:
    """Build the packs, and return the CPU seconds, the peak memory and the wall time of each asset."""
    command = [str(Path(sys.executable).with_name("nextscale")), "run", "--json", "--recipe=finetune"]
    command += ["--home=home", "--select=packs/*", *(f"--set={one}" for one in SETTINGS)]
    cpu_seconds, peak_bytes = dict[int, float](), 0
    with (work / "run.json").open("wb") as out, subprocess.Popen(command, cwd=work, stdout=out) as process:
        root = psutil.Process(process.pid)
        while process.poll() is None:
            memory = 0
            for one in (root, *root.children(recursive=True)):
                with suppress(psutil.Error):
                    cpu_seconds[one.pid] = sum(one.cpu_times()[:2])
                    memory += one.memory_info().rss
            peak_bytes = max(peak_bytes, memory)
            time.sleep(0.5)
    if process.returncode:
        sys.exit(process.returncode)
    assets, seconds = json.loads((work / "run.json").read_bytes())["assets"], Counter[str]()
    for asset in assets:
        seconds[asset["asset"]] += round(asset["seconds"])
    return {
        "cpu_seconds": round(sum(cpu_seconds.values())),
        "peak_resident_gb": round(peak_bytes / 1e9, 2),
        "packed": assets[-1]["counts"],
        "wall_seconds_by_asset": dict(seconds),
    }


def measure_size(photos: Path, work: Path, images: int) -> dict[str, Any]:
    """Measure a first run on a new folder of `images` files, and a second run after a change."""
    shutil.rmtree(work, ignore_errors=True)
    tiles = cut_tiles(photos)
    for number in range(images):
        save_tile(next(tiles), work / f"images/{number // 1000:03}/{number:06}.jpg")
    first = run_to_packs(work)
    change_files(work / "images", tiles)
    update = run_to_packs(work)
    fraction = round(update["cpu_seconds"] / first["cpu_seconds"], 3)
    return {"first": first, "update": update, "update_fraction_of_cpu": fraction}


def main(photos: Path, work: Path, images: Sequence[int]) -> None:
    """Measure each size, and record the ratios of the last size to the first."""
    sizes = {
        str(count): kept(work, str(count), partial(measure_size, photos, work / f"images-{count}", count))
        for count in images
    }
    small, large = (sizes[str(count)]["first"] for count in (images[0], images[-1]))
    growth = {name: round(large[name] / small[name], 2) for name in ("cpu_seconds", "peak_resident_gb")}
    write_result("updates", {"images": sizes, "growth": growth}, ["torch", "ray", "pyarrow"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="a folder of JPEG photos")
    parser.add_argument("work", type=Path, help="a folder for the images and the homes")
    parser.add_argument("--images", type=int, nargs="+", default=[10_000, 100_000])
    main(**vars(parser.parse_args()))
