"""Measure how busy the worker of `t2i/embedded` keeps a device, with a store that has 50 ms of latency.

    python -m bench.curation.fed_device PHOTOS --before CHECKOUT [--cases tars-before tars-after]

The device only waits, 20 ms per image in batches of 64. Reading, decoding, SigLIP's preprocessing, the cache
and the receipts are real. The images are JPEGs of 640x480 pixels with captions, made from those below PHOTOS.
The time runs from the end of a first unit of one batch to the end of the last batch.

A case is LAYOUT-METHOD, and replaces its entry in the results file. The layout `tars` has two units of 1,000
images, and `folder` has two of 256. The methods are `before`, `after`, `ray_data`, and `two_workers`, which
share the device.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image

from bench.harness import RESULTS, describe_run, write_result
from nextscale.model.images.encoding import encode_image

ROOT = Path(__file__).parents[2]
SHARDS = {"tars": (64, 1000, 1000), "folder": (256, 256, 256)}
METHODS = ("before", "after", "ray_data", "two_workers")


def write_source(folder: Path, layout: str, images: list[bytes]) -> None:
    """Write the shards of a layout, repeating the images."""
    folder.mkdir()
    for shard, count in enumerate(SHARDS[layout]):
        files = {
            f"{shard}-{number:04d}.{suffix}": data
            for number in range(count)
            for suffix, data in (("jpg", images[number % len(images)]), ("txt", b"a photo"))
        }
        if layout == "folder":
            for name, data in files.items():
                (folder / name).write_bytes(data)
            continue
        with tarfile.open(folder / f"{shard}.tar", "w") as tar:
            for name, data in files.items():
                member = tarfile.TarInfo(name)
                member.size = len(data)
                tar.addfile(member, io.BytesIO(data))


def measure(case: str, images: list[bytes], before: Path) -> dict[str, Any]:
    """Run a case in a new process, and return the device's times and a checksum of the units' tables."""
    layout, method = case.split("-")
    with tempfile.TemporaryDirectory() as work:
        write_source(Path(work, "source"), layout, images)
        command = [sys.executable, "-P", str(ROOT / "bench/peers/fed_device.py"), work, layout, method]
        checkout = before.resolve() if method == "before" else ROOT
        subprocess.run(command, env=os.environ | {"PYTHONPATH": str(checkout / "src")}, check=True)
        starts, ends, _ = np.loadtxt(Path(work, "device.log")).T
        tables = b"".join(file.read_bytes() for file in sorted(Path(work).glob("output/data/*")))
    busy, seconds = (ends - starts)[1:].sum(), ends[-1] - ends[0]
    return describe_run() | {
        "busy_fraction": round(busy / seconds, 3),
        "idle_seconds_per_unit": round((seconds - busy) / (len(SHARDS[layout]) - 1), 2),
        "tables": hashlib.sha256(tables).hexdigest()[:16],
        "load_average": round(os.getloadavg()[0], 1),
    }


def main(photos: Path, before: Path, cases: list[str]) -> None:
    """Measure the cases, and record them with the other cases of the results file."""
    files = sorted(photos.rglob("*.jpg"))[:64]
    images = [encode_image(Image.open(one).resize((640, 480)), "JPEG", quality=90) for one in files]
    path = RESULTS / "fed-device-cpu.json"
    figures = json.loads(path.read_bytes())["figures"] if path.exists() else {}
    for case in cases:
        figures[case] = measure(case, images, before)
        print(case, figures[case], flush=True)
    write_result("fed-device", figures, ["ray", "torch", "pillow"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="a folder of JPEG photos")
    parser.add_argument("--before", type=Path, required=True, help="a checkout of an earlier release")
    choices = [f"{layout}-{method}" for layout in SHARDS for method in METHODS]
    parser.add_argument("--cases", nargs="+", choices=choices, default=["tars-before", "tars-after"])
    main(**vars(parser.parse_args()))
