"""How close reconstructions are to their pictures: the columns of the paper's Table 12.

All figures are measured on pictures as users get them: rounded to 8 bits, values 0..1 (data range 1.0).

Shapes: B batch, 3 channels, H W pixels, N tokens, V codebook rows, F features.
"""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass
from tempfile import TemporaryDirectory

import torch
from torch import Tensor, nn
from torch_fidelity.feature_extractor_inceptionv3 import URL_INCEPTION_V3
from torchmetrics.functional.image import peak_signal_noise_ratio, structural_similarity_index_measure
from torchmetrics.image.fid import FrechetInceptionDistance, NoTrainInceptionV3

from nextscale.infra.errors import UserError
from nextscale.jobs.models.state_dicts import load_weights
from nextscale.jobs.tokenizer.perceptual import LEAST_SIDE as LPIPS_LEAST_SIDE
from nextscale.jobs.tokenizer.perceptual import Lpips
from nextscale.jobs.tokenizer.settings import TokenizerEvaluation
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.codebook import code_use

ALL = "all"
"""Name of the figures over all groups."""

PSNR_MOST = 100.0
"""PSNR of identical pictures in decibels; their true ratio is infinite."""

SSIM_WINDOW = 11
"""Pixels per side of SSIM's Gaussian window (sigma 1.5); smaller pictures have no SSIM."""

_INCEPTION_WHERE = "tokenizer_evaluation.inception"
_INCEPTION_FIX = "Use a local file with torch-fidelity's Inception weights, or set rfid to false"


@dataclass(frozen=True)
class Figures:
    """Measurements over a set of pictures; None if not measured, or not measurable."""

    pictures: int
    psnr: float
    """Mean of the pictures' peak signal-to-noise ratios, in decibels."""
    ssim: float | None
    """Mean structural similarity, at most 1, of pictures with at least SSIM_WINDOW pixels per side."""
    lpips: float | None
    """Mean perceptual distance, at least 0, of pictures with at least LPIPS_LEAST_SIDE pixels per side."""
    rfid: float | None
    """Frechet distance between the Inception features of the pictures and of the reconstructions."""
    codebook_use: float
    """Share of the codes that occur."""
    dead_codes: int
    """Number of codes that do not occur."""
    perplexity: float
    """exp of the entropy of the code frequencies: the number of equally frequent codes with that entropy."""


class ReconstructionMetrics:
    """Measures pictures and their reconstructions, by group (such as the schedule) and overall.

    SSIM is torchmetrics' with the true data range, 1.0. TokenFlow passes 2.0 for values in 0..1, which makes
    the stabilising constants four times as large and inflates SSIM: do not compare with its figures.

    rFID needs two pictures, and below a few thousand it is biased upwards: compare only figures over the same
    number of pictures. It is not measured by group, because a few pictures say nothing about a distribution.
    """

    def __init__(
        self, codebook_size: int, lpips: Lpips | None = None, inception: nn.Module | None = None
    ) -> None:
        """`inception`: maps 8-bit images [B, 3, H, W] to features [B, F], with F in `num_features`."""
        self._codebook_size = codebook_size
        self._lpips = lpips
        self._fid = FrechetInceptionDistance(inception) if inception is not None else None
        self._all = _Group(codebook_size)
        self._groups: dict[str, _Group] = {}

    @torch.no_grad()
    def update(
        self, original_BCHW: Tensor, decoded_BCHW: Tensor, indices_BN: Tensor, group: str = ALL
    ) -> None:
        """Measure pictures in [-1, 1] of the same size, and the codes behind their reconstructions.

        Raises:
            ValueError: the shapes of pictures and reconstructions differ.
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
        """The figures of each group, by name, with `ALL` last.

        Raises:
            ValueError: nothing was measured.
        """
        if not self._groups:
            raise ValueError("no images were measured")
        rfid = None
        if self._fid is not None and int(self._fid.real_features_num_samples) >= 2:
            rfid = float(self._fid.compute())
        by_group = {name: self._groups[name].figures(rfid=None) for name in sorted(self._groups)}
        return {**by_group, ALL: self._all.figures(rfid)}

    def code_counts(self) -> Tensor:
        """How often each code occurs over all groups: [V], int64."""
        return self._all.counts_V


def reconstruct(
    tokenizer: ImageTokenizer, original_13HW: Tensor, schedule: ScaleSchedule, metrics: ReconstructionMetrics
) -> Tensor:
    """Encode and decode a picture, and measure it in the group of its schedule."""
    indices_1N = tokenizer.encode(original_13HW, schedule)
    decoded_13HW = tokenizer.decode(indices_1N, schedule)
    metrics.update(original_13HW, decoded_13HW, indices_1N, schedule.name)
    return decoded_13HW


class _Group:
    """How often each code occurs in a set of pictures, and what was measured of each picture, by name."""

    def __init__(self, codebook_size: int) -> None:
        self.counts_V = torch.zeros(codebook_size, dtype=torch.int64)
        self.values: defaultdict[str, list[float]] = defaultdict(list)

    def figures(self, rfid: float | None) -> Figures:
        """Means over the pictures."""
        # From exact sums, which do not depend on the order of the pictures.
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
    """Pictures in [-1, 1] as uint8 in 0..255, rounded as in image files."""
    return ((images_BCHW.float() + 1) * 127.5).round().clamp(0, 255).to(torch.uint8)


def psnr(original_BCHW: Tensor, decoded_BCHW: Tensor) -> list[float]:
    """Peak signal-to-noise ratio of each pair of 8-bit pictures, in decibels; at most PSNR_MOST."""
    pair = _unit(decoded_BCHW), _unit(original_BCHW)
    ratios_B = peak_signal_noise_ratio(*pair, data_range=1.0, reduction="none", dim=(1, 2, 3))
    return [float(ratio) for ratio in ratios_B.clamp(max=PSNR_MOST)]


def ssim(original_BCHW: Tensor, decoded_BCHW: Tensor) -> list[float]:
    """Structural similarity of each pair of 8-bit pictures; empty if they are too small.

    The mean is over the windows that lie within the picture (Wang et al. 2004). torchmetrics' own mean also
    includes windows over a mirrored border, which affects small pictures more than large ones.
    """
    if min(original_BCHW.shape[2:]) < SSIM_WINDOW:
        return []
    pair = _unit(decoded_BCHW), _unit(original_BCHW)
    _, map_BCHW = structural_similarity_index_measure(*pair, data_range=1.0, return_full_image=True)
    border = SSIM_WINDOW // 2
    means_B = map_BCHW[..., border:-border, border:-border].mean(dim=(1, 2, 3))
    return [float(mean) for mean in means_B]


def load_judges(
    evaluation: TokenizerEvaluation, vgg16: str | None, device: str
) -> tuple[Lpips | None, nn.Module | None]:
    """The networks behind LPIPS and rFID, if they are wanted.

    Raises:
        UserError: their weights are not available.
    """
    fix = "Use a local file with torchvision's vgg16-397923af.pth, or set lpips to false"
    lpips = Lpips.load(vgg16, fix=fix).to(device) if evaluation.lpips else None
    return lpips, load_inception(evaluation.inception).to(device) if evaluation.rfid else None


def load_inception(file: str | None, where: str = _INCEPTION_WHERE, fix: str = _INCEPTION_FIX) -> nn.Module:
    """Load torch-fidelity's Inception (FID's own weights) from a local file, torch's cache or by download.

    It resizes to 299 pixels like FID's first implementation, without antialiasing, so that figures are
    comparable with published ones.

    Raises:
        UserError: the file does not exist, cannot be downloaded, or holds other weights. `where` is the
            setting that names the file, and `fix` says what else can be done.
    """
    weights = load_weights(file, URL_INCEPTION_V3, where, fix)
    with TemporaryDirectory() as folder:
        # torch-fidelity unpickles the file it is given, so it gets a copy of weights that were loaded safely.
        copy = f"{folder}/inception.pth"
        torch.save(weights, copy)
        try:
            return _Inception("inception-v3-compat", ["2048"], copy, antialias=False)
        except RuntimeError as error:
            what = "not torch-fidelity's Inception weights"
            raise UserError(what, file or URL_INCEPTION_V3, fix) from error


class _Inception(NoTrainInceptionV3):
    """Inception up to its last pooling layer."""

    num_features = 2048


def _unit(pixels_BCHW: Tensor) -> Tensor:
    """Values in 0..1, as doubles because SSIM's variances are small differences of large numbers."""
    return pixels_BCHW.double() / 255
