"""Run one search of `bench.curation.copy_search` with the nextscale on `PYTHONPATH`, and print its result."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from importlib.util import find_spec
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq

from nextscale.jobs.curate.pictures import altered_copies
from nextscale.jobs.curate.pictures.altered_copies import Gallery, find_copies_within
from nextscale.jobs.curate.pictures.duplicates import embedding_duplicates

if HAS_INDEX := bool(find_spec("nextscale.jobs.curate.pictures.neighbour_index")):
    from nextscale.jobs.common.runtime.array_steps import ArraySteps
    from nextscale.jobs.curate.pictures.altered_search import embed_gallery, find_originals
    from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates


def skip_pairs_of_tiles() -> Counter[str]:
    """Make the search take two tiles for distinct without aligning them, and return the pairs' counter."""
    align, counts = altered_copies.is_altered_copy, Counter[str]()

    def align_unless_tiles(one_HW3: np.ndarray, other_HW3: np.ndarray, mirrored: bool) -> bool:
        counts["pairs"] += 1
        if one_HW3.shape == other_HW3.shape == (64, 64, 3):
            return False
        start = time.process_time_ns()
        is_copy = align(one_HW3, other_HW3, mirrored)
        counts.update(aligned=1, aligning_ns=time.process_time_ns() - start)
        return is_copy

    for caller in (find_copies_within, *([find_originals] if HAS_INDEX else [])):
        caller.__globals__["is_altered_copy"] = align_unless_tiles
    return counts


def main(work: Path, search: str, images: int) -> None:
    """Search the first images in a shuffled order, and print the CPU seconds and the pairs as JSON."""
    cv2.setNumThreads(1)
    order = np.random.default_rng(0).permutation(images).tolist()
    counts = skip_pairs_of_tiles() if search == "candidates" else Counter()
    if search in ("altered", "candidates"):
        thumbnails = pq.read_table(work / "thumbnails.parquet")["thumbnail"].take(order)
        start = time.process_time()
        if HAS_INDEX:
            found = list(find_originals(embed_gallery(thumbnails, ArraySteps()), ArraySteps()))
        else:
            found = list(find_copies_within(Gallery.embed(thumbnails)))
    else:
        given = np.load(work / "embeddings.npy")[order], float(search)
        start = time.process_time()
        matches = (
            find_semantic_duplicates(*given, ArraySteps()) if HAS_INDEX else embedding_duplicates(*given)
        )
        found = [match[0] if match else None for match in matches]
    pairs = [(order[row], order[first]) for row, first in enumerate(found) if first is not None]
    print(json.dumps([time.process_time() - start - counts["aligning_ns"] / 1e9, pairs, counts]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
