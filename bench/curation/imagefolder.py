"""Measure how `nextscale inspect` and the first pipeline stage scale with the size of an imagefolder.

    python -m bench.curation.imagefolder [ROWS]    (default: 200000)

Both run on ROWS images and on a tenth as many. One metadata.csv lists all images. The images are hard links
to JPEGs of 16x16 pixels, so that decoding does not hide the other costs. The first stage is `nextscale run
--recipe folder --select t2i/scored` in an empty home.

CPU time and resident memory are sampled from each command and its descendants, including Ray. Shared memory
is counted once for each process.
"""

from __future__ import annotations

import csv
import json
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any

import psutil
from PIL import Image

from bench.harness import write_result

COMMAND = str(Path(sys.executable).with_name("nextscale"))
PER_FOLDER = 1000

Figures = dict[str, float]


def main() -> None:
    """Measure both dataset sizes, and write their metrics and ratios to the result file."""
    rows = int(sys.argv[1]) if sys.argv[1:] else 200_000
    small, large = measure(rows // 10), measure(rows)
    ratios = {
        step: {name: round(value / small[step][name], 1) for name, value in figures.items()}
        for step, figures in large.items()
    }
    figures = {str(rows // 10): small, str(rows): large, "ratio": ratios}
    write_result("imagefolder", figures, ["dagster", "pillow", "pyarrow", "ray"])


def measure(rows: int) -> dict[str, Figures]:
    """Return the time and memory of `inspect` and of the first stage on a new imagefolder of `rows` images.

    Both commands are checked to have seen every row.
    """
    with TemporaryDirectory() as folder:
        source = write_imagefolder(Path(folder, "source"), rows)
        found, inspect = run("inspect", str(source))
        assert (found["records"], found["captioned"]) == (rows, found["sampled"]), found
        recipe = ["--recipe", "folder", "--set", f"sources.t2i.uri={source}"]
        made, first_stage = run("run", *recipe, "--select", "t2i/scored", "--home", f"{folder}/home")
        assert sum(asset["counts"]["kept"] for asset in made["assets"]) == rows, made
    print(rows, inspect, first_stage, flush=True)
    return {"inspect": inspect, "first_stage": first_stage}


def write_imagefolder(folder: Path, rows: int) -> Path:
    """Write an imagefolder of `rows` images with a metadata.csv, and return its path.

    The images in each subfolder are hard links to one tiny JPEG.
    """
    folder.mkdir()
    with (folder / "metadata.csv").open("w", newline="", encoding="utf-8") as stream:
        table = csv.writer(stream)
        table.writerow(["file_name", "text"])
        for row in range(rows):
            path = folder / f"{row // PER_FOLDER:04d}" / f"{row % PER_FOLDER:04d}.jpg"
            if row % PER_FOLDER:
                path.hardlink_to(path.with_stem("0000"))
            else:
                path.parent.mkdir()
                Image.effect_mandelbrot((16, 16), (-2, -1, 1, 1), 20).save(path)
            table.writerow([path.relative_to(folder), f"a fractal in grey, number {row} of a long series"])
    return folder


def run(*arguments: str) -> tuple[Any, Figures]:
    """Run a `nextscale` command; return its JSON output, and its wall time, CPU time and peak memory."""
    cpu: dict[psutil.Process, float] = {}
    peak, start = 0, time.perf_counter()
    with TemporaryFile() as output, psutil.Popen([COMMAND, *arguments, "--json"], stdout=output) as command:
        while command.poll() is None:
            memory = 0
            for process in (command, *command.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    cpu[process] = sum(process.cpu_times()[:2])
                    memory += process.memory_info().rss
            peak = max(peak, memory)
            time.sleep(min(1, (time.perf_counter() - start) / 100))
        if command.returncode:
            raise subprocess.CalledProcessError(command.returncode, arguments)
        seconds = time.perf_counter() - start
        output.seek(0)
        figures = {"seconds": seconds, "cpu_seconds": sum(cpu.values()), "peak_mib": peak / 2**20}
        return json.load(output), {name: round(value, 1) for name, value in figures.items()}


if __name__ == "__main__":
    main()
