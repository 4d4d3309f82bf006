"""Compare `NeighbourIndex` with faiss's inverted files, by CPU time and memory at equal recall.

    OMP_NUM_THREADS=1 python -m bench.curation.neighbours PHOTOS WORK

This needs `pip install faiss-cpu`. PHOTOS has the JPEGs that `bench.data.neighbours_data` crops and embeds.
WORK keeps the embeddings and each finished run. Each run has a process of its own.

Both sides index all rows, and find 16 earlier neighbours by inner product. Our search runs in full. The
search of faiss is timed on eight evenly spaced units of 4,096 rows, and scaled to all rows by arithmetic.
Recall is judged on every 16th row of those units, and on their planted copies whose original an exact search
returns.

faiss gets our number of cells, k-means samples and iterations. As in our index, one lookup of a row's cells
serves both adding and searching. An `IDSelectorRange` ends each list at the end of the query's unit. faiss
returns 32 neighbours, from which the query and the later rows of its unit are removed.
"""

from __future__ import annotations

import argparse
import hashlib
import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from time import process_time
from typing import Any

import numpy as np

from bench.data.neighbours_data import COPY_EVERY, Array, write_embeddings
from bench.harness import kept, peak_mib, write_result
from nextscale.jobs.common.runtime.array_steps import UNIT_ROWS, ArraySteps
from nextscale.jobs.curate.pictures.neighbour_index import CELL_SIZE, NEIGHBOURS, Metric, NeighbourIndex

SIZES, UNITS, JUDGE_EVERY = (100_000, 1_000_000), 8, 16
NPROBES = (4, 6, 8, 10, 12, 14, 16, 20, 24, 32, 48)


class Sample:
    """The first rows of the data, with the work units that are timed and the queries that are judged."""

    def __init__(self, work: Path, rows: int) -> None:
        self.vectors_ND = np.load(work / "vectors.npy", mmap_mode="r")[:rows].view(np.ndarray)
        self.originals_N = np.load(work / "originals.npy")
        starts = ((np.arange(UNITS) + 0.5) * rows / UNITS - UNIT_ROWS / 2).astype(int)
        self.units = [np.arange(start, start + UNIT_ROWS) for start in starts]
        self.judged = [one[(one % JUDGE_EVERY == 0) | (self.originals_N[one] >= 0)] for one in self.units]
        self.exact_path, self.scale = work / f"exact-{rows}.npy", rows / (UNITS * UNIT_ROWS)

    def judge(self, found_MK: Array) -> dict[str, float]:
        """Return the recall of the true nearest earlier rows and of the planted copies' originals."""
        queries_M, exact_MK = np.concatenate(self.judged), np.load(self.exact_path)
        originals_M1 = self.originals_N[queries_M, None]
        nearest = (found_MK == exact_MK[:, :1]).any(axis=1)[queries_M % JUDGE_EVERY == 0]
        planted = (found_MK == originals_M1).any(axis=1)[(exact_MK == originals_M1).any(axis=1)]
        return {"nearest": round(float(nearest.mean()), 4), "planted": round(float(planted.mean()), 4)}

    def describe_time(self, build: float, search: float) -> dict[str, float]:
        """Return the measured CPU seconds, and the estimate for building and searching all rows."""
        seconds = {"build": build, "sampled_search": search, "estimated_total": build + search * self.scale}
        return {f"{name}_cpu_seconds": round(value, 2) for name, value in seconds.items()}


def search_exactly(work: Path, rows: int) -> dict[str, int]:
    """Save the exact earlier neighbours of the judged queries, and count the queries."""
    sample, found = Sample(work, rows), []
    for queries_M in sample.judged:
        queries_MD, end = sample.vectors_ND[queries_M].astype(np.float32), queries_M[-1]
        scores_MN = np.empty((len(queries_M), end), np.float32)
        for block in (slice(at, min(at + UNIT_ROWS, end)) for at in range(0, end, UNIT_ROWS)):
            scores_MN[:, block] = queries_MD @ sample.vectors_ND[block].astype(np.float32).T
        for row, scores_N in zip(queries_M, scores_MN, strict=True):
            near = np.flatnonzero(scores_N[:row] >= np.partition(scores_N[:row], -NEIGHBOURS)[-NEIGHBOURS])
            found.append(near[np.argsort(-scores_N[near], kind="stable")[:NEIGHBOURS]])
    np.save(sample.exact_path, found)
    queries_M = np.concatenate(sample.judged)
    return {
        "nearest": int((queries_M % JUDGE_EVERY == 0).sum()),
        "planted": int((queries_M % COPY_EVERY == COPY_EVERY - 1).sum()),
        "planted_in_exact": int((np.array(found) == sample.originals_N[queries_M, None]).any(axis=1).sum()),
    }


def run_ours(work: Path, rows: int) -> dict[str, Any]:
    """Build our index, and search all rows. Its work units are ordered by region, so none is a sample."""
    sample, start = Sample(work, rows), process_time()
    index = NeighbourIndex(sample.vectors_ND, Metric(), ArraySteps())
    built = process_time()
    found_NK = index.find_earlier().rows_MK
    return {
        "build_cpu_seconds": round(built - start, 2),
        "total_cpu_seconds": round(process_time() - start, 2),
        "recall": sample.judge(found_NK[np.concatenate(sample.judged)]),
        "peak_mib": peak_mib(),
    }


def pad_for_faiss(vectors_MD: Array) -> Array:
    """Convert vectors to single precision, and append zeros up to a width that suits faiss's SIMD code."""
    padded_MD = np.zeros((len(vectors_MD), -(-vectors_MD.shape[1] // 16) * 16), np.float32)
    padded_MD[:, : vectors_MD.shape[1]] = vectors_MD
    return padded_MD


def find_faiss_cells(work: Path, rows: int) -> dict[str, Any]:
    """Run faiss's k-means and save each row's nearest cells, which all variants of the index share."""
    import faiss

    vectors_ND, start = Sample(work, rows).vectors_ND, process_time()
    sample_MD = pad_for_faiss(vectors_ND[::8])
    kmeans: Any = faiss.Kmeans(
        sample_MD.shape[1], rows // CELL_SIZE, niter=4, spherical=True, min_points_per_centroid=1
    )
    kmeans.train(sample_MD)
    cells_NP = np.empty((rows, NPROBES[-1]), np.int32)
    for block in (slice(at, at + UNIT_ROWS) for at in range(0, rows, UNIT_ROWS)):
        cells_NP[block] = kmeans.index.search(pad_for_faiss(vectors_ND[block]), NPROBES[-1])[1]
    seconds = process_time() - start
    np.savez(work / f"cells-{rows}.npz", cells=cells_NP, centres=kmeans.centroids, seconds=seconds)
    return {"cpu_seconds": round(seconds, 2), "sha256": hashlib.sha256(cells_NP.data).hexdigest()}


def run_faiss(work: Path, rows: int, storage: str, goals: dict[str, float]) -> dict[str, Any]:
    """Fill an inverted file, and time the smallest `nprobe` that reaches each of our two recalls."""
    import faiss

    sample, saved = Sample(work, rows), np.load(work / f"cells-{rows}.npz")
    cells_NP, (cells, width), pointer = saved["cells"], saved["centres"].shape, faiss.swig_ptr
    start, quantiser, metric = process_time(), faiss.IndexFlatIP(width), faiss.METRIC_INNER_PRODUCT
    quantiser.add(saved["centres"])
    # Half precision holds our integers exactly, in as many bytes as our index uses.
    kind = getattr(faiss.ScalarQuantizer, f"QT_{storage}")
    index: Any = faiss.IndexIVFScalarQuantizer(quantiser, width, cells, kind, metric, False)
    index.train(pad_for_faiss(sample.vectors_ND[::64]))
    for block in (slice(at, at + UNIT_ROWS) for at in range(0, rows, UNIT_ROWS)):
        block_MD, cells_M = pad_for_faiss(sample.vectors_ND[block]), cells_NP[block, 0].astype(np.int64)
        index.add_core(len(block_MD), pointer(block_MD), None, pointer(cells_M))
    build = process_time() - start + float(saved["seconds"])

    def search(queries_M: Array, nprobe: int) -> Array:
        selector = faiss.IDSelectorRange(0, int(queries_M[-1]), True)
        options = faiss.SearchParametersIVF()
        options.sel, options.nprobe = selector, nprobe
        cells_MP, shape = cells_NP[queries_M, :nprobe].astype(np.int64), (len(queries_M), 2 * NEIGHBOURS)
        found_MK = np.empty(shape, np.int64)
        given = pad_for_faiss(sample.vectors_ND[queries_M]), np.zeros(cells_MP.shape, np.float32)
        scores_MK = np.empty(shape, np.float32)
        arrays = map(pointer, (cells_MP, given[1], scores_MK, found_MK))
        index.search_preassigned_c(shape[0], pointer(given[0]), shape[1], *arrays, False, options)
        found_MK[found_MK >= queries_M[:, None]] = -1
        return np.take_along_axis(found_MK, np.argsort(found_MK < 0, stable=True)[:, :NEIGHBOURS], axis=1)

    sweep, pending = [], set(goals)
    for nprobe in NPROBES:
        recall = sample.judge(np.concatenate([search(one, nprobe) for one in sample.judged]))
        reached = {name for name in pending if recall[name] >= goals[name]}
        entry: dict[str, Any] = {"nprobe": nprobe, "recall": recall, "reaches": sorted(reached)}
        if reached or nprobe == NPROBES[-1]:
            start = process_time()
            found_MK = np.concatenate([search(one, nprobe) for one in sample.units])
            entry |= sample.describe_time(build, process_time() - start)
            entry["sha256"] = hashlib.sha256(found_MK.data).hexdigest()
        sweep.append(entry)
        if not (pending := pending - reached):
            break
    return {"sweep": sweep, "peak_mib": peak_mib()}


def measure(work: Path, rows: int) -> dict[str, Any]:
    """Run both sides on the first rows."""
    figures: dict[str, Any] = {}

    def run(name: str, function: Callable[..., Any], *arguments: Any) -> None:
        with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
            figures[name] = kept(
                work, f"{name}-{rows}", lambda: pool.submit(function, work, rows, *arguments).result()
            )
        print(rows, name, figures[name], flush=True)

    run("queries", search_exactly)
    run("ours", run_ours)
    run("faiss_cells", find_faiss_cells)
    for storage in ("fp16", "8bit"):
        run(f"faiss_{storage}", run_faiss, storage, figures["ours"]["recall"])
    return figures


def main(photos: Path, work: Path) -> None:
    """Prepare the data, do the runs that WORK lacks, and record all of them."""
    if os.environ.get("OMP_NUM_THREADS") != "1":
        raise SystemExit("Set OMP_NUM_THREADS=1, so that both sides use one thread.")
    data = kept(work, "data", lambda: write_embeddings(photos, work, SIZES[-1]))
    figures = {str(rows): measure(work, rows) for rows in SIZES}
    write_result("neighbours", {"data": data} | figures, ["numpy", "faiss-cpu"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for folder in ("photos", "work"):
        parser.add_argument(folder, type=Path)
    main(**vars(parser.parse_args()))
