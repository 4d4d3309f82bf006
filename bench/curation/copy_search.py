"""Measure the CPU time and the recall of the searches for altered and semantic copies within a drop.

    python -m bench.curation.copy_search DATA PHOTOS WORK --before CHECKOUT

DATA is the scorecard's folder, and PHOTOS has the photos to cut into tiles; see `bench.data.copies_data`.
Each search runs in a new process with one thread, which also does the workers' units.
CHECKOUT is a release with the exhaustive searches. WORK keeps the data and each finished search.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np

from bench.data.copies_data import EMBEDDED, IMAGES, prepare
from bench.harness import kept, write_result
from bench.scorecard.copies import Case, Result, count_result
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures import neighbour_index
from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates

ROOT = Path(__file__).parents[2]
SEARCHES = {
    "0.95": (2_000, 20_000, IMAGES),
    "0.9": (20_000,),
    "candidates": (2_000, 20_000, IMAGES),
    "altered": (20_000,),
}
"""The numbers of images for semantic duplicates at two thresholds, and for altered copies.

`candidates` is the search for altered copies without the time of its alignments, which would hide how the
rest grows. It counts all pairs, but aligns only those with one of the scorecard's cases.
"""

MAX_BEFORE = 20_000


def run_search(checkout: Path, work: Path, search: str, images: int) -> Any:
    """Run one search with a checkout, and return its CPU seconds, pairs (copy, original) and counts."""
    command = [sys.executable, "-P", str(ROOT / "bench/peers/copy_search.py"), str(work), search, str(images)]
    environment = os.environ | {"PYTHONPATH": str(checkout / "src"), "OMP_NUM_THREADS": "1"}
    return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def score_cases(cases: list[Case], pairs: list[list[int]]) -> dict[str, Any]:
    """Count the decisions on the scorecard's cases, which are the first images."""
    names = {row: case.name for row, case in enumerate(cases)}
    replacements = {names.get(copy, str(copy)): names.get(first, str(first)) for copy, first in pairs}
    return next(count_result(cases, Result("", set(replacements.items()), replacements, 0)))


def count_missed(work: Path, min_similarity: float, pairs: list[list[int]]) -> int:
    """Count the kept real images that duplicate another kept real image, by comparing all pairs."""
    rows = np.setdiff1d(np.arange(EMBEDDED), [copy for copy, _ in pairs])
    with patch.object(neighbour_index, "MAX_EXHAUSTIVE", len(rows)):
        found = find_semantic_duplicates(np.load(work / "embeddings.npy")[rows], min_similarity, ArraySteps())
    return sum(map(bool, found))


def measure(work: Path, before: Path, search: str, images: int) -> dict[str, Any]:
    """Run a search before and after, and compare the images that the two reject."""
    cases = [Case(**one) for one in json.loads((work / "cases.json").read_bytes())]
    figures: dict[str, Any] = {}
    rejected = {}
    for name, checkout in ({"after": ROOT} | ({"before": before} if images <= MAX_BEFORE else {})).items():
        run = partial(run_search, checkout, work, search, images)
        seconds, pairs, counts = kept(work / "searches", f"{name}-{search}-{images}", run)
        rejected[name] = {copy for copy, _ in pairs}
        figures[name] = {"cpu_seconds": round(seconds, 2), "rejected": len(pairs), **counts}
        if search.isalpha() and images >= len(cases):
            counts = score_cases(cases, pairs)
            figures[name] |= {one: counts[one] for one in ("true_positives", "false_positives", "recall")}
        elif not search.isalpha() and images > MAX_BEFORE:
            figures[name]["missed"] = count_missed(work, float(search), pairs)
    if "before" in rejected:
        figures["rejected_by_both"] = len(rejected["before"] & rejected["after"])
    print(search, images, figures, flush=True)
    return figures


def main(data: Path, photos: Path, work: Path, before: Path) -> None:
    """Prepare the data, run the searches that WORK lacks, and record all of them."""
    prepare(data, photos, work)
    figures = {
        search: {images: measure(work, before, search, images) for images in sizes}
        for search, sizes in SEARCHES.items()
    }
    write_result("copy-search", figures, ["numpy", "opencv-python-headless"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for folder in ("data", "photos", "work"):
        parser.add_argument(folder, type=Path)
    parser.add_argument("--before", type=Path, required=True)
    main(**vars(parser.parse_args()))
