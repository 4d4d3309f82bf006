"""Scores from embeddings, against scipy and torch-fidelity, and on the inputs that break other tools."""

import numpy as np
import pytest
import torch
from scipy.linalg import sqrtm
from scipy.spatial import KDTree
from torch_fidelity.metric_prc import calculate_precision_recall_full

from nextscale.jobs.evaluate import scores
from nextscale.jobs.evaluate.scores import (
    frechet_distance,
    nearest_neighbours,
    precision_recall,
    prompt_agreement,
)


def cloud(seed, count, width=8):
    generator = torch.Generator().manual_seed(seed)
    return torch.randn(count, width, generator=generator) @ torch.randn(width, width, generator=generator)


@pytest.mark.parametrize(("first", "second"), [(200, 90), (9, 200), (5, 6)])
@pytest.mark.filterwarnings("ignore:Matrix is")
def test_the_frechet_distance_is_that_of_the_textbook(first, second):
    a, b = cloud(0, first).double(), cloud(1, second).double() + 1
    one, other = np.cov(a.numpy().T), np.cov(b.numpy().T)
    expected = float((a.mean(0) - b.mean(0)).square().sum()) + np.trace(one + other - 2 * sqrtm(one @ other))
    assert frechet_distance(a, b) == pytest.approx(expected.real, rel=1e-6)


def test_fewer_images_than_dimensions_give_neither_an_imaginary_nor_a_negative_distance():
    few = torch.randn(10, 2048, generator=torch.Generator().manual_seed(0)).half() * 100
    assert 0 <= frechet_distance(few, few.flip(0)) < 1e-6
    assert frechet_distance(few.double(), few.double() + 1) == pytest.approx(2048)
    assert frechet_distance(torch.ones(5, 3), torch.zeros(2, 3)) == pytest.approx(3)


def test_precision_recall_and_neighbours_are_those_of_other_libraries(monkeypatch):
    monkeypatch.setattr(scores, "_PAIRS_AT_ONCE", 1000)
    generated, real = cloud(0, 150), cloud(1, 100)
    precision, recall = precision_recall(generated, real)
    assert (precision, recall) == pytest.approx(calculate_precision_recall_full(generated, real))
    assert 0 < precision < 1
    distances, rows = nearest_neighbours(generated, real, 2)
    expected = KDTree(real).query(generated, 2)
    assert np.allclose(distances, expected[0])
    assert (rows.numpy() == expected[1]).all()


def test_a_collapsed_generator_is_precise_and_recalls_little():
    real, fair = cloud(0, 400).split(200)
    assert min(precision_recall(fair, real)) > 0.8
    precision, recall = precision_recall(real[:4].repeat(50, 1), real)
    assert (precision, recall) == (1, 4 / 200)


def test_copies_are_among_each_other_despite_rounding():
    copies = (cloud(0, 8, 384) + 100).repeat(5, 1)
    assert precision_recall(copies * (1 + 1e-6), copies) == (1, 1)


def test_shuffled_prompts_are_not_picked_and_ties_are_shared():
    prompts, own = cloud(0, 20, 64), torch.arange(20)
    images = 3 * prompts + cloud(1, 20, 64)
    cosines, picked = prompt_agreement(images, prompts, own)
    assert torch.allclose(cosines.float(), torch.cosine_similarity(images, prompts))
    assert picked.mean() == 1
    assert prompt_agreement(images, prompts, own.roll(1))[1].mean() == 0
    assert prompt_agreement(images, prompts[:1].repeat(20, 1), own)[1].mean() == pytest.approx(1 / 20)


def test_too_few_and_broken_embeddings_are_refused():
    with pytest.raises(ValueError, match="at least 2"):
        frechet_distance(cloud(0, 1), cloud(0, 5))
    with pytest.raises(ValueError, match="at least 4"):
        precision_recall(cloud(0, 5), cloud(0, 3))
    with pytest.raises(ValueError, match="not finite"):
        nearest_neighbours(cloud(0, 5) / 0, cloud(0, 5))
