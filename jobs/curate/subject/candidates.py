"""The stage subject/candidates: pair images of a group that are neither too different nor too similar.

This stage's input records are all pairs of kept images within a group, so its catalogue accounts for pairs
and not for the images of the previous stage. Every pair of a group is considered once. If two groups contain
the same two files, the pair counts only in the first group.

Shapes: N images, G images of a group, P pairs, D width of an embedding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.catalogue import count_rows
from nextscale.infra.document import sample_id
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    in_order,
    kept_rows,
    list_changed,
    mark_changed,
    read_catalogue,
    reject,
)
from nextscale.jobs.curate.pictures.embeddings import read_embeddings
from nextscale.jobs.curate.pictures.thresholds import encoder_figures, with_thresholds
from nextscale.jobs.curate.rules import Verdicts, judge
from nextscale.jobs.curate.subject import JOINT as JOINT
from nextscale.jobs.curate.subject.rules import RULES
from nextscale.jobs.curate.subject.settings import CandidateSettings
from nextscale.jobs.curate.subject.show import show_candidates
from nextscale.jobs.sources.shards import publish_shards, read_shards

Floats = npt.NDArray[np.float64]
Numbers = npt.NDArray[np.int64]
Embeddings = npt.NDArray[np.floating[Any]]

_DIGITS = 6
"""The number of decimals to which cosines are rounded, because machines disagree on further decimals."""


def run(spec: JobSpec[CandidateSettings], report: Reporter) -> Manifest:
    """Form all image pairs within each group, filter them by similarity, and publish their catalogue."""
    output = Output(spec.output)
    folder, embedded = only_input(spec, "subject/grouped"), only_input(spec, "subject/embedded")
    figures = encoder_figures(embedded, spec.settings)
    limits = with_thresholds(spec.settings, figures)
    grouped = mark_changed(read_catalogue(folder), list_changed(read_catalogue(embedded)))
    pictures = kept_rows(grouped).sort_by([("group", "ascending"), ("source", "ascending")])
    embeddings_ND = read_embeddings(embedded, pictures["source"].to_pylist())
    pairs = pairs_within(pictures["group"].to_pylist(), pictures["sha256"].to_pylist(), embeddings_ND)
    reference, target = pa.array(pairs.reference_P), pa.array(pairs.target_P)
    sources = [pictures["source"].take(side).combine_chunks() for side in (reference, target)]
    table = pa.table(
        {
            "sample_id": pa.array(pairs.ids, pa.uint64()),
            "source": pc.binary_join_element_wise(*sources, JOINT),
            "group": pictures["group"].take(reference),
            "reference": sources[0],
            "target": sources[1],
            "similarity": pa.array(pairs.similarity_P),
        }
    )
    catalogue = in_order(reject(table, *judge_pairs(pairs, limits))).sort_by("source")
    report.progress(len(catalogue), len(catalogue), "pairs")
    files = [output.publish_table(CATALOGUE, catalogue), publish_shards(output, read_shards(folder))]
    show_candidates(output, report, catalogue, only_input(spec, "subject/scored"), pictures)
    kept = kept_rows(catalogue)
    figures |= {
        "groups": len(set(kept["group"].to_pylist())),
        "pictures": len({*kept["reference"].to_pylist(), *kept["target"].to_pylist()}),
    }
    return commit(spec, files, count_rows(catalogue), figures)


@dataclass(frozen=True)
class Pairs:
    """Pairs of images, as the indices of each reference and target, with similarities and sample ids."""

    reference_P: Numbers
    target_P: Numbers
    similarity_P: Floats
    """The cosine similarity of each pair's embeddings."""
    ids: list[int]
    """The sample id of each pair's document, which depends on the two files but not on their order."""


def pairs_within(groups: Sequence[str], checksums: Sequence[str], embeddings_ND: Embeddings) -> Pairs:
    """Form every pair of images within each group, and compute its cosine similarity.

    The pairs are in the order of the images. A hash of both files decides which image of a pair is the
    target.

    Args:
        groups: the group of each image. The images of a group must be adjacent.
        checksums: the SHA-256 of each image's file, in hex.
        embeddings_ND: the embeddings, which may have any non-zero norm.
    """
    sides: list[Numbers] = [np.empty((2, 0), np.int64)]
    cosines: list[Floats] = [np.empty(0)]
    for _, members in groupby(range(len(groups)), key=lambda n: groups[n]):
        numbers_G = np.array(list(members), np.int64)
        pairs_2P = np.stack(np.triu_indices(len(numbers_G), 1))
        own_GD = embeddings_ND[numbers_G].astype(np.float64)
        own_GD /= np.linalg.norm(own_GD, axis=1, keepdims=True)
        sides.append(numbers_G[pairs_2P])
        cosines.append((own_GD @ own_GD.T)[tuple(pairs_2P)])
    first_P, second_P = np.concatenate(sides, axis=1)
    ids, swaps = [], []
    for first, second in zip(first_P, second_P, strict=True):
        ids.append(pair_id(checksums[first], checksums[second]))
        # Order by checksum, so that names and locations do not matter. Then swap if the id's last bit is set.
        swaps.append((checksums[first] > checksums[second]) ^ bool(ids[-1] & 1))
    swap_P = np.array(swaps, bool)
    reference_P, target_P = np.where(swap_P, second_P, first_P), np.where(swap_P, first_P, second_P)
    return Pairs(reference_P, target_P, np.concatenate(cosines).round(_DIGITS), ids)


def pair_id(one: str, other: str) -> int:
    """Compute the sample id of a pair from the hex checksums of its two files, regardless of their order."""
    return sample_id("subject", sorted(bytes.fromhex(checksum) for checksum in (one, other)))


def judge_pairs(pairs: Pairs, settings: CandidateSettings) -> Verdicts:
    """Return the rejection reason and the detail of each pair, which are None for a kept pair.

    Among the pairs within both similarity limits, the most similar are taken first, as long as both of their
    images are in fewer than `pairs_per_picture` pairs.
    """
    reasons, details = judge(pa.table({"similarity": pairs.similarity_P}), RULES, settings)
    seen: set[int] = set()
    for number, id_ in enumerate(pairs.ids):
        if reasons[number] is None and id_ in seen:
            reasons[number], details[number] = "repeated", "another group has the same two files"
        seen.add(id_)
    used: Counter[int] = Counter()
    left = [number for number, reason in enumerate(reasons) if reason is None]
    for number in sorted(left, key=lambda n: (-pairs.similarity_P[n], pairs.ids[n])):
        both = (int(pairs.reference_P[number]), int(pairs.target_P[number]))
        if max(used[picture] for picture in both) < settings.pairs_per_picture:
            used.update(both)
        else:
            reasons[number] = "over_limit"
            details[number] = f"a picture stands in {settings.pairs_per_picture} pairs"
    return reasons, details
