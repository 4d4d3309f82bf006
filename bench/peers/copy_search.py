"""Run one search of `bench.curation.copy_search` with the nextscale on `PYTHONPATH`, and print its result."""

from __future__ import annotations

import json
import sys
import time
from importlib.util import find_spec
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq

from nextscale.jobs.curate.pictures.altered_copies import Gallery, find_copies_within
from nextscale.jobs.curate.pictures.duplicates import embedding_duplicates

if HAS_INDEX := bool(find_spec("nextscale.jobs.curate.pictures.neighbour_index")):
    from nextscale.jobs.common.runtime.array_steps import ArraySteps
    from nextscale.jobs.curate.pictures.altered_search import embed_gallery, find_originals
    from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates


def main(work: Path, search: str, images: int) -> None:
    """Search the first images in a shuffled order, and print the CPU seconds and the pairs as JSON."""
    cv2.setNumThreads(1)
    order = np.random.default_rng(0).permutation(images).tolist()
    if search == "altered":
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
    print(json.dumps([time.process_time() - start, pairs]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
