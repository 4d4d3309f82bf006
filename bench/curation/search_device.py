"""Check that a device finds the neighbours that a CPU finds, and time both.

    python -m bench.curation.search_device [--device cuda] [--rows 200000]

The embeddings are random, in clusters of ten. The CPU runs the work units of all workers in one process.
"""

from __future__ import annotations

import argparse
import time

import numpy as np

from bench.harness import write_result
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.copy_candidates import METRIC, WIDTH
from nextscale.jobs.curate.pictures.neighbour_index import Metric, NeighbourIndex, quantise


def main(device: str, rows: int) -> None:
    """Search with each metric on both sides, and fail unless the results are equal."""
    rng, figures = np.random.default_rng(0), {}
    centres_CD = rng.random((rows // 10, WIDTH), np.float32) ** 4
    vectors_ND = quantise(rng.choice(centres_CD, rows) + 0.1 * rng.random((rows, WIDTH), np.float32))
    for name, metric in {"cosine": Metric(), "mirrored": METRIC}.items():
        index, seconds, found = NeighbourIndex(vectors_ND, metric, steps := ArraySteps()), {}, []
        for side, steps.device in (("numpy", None), ("torch", device)):
            start = time.perf_counter()
            neighbours = index.find_earlier()
            seconds[side] = round(time.perf_counter() - start, 2)
            found.append(np.hstack([neighbours.rows_MK, neighbours.cosines_MK]))
        if not np.array_equal(found[0], found[1]):
            raise SystemExit(f"{device} finds other neighbours with the metric {name}")
        figures[name] = {"rows": rows, "seconds": seconds}
    write_result("search-device", figures, ["numpy", "torch"], device)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--device", default="cuda")
    parser.add_argument("--rows", type=int, default=200_000)
    main(**vars(parser.parse_args()))
