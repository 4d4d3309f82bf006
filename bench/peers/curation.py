"""Run one curation tool over a list of images, and print its seconds and peak memory as JSON.

    python bench/peers/curation.py WAY LIST      # LIST: a file with one path per line

WAY names the tool; use a Python in which that tool is installed. The tool runs in one process and one thread,
image by image. It does the same checks on each image as its own project does, and writes no files.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Look = Callable[[str], Any]


def main() -> None:
    """Warm the tool up on the first 20 images, then time it on all images and print the result as JSON."""
    way, listing = sys.argv[1:]
    paths = Path(listing).read_text(encoding="utf-8").splitlines()
    look = WAYS[way]()
    for path in paths[:20]:
        look(path)
    start = time.perf_counter()
    for path in paths:
        look(path)
    seconds = time.perf_counter() - start
    print(json.dumps({"seconds": seconds, "pictures": len(paths), "peak_mib": peak_mib()}))


def peak_mib() -> float:
    """Return this process's peak resident memory in MiB.

    This reads `VmHWM`, because `ru_maxrss` includes the parent's memory at the time this process started.
    """
    status = Path("/proc/self/status").read_text(encoding="utf-8").splitlines()
    (peak,) = (line.split()[1] for line in status if line.startswith("VmHWM:"))
    return round(int(peak) / 1024, 1)


def decoding() -> Look:
    """Return a function that only decodes an image file to RGB with Pillow, as the baseline."""
    from PIL import Image

    def look(path: str) -> Any:
        with Image.open(path) as picture:
            return picture.convert("RGB")

    return look


def nextscale() -> Look:
    """Return a function that scores an image file as `t2i/scored` does.

    It checks the size limits, decodes the image, and computes all quality measures, both hashes and a
    thumbnail.
    """
    import cv2

    from nextscale.jobs.curate.pictures.measures import score_row
    from nextscale.jobs.ingest.sources import Record

    cv2.setNumThreads(1)

    def look(path: str) -> Any:
        record = Record(path, Path(path).read_bytes(), "a caption")
        return score_row(record, "0", max_bytes=50_000_000, max_pixels=100_000_000)

    return look


def img2dataset() -> Look:
    """Return a function that runs an image file through img2dataset's resizer, with a target of 256 pixels.

    The resizer also filters by size and aspect ratio. Its other options keep their defaults.
    """
    import io

    from img2dataset.resizer import Resizer

    resize = Resizer(256, "keep_ratio", resize_only_if_bigger=True, min_image_size=64, max_aspect_ratio=4.0)

    def look(path: str) -> Any:
        return resize(io.BytesIO(Path(path).read_bytes()))

    return look


def data_juicer() -> Look:
    """Return a function that runs Data-Juicer's image filters and perceptual hash on an image file.

    The filters check file size, shape and aspect ratio. They and the hash share one loaded image.
    """
    from data_juicer.ops.deduplicator.image_deduplicator import ImageDeduplicator
    from data_juicer.ops.filter.image_aspect_ratio_filter import ImageAspectRatioFilter
    from data_juicer.ops.filter.image_shape_filter import ImageShapeFilter
    from data_juicer.ops.filter.image_size_filter import ImageSizeFilter
    from data_juicer.utils.constant import Fields

    filters = [
        ImageShapeFilter(min_width=64, min_height=64),
        ImageAspectRatioFilter(min_ratio=0.25, max_ratio=4.0),
        ImageSizeFilter(max_size="50MB"),
    ]
    duplicates = ImageDeduplicator(method="phash")

    def look(path: str) -> Any:
        samples: dict[str, list[Any]] = {
            "images": [[path]],
            "text": ["a caption"],
            Fields.stats: [{}],
            Fields.context: [{}],
        }
        for one in filters:
            samples = one.compute_stats_batched(samples, context=True)
        return duplicates.compute_hash({key: values[0] for key, values in samples.items()}, context=True)

    return look


WAYS: dict[str, Callable[[], Look]] = {
    "decoding": decoding,
    "nextscale": nextscale,
    "img2dataset": img2dataset,
    "data_juicer": data_juicer,
}

if __name__ == "__main__":
    main()
