"""t2i/deduplicated: reject pictures that an earlier drop already has, since crawls repeat themselves.

The older copy is always kept: it may be in packs already, and a finished drop is never revised because of a
later one. Later drops compare their pictures with `data/looks.parquet`, the looks of the kept and usable
pictures. It is read one row group at a time, so memory depends on the size of a drop, not on the number of
drops.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra import storage
from nextscale.infra.document import format_id
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.manifest import Manifest, Output, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject, set_column
from nextscale.jobs.curate.pictures.decisions import with_usable_caption
from nextscale.jobs.curate.pictures.duplicates import HashIndex
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.t2i.settings import DeduplicateSettings
from nextscale.jobs.curate.t2i.show import show_decided

LOOKS = "data/looks.parquet"
GROUP_ROWS = 1 << 14
"""Pictures of an earlier drop held in memory at a time: 20 MB."""

Found = dict[int, tuple[int, str]]
"""By the row of a picture: the sample id of its copy in an earlier drop, and the name of that drop."""


def run(spec: JobSpec[DeduplicateSettings], report: Reporter) -> Manifest:
    """Compare the drop's pictures with those of all earlier drops, whose outputs are also inputs."""
    output, wanted = Output(spec.output), spec.settings
    folder, scored = only_input(spec, "t2i/balanced"), only_input(spec, "t2i/scored")
    catalogue = kept_rows(read_catalogue(folder))
    scores = read_scores(scored, SCORES_SCHEMA, ("thumbnail",))
    scores = scores.filter(pc.is_in(scores["source"], catalogue["source"].combine_chunks()))
    earlier = spec.inputs.get(spec.asset, [])
    found = find_copies(Looks.of(scores), earlier, wanted.duplicates, report)
    copies = [found.get(row) for row in range(len(catalogue))]
    reasons = ["in_earlier_drop" if copy else None for copy in copies]
    details = [f"like {format_id(copy[0])} of {copy[1]}" if copy else None for copy in copies]
    ids = [copy[0] if copy else None for copy in copies]
    catalogue = set_column(reject(catalogue, reasons, details), "duplicate_of", ids, pa.uint64())
    if found:
        show_decided(output, report, catalogue, scored)
    # A picture that is about to be rejected for its caption displaces no copy in a later drop.
    captioned = with_usable_caption(catalogue, wanted.captions)
    useful = [usable and copy is None for usable, copy in zip(captioned, copies, strict=True)]
    looks = scores.select(["sample_id", *COLUMNS]).filter(pa.array(useful, pa.bool_()))
    figures, more = {"earlier_drops": len(earlier)}, (output.publish_table(LOOKS, looks, GROUP_ROWS),)
    return publish_decided(spec, report, catalogue, folder, figures, "pictures", more)


def find_copies(looks: Looks, earlier: Sequence[str], limits: Duplicates, report: Reporter) -> Found:
    """Find the first copy of each picture in the earlier drops.

    Args:
        looks: the looks of the pictures.
        earlier: the finished `t2i/deduplicated` folders of the earlier drops, in order.
        limits: when two pictures count as duplicates.
        report: receives the progress by drop.
    """
    index, found = HashIndex(looks.hashes_N), Found()
    for number, folder in enumerate(earlier):
        report.progress(number, len(earlier), "earlier drops")
        drop = str(read_manifest(folder).partition)
        with storage.open_input(storage.join(folder, LOOKS)) as stream:
            file = pq.ParquetFile(stream)
            for group in range(file.num_row_groups):
                for row, sample_id in _copies_in(file, group, index, looks, limits):
                    found.setdefault(row, (sample_id, drop))
    report.progress(len(earlier), len(earlier), "earlier drops")
    return found


def _copies_in(
    file: pq.ParquetFile, group: int, index: HashIndex, looks: Looks, limits: Duplicates
) -> Iterator[tuple[int, int]]:
    """The rows of pictures with a copy in a row group of an earlier drop, each with the copy's sample id."""
    hashes_M = file.read_row_group(group, ["perceptual_hash"], use_threads=False)["perceptual_hash"]
    kept: pa.Table | None = None
    for rows, others in index.near(hashes_M.to_numpy(), limits.max_distance):
        # Most groups have no candidate, so only their hashes are read.
        if kept is None:
            kept = file.read_row_group(group, use_threads=False)
            theirs = Looks.of(kept)
        starts = np.flatnonzero(np.diff(rows, prepend=-1))
        for row, near in zip(rows[starts].tolist(), np.split(others, starts[1:]), strict=True):
            match = theirs.first_like(looks, row, near, limits.max_colour_difference)
            if match is not None:
                yield row, kept["sample_id"][match].as_py()
