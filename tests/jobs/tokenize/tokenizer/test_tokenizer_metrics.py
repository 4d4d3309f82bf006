"""The figures of reconstructions, each against a reference of its own; what must lower them does."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from hypothesis import example, given, settings
from hypothesis import strategies as st
from numpy.lib.stride_tricks import sliding_window_view
from scipy.linalg import sqrtm
from torch import Tensor, nn
from torch_fidelity.feature_extractor_inceptionv3 import FeatureExtractorInceptionV3
from torchmetrics.functional.image import structural_similarity_index_measure

from nextscale.infra.errors import UserError
from nextscale.jobs.tokenize.tokenizer.metrics import (
    ALL,
    Figures,
    ReconstructionMetrics,
    load_inception,
    ssim,
    to_8_bits,
)
from nextscale.model.images.tensors import to_images

CODES = 16
Array = np.ndarray[Any, np.dtype[np.float64]]


def picture(seed: int, size: tuple[int, int] = (24, 32), count: int = 1) -> Tensor:
    """Smooth random pictures of 8-bit values, in [-1, 1]."""
    generator = torch.Generator().manual_seed(seed)
    coarse = torch.rand(count, 3, 4, 4, generator=generator)
    smooth = nn.functional.interpolate(coarse, size=size, mode="bilinear")
    return (smooth * 255).round() / 127.5 - 1


def noisy(images_BCHW: Tensor, share: float, seed: int = 9) -> Tensor:
    noise = torch.randn(images_BCHW.shape, generator=torch.Generator().manual_seed(seed))
    return (images_BCHW + share * noise).clamp(-1, 1)


def codes(*values: int) -> Tensor:
    return torch.tensor([values])


def measure(pairs: list[tuple[Tensor, Tensor]], **judges: Any) -> Figures:
    metrics = ReconstructionMetrics(CODES, **judges)
    for original, decoded in pairs:
        metrics.update(original, decoded, codes(0))
    return metrics.compute()[ALL]


def measured(figures: Figures) -> dict[str, float]:
    return {name: value for name, value in vars(figures).items() if value is not None}


def levels(images_BCHW: Tensor) -> Array:
    """0..255 as files have them: in single precision, where all but a half may be rounded up."""
    return np.stack([np.asarray(image, np.float64) for image in to_images(images_BCHW)]).transpose(0, 3, 1, 2)


def psnr_formula(original: Tensor, decoded: Tensor) -> float:
    error = np.square(levels(original) - levels(decoded)).mean()
    return float(10 * np.log10(255**2 / error))


def ssim_formula(original: Tensor, decoded: Tensor) -> float:
    """Wang et al. 2004: a Gaussian window of 11x11 with sigma 1.5, wherever it fits, in doubles."""
    line = np.exp(-np.square(np.arange(11) - 5) / (2 * 1.5**2))
    window = np.outer(line, line) / np.outer(line, line).sum()

    def weighted(values: Array) -> Array:
        windows = sliding_window_view(values, (11, 11), axis=(2, 3))
        return np.asarray((windows * window).sum(axis=(-2, -1)))

    x, y = levels(original) / 255, levels(decoded) / 255
    mean_x, mean_y = weighted(x), weighted(y)
    variance_x, variance_y = weighted(x * x) - mean_x**2, weighted(y * y) - mean_y**2
    covariance = weighted(x * y) - mean_x * mean_y
    c1, c2 = 0.01**2, 0.03**2
    numerator = (2 * mean_x * mean_y + c1) * (2 * covariance + c2)
    return float((numerator / ((mean_x**2 + mean_y**2 + c1) * (variance_x + variance_y + c2))).mean())


@settings(max_examples=15, deadline=None)
@example(seed=80, share=0.6406305417696821, height=11, width=11)  # a value at 141.5 but for its last bit
@given(
    seed=st.integers(0, 99), share=st.floats(0.02, 1), height=st.integers(11, 30), width=st.integers(11, 30)
)
def test_psnr_and_ssim_are_their_formulas(seed: int, share: float, height: int, width: int) -> None:
    original = picture(seed, (height, width))
    decoded = noisy(original, share)
    figures = measure([(original, decoded)])
    assert figures.psnr == pytest.approx(psnr_formula(original, decoded), rel=1e-6)
    assert figures.ssim == pytest.approx(ssim_formula(original, decoded), abs=1e-6)


def test_psnr_is_the_mean_over_pictures_and_not_of_their_error() -> None:
    pairs = [(picture(n), noisy(picture(n), share)) for n, share in enumerate((0.01, 0.5))]
    assert measure(pairs).psnr == pytest.approx(np.mean([psnr_formula(*pair) for pair in pairs]), rel=1e-6)


def test_ssim_has_the_true_data_range() -> None:
    original, decoded = picture(0), noisy(picture(0), 0.3)
    pair = [to_8_bits(images).double() / 255 for images in (decoded, original)]
    inflated = structural_similarity_index_measure(*pair, data_range=2.0)
    assert isinstance(inflated, Tensor)
    assert measure([(original, decoded)]).ssim < float(inflated) - 0.01


def test_equal_pictures_are_perfect_and_noise_is_worse_the_more_there_is() -> None:
    original = picture(0)
    perfect, little, much = (measure([(original, noisy(original, share))]) for share in (0, 0.05, 0.5))
    assert (perfect.psnr, perfect.ssim) == (100, pytest.approx(1))
    assert perfect.psnr > little.psnr > much.psnr
    assert perfect.ssim > little.ssim > much.ssim


def test_less_than_half_a_level_is_no_difference() -> None:
    original = picture(0)
    assert measure([(original, original + 0.4 / 127.5)]).psnr == 100


def test_what_cannot_be_measured_is_none() -> None:
    small = picture(0, (8, 32))
    figures = measure([(small, noisy(small, 0.1))], inception=Sketch())
    assert (figures.ssim, figures.lpips, figures.rfid) == (None, None, None)
    with pytest.raises(ValueError, match="no images"):
        ReconstructionMetrics(CODES).compute()
    with pytest.raises(ValueError, match=r"images are \(1, 3, 24, 32\)"):
        measure([(picture(0), small)])


def test_codes_are_counted() -> None:
    metrics = ReconstructionMetrics(CODES)
    for used in (codes(0, 1, 2, 3), codes(3, 2, 1, 0)):
        metrics.update(picture(0), picture(0), used)
    figures = metrics.compute()[ALL]
    assert (figures.codebook_use, figures.perplexity) == (4 / CODES, pytest.approx(4))
    assert metrics.code_counts().tolist() == [2] * 4 + [0] * (CODES - 4)
    assert measure([(picture(0), picture(0))]).perplexity == pytest.approx(1)
    metrics.update(picture(0), picture(0), codes(*[0] * 8))
    shares = np.array([10, 2, 2, 2]) / 16
    assert metrics.compute()[ALL].perplexity == pytest.approx(np.exp(-(shares * np.log(shares)).sum()))


def test_batches_order_and_groups_change_nothing_over_all() -> None:
    pairs = [(picture(n), noisy(picture(n), 0.1 * (n + 1), seed=n)) for n in range(4)]
    single = measure(pairs, inception=Sketch())
    backwards = measure(pairs[::-1], inception=Sketch())
    batch = ReconstructionMetrics(CODES, inception=Sketch())
    batch.update(*(torch.cat(side) for side in zip(*pairs, strict=True)), codes(0).expand(4, 1))
    grouped = ReconstructionMetrics(CODES, inception=Sketch())
    for number, pair in enumerate(pairs):
        grouped.update(*pair, codes(0), group="odd" if number % 2 else "even")
    for other in (backwards, batch.compute()[ALL], grouped.compute()[ALL]):
        assert measured(other) == pytest.approx(measured(single), rel=1e-6)
    by_group = grouped.compute()
    assert list(by_group) == ["even", "odd", ALL]
    assert measured(by_group["odd"]) == pytest.approx(measured(measure(pairs[1::2])))
    assert measured(by_group["odd"]).keys() < measured(single).keys()


# rFID ---------------------------------------------------------------------------------------------


class Sketch(nn.Module):
    """Small features of 8-bit pictures, in place of Inception's 2048."""

    num_features = 6

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """[B, 6]: mean and contrast of each channel."""
        pixels_BCX = images_BCHW.double().flatten(2) / 255
        return torch.cat([pixels_BCX.mean(dim=2), pixels_BCX.std(dim=2)], dim=1).float()


def distance_formula(x: Array, y: Array) -> float:
    """Heusel et al. 2017, eq. 6."""
    root = sqrtm(np.cov(x, rowvar=False) @ np.cov(y, rowvar=False))
    traces = np.trace(np.cov(x, rowvar=False) + np.cov(y, rowvar=False) - 2 * root.real)
    return float(np.square(x.mean(axis=0) - y.mean(axis=0)).sum() + traces)


def test_rfid_is_the_distance_of_the_two_sets() -> None:
    originals = [picture(n) for n in range(24)]
    decoded = [noisy(image, 0.4, seed=n) * 0.7 for n, image in enumerate(originals)]
    found = measure(list(zip(originals, decoded, strict=True)), inception=Sketch()).rfid
    sides = [Sketch()(to_8_bits(torch.cat(images))).double().numpy() for images in (originals, decoded)]
    assert found == pytest.approx(distance_formula(*sides), rel=1e-4)
    same = measure(list(zip(originals, originals, strict=True)), inception=Sketch()).rfid
    assert same == pytest.approx(0, abs=1e-6)
    assert found > 1e-3


class Blank(FeatureExtractorInceptionV3):
    """torch-fidelity's Inception as it is initialised: it loads nothing."""

    def load_state_dict(self, *_: Any, **__: Any) -> None:
        """Keep the random weights."""


@pytest.mark.integration
def test_inception_is_torch_fidelitys_from_a_local_file(tmp_path: Path) -> None:
    nothing, file = str(tmp_path / "nothing.pth"), str(tmp_path / "inception.pth")
    torch.save({}, nothing)
    torch.manual_seed(0)
    blank = Blank("blank", ["2048"], nothing)
    torch.save(blank.state_dict(), file)
    pixels = to_8_bits(noisy(picture(0, (600, 400)), 0.3))
    features = load_inception(file)(pixels)
    assert features.shape == (1, 2048)
    assert math.isfinite(float(features.sum()))
    torch.testing.assert_close(features, blank(pixels)[0], rtol=1e-3, atol=1e-5)
    with pytest.raises(UserError) as caught:
        load_inception(nothing)
    assert "not torch-fidelity's Inception weights" in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.usefixtures("no_network")
def test_without_file_cache_and_network_inception_says_what_to_do() -> None:
    with pytest.raises(UserError) as caught:
        load_inception(None)
    assert caught.value.where == "tokenizer_evaluation.inception"


@pytest.mark.parametrize("shape", [(11, 11), (40, 23)])
def test_ssim_is_that_of_torchmetrics_inside_the_image(shape):
    generator = torch.Generator().manual_seed(0)
    original = torch.randint(0, 256, (3, 3, *shape), generator=generator, dtype=torch.uint8)
    decoded = torch.stack([original[0], original[1] // 2, original[2].flip(-1)])
    _, theirs = structural_similarity_index_measure(
        decoded.double() / 255, original.double() / 255, data_range=1.0, return_full_image=True
    )
    assert ssim(original, decoded) == pytest.approx(
        theirs[..., 5:-5, 5:-5].mean((1, 2, 3)).tolist(), abs=1e-12
    )
