"""Run one search of `bench.curation.copy_search`, and print its result."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures import altered_search, neighbour_index
from nextscale.jobs.curate.pictures.altered_copies import decode_thumbnail
from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates


def skip_pairs_of_tiles() -> Counter[str]:
    """Make the search take two tiles for distinct without aligning them, and return the pairs' counter."""
    align, counts = altered_search._align_all, Counter[str]()

    def align_unless_tiles(pairs: list[tuple[bytes, bytes, bool]]) -> np.ndarray:
        start, are_copies = time.process_time_ns(), np.zeros(len(pairs), np.bool_)
        shapes = ({decode_thumbnail(one).shape for one in pair[:2]} for pair in pairs)
        rows = [row for row, both in enumerate(shapes) if both != {(64, 64, 3)}]
        are_copies[rows] = align([pairs[row] for row in rows])
        counts.update(pairs=len(pairs), aligned=len(rows), aligning_ns=time.process_time_ns() - start)
        return are_copies

    altered_search._align_all = align_unless_tiles
    return counts


def main(work: Path, search: str, images: int, is_exhaustive: bool) -> None:
    """Search the first images in a shuffled order, and print the CPU seconds and the pairs as JSON."""
    if is_exhaustive:
        neighbour_index.MAX_EXHAUSTIVE = images
    order, steps = np.random.default_rng(0).permutation(images).tolist(), ArraySteps()
    counts = skip_pairs_of_tiles() if search == "candidates" else Counter()
    if search in ("altered", "candidates"):
        thumbnails = pq.read_table(work / "thumbnails.parquet")["thumbnail"].take(order)
        start = time.process_time()
        found = altered_search.find_originals(altered_search.embed_gallery(thumbnails, steps), steps)
    else:
        given = np.load(work / "embeddings.npy")[order], float(search)
        start = time.process_time()
        found = [match[0] if match else None for match in find_semantic_duplicates(*given, steps)]
    pairs = [(order[row], order[first]) for row, first in enumerate(found) if first is not None]
    print(json.dumps([time.process_time() - start - counts["aligning_ns"] / 1e9, pairs, counts]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), sys.argv[4] == "exhaustive")
