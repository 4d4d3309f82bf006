"""Run one search of `bench.curation.copy_search` with the nextscale on `PYTHONPATH`, and print its result."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.jobs.curate.pictures import altered_copies, duplicates

if HAS_INDEX := bool(find_spec("nextscale.jobs.curate.pictures.neighbour_index")):
    from nextscale.jobs.common.runtime.array_steps import ArraySteps
    from nextscale.jobs.curate.pictures import altered_search
    from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates


def skip_pairs_of_tiles() -> Counter[str]:
    """Make the search take two tiles for distinct without aligning them, and return the pairs' counter."""
    counts = Counter[str]()
    module: Any = altered_search if HAS_INDEX else altered_copies
    name = "_align_all" if HAS_INDEX else "is_altered_copy"
    align = getattr(module, name)

    def align_one(one_HW3: np.ndarray, other_HW3: np.ndarray, mirrored: bool) -> bool:
        start, are_tiles = time.process_time_ns(), one_HW3.shape == other_HW3.shape == (64, 64, 3)
        is_copy = not are_tiles and bool(align(one_HW3, other_HW3, mirrored))
        counts.update(pairs=1, aligned=int(not are_tiles), aligning_ns=time.process_time_ns() - start)
        return is_copy

    def align_many(pairs: list[tuple[bytes, bytes, bool]]) -> np.ndarray:
        shapes = ({altered_copies.decode_thumbnail(one).shape for one in pair[:2]} for pair in pairs)
        rows = [row for row, both in enumerate(shapes) if both != {(64, 64, 3)}]
        start, are_copies = time.process_time_ns(), np.zeros(len(pairs), np.bool_)
        are_copies[rows] = align([pairs[row] for row in rows])
        counts.update(pairs=len(pairs), aligned=len(rows), aligning_ns=time.process_time_ns() - start)
        return are_copies

    setattr(module, name, align_many if HAS_INDEX else align_one)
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
            gallery = altered_copies.Gallery.read(pa.table({"thumbnail": thumbnails}))
            found = altered_search.find_originals(gallery, ArraySteps())
        else:
            release: Any = altered_copies
            found = list(release.find_copies_within(release.Gallery.embed(thumbnails)))
    else:
        given = np.load(work / "embeddings.npy")[order], float(search)
        start = time.process_time()
        older: Any = duplicates
        matches = (
            find_semantic_duplicates(*given, ArraySteps())
            if HAS_INDEX
            else older.embedding_duplicates(*given)
        )
        found = [match[0] if match else None for match in matches]
    pairs = [(order[row], order[first]) for row, first in enumerate(found) if first is not None]
    print(json.dumps([time.process_time() - start - counts["aligning_ns"] / 1e9, pairs, counts]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
