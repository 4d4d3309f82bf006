"""In a large group, subjects are found by their nearest neighbours, and categories give few pairs."""

from __future__ import annotations

import hashlib
from collections import Counter

import numpy as np
import pytest

from nextscale.jobs.curate.pictures.neighbour_index import MAX_EXHAUSTIVE
from nextscale.jobs.curate.subject.candidates import Floats, judge_pairs, pairs_within
from nextscale.jobs.curate.subject.proposals import find_neighbours
from nextscale.jobs.curate.subject.settings import CandidateSettings

LIMITS = CandidateSettings(min_similarity=0.6, max_similarity=0.97, pairs_per_picture=5)


def make_clusters(count: int, size: int, cosine: float, seed: int = 0) -> Floats:
    """Return unit embeddings of consecutive clusters, within which two members have about this cosine."""
    rng = np.random.default_rng(seed)
    centres = rng.normal(size=(count, 256)).repeat(size, 0)
    vectors = cosine**0.5 * centres + (1 - cosine) ** 0.5 * rng.normal(size=centres.shape)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def decide(vectors, *, is_large=True, subject=None, order=None) -> dict[frozenset[int], str]:
    """Return the outcome of each pair that is considered, by the indices of its images."""
    order = list(range(len(vectors))) if order is None else order
    pairs = pairs_within(
        ["a"] * len(order),
        [hashlib.sha256(str(number).encode()).hexdigest() for number in order],
        vectors[order],
        subjects=[subject] * len(order),
        large_groups={"a"} if is_large else (),
        settings=LIMITS,
    )
    rows = zip(pairs.reference_P, pairs.target_P, judge_pairs(pairs, LIMITS)[0], strict=True)
    found = {frozenset((order[one], order[other])): reason or "kept" for one, other, reason in rows}
    assert len(found) == len(pairs.ids)
    assert set().union(*found) == set(order)
    return found


def list_kept(outcomes: dict[frozenset[int], str]) -> list[list[int]]:
    return [sorted(pair) for pair, outcome in outcomes.items() if outcome == "kept"]


@pytest.mark.parametrize(("size", "cosine"), [(2, 0.75), (5, 0.75), (6, 0.55), (20, 0.85)])
def test_every_subject_of_a_folder_gets_pairs(size: int, cosine: float) -> None:
    kept = list_kept(decide(make_clusters(30, size, cosine)))
    assert all(one // size == other // size for one, other in kept)
    assert {one // size for one, _ in kept} == set(range(30))
    assert len(kept) >= 0.7 * 30 * size * min(size - 1, LIMITS.pairs_per_picture) / 2


def test_a_category_gives_no_pairs_unless_it_is_declared_or_the_group_is_small() -> None:
    vectors = make_clusters(1, 100, 0.75)
    assert set(decide(vectors).values()) == {"indistinct"}
    assert len(list_kept(decide(vectors, subject="dog"))) > 100
    assert len(list_kept(decide(vectors, is_large=False))) > 100


def test_a_declared_folder_keeps_distant_views_but_no_stray_image() -> None:
    vectors = np.vstack([make_clusters(1, 4, 0.44), make_clusters(1, 1, 0, seed=1)])
    assert not list_kept(decide(vectors, is_large=False))
    kept = list_kept(decide(vectors, is_large=False, subject="dog"))
    assert (len(kept), max(map(max, kept))) == (6, 3)


def test_bursts_of_copies_do_not_hide_the_other_photos_of_a_subject() -> None:
    photos = make_clusters(4, 3, 0.75).repeat(40, 0)
    kept = list_kept(decide(photos + np.random.default_rng(1).normal(size=photos.shape) * 0.003))
    assert Counter((one // 120, other // 120) for one, other in kept) == {(n, n): 3 for n in range(4)}


@pytest.mark.parametrize("noise", [0, 0.002])
def test_equal_images_give_one_rejected_pair_each(noise: float) -> None:
    vectors = np.ones((1025, 16)) + np.random.default_rng(0).normal(size=(1025, 16)) * noise
    outcomes = decide(vectors)
    assert set(outcomes.values()) == {"too_similar"}
    assert len(outcomes) < 2 * len(vectors)


def test_the_order_of_a_large_group_changes_nothing() -> None:
    vectors = make_clusters(20, 4, 0.7).repeat(2, 0)
    assert decide(vectors) == decide(vectors, order=np.random.default_rng(0).permutation(160).tolist())


@pytest.mark.parametrize(("size", "least"), [(200, 1), (MAX_EXHAUSTIVE + 4, 0.99)])
def test_neighbours_are_those_of_a_full_search(size: int, least: float) -> None:
    vectors = make_clusters(size // 5, 5, 0.6)
    cosines = vectors @ vectors.T - 2 * np.eye(size)
    neighbours, found = find_neighbours(vectors, 4)
    assert (np.sort(neighbours) == np.sort(np.argsort(-cosines)[:, :4])).mean() >= least
    assert found == pytest.approx(np.take_along_axis(cosines, neighbours, 1), abs=1e-3)
