"""An optional step between `split` and `write`, which saves requests to an object store in a large packing.

Without this step, each of B buckets reads from each of S split files. Here, one work unit reads the chunks of
W consecutive buckets from W split files, and writes them as one file. A bucket then reads from only S / W
files. With W as the square root of B, a unit holds about as many rows as one split file.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import product

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.pack.exchange import publish_chunks, read_chunks, read_separate_chunks
from nextscale.jobs.pack.steps import receipt, unit_name

MIN_FILES = 128
"""The number of both split files and buckets from which the rows are copied once more to save requests."""


@dataclass(frozen=True)
class Shuffle:
    """The layout of the intermediate files through which rows get from the split step to their buckets."""

    output: Output
    splits: int
    buckets: int
    width: int = 1
    """The number of split files, and of buckets, that one unit regroups. With 1, nothing is regrouped."""

    def list_tasks(self) -> list[tuple[int, int]]:
        """Return the first split file and the first bucket of each work unit of this step."""
        starts = (range(0, count, self.width) for count in (self.splits, self.buckets))
        return [(split, bucket) for split, bucket in product(*starts)] if self.width > 1 else []

    def regroup(self, unit: Unit[tuple[int, int]]) -> Receipt:
        """Join the chunks that some split files have for the same bucket, and write one chunk per bucket."""
        split, first = unit.payload
        names = (unit_name("split", one) for one in range(self.splits)[split : split + self.width])
        last = min(first + self.width, self.buckets)
        parts = [read_separate_chunks(self.output, name, first, last, self.buckets) for name in names]
        publish_chunks(
            self.output, _name_file(split, first), [b"".join(own) for own in zip(*parts, strict=True)]
        )
        return receipt(unit.name)

    def read_bucket(self, bucket: int) -> list[bytes]:
        """Read the serialised rows of a bucket, in the order of the split files."""
        if self.width == 1:
            names = [unit_name("split", one) for one in range(self.splits)]
            at, count = bucket, self.buckets
        else:
            first = bucket - bucket % self.width
            names = [_name_file(one, first) for one in range(0, self.splits, self.width)]
            at, count = bucket - first, min(self.width, self.buckets - first)
        return [read_chunks(self.output, name, at, at + 1, count) for name in names]


def plan_shuffle(output: Output, splits: int, buckets: int) -> Shuffle:
    """Choose the layout of a packing's shuffle. On a disk, small reads are cheaper than another copy."""
    is_regrouped = storage.is_remote(output.uri) and min(splits, buckets) >= MIN_FILES
    return Shuffle(output, splits, buckets, math.isqrt(buckets) if is_regrouped else 1)


def _name_file(split: int, bucket: int) -> str:
    return f"regrouped-{split:05d}-{bucket:05d}"
