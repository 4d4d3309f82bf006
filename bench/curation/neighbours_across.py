"""Compare the search for similar embeddings in earlier drops with faiss, by CPU time at equal recall.

    OMP_NUM_THREADS=1 python -m bench.curation.neighbours_across

This needs `pip install faiss-cpu`. Both sides index a million clustered embeddings of `bench.data.drop_data`.
Each query is a copy of a random indexed row, with a cosine of 0.01 above the threshold. Both sides return up
to four candidates, and recall is the fraction of queries whose original is among them.

Every image of a source is searched for once and indexed once. The total therefore adds the time to index a
million images and the time to search as many, which is scaled from the queries by arithmetic. Ours hashes an
image once for both. faiss finds an image's cells twice, so its total leaves out the first lookup.

Shapes: N indexed embeddings, Q queries, D their width.
"""

from __future__ import annotations

import os
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any

import numpy as np

from bench.data import drop_data
from bench.data.neighbours_data import Array
from bench.harness import write_result
from nextscale.jobs.curate.t2i.index import embeddings
from nextscale.jobs.curate.t2i.index.runs import Runs

ROWS, QUERIES, CANDIDATES = 1_000_000, 32_768, 4
CELLS, NPROBES = (1024, 4096), (1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48)
_BLOCK = 16_384


def draw_copies(vectors_ND: Array) -> tuple[Array, Array]:
    """Return the queries [Q, D], and the row [Q] of which each is a copy."""
    random, cosine = np.random.default_rng(9), drop_data.SIMILARITY + 0.01
    rows_Q = random.integers(len(vectors_ND), size=QUERIES)
    originals_QD = vectors_ND[rows_Q].astype(np.float32)
    # A copy differs in the directions in which embeddings differ, and not by white noise.
    away_QD = vectors_ND[random.integers(len(vectors_ND), size=QUERIES)].astype(np.float32) + 1e-3
    away_QD -= (away_QD * originals_QD).sum(axis=1, keepdims=True) * originals_QD
    away_QD /= np.linalg.norm(away_QD, axis=1, keepdims=True)
    return (cosine * originals_QD + (1 - cosine**2) ** 0.5 * away_QD).astype(np.float16), rows_Q


def describe(build: float, search: float, found: int) -> dict[str, float]:
    """Return the CPU seconds and the recall of one configuration."""
    seconds = {"build": build, "sampled_search": search, "estimated_total": build + search * ROWS / QUERIES}
    return {f"{name}_cpu_seconds": round(one, 1) for name, one in seconds.items()} | {
        "recall": round(found / QUERIES, 4)
    }


def run_ours(vectors_ND: Array, queries_QD: Array, rows_Q: Array) -> dict[str, float]:
    """Write our index to the disk as one drop, and search it."""
    centre_D = embeddings.centre_of(vectors_ND[:_BLOCK])
    codes_QC, start = embeddings.codes_of(queries_QD, centre_D), process_time()
    with TemporaryDirectory() as folder:
        codes_NC, places_N = embeddings.codes_of(vectors_ND, centre_D), np.arange(ROWS, dtype=np.uint64)
        runs = Runs(Path(folder), lambda _: "0-1", lambda _: embeddings.arrays(codes_NC, places_N)).of_first(
            1
        )
        built = process_time()
        numbers_P, places_P = embeddings.candidates(runs, codes_QC, drop_data.SIMILARITY)
        found = int((places_P == rows_Q[numbers_P]).sum())
        return describe(built - start, process_time() - built, found)


def run_faiss(vectors_ND: Array, queries_QD: Array, rows_Q: Array, cells: int, ours: Any) -> list[Any]:
    """Fill an inverted file with 8-bit storage, and raise `nprobe` until it has our recall or our time."""
    import faiss

    width, pointer, start = vectors_ND.shape[1], faiss.swig_ptr, process_time()
    index: Any = faiss.index_factory(width, f"IVF{cells},SQ8", faiss.METRIC_INNER_PRODUCT)
    index.cp.niter, index.cp.min_points_per_centroid = 4, 1
    index.train(vectors_ND[:: ROWS // (32 * cells)].astype(np.float32))
    build = process_time() - start
    for at in range(0, ROWS, _BLOCK):
        block_MD = vectors_ND[at : at + _BLOCK].astype(np.float32)
        cells_M, start = index.quantizer.assign(block_MD, 1)[:, 0].copy(), process_time()
        index.add_core(len(block_MD), pointer(block_MD), None, pointer(cells_M))
        build += process_time() - start
    sweep = []
    for index.nprobe in NPROBES:
        start = process_time()
        found_QK = index.search(queries_QD.astype(np.float32), CANDIDATES)[1]
        found = int((found_QK == rows_Q[:, None]).sum())
        sweep.append({"nprobe": index.nprobe} | describe(build, process_time() - start, found))
        print(cells, sweep[-1], flush=True)
        if any(sweep[-1][name] >= ours[name] for name in ("recall", "estimated_total_cpu_seconds")):
            break
    return sweep


def main() -> None:
    """Run both sides, and record the results."""
    if os.environ.get("OMP_NUM_THREADS") != "1":
        raise SystemExit("Set OMP_NUM_THREADS=1, so that both sides use one thread.")
    vectors_ND = np.concatenate([drop_data.draw_embeddings(one) for one in drop_data.list_shards(ROWS)])
    data = vectors_ND, *draw_copies(vectors_ND)
    print(ours := run_ours(*data), flush=True)
    theirs = {f"faiss_{cells}_cells": run_faiss(*data, cells, ours) for cells in CELLS}
    write_result("neighbours-across", {"ours": ours} | theirs, ["numpy", "faiss-cpu"])


if __name__ == "__main__":
    main()
