"""Measure how the search for duplicates in earlier drops (data partitions) scales with the dataset.

    python -m bench.curation.duplicates [hashes] [spread] [skewed] [embeddings] [brute-force]

hashes       1, 10 and 100 million random hashes of black images, in drops of 100,000 (12 GB of disk)
spread       the time ratios of `hashes`, three times with the sizes taking turns and three times in sequence
skewed       copies of one image; solid images of many colours with one hash; hashes that share 32 bits
embeddings   0.1 and 1 million embeddings of width 768, clustered like SigLIP's, in drops of 10,000
brute-force  a million hashes, each compared with all hashes of earlier drops; needs `pip install faiss-cpu`

Each drop goes through the same search as in `t2i/deduplicated`: it extends the index, looks up its images,
reads and compares the candidates, and publishes its table of hashes and colours. Catalogues and contact
sheets are left out, and generating the data is not timed.

Each dataset size runs in its own process with one thread. The sizes take turns drop by drop, so that all of
them span the whole run. A change in the machine's speed therefore does not affect their ratios.
"""

from __future__ import annotations

import math
import os
import sys
import time
from collections.abc import Callable, Iterator, MutableMapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Condition
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from bench.harness import peak_mib, write_result
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.t2i.deduplicate import GROUP_ROWS, find_copies
from nextscale.jobs.curate.t2i.index.earlier import LOOKS
from nextscale.jobs.curate.t2i.similar_images import Embedded, find_similar

Figures = dict[str, Any]
Hashes = npt.NDArray[np.uint64]
Singles = npt.NDArray[np.float32]

DROP, PLANTED = 100_000, 128
"""The number of images in a drop, and the number of planted near-duplicates at its start.

A planted hash is an earlier hash with 0, 1, 2 or 3 bits flipped, in turn. With 3 flipped bits, it no longer
counts as a duplicate.
"""

WIDTH, SIMILARITY = 768, 0.96


def main() -> None:
    """Run the parts named on the command line, or all parts, and write a result file for each."""
    os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")
    parts: dict[str, Callable[[], Figures]] = {
        "hashes": lambda: growth(with_planted, 10**6, 10**7, 10**8),
        "spread": lambda: spread(10**6, 10**7, 10**8),
        "skewed": lambda: {
            "one image": growth(partial(skewed, one_image, 10_000), 10**5, 10**6),
            "flat images": growth(partial(skewed, flat_images, 500), 5_000, 50_000),
            "32 shared bits": growth(partial(skewed, shared_bits, 2_000), 20_000, 200_000),
        },
        "embeddings": lambda: growth(by_embedding, 10**5, 10**6),
        "brute-force": lambda: growth(beside_brute_force, 10**6),
    }
    if not set(sys.argv[1:]) <= parts.keys():
        raise SystemExit(__doc__)
    for name in sys.argv[1:] or parts:
        write_result(f"duplicates-{name}", parts[name](), ["numpy", "pyarrow"])


class Home:
    """A growing dataset that deduplicates each new drop against earlier ones, and records the CPU time."""

    def __init__(self, folder: str, wait: Callable[[int], None]) -> None:
        """Start an empty dataset in `folder`.

        `wait` is called with the next drop's image count, and blocks until it is that drop's turn.
        """
        self.folder, self.cache, self._wait = folder, f"{folder}/cache", wait
        self.drops: list[str] = []
        self.seconds: list[float] = []

    def by_hash(self, looks: pa.Table) -> dict[int, int]:
        """Add a drop, deduplicating it by perceptual hash; map each duplicate's row to its original's id."""
        with self._next(len(looks)) as (output, files):
            found = find_copies(Looks.of(looks), self.drops, Duplicates(), SilentReporter(), self.cache)
            files.append(output.publish_table(LOOKS, _without(looks, [*found]), GROUP_ROWS))
        return {row: id_ for row, (id_, _) in found.items()}

    def by_embedding(self, ids: Hashes, vectors_ND: npt.NDArray[np.float16]) -> dict[int, int]:
        """Add a drop, deduplicating it by embedding; map each duplicate's row to its original's id."""
        with self._next(len(ids)) as (output, files):
            own = Embedded.after(self.drops, vectors_ND)
            found = find_similar(own, self.drops, SIMILARITY, SilentReporter(), self.cache)
            looks = _without(own.added_to(pa.table({"sample_id": ids})), [*found])
            files += [output.publish_table(LOOKS, looks, GROUP_ROWS), own.publish_centre(output)]
        return {row: id_ for row, ((id_, _), _) in found.items()}

    @contextmanager
    def _next(self, images: int) -> Iterator[tuple[Output, list[FileEntry]]]:
        self._wait(images)
        name, start, files = str(len(self.drops)), time.process_time(), list[FileEntry]()
        yield (output := Output(f"{self.folder}/{name}")), files
        output.commit(Manifest(asset="", partition=name, fingerprint="", files=tuple(files), counts=Counts()))
        self.drops.append(output.uri)
        self.seconds.append(time.process_time() - start)


@dataclass
class Turns:
    """A scheduler that lets one process work at a time, with one process for each dataset size.

    The turn goes to the process that has handled the smallest fraction of its dataset.
    """

    changed: Condition
    images: MutableMapping[int, int]
    """The number of images that each dataset size has processed, including its next drop."""

    def wait(self, size: int, images: int) -> None:
        """End this dataset size's current turn, and block until it may process a drop of `images` images."""
        with self.changed:
            self.images[size] += images
            self.changed.notify_all()
            self.changed.wait_for(
                lambda: size == min(self.images.items(), key=lambda one: one[1] / one[0])[0]
            )

    def leave(self, size: int) -> None:
        """Remove a finished dataset size from the rotation, and wake the other processes."""
        with self.changed:
            del self.images[size]
            self.changed.notify_all()


def _without(table: pa.Table, rows: list[int]) -> pa.Table:
    return table.filter(~np.isin(np.arange(len(table)), rows))


def spread(*sizes: int) -> Figures:
    """Run `growth` on random hashes three times with the sizes taking turns, and three times in sequence.

    The two methods alternate.
    """
    runs: dict[str, list[Figures]] = {"taking turns": [], "one after another": []}
    for _ in range(3):
        for method, found in runs.items():
            found.append(growth(with_planted, *sizes, in_turns=method == "taking turns"))
            print(method, found[-1], flush=True)
    return runs


def growth(search: Callable[[Home, int], Figures], *sizes: int, in_turns: bool = True) -> Figures:
    """Run a search at each dataset size, each in its own process, and return the metrics by size.

    From the second size on, `ratio` is the CPU time relative to the previous size.
    """
    spawn, figures = get_context("spawn"), Figures()
    for some in [sizes] if in_turns else [(size,) for size in sizes]:
        with spawn.Manager() as shared, ProcessPoolExecutor(len(some), spawn, max_tasks_per_child=1) as pool:
            turns = Turns(shared.Condition(), shared.dict(dict.fromkeys(some, 0)))
            figures |= zip(map(str, some), pool.map(partial(_measure, search, turns), some), strict=True)
    for smaller, larger in pairwise(figures.values()):
        larger["ratio"] = round(larger["cpu_seconds"] / smaller["cpu_seconds"], 1)
    return figures


def _measure(search: Callable[[Home, int], Figures], turns: Turns, size: int) -> Figures:
    with TemporaryDirectory() as folder:
        try:
            own = search(home := Home(folder, partial(turns.wait, size)), size)
        finally:
            turns.leave(size)
        stored = sum(file.stat().st_size for file in Path(home.cache).rglob("*") if file.is_file())
    return own | {
        "drops": len(home.drops),
        "cpu_seconds": round(sum(home.seconds), 2),
        "median_drop_seconds": round(float(np.median(home.seconds[len(home.seconds) // 2 :])), 3),
        "peak_mib": peak_mib(),
        "cache_mib": stored >> 20,
    }


# Search by perceptual hash ------------------------------------------------------------------


def hashes_of(ids: Hashes) -> Hashes:
    """Return a deterministic pseudo-random 64-bit hash for each id, using SplitMix64."""
    mixed = (ids + np.uint64(1)) * np.uint64(0x9E3779B97F4A7C15)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB), (31, 1)):
        mixed = (mixed ^ mixed >> np.uint64(shift)) * np.uint64(factor)
    return mixed


def planted_drops(size: int) -> Iterator[tuple[Hashes, Hashes, dict[int, int]]]:
    """Yield drops of random hashes, with near-duplicates planted in every drop after the first.

    Each drop is a tuple of ids, hashes, and a mapping from each planted duplicate's row to its original's id.
    """
    rng = np.random.default_rng(0)
    for drop in range(size // DROP):
        ids = np.arange(drop * DROP, (drop + 1) * DROP, dtype=np.uint64)
        hashes, copies = hashes_of(ids), dict[int, int]()
        for row in range(PLANTED if drop else 0):
            original = int(rng.integers(drop) * DROP + rng.integers(PLANTED, DROP))
            flips = sum(1 << int(bit) for bit in rng.choice(64, row % 4, replace=False))
            hashes[row] = hashes_of(np.array([original], np.uint64))[0] ^ np.uint64(flips)
            copies |= {row: original} if row % 4 < 3 else {}
        yield ids, hashes, copies


def black(count: int) -> dict[str, pa.Array]:
    """Return the `colours` and `luminance` columns for `count` black images."""
    return {"colours": pa.array([bytes(192)] * count), "luminance": pa.array([bytes(1024)] * count)}


def with_planted(home: Home, size: int) -> Figures:
    """Deduplicate random hashes, and count the planted duplicates, those found, and any other matches.

    Random hashes can also match by chance: about 0.6 such pairs are expected among 100 million.
    """
    planted = right = other = 0
    images = black(DROP)
    for ids, hashes, copies in planted_drops(size):
        found = home.by_hash(pa.table({"sample_id": ids, "perceptual_hash": hashes, **images}))
        planted, right = planted + len(copies), right + len(copies.items() & found.items())
        other += len(found.keys() - copies.keys())
    return {"planted": planted, "planted_found": right, "other_found": other}


def beside_brute_force(home: Home, size: int) -> Figures:
    """Check the indexed search against a brute-force search with faiss, and count the disagreements.

    Brute force compares every hash with every kept hash of the earlier drops. Both searches should flag the
    same rows, and name the same earliest original for each.
    """
    import faiss

    kept, pairs, copies, different = np.empty((2, 0), np.uint64), 0, 0, 0
    images, start = black(DROP), time.process_time()
    for ids, hashes, _ in planted_drops(size):
        found = home.by_hash(pa.table({"sample_id": ids, "perceptual_hash": hashes, **images}))
        expected: dict[int, int] = {}
        for first in range(0, kept.shape[1], 4096):  # These blocks fit in the fastest CPU cache.
            block = faiss.IndexBinaryFlat(64)
            block.add(kept[1, first : first + 4096].copy().view(np.uint8).reshape(-1, 8))
            # The radius is exclusive, so this finds hashes that differ in fewer than 3 bits.
            ends, _, near = block.range_search(hashes.view(np.uint8).reshape(-1, 8), 3)
            for row in np.flatnonzero(np.diff(ends)).tolist():
                expected.setdefault(row, int(kept[0, first + near[ends[row] : ends[row + 1]].min()]))
        pairs, copies = pairs + kept.shape[1] * DROP, copies + len(expected)
        different += len(found.items() ^ expected.items())
        kept = np.append(kept, np.delete([ids, hashes], [*expected], axis=1), axis=1)
    seconds = round(time.process_time() - start - sum(home.seconds), 1)
    figures = {"pairs": pairs, "copies": copies, "different_decisions": different}
    return figures | {"brute_force_cpu_seconds": seconds, "faiss": faiss.__version__}


def skewed(make: Callable[[Hashes], dict[str, Any]], drop: int, home: Home, size: int) -> Figures:
    """Deduplicate `size` images whose hashes come from `make`, and return the number of duplicates found.

    Duplicates within a drop are not removed, which is the worst case for the index.
    """
    drops = np.arange(size, dtype=np.uint64).reshape(-1, drop)
    return {"copies": sum(len(home.by_hash(pa.table({"sample_id": ids, **make(ids)}))) for ids in drops)}


def one_image(ids: Hashes) -> dict[str, Any]:
    """Return the hash, colour and luminance columns for identical copies of one black image."""
    return {"perceptual_hash": np.zeros_like(ids), **black(len(ids))}


def flat_images(ids: Hashes) -> dict[str, Any]:
    """Return the hash, colour and luminance columns for solid images of random colours, all with hash 0."""
    colours = [int(one).to_bytes(8)[:3] for one in hashes_of(ids)]
    return {
        "perceptual_hash": np.zeros_like(ids),
        "colours": [colour * 64 for colour in colours],
        "luminance": [bytes([sum(colour) // 3]) * 1024 for colour in colours],
    }


def shared_bits(ids: Hashes) -> dict[str, Any]:
    """Return columns for black images whose random hashes share their top 32 bits.

    All the images then have the same value for one of the index's keys.
    """
    return {"perceptual_hash": hashes_of(ids) >> np.uint64(32), **black(len(ids))}


# Search by embedding ------------------------------------------------------------------------


def by_embedding(home: Home, size: int, drop: int = 10_000, planted: int = 100) -> Figures:
    """Deduplicate synthetic embeddings, and return the recall of the planted duplicates.

    Every planted duplicate is the hardest case: its cosine similarity is just above the threshold.

    The embeddings imitate SigLIP's on photos and drawings. Unrelated images have a cosine similarity of 0.6,
    and images in one cluster have 0.83. Ten directions hold 40% of the variance. The largest of the 10,000
    clusters has a tenth of the images.
    """
    rng = np.random.default_rng(0)
    mean_D, spectrum_D = _unit(rng.standard_normal((1, WIDTH), np.float32)), np.arange(1, WIDTH + 1) ** -0.5

    def directions(count: int) -> Singles:
        return _unit(rng.standard_normal((count, WIDTH), np.float32) * spectrum_D.astype(np.float32))

    centres = 0.5 * directions(50)[rng.integers(50, size=10_000)] + 0.55 * directions(10_000)
    shares = 1 / np.arange(1, len(centres) + 1)
    originals: dict[int, Singles] = {}
    right = other = 0
    for ids in np.arange(size, dtype=np.uint64).reshape(-1, drop):
        own_ND = centres[rng.choice(len(centres), drop, p=shares / shares.sum())] + 0.67 * directions(drop)
        vectors_ND = _unit(0.78 * mean_D + 0.62 * own_ND)
        copies = dict(
            enumerate(rng.choice([*originals], planted, replace=False).tolist() if originals else [])
        )
        for row, id_ in copies.items():
            original_D, away_D, angle = originals.pop(id_), directions(1)[0], math.acos(SIMILARITY + 0.001)
            away_D = _unit(away_D - away_D @ original_D * original_D)
            vectors_ND[row] = math.cos(angle) * original_D + math.sin(angle) * away_D
        originals |= {int(ids[row]): vectors_ND[row].copy() for row in range(planted, 4 * planted)}
        found = home.by_embedding(ids, vectors_ND.astype(np.float16))
        right, other = right + len(copies.items() & found.items()), other + len(found.keys() - copies.keys())
    count = planted * (size // drop - 1)
    return {"planted": count, "recall": round(right / count, 4), "other_found": other}


def _unit(vectors: Singles) -> Singles:
    return np.asarray(vectors / np.linalg.norm(vectors, axis=-1, keepdims=True))


if __name__ == "__main__":
    main()
