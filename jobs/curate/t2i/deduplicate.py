"""The stage t2i/deduplicated: reject images that an earlier drop already contains, as crawls often repeat.

The older copy is always kept, because it may be in packs already, and a finished drop is never revised
because of a later drop. Each drop stores the visual signatures ("looks") of its kept and usable images in
`data/looks.parquet`, for later drops to compare with. An index in the cache says which signatures to read, so
time and memory depend on the size of a drop, and hardly on the number of drops. `recent_thumbnails.py`
adds an optional search for mirrored, cropped and framed copies.

The stage also rejects the copies of the drop's own test images. Packing and exports leave out the copies of
other drops' test images, whichever drop came first.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_manifest
from nextscale.infra.outputs.splits import REASONS, TEST, TEST_COPY
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.array_steps import open_array_steps
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject, set_column
from nextscale.jobs.curate.pictures.decisions import with_usable_caption
from nextscale.jobs.curate.pictures.duplicates import HashIndex
from nextscale.jobs.curate.pictures.embeddings import read_embeddings
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.curate.pictures.measures import COLOUR_SIDE, LUMINANCE_SIDE, SCORES_SCHEMA
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.pictures.thresholds import encoder_figures, with_thresholds
from nextscale.jobs.curate.split_copies import find_split_copies
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.t2i.index.earlier import LOOKS, names_in, open_earlier
from nextscale.jobs.curate.t2i.index.hashes import HashSearch
from nextscale.jobs.curate.t2i.recent_thumbnails import DropThumbnails
from nextscale.jobs.curate.t2i.settings import DeduplicateSettings
from nextscale.jobs.curate.t2i.similar_images import Embedded, find_similar

GROUP_ROWS = 1 << 14
"""The number of earlier drops' image signatures that are held in memory at a time, which take 20 MB."""

Found = dict[int, tuple[int, str]]
"""A map from an image's row to the sample id of its copy in an earlier drop, and that drop's name."""

_SIGNATURES = pa.schema(map(SCORES_SCHEMA.field, ("sample_id", "source", "reason", *COLUMNS)))

_ROW = np.dtype(
    [
        ("sample_id", np.uint64),
        ("perceptual_hash", np.uint64),
        ("colours", np.uint8, (3 * COLOUR_SIDE**2,)),
        ("luminance", np.uint8, (LUMINANCE_SIDE**2,)),
    ]
)


def run(spec: JobSpec[DeduplicateSettings], report: Reporter) -> Manifest:
    """Reject the drop's images that duplicate an image of an earlier drop. Those outputs are inputs too."""
    output, wanted = Output(spec.output), spec.settings
    folder, scored = only_input(spec, "t2i/balanced"), only_input(spec, "t2i/scored")
    catalogue = kept_rows(read_catalogue(folder))
    scores = read_scores(scored, SCORES_SCHEMA if wanted.altered_copies else _SIGNATURES)
    scores = scores.filter(pc.is_in(scores["source"], catalogue["source"].combine_chunks()))
    looks, earlier = scores.select(["sample_id", *COLUMNS]), spec.inputs.get(spec.asset, [])
    found = find_copies(Looks.of(looks), earlier, wanted.duplicates, report, spec.cache)
    figures, cosines = {"earlier_drops": len(earlier)}, dict[int, float]()
    more: tuple[FileEntry, ...] = ()
    if wanted.min_similarity is not None:
        stored = only_input(spec, "t2i/embedded")
        figures |= encoder_figures(stored, wanted)
        limit = float(with_thresholds(wanted, figures).min_similarity or 1)
        embedded = Embedded.after(earlier, read_embeddings(stored, catalogue["source"].to_pylist()))
        for row, (copy, cosine) in find_similar(embedded, earlier, limit, report, spec.cache, found).items():
            found[row], cosines[row] = copy, cosine
        looks, more = embedded.added_to(looks), (embedded.publish_centre(output),)
        catalogue = set_column(catalogue, "similarity", [*map(cosines.get, range(len(looks)))], pa.float64())
    with open_array_steps(spec, report) as steps:
        thumbnails = DropThumbnails.read(scores) if wanted.altered_copies else None
        if thumbnails:
            found |= thumbnails.find_in(earlier, steps, found)
    has_tests = REASONS[TEST] in read_manifest(scored).counts.rejected
    tests = find_split_copies([scored], TEST) if has_tests else {}
    catalogue = _reject_copies(catalogue, found, cosines, tests)
    # An image that will be rejected for its caption must not displace a copy in a later drop.
    captioned = with_usable_caption(catalogue, wanted.captions)
    useful = pa.array([usable and row not in found for row, usable in enumerate(captioned)], pa.bool_())
    if thumbnails:
        more += (thumbnails.publish(output, useful),)
    files = (output.publish_table(LOOKS, looks.filter(useful), GROUP_ROWS), *more)
    return publish_decided(spec, report, catalogue, folder, figures, "images", files)


def _reject_copies(
    catalogue: pa.Table, found: Found, cosines: dict[int, float], tests: dict[str, str]
) -> pa.Table:
    ids: list[int | None] = [None] * len(catalogue)
    details: list[str | None] = [None] * len(catalogue)
    for row, (id_, drop) in found.items():
        similarity = f"{cosines[row]:.4f} " if row in cosines else ""
        ids[row], details[row] = id_, f"{similarity}like {format_id(id_)} of {drop}"
    reasons = ["in_earlier_drop" if detail else None for detail in details]
    for row, name in enumerate(catalogue["source"].to_pylist() if tests else ()):
        if name in tests and row not in found:
            reasons[row], details[row] = TEST_COPY, f"like {tests[name]}"
    return set_column(reject(catalogue, reasons, details), "duplicate_of", ids, pa.uint64())


def find_copies(
    looks: Looks, earlier: Sequence[str], limits: Duplicates, report: Reporter, cache: str | None = None
) -> Found:
    """Find the first copy of each image in the earlier drops, by perceptual hash, colours and details.

    Args:
        looks: the visual signatures of the images.
        earlier: the finished `t2i/deduplicated` folders of the earlier drops, in order.
        limits: the thresholds within which two images count as duplicates.
        report: the receiver of progress updates, one per drop.
        cache: the folder that keeps the index for the next drop. Without it, all drops are indexed again.
    """
    search = HashSearch(limits.max_distance)
    found: dict[int, tuple[int, int]] = {}
    with open_earlier(earlier, cache, report) as drops:
        runs = drops.runs(search.name, "perceptual_hash", lambda own, at: search.arrays(own.to_numpy(), at))
        hashes, places = search.near(runs, looks.hashes_N)
        left = np.flatnonzero(np.isin(looks.hashes_N, hashes))
        for start in range(0, len(places), GROUP_ROWS):
            if not len(left):
                break
            kept = drops.rows(places[start : start + GROUP_ROWS], _ROW)
            theirs = Looks(*(np.ascontiguousarray(kept[name]) for name in COLUMNS))
            matches = _first_copies(looks, left, theirs, limits)
            found |= {row: (int(kept["sample_id"][n]), int(places[start + n])) for row, n in matches.items()}
            left = left[~np.isin(left, list(matches))]
        names = names_in(runs)
    return {row: (sample_id, names[place >> 32]) for row, (sample_id, place) in found.items()}


def _first_copies(looks: Looks, rows: np.ndarray, theirs: Looks, limits: Duplicates) -> dict[int, int]:
    """Find near duplicates of this drop's images among other images, by comparing visual signatures.

    `rows` selects the images of `looks` to search for. The result maps each row that has a duplicate to the
    index of its first duplicate in `theirs`.
    """
    rows = rows[np.argsort(looks.hashes_N[rows], kind="stable")]
    hashes, firsts = np.unique(looks.hashes_N[rows], return_index=True)
    with_hash, found = np.split(rows, firsts[1:]), dict[int, int]()
    for own, others in HashIndex(hashes).near(theirs.hashes_N, limits.max_distance):
        for start, end in pairwise([*np.flatnonzero(np.diff(own, prepend=-1)).tolist(), len(own)]):
            for row in (row for row in with_hash[own[start]].tolist() if row not in found):
                match = theirs.first_like(looks, row, others[start:end], limits.max_colour_difference)
                if match is not None:
                    found[row] = match
    return found
