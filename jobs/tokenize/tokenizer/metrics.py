"""Measure how close reconstructions are to the original images, with the metrics of the paper's Table 12.

All metrics are computed on images as users get them: rounded to 8 bits, and then scaled to 0..1 (data range
1.0).

Shapes: B batch, 3 channels, H W pixels, N tokens, V codebook rows, F features.
"""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch_fidelity.feature_extractor_inceptionv3 import URL_INCEPTION_V3
from torchmetrics.functional.image import peak_signal_noise_ratio
from torchmetrics.image.fid import FrechetInceptionDistance, NoTrainInceptionV3

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.jobs.common.models.state_dicts import load_weights
from nextscale.jobs.tokenize.tokenizer.perceptual import LEAST_SIDE as LPIPS_LEAST_SIDE
from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerEvaluation
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.codebook import code_use

ALL = "all"
"""The group name under which the metrics over all images are reported."""

PSNR_MOST = 100.0
"""The PSNR in decibels that is reported for identical images, whose true PSNR is infinite."""

SSIM_WINDOW = 11
"""The side of SSIM's Gaussian window, in pixels. SSIM is not computed for smaller images."""

_SSIM_SIGMA, _SSIM_C1, _SSIM_C2 = 1.5, 0.01**2, 0.03**2

_INCEPTION_WHERE = "tokenizer_evaluation.inception"
_INCEPTION_FIX = "Use a local file with torch-fidelity's Inception weights, or set rfid to false"


@dataclass(frozen=True)
class Figures:
    """The reconstruction metrics of a set of images. A metric is None if it was not or cannot be measured."""

    pictures: int
    psnr: float
    """The mean peak signal-to-noise ratio of the images, in decibels."""
    ssim: float | None
    """The mean structural similarity (at most 1) of the images with at least SSIM_WINDOW pixels per side."""
    lpips: float | None
    """The mean perceptual distance (0 or more) of images with at least LPIPS_LEAST_SIDE pixels per side."""
    rfid: float | None
    """The Frechet distance between the Inception features of the images and of their reconstructions."""
    codebook_use: float
    """The fraction of the codebook's codes that are used at least once."""
    dead_codes: int
    """The number of codes that are never used."""
    perplexity: float
    """The exponential of the entropy of the code frequencies: the effective number of codes in use."""


class ReconstructionMetrics:
    """An accumulator of reconstruction metrics, per group of images (such as a schedule) and overall.

    SSIM uses the true data range of 1.0. TokenFlow passes 2.0 for values in 0..1, which makes the stabilising
    constants four times as large and inflates SSIM. Its numbers are therefore not comparable.

    rFID needs at least two images, and is biased upwards below a few thousand, so compare only values for the
    same number of images. It is not computed per group, because a few images say nothing about a
    distribution.
    """

    def __init__(
        self, codebook_size: int, lpips: Lpips | None = None, inception: nn.Module | None = None
    ) -> None:
        """Start with no images. `inception` maps uint8 images [B, 3, H, W] to [B, `num_features`]."""
        self._codebook_size = codebook_size
        self._lpips = lpips
        self._fid = FrechetInceptionDistance(inception) if inception is not None else None
        self._all = _Group(codebook_size)
        self._groups: dict[str, _Group] = {}

    @torch.no_grad()
    def update(
        self, original_BCHW: Tensor, decoded_BCHW: Tensor, indices_BN: Tensor, group: str = ALL
    ) -> None:
        """Add a batch of images in [-1, 1], their reconstructions and their code indices to the metrics.

        Raises:
            ValueError: the images and the reconstructions have different shapes.
        """
        if original_BCHW.shape != decoded_BCHW.shape:
            raise ValueError(
                f"images are {tuple(original_BCHW.shape)}, reconstructions {tuple(decoded_BCHW.shape)}"
            )
        original_BCHW, decoded_BCHW = to_8_bits(original_BCHW), to_8_bits(decoded_BCHW)
        counts_V = torch.bincount(indices_BN.flatten().cpu(), minlength=self._codebook_size)
        measured = {"psnr": psnr(original_BCHW, decoded_BCHW), "ssim": ssim(original_BCHW, decoded_BCHW)}
        if self._lpips is not None and min(original_BCHW.shape[2:]) >= LPIPS_LEAST_SIDE:
            distances_B = self._lpips(original_BCHW / 127.5 - 1, decoded_BCHW / 127.5 - 1)
            measured["lpips"] = [float(distance) for distance in distances_B]
        for found in (self._groups.setdefault(group, _Group(self._codebook_size)), self._all):
            found.counts_V += counts_V
            for name, values in measured.items():
                found.values[name] += values
        if self._fid is not None:
            self._fid.to(original_BCHW.device)
            self._fid.update(original_BCHW, real=True)
            self._fid.update(decoded_BCHW, real=False)

    def compute(self) -> dict[str, Figures]:
        """Return the metrics of each group, keyed by group name, with the overall group `ALL` last.

        Raises:
            ValueError: no images were added.
        """
        if not self._groups:
            raise ValueError("no images were measured")
        rfid = None
        if self._fid is not None and int(self._fid.real_features_num_samples) >= 2:
            rfid = float(self._fid.compute())
        by_group = {name: self._groups[name].figures(rfid=None) for name in sorted(self._groups)}
        return {**by_group, ALL: self._all.figures(rfid)}

    def code_counts(self) -> Tensor:
        """Return the number of times that each code was used over all groups, as an int64 tensor [V]."""
        return self._all.counts_V


@explain_not_finite()
def reconstruct(
    tokenizer: ImageTokenizer, original_13HW: Tensor, schedule: ScaleSchedule, metrics: ReconstructionMetrics
) -> Tensor:
    """Encode and decode an image, add the result to `metrics` under its schedule's name, and return it."""
    indices_1N = tokenizer.encode(original_13HW, schedule)
    decoded_13HW = tokenizer.decode(indices_1N, schedule)
    metrics.update(original_13HW, decoded_13HW, indices_1N, schedule.name)
    return decoded_13HW


class _Group:
    """The accumulated statistics of a group of images: code usage counts, and each image's metric values."""

    def __init__(self, codebook_size: int) -> None:
        self.counts_V = torch.zeros(codebook_size, dtype=torch.int64)
        self.values: defaultdict[str, list[float]] = defaultdict(list)

    def figures(self, rfid: float | None) -> Figures:
        """Return the group's mean metrics and codebook statistics."""
        # Exact sums make the means independent of the order of the images.
        means = {name: math.fsum(values) / len(values) for name, values in self.values.items() if values}
        use = code_use(self.counts_V)
        return Figures(
            pictures=len(self.values["psnr"]),
            psnr=means["psnr"],
            ssim=means.get("ssim"),
            lpips=means.get("lpips"),
            rfid=rfid,
            codebook_use=use.share,
            dead_codes=use.dead,
            perplexity=use.perplexity,
        )


def to_8_bits(images_BCHW: Tensor) -> Tensor:
    """Convert images in [-1, 1] to uint8 in 0..255, rounded as in image files."""
    return ((images_BCHW.float() + 1) * 127.5).round().clamp(0, 255).to(torch.uint8)


def psnr(original_BCHW: Tensor, decoded_BCHW: Tensor) -> list[float]:
    """Return the PSNR in decibels of each pair of 8-bit images, capped at PSNR_MOST."""
    pair = _to_unit_range(decoded_BCHW), _to_unit_range(original_BCHW)
    ratios_B = peak_signal_noise_ratio(*pair, data_range=1.0, reduction="none", dim=(1, 2, 3))
    return [float(ratio) for ratio in ratios_B.clamp(max=PSNR_MOST)]


def ssim(original_BCHW: Tensor, decoded_BCHW: Tensor) -> list[float]:
    """Return the SSIM of each pair of 8-bit images, or an empty list if they are smaller than SSIM's window.

    The mean is taken over the windows that lie inside the image (Wang et al. 2004).
    """
    if min(original_BCHW.shape[2:]) < SSIM_WINDOW:
        return []
    x_BCHW, y_BCHW = _to_unit_range(original_BCHW), _to_unit_range(decoded_BCHW)
    mean_x_BCHW, mean_y_BCHW = _average_windows(x_BCHW), _average_windows(y_BCHW)
    product_BCHW, squares_BCHW = mean_x_BCHW * mean_y_BCHW, mean_x_BCHW**2 + mean_y_BCHW**2
    covariance_BCHW = _average_windows(x_BCHW * y_BCHW) - product_BCHW
    variances_BCHW = _average_windows(x_BCHW**2 + y_BCHW**2) - squares_BCHW
    luminance_BCHW = (2 * product_BCHW + _SSIM_C1) / (squares_BCHW + _SSIM_C1)
    structure_BCHW = (2 * covariance_BCHW + _SSIM_C2) / (variances_BCHW + _SSIM_C2)
    return [float(mean) for mean in (luminance_BCHW * structure_BCHW).mean(dim=(1, 2, 3))]


def _average_windows(values_BCHW: Tensor) -> Tensor:
    """Return the Gaussian mean of each of SSIM's windows that lies inside the image.

    The axes are filtered in turn. On a CPU, a square convolution in fp64 takes longer than a small tokenizer.
    """
    weights = [math.exp(-(((tap - SSIM_WINDOW // 2) / _SSIM_SIGMA) ** 2) / 2) for tap in range(SSIM_WINDOW)]
    for dim in (2, 3):
        size = values_BCHW.shape[dim] - SSIM_WINDOW + 1
        sums_BCHW = torch.zeros_like(values_BCHW.narrow(dim, 0, size))
        for tap, weight in enumerate(weights):
            sums_BCHW.add_(values_BCHW.narrow(dim, tap, size), alpha=weight / sum(weights))
        values_BCHW = sums_BCHW
    return values_BCHW


def load_judges(
    evaluation: TokenizerEvaluation, vgg16: str | None, device: str
) -> tuple[Lpips | None, nn.Module | None]:
    """Load the LPIPS and Inception (rFID) networks. Each is None if its metric is turned off.

    Raises:
        UserError: the weights of a network are not available.
    """
    fix = "Use a local file with torchvision's vgg16-397923af.pth, or set lpips to false"
    lpips = Lpips.load(vgg16, fix=fix).to(device) if evaluation.lpips else None
    return lpips, load_inception(evaluation.inception).to(device) if evaluation.rfid else None


def load_inception(file: str | None, where: str = _INCEPTION_WHERE, fix: str = _INCEPTION_FIX) -> nn.Module:
    """Load torch-fidelity's Inception (FID's own weights) from a local file, torch's cache or by download.

    The network resizes images to 299 pixels without antialiasing, like FID's original implementation, so that
    results are comparable with published ones.

    Raises:
        UserError: the file does not exist, cannot be downloaded, or holds other weights. In the error,
            `where` is the setting that names the file, and `fix` is the advice.
    """
    weights = load_weights(file, URL_INCEPTION_V3, where, fix)
    with scratch_folder() as folder:
        # torch-fidelity unpickles the file it is given, so it gets a copy of weights that were loaded safely.
        copy = f"{folder}/inception.pth"
        with open(copy, "wb") as stream:  # Given a path, torch would not say that the disk is full.
            torch.save(weights, stream)
        try:
            return _Inception("inception-v3-compat", ["2048"], copy, antialias=False)
        except RuntimeError as error:
            what = "not torch-fidelity's Inception weights"
            raise UserError(what, file or URL_INCEPTION_V3, fix) from error


class _Inception(NoTrainInceptionV3):
    """The Inception network up to its last pooling layer."""

    num_features = 2048


def _to_unit_range(pixels_BCHW: Tensor) -> Tensor:
    """Scale 8-bit pixels to 0..1 in fp64, because SSIM's variances are small differences of large numbers."""
    return pixels_BCHW.double() / 255
