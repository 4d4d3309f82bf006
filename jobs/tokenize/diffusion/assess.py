"""Compare the diffusion decoder with the tokenizer's decoder on the same codes (paper, Figure 21).

This is the job of `evaluation/diffusion`. Each decoder is a work unit. All decoders reconstruct the same
held-out images, one at a time.

Shapes: 1 image, H W pixels, N tokens.
"""

from __future__ import annotations

import io
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from statistics import fmean
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image
from scipy.ndimage import laplace
from torch import Tensor, nn

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import reconstruction_grid
from nextscale.jobs.common.charts.style import encode_png
from nextscale.jobs.common.media.tensors import computing_on, to_tensor
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.understanding.read import Recogniser
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.tokenize.diffusion.pictures import caption_of, enlarged, is_large_enough
from nextscale.jobs.tokenize.diffusion.settings import UPSCALE, DiffusionEvaluationSettings, StageName
from nextscale.jobs.tokenize.tokenizer.dataset import Pictures, find_documents, hold_out_images
from nextscale.jobs.tokenize.tokenizer.metrics import ALL, ReconstructionMetrics, load_judges
from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips
from nextscale.model.diffusion.decoder import DiffusionDecoder
from nextscale.model.diffusion.settings import Denoising
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.images.resizing import fit_to
from nextscale.model.images.tensors import to_images
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.tokenizer import resize

SHOWN = 8
"""The number of images in the comparison grid."""
LEAST_TEXT = 3
"""The minimum number of OCR characters for an image to count as containing text.

OCR often misreads shapes as one or two characters.
"""

MEASURES = ("psnr", "ssim", "lpips", "rfid", "sharpness", "right", "readable")
QUALITY_SCHEMA = pa.schema(
    [
        ("decoder", pa.string()),
        ("pictures", pa.int64()),
        ("scenes", pa.int64()),
        ("with_text", pa.int64()),
        *((name, pa.float64()) for name in MEASURES),
    ]
)


@dataclass(frozen=True)
class Case:
    """A held-out image to reconstruct, with its codes, its caption and its known content."""

    picture: Image.Image
    """The original image, at the largest size that any of the decoders will generate."""
    schedule: ScaleSchedule
    codes_1N: Tensor
    caption: str
    seed: int
    truth: Truth | None
    text: str
    """The letters and digits that OCR reads in the original image."""


def run(spec: JobSpec[DiffusionEvaluationSettings], report: Reporter) -> Manifest:
    """Measure the reconstructions of each stage's diffusion decoder, and of the tokenizer's at that size.

    Raises:
        UserError: no held-out image is large enough, or a model cannot be loaded.
    """
    settings, output = spec.settings, Output(spec.output)
    runner = Runner.of(spec)
    device = runner.device
    stages = [name for name in UPSCALE if f"diffusion/{name}" in spec.inputs]
    units = {f"{kind}-x{UPSCALE[stage]}": (kind, stage) for stage in stages for kind in ("vq", "diffusion")}
    receipts = output.receipts()
    with computing_on(1), runner.one_at_a_time(), explain_not_finite():
        tokenizer = runner.prepare_tokenizer(load_tokenizer(only_input(spec, "tokenizer/decoder")))
        comparison = Comparison(tokenizer, *load_judges(settings.evaluation, settings.vgg16, device))
        cases, counts = _held_out(spec, comparison, UPSCALE[stages[-1]], report)
        for name in [name for name in units if name not in receipts]:
            drawn: list[Image.Image] = []
            for picture in _reconstruct(spec, comparison, cases, *units[name]):
                drawn.append(picture)
                report.progress(len(drawn), len(cases), f"images of {name}")
            pngs = enumerate(map(encode_png, drawn[:SHOWN]))
            files = tuple(output.publish(f"data/{name}/{number}.png", png) for number, png in pngs)
            receipt = Receipt(
                unit=name, files=files, counts=counts, metadata=comparison.measure(cases, drawn)
            )
            receipts[name] = output.finish_unit(receipt)
    rows = [{"decoder": name} | receipts[name].metadata for name in units]
    quality = output.publish_table("data/quality.parquet", pa.Table.from_pylist(rows, QUALITY_SCHEMA))
    originals = [case.picture for case in cases[:SHOWN]]
    shown = {name: _load_examples(output, receipts[name], originals) for name in units}
    grid = reconstruction_grid(originals, shown, title="Held-out images, decoded from the same codes")
    report.picture("reconstructions", output.picture("reconstructions", grid))
    published = [quality, *(file for name in units for file in receipts[name].files)]
    return commit(spec, published, counts, {name: receipts[name].metadata for name in units})


class Comparison:
    """A helper that decodes the same codes with different decoders, and measures the reconstructions."""

    def __init__(
        self, tokenizer: ImageTokenizer, lpips: Lpips | None = None, inception: nn.Module | None = None
    ) -> None:
        self._tokenizer, self._judges, self._recognise = tokenizer, (lpips, inception), Recogniser()
        self.device = tokenizer.code_use.device

    def encode(self, picture: Image.Image, schedule: ScaleSchedule) -> Tensor:
        """Fit an image of any size to the schedule, and encode it to codes [1, N]."""
        small_13HW = to_tensor([fit_to(picture, schedule)])
        return self._tokenizer.encode(small_13HW.to(self.device), schedule)

    def decoded(self, cases: Iterable[Case], upscale: int) -> Iterator[Image.Image]:
        """Yield each case's reconstruction by the tokenizer's decoder, upscaled bicubically by `upscale`."""
        for case in cases:
            size = enlarged(case.schedule, upscale)
            yield from to_images(
                resize(self._tokenizer.decode(case.codes_1N, case.schedule), size.height, size.width)
            )

    def refined(
        self, cases: Iterable[Case], decoder: DiffusionDecoder, sampling: Denoising
    ) -> Iterator[Image.Image]:
        """Yield each case's reconstruction by a diffusion decoder, from its codes and its caption."""
        for case in cases:
            features = self._tokenizer.code_features(case.codes_1N, case.schedule)
            yield from to_images(decoder.draw(features, case.schedule, case.caption, case.seed, sampling))

    def measure(self, cases: Sequence[Case], drawn: Sequence[Image.Image]) -> dict[str, Any]:
        """Compare reconstructions with their originals, and return the quality metrics.

        The keys are the columns of `QUALITY_SCHEMA`, except `decoder`. A metric that cannot be measured is
        None.
        """
        metrics = ReconstructionMetrics(self._tokenizer.config.codebook_size, *self._judges)
        found: defaultdict[str, list[float]] = defaultdict(list)
        for case, picture in zip(cases, drawn, strict=True):
            original = fit_to(case.picture, enlarged(case.schedule, picture.width // case.schedule.width))
            original_13HW, drawn_13HW = (to_tensor([one]).to(self.device) for one in (original, picture))
            metrics.update(original_13HW, drawn_13HW, case.codes_1N)
            found["detail"].append(_sharpness(picture))
            found["true detail"].append(_sharpness(original))
            if case.truth:
                found["right"].append(verify(picture, case.truth).passed)
            if case.text:
                found["readable"].append(SequenceMatcher(None, case.text, self.read(picture), False).ratio())
        figures, means = metrics.compute()[ALL], {name: fmean(values) for name, values in found.items()}
        return {
            **{name: getattr(figures, name) for name in ("pictures", "psnr", "ssim", "lpips", "rfid")},
            "sharpness": means["detail"] / means["true detail"] if means["true detail"] else None,
            "scenes": len(found["right"]),
            "right": means.get("right"),
            "with_text": len(found["readable"]),
            "readable": means.get("readable"),
        }

    def read(self, picture: Image.Image) -> str:
        """Return the letters and digits that OCR reads in an image, in lower case."""
        return "".join(filter(str.isalnum, self._recognise(picture).text.casefold()))


def _sharpness(picture: Image.Image) -> float:
    """Return an image's sharpness: the standard deviation of the Laplacian of its luminance.

    Blur lowers this value, and noise raises it.
    """
    return float(laplace(np.asarray(picture.convert("L"), np.float64)).std())


def _held_out(
    spec: JobSpec[DiffusionEvaluationSettings], comparison: Comparison, upscale: int, report: Reporter
) -> tuple[list[Case], Counts]:
    """Select and encode the held-out images that are large enough for the evaluation.

    Return the cases, and the counts of the reasons why other held-out images were left out.
    """
    found = find_documents(
        spec.inputs["t2i/captioned"], lambda one: (caption_of(one), one.metadata.get("truth"))
    )
    pictures, schedules = Pictures([ref for ref, _ in found], cache_bytes=0), spec.settings.level.schedules()
    held_out = hold_out_images(pictures.refs)[1]
    sizes = {enlarged(schedule, upscale): schedule for schedule in schedules}
    allowed = [n for n in held_out if format_id(pictures.refs[n].sample_id) not in spec.settings.forgotten]
    large = [
        number
        for number in allowed
        if is_large_enough(ref := pictures.refs[number], nearest(list(sizes), ref.width, ref.height))
    ]
    chosen = large[: spec.settings.evaluation.pictures]
    if not chosen:
        what = f"none of the {len(held_out)} held-out images is as large as the decoder's output"
        raise UserError(what, spec.asset, "Add larger images, or use a smaller level")
    cases = []
    for number in chosen:
        (original_13HW, size), (ref, (caption, truth)) = pictures.one(number, list(sizes)), found[number]
        (picture,), known = to_images(original_13HW), Truth.model_validate(truth) if truth else None
        codes_1N, text = comparison.encode(picture, sizes[size]), comparison.read(picture)
        text = text if len(text) >= LEAST_TEXT else ""
        cases.append(Case(picture, sizes[size], codes_1N, caption, ref.sample_id, known, text))
        report.progress(len(cases), len(chosen), "originals")
    rejected = {
        "forgotten": len(held_out) - len(allowed),
        "too_small": len(allowed) - len(large),
        "beyond_limit": len(large) - len(chosen),
    }
    return cases, Counts(
        total=len(held_out), kept=len(chosen), rejected={k: n for k, n in rejected.items() if n}
    )


def _reconstruct(
    spec: JobSpec[DiffusionEvaluationSettings],
    comparison: Comparison,
    cases: Sequence[Case],
    kind: str,
    stage: StageName,
) -> Iterator[Image.Image]:
    """Reconstruct the cases at a stage's output size, with its diffusion decoder or with the tokenizer's.

    `kind` is `vq` for the tokenizer's decoder.
    """
    if kind == "vq":
        return comparison.decoded(cases, UPSCALE[stage])
    how = spec.settings.refinement
    decoder = DiffusionDecoder.load(
        only_input(spec, f"diffusion/{stage}"), how.backbone, comparison.device.type, OUTPUTS
    )
    return comparison.refined(cases, decoder, how.sampling)


def _load_examples(output: Output, receipt: Receipt, originals: Sequence[Image.Image]) -> list[Image.Image]:
    """Load a decoder's stored example images, and enlarge them to the originals' size without smoothing."""
    pictures = (
        Image.open(io.BytesIO(storage.read_bytes(storage.join(output.uri, f.path)))) for f in receipt.files
    )
    return [
        one.resize(like.size, Image.Resampling.NEAREST) for one, like in zip(pictures, originals, strict=True)
    ]
