"""Count the work that is repeated after 1% of a folder's images are added, deleted, renamed or recaptioned.

    python -m bench.curation.changes WORK [--images 20000]

The script runs the `finetune` recipe up to token extraction, with a scoring plug-in and a captioning plug-in.
The counts do not rely on nextscale's own reports. Every process logs each source image that Pillow decodes,
and the plug-ins log each image that they get. Tokenising an image decodes it, so it counts as decoded.
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import numpy as np
from PIL import Image

from bench.harness import write_result

SIZE = (66, 64)
"""The size of the source images. No other PNG in a run has this size, so the logger can recognise them."""

LOGGER = f"""
import os, zlib
from PIL import ImageFile

def log(what, image):
    with open(os.environ["CHANGES_LOG"], "a") as file:
        file.write(f"{{what}} {{zlib.crc32(image.tobytes())}}\\n")

def load(self, load=ImageFile.ImageFile.load):
    is_new = bool(self.tile) and self.size == {SIZE} and self.format == "PNG"
    pixels = load(self)
    if is_new:
        log("decoded", self)
    return pixels

ImageFile.ImageFile.load = load
"""
PLUGINS = """
from sitecustomize import log

def score(images):
    return [log("scored", one) or 1 for one in images]

def caption(images):
    return [log("captioned", one) or "a pattern" for one in images]
"""


def add(file: Path, seed: int) -> None:
    """Write a random pattern image to `file`, and its caption to a `.txt` file beside it."""
    cells = np.random.default_rng(seed).integers(0, 256, (8, 8, 3), np.uint8)
    Image.fromarray(cells).resize(SIZE, Image.Resampling.NEAREST).save(file)
    file.with_suffix(".txt").write_text(f"pattern {seed}")


def change(folder: Path, count: int) -> None:
    """Make `count` random changes to a folder's images.

    A quarter each of the changes add, recaption, rename and delete an image.
    """
    rng = random.Random(0)
    for number, file in enumerate(rng.sample(sorted(folder.glob("*.png")), count)):
        caption, new = file.with_suffix(".txt"), folder / f"{rng.randrange(100 * count):06d}-{number}.png"
        if number % 4 == 0:
            add(new, 10**9 + number)
        elif number % 4 == 1:
            caption.write_text("another caption")
        elif number % 4 == 2:
            file.rename(new)
            caption.rename(new.with_suffix(".txt"))
        else:
            file.unlink()
            caption.unlink()


def run(work: Path) -> dict[str, int]:
    """Run the recipe up to token extraction, and count the distinct images decoded, scored and captioned."""
    (log := work / "log").write_text("")
    settings = ["sources.t2i.uri=images", "sources.t2i.shard_records=256", "sources.t2i.drop_shards=20"]
    settings += ['curation.t2i.scores.own={target: "mine.py:score", min: 0}', "replay.share=0"]
    settings += ['curation.t2i.captioner={target: "mine.py:caption"}']
    command = [
        str(Path(sys.executable).with_name("nextscale")),
        "run",
        "--recipe",
        "finetune",
        "--home",
        "home",
    ]
    path = os.pathsep.join([str(work / "site"), *os.environ.get("PYTHONPATH", "").split(os.pathsep)])
    subprocess.run(
        [*command, "--select", "tokens/t2i", *(f"--set={one}" for one in settings)],
        cwd=work,
        env=os.environ | {"PYTHONPATH": path.rstrip(os.pathsep), "CHANGES_LOG": str(log)},
        check=True,
    )
    found = defaultdict[str, set[str]](set)
    for what, image in map(str.split, log.read_text().splitlines()):
        found[what].add(image)
    return {what: len(some) for what, some in found.items()}


def main(work: Path, images: int) -> None:
    """Run the recipe on new images, change 1% of them, run it again, and record the work of both runs."""
    for name in ("images", "site"):
        (work / name).mkdir(parents=True)
    (work / "site/sitecustomize.py").write_text(LOGGER)
    (work / "mine.py").write_text(PLUGINS)
    for number in range(images):
        add(work / f"images/{number:06d}.png", number)
    first = run(work)
    change(work / "images", images // 100)
    write_result(
        "changes", {"images": images, "changed": images // 100, "first": first, "again": run(work)}, []
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("work", type=lambda text: Path(text).absolute(), help="a new folder")
    parser.add_argument("--images", type=int, default=20_000)
    main(**vars(parser.parse_args()))
