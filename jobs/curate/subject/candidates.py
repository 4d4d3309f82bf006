"""The stage subject/candidates: pair images of a group that are neither too different nor too similar.

This stage's input records are pairs of kept images within a group, so its catalogue accounts for pairs and
not for the images of the previous stage. Every pair of a small group is considered once. In a large group,
only the pairs of nearest neighbours are. If two groups contain the same two files, the pair counts only in
the first group.

Shapes: N images, G images of a group, P pairs, D width of an embedding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest, Output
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
from nextscale.jobs.curate.subject import JOINT
from nextscale.jobs.curate.subject.own import read_stated_subject
from nextscale.jobs.curate.subject.proposals import Bools, propose_all_pairs, propose_near_pairs
from nextscale.jobs.curate.subject.rules import ADJUSTED, EVIDENCE_FACTOR, IN_LARGE_GROUP, RULES
from nextscale.jobs.curate.subject.settings import CandidateSettings
from nextscale.jobs.curate.subject.show import show_candidates
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards

Floats = npt.NDArray[np.float64]
Numbers = npt.NDArray[np.int64]
Embeddings = npt.NDArray[np.floating[Any]]

_DIGITS = 6
"""The number of decimals to which cosines are rounded, because machines disagree on further decimals."""

_BLOCK = 4096
"""The number of pairs whose embeddings are gathered at a time."""


def run(spec: JobSpec[CandidateSettings], report: Reporter) -> Manifest:
    """Form the image pairs within each group, filter them by similarity, and publish their catalogue."""
    output = Output(spec.output)
    folder, embedded = only_input(spec, "subject/grouped"), only_input(spec, "subject/embedded")
    figures = encoder_figures(embedded, spec.settings)
    limits = with_thresholds(spec.settings, figures)
    grouped = mark_changed(read_catalogue(folder), list_changed(read_catalogue(embedded)))
    pictures = kept_rows(grouped).sort_by([("group", "ascending"), ("source", "ascending")])
    embeddings_ND = read_embeddings(embedded, pictures["source"].to_pylist())
    large = pictures.filter(pictures[IN_LARGE_GROUP]) if IN_LARGE_GROUP in pictures.column_names else None
    pairs = pairs_within(
        pictures["group"].to_pylist(),
        pictures["sha256"].to_pylist(),
        embeddings_ND,
        subjects=[read_stated_subject(truth) for truth in pictures["truth"].to_pylist()],
        large_groups=set(large["group"].to_pylist()) if large else (),
        settings=limits,
    )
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
            ADJUSTED: pa.array(pairs.adjust_similarities()),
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
    has_evidence_P: Bools | bool = False
    """Whether each pair stands out from its group, or the source states one subject for both images."""
    needs_evidence_P: Bools | bool = False
    """Whether each pair is from a large group, where some images are similar by chance."""

    def adjust_similarities(self) -> Floats:
        """Return the cosine [P] of each pair, with its distance from 1 shortened if the pair has evidence."""
        raised_P = (1 - (1 - self.similarity_P) / EVIDENCE_FACTOR).round(_DIGITS)
        return np.where(self.has_evidence_P, raised_P, self.similarity_P)


def pairs_within(
    groups: Sequence[str],
    checksums: Sequence[str],
    embeddings_ND: Embeddings,
    *,
    subjects: Sequence[str | None] | None = None,
    large_groups: Container[str] = (),
    settings: CandidateSettings | None = None,
) -> Pairs:
    """Form the pairs of images within each group, and compute their cosine similarities.

    The pairs are in the order of the groups. A hash of both files decides which image of a pair is the
    target.

    Args:
        groups: the group of each image. The images of a group must be adjacent.
        checksums: the SHA-256 of each image's file, in hex.
        embeddings_ND: the embeddings, which may have any non-zero norm.
        subjects: the subject that the source states for each image, if any.
        large_groups: the groups in which only nearest neighbours are paired. Other groups give every pair.
        settings: the stage's settings, without `auto`. Only large groups need them.
    """
    sides, standouts = [np.empty((2, 0), np.int64)], [np.empty(0, bool)]
    for group, members in groupby(range(len(groups)), key=lambda n: groups[n]):
        # The search breaks ties by position, and names must not decide.
        numbers_G = np.array(sorted(members, key=lambda n: checksums[n]), np.int64)
        if settings and group in large_groups:
            limits = (settings.pairs_per_picture, float(settings.max_similarity))
            pairs_2P, standout_P = propose_near_pairs(embeddings_ND[numbers_G], *limits)
        else:
            pairs_2P, standout_P = propose_all_pairs(embeddings_ND[numbers_G])
        sides.append(numbers_G[pairs_2P])
        standouts.append(standout_P)
    first_P, second_P = np.concatenate(sides, axis=1)
    ids, swaps = [], []
    for first, second in zip(first_P.tolist(), second_P.tolist(), strict=True):
        ids.append(pair_id(checksums[first], checksums[second]))
        # Order by checksum, so that names and locations do not matter. Then swap if the id's last bit is set.
        swaps.append((checksums[first] > checksums[second]) ^ bool(ids[-1] & 1))
    swap_P = np.array(swaps, bool)
    subject_N = np.array(subjects or [None] * len(groups), object)
    is_stated_P = subject_N[first_P].astype(bool) & (subject_N[first_P] == subject_N[second_P])
    return Pairs(
        np.where(swap_P, second_P, first_P),
        np.where(swap_P, first_P, second_P),
        _compute_cosines(embeddings_ND, first_P, second_P),
        ids,
        has_evidence_P=np.concatenate(standouts) | is_stated_P,
        needs_evidence_P=np.array([group in large_groups for group in groups], bool)[first_P],
    )


def _compute_cosines(embeddings_ND: Embeddings, first_P: Numbers, second_P: Numbers) -> Floats:
    """Compute the rounded cosine similarity of each pair of embeddings, given by their indices."""
    cosines = [np.empty(0)]
    for start in range(0, len(first_P), _BLOCK):
        one_PD, other_PD = (
            embeddings_ND[side_P[start : start + _BLOCK]].astype(np.float64) for side_P in (first_P, second_P)
        )
        norms_P = np.linalg.norm(one_PD, axis=1) * np.linalg.norm(other_PD, axis=1)
        cosines.append(np.einsum("pd,pd->p", one_PD, other_PD) / norms_P)
    return np.concatenate(cosines).round(_DIGITS)


def pair_id(one: str, other: str) -> int:
    """Compute the sample id of a pair from the hex checksums of its two files, regardless of their order."""
    return sample_id("subject", sorted(bytes.fromhex(checksum) for checksum in (one, other)))


def judge_pairs(pairs: Pairs, settings: CandidateSettings) -> Verdicts:
    """Return the rejection reason and the detail of each pair, which are None for a kept pair.

    A pair must be within both similarity limits, and a pair of a large group also needs evidence. Among these
    pairs, the most similar are taken first, as long as both of their images are in fewer than
    `pairs_per_picture` pairs.
    """
    measures = pa.table({"similarity": pairs.similarity_P, ADJUSTED: pairs.adjust_similarities()})
    reasons, details = judge(measures, RULES, settings)
    lacks_evidence_P = pairs.needs_evidence_P & np.logical_not(pairs.has_evidence_P)
    for number in np.flatnonzero(lacks_evidence_P).tolist():
        if reasons[number] is None:
            reasons[number], details[number] = "indistinct", "other images are about as similar"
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
