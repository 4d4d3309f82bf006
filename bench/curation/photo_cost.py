"""Measure the CPU time of curating 20, 1,000 and 5,000 photos of 1024x768, beside Pillow's decoding.

    git worktree add --detach /tmp/before COMMIT
    python -m bench.curation.photo_cost PHOTOS WORK [--before /tmp/before]

PHOTOS is a folder of at least 2,500 JPEG photos, such as TensorFlow's `flower_photos`. They are enlarged and
given a camera's grain, so that a file has about 400 kB. A photo that is needed twice is turned upside down
and gets other colours. WORK keeps these files.

Each row is one command in a new home, `nextscale run --recipe folder --select t2i/captioned`. Its CPU time is
summed over its process tree. The cost of a further photo is the slope between the two larger rows.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil
from PIL import Image

from bench.harness import write_result

FEW, SOME, MANY = 20, 1_000, 5_000
ROOT = Path(__file__).parents[2]

_DECODE = "import glob, PIL.Image as I\nfor one in glob.glob('photos/*.jpg'): I.open(one).convert('RGB')"
_MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"
_CURATE = "run", "--recipe=folder", "--select=t2i/captioned", "--set=sources.t2i.uri=photos"


def measure_cpu(code: str, arguments: tuple[str, ...], folder: Path, checkout: Path) -> float:
    """Run Python code in a folder, and return the CPU seconds of its process tree."""
    own = {"PYTHONPATH": str(checkout / "src"), "NEXTSCALE_HOME": "home", "PYTHONDONTWRITEBYTECODE": ""}
    seconds, before = dict[psutil.Process, float](), sum(os.times()[2:4])
    process = subprocess.Popen([sys.executable, "-c", code, *arguments], cwd=folder, env=os.environ | own)
    root = psutil.Process(process.pid)
    while process.poll() is None:
        with suppress(psutil.Error):
            seconds |= {one: sum(one.cpu_times()[:2]) for one in (root, *root.children(recursive=True))}
        time.sleep(0.25)
    if process.returncode:
        sys.exit(process.returncode)
    return round(max(sum(seconds.values()), sum(os.times()[2:4]) - before), 2)  # Nothing waits for workers.


def write_photos(photos: Path, work: Path) -> None:
    """Write `<count>/photos` for each count, with a caption beside each photo. The folders share files."""
    files, rng = sorted(photos.rglob("*.jpg")), np.random.default_rng(0)
    order, grain_HW1 = rng.permutation(len(files)), rng.integers(-14, 14, (768 + 64, 1024 + 64, 1), np.int16)
    for number in range(MANY):
        file, path = files[order[number % len(files)]], work / f"{MANY}/photos/{number:04}.jpg"
        top, left = rng.integers(64, size=2)
        if path.with_suffix(".txt").exists():
            continue
        pixels_HW3 = np.asarray(Image.open(file).convert("RGB").resize((1024, 768), Image.Resampling.BICUBIC))
        pixels_HW3 = pixels_HW3 if number < len(files) else pixels_HW3[::-1, ::-1, [1, 2, 0]]
        noisy_HW3 = pixels_HW3 + grain_HW1[top : top + 768, left : left + 1024]
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(noisy_HW3.clip(0, 255).astype(np.uint8)).save(path, quality=96)
        path.with_suffix(".txt").write_text(f"A photo of {file.parent.name}, number {number}.")
    for count in (FEW, SOME):
        (folder := work / f"{count}/photos").mkdir(parents=True, exist_ok=True)
        for name in (f"{number:04}.{ending}" for number in range(count) for ending in ("jpg", "txt")):
            if not (folder / name).exists():
                (folder / name).hardlink_to(work / f"{MANY}/photos/{name}")


def measure_checkout(folder: Path, checkout: Path) -> float:
    """Curate the photos of a folder in a new home, and return the CPU seconds."""
    seconds = measure_cpu(_MAIN, _CURATE, folder, checkout)
    shutil.rmtree(folder / "home")
    return seconds


def main(photos: Path, work: Path, before: Path | None) -> None:
    """Measure each checkout and Pillow in turn, and record the result."""
    write_photos(photos, work := work.resolve())
    checkouts = ({"before": before.resolve()} if before else {}) | {"after": ROOT}
    seconds: dict[str, dict[int, float]] = {name: {} for name in (*checkouts, "pillow")}
    for checkout in checkouts.values():
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", "tests|/\\.", checkout], check=True)
    for count in (FEW, SOME, MANY):
        folder = work / str(count)
        for name, checkout in checkouts.items():
            seconds[name][count] = measure_checkout(folder, checkout)
        seconds["pillow"][count] = measure_cpu(_DECODE, (), folder, ROOT)
        print(count, {name: one[count] for name, one in seconds.items()}, flush=True)
    further = {name: round((one[MANY] - one[SOME]) / (MANY - SOME) * 1e3, 2) for name, one in seconds.items()}
    ratios = {name: round(further[name] / further["pillow"], 2) for name in checkouts}
    figures = {"cpu_seconds": seconds, "further_photo_ms": further, "further_photo_over_pillow": ratios}
    write_result("photo-cost", figures, ["pillow", "opencv-python-headless", "dagster"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--before", type=Path)
    main(**vars(parser.parse_args()))
