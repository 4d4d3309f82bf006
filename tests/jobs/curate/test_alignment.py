"""Aligning two images: known transforms are recovered, and unrelated or empty images have no alignment."""

from __future__ import annotations

import cv2
import numpy as np
import pytest

from nextscale.jobs.curate.pictures.alignment import (
    MAX_KEYPOINTS,
    Pixels,
    estimate_alignment,
    find_features,
    match_descriptors,
    warp_image,
)

SIZE = (256, 192)


def make_texture(seed: int) -> Pixels:
    coarse_HW = np.random.default_rng(seed).integers(0, 256, (24, 32), np.uint8)
    return np.asarray(cv2.resize(coarse_HW, SIZE, interpolation=cv2.INTER_CUBIC), np.uint8)


@pytest.mark.parametrize(("degrees", "scale", "shift"), [(0, 1, 9), (0, 1.3, 0), (0, 0.8, 4), (20, 1, 0)])
def test_a_known_transform_is_recovered(degrees: float, scale: float, shift: int) -> None:
    matrix_23 = cv2.getRotationMatrix2D((128, 96), degrees, scale) + np.array([[0, 0, shift], [0, 0, 0]])
    source_HW = make_texture(0)
    target_HW = np.asarray(cv2.warpAffine(source_HW, matrix_23, SIZE), np.uint8)
    alignment = estimate_alignment(find_features(source_HW), find_features(target_HW))
    assert alignment is not None
    assert alignment.scale == pytest.approx(scale, abs=0.01)
    moved_HW, overlap_HW = warp_image(source_HW, alignment, SIZE)
    assert overlap_HW.mean() == pytest.approx((target_HW > 0).mean(), abs=0.03)
    assert np.corrcoef(moved_HW[overlap_HW], target_HW[overlap_HW])[0, 1] > 0.95
    assert np.corrcoef(source_HW[overlap_HW], target_HW[overlap_HW])[0, 1] < 0.5


def test_the_estimate_does_not_depend_on_earlier_calls() -> None:
    source, target = find_features(make_texture(0)), find_features(np.roll(make_texture(0), 70, axis=1))
    first = estimate_alignment(source, target)
    cv2.setRNGSeed(5)
    second = estimate_alignment(source, target)
    assert first is not None
    assert second is not None
    assert first.matrix_23.tobytes() == second.matrix_23.tobytes()


def test_unrelated_images_have_no_alignment() -> None:
    assert estimate_alignment(find_features(make_texture(0)), find_features(make_texture(1))) is None


@pytest.mark.parametrize("shape", [(192, 256), (1, 256), (1, 1), (31, 31)])
def test_an_image_without_texture_has_no_alignment(shape: tuple[int, int]) -> None:
    flat = find_features(np.full(shape, 128, np.uint8))
    assert estimate_alignment(flat, flat) is None
    assert estimate_alignment(find_features(make_texture(0)), flat) is None


def test_a_regular_pattern_has_a_bounded_number_of_keypoints() -> None:
    tile_HW = np.pad(np.full((3, 3), 255, np.uint8), 2)
    assert 0 < len(find_features(np.tile(tile_HW, (36, 36))).points_N2) <= MAX_KEYPOINTS


@pytest.mark.parametrize("values", [2, 256], ids=["many ties", "few ties"])
def test_the_matches_are_those_of_opencv(values):
    rng = np.random.default_rng(values)
    for _ in range(20):
        source, target = (rng.integers(0, values, (rng.integers(1, 80), 32), np.uint8) for _ in range(2))
        matches = cv2.BFMatcher(cv2.NORM_HAMMING, crossCheck=True).match(source, target)
        expected = [(one.queryIdx, one.trainIdx) for one in matches]
        assert list(zip(*match_descriptors(source, target), strict=True)) == expected
