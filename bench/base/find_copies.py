"""Search the example data for copies of the base model's training images, with curation's own search.

    python -m bench.base.find_copies DATASETS EXAMPLE_DATA

The search finds exact, near and altered copies. All flower photos count as training images, because the base
continues `flowers-v2`. The base has seen no real video, so the example's videos are not searched. As a
control, one training photo is added as a mirror image, which the search must find.
"""

from __future__ import annotations

import argparse
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from PIL import Image, ImageOps

import nextscale
from bench.base.photos import SCENERY, read_photos
from bench.harness import write_result


def copy_images(files: Iterable[Path], folder: Path) -> None:
    """Copy image files into a new folder, under their numbers."""
    folder.mkdir(parents=True)
    for number, file in enumerate(sorted(files)):
        shutil.copyfile(file, folder / f"{number}{file.suffix}")


def measure(datasets: Path, example: Path, work: Path) -> dict[str, Any]:
    """Return the number of images of each origin, and how many of them have a copy among the base's."""
    photos = [*read_photos("train"), *read_photos("train", SCENERY)]
    others = [datasets / photo.file for photo in photos if photo.dataset != "flowers"]
    flowers, stamps = (datasets / "flowers").rglob("*.jpg"), (datasets / "stamps").rglob("*.png")
    copy_images([*others, *flowers, *stamps], work / "images/base")
    copy_images(example.rglob("*.jpg"), work / "images/example")
    (work / "images/control").mkdir()
    ImageOps.mirror(Image.open(others[0])).save(work / "images/control/0.png")
    overrides = {"sources.t2i.uri": str(work / "images"), "curation.t2i.filters.min_sharpness": 0}
    project = nextscale.Project("photos", work / "home", overrides)
    project.run("t2i/filtered")
    origins = defaultdict[int, list[str]](list)
    for row in project.catalogue("t2i/filtered", ["sample_id", "source", "duplicate_of"]).to_pylist():
        origins[row["duplicate_of"] or row["sample_id"]].append(row["source"].partition("/")[0])
    images = Counter(origin for group in origins.values() for origin in group)
    copies = Counter(origin for group in origins.values() if "base" in group for origin in group)
    return {"images": images, "with_a_copy_in_base": {name: copies[name] for name in ("example", "control")}}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see docs/results/unified-base.md")
    parser.add_argument("example", type=Path, help="the folder that `nextscale example-data` wrote")
    with TemporaryDirectory() as folder:
        write_result("example-copies", measure(**vars(parser.parse_args()), work=Path(folder)), ["imagehash"])
