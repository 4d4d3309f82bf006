"""Measure a tokenizer's reconstruction quality on a folder of images, at the requested resolutions.

Shapes: 1 image, 3 channels, H W pixels.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from PIL import Image
from safetensors import SafetensorError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.charts.sheets import reconstruction_sheet
from nextscale.jobs.common.media.images import DecodeError, decode, fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.ingest.sources.names import DATA, split
from nextscale.jobs.tokenize.tokenizer.assess import SHOWN
from nextscale.jobs.tokenize.tokenizer.metrics import ALL, Figures, ReconstructionMetrics, reconstruct
from nextscale.model.exports.folders import require_model_format
from nextscale.model.images.tensors import to_images
from nextscale.model.scales import TABLE_14_STEPS, ScaleSchedule, nearest, square, table14, tokenflow, var
from nextscale.model.tokenizer import ImageTokenizer

if TYPE_CHECKING:
    from nextscale.model.tokenizer import TokenizerConfig

TABLE_14_SCALES = {256: 12, 512: 16, 1024: 18}
"""The number of scales at each resolution of the paper's Table 14, keyed by the side of a square image."""

TOKENFLOW = {"clip": (tokenflow(224), tokenflow(256)), "siglip": (tokenflow(384),)}
"""The scale schedules of TokenFlow's tokenizers, keyed by the type of their semantic encoder."""

_VAR = (var(256), var(512), var(1024))

LEAST_CELL = 128
"""The minimum side, in pixels, of each image's tile on the contact sheet."""

Pair = tuple[Image.Image, Image.Image]


@dataclass(frozen=True)
class FolderQuality:
    """A tokenizer's reconstruction metrics on a folder of images at one resolution, with a few examples."""

    figures: Figures
    unreadable: dict[str, int]
    """The number of files that were skipped as unreadable, keyed by reason."""
    shown: list[Pair]
    """A few example images, each paired with its reconstruction."""


def load_folder(folder: Path) -> ImageTokenizer:
    """Load the tokenizer from a folder with `config.json` and `model.safetensors`.

    Raises:
        UserError: the folder holds no tokenizer.
    """
    require_model_format(folder, str(folder))
    try:
        return ImageTokenizer.from_pretrained(folder)
    except (OSError, ValueError, TypeError, SafetensorError) as error:
        reason = str(error).splitlines()[0]
        raise UserError(
            f"no tokenizer can be loaded ({reason})",
            str(folder),
            "Choose a folder with a tokenizer's config.json and model.safetensors",
        ) from error


def find_files(folder: Path) -> list[Path]:
    """Return the paths of the image files in a folder and its subfolders, sorted by name.

    Raises:
        UserError: the folder has no images.
    """
    uris = [file.uri for file in storage.list_files(str(folder))]
    files = [Path(uri) for uri in uris if split(uri)[1] not in DATA]
    if not files:
        raise UserError("there are no images", str(folder), "Choose a folder with images")
    return files


def schedules_of_size(
    config: TokenizerConfig, size: int, trained: Iterable[tuple[ScaleSchedule, ...]] = ()
) -> tuple[ScaleSchedule, ...]:
    """Choose the scale schedules with which to evaluate a tokenizer at `size` x `size` pixels.

    The first of these that applies is used:

    - the schedules of a level in `trained` that has this size;
    - TokenFlow's or VAR's own schedule, for their tokenizers;
    - the schedules of Table 14, if the table has this size and the stride is 16;
    - one square schedule with the grid sides of Table 14.

    Raises:
        UserError: the tokenizer has no schedule of this size.
    """
    for schedules in trained:
        if size_of(schedules) == size:
            return schedules
    if own := _VAR if config.residual_convolutions else TOKENFLOW.get(config.vision):
        by_size = {schedule.width: schedule for schedule in own}
        if size in by_size:
            return (by_size[size],)
        fix = f"Choose one of {sorted(by_size)}"
    elif size % config.stride:
        fix = f"Choose a multiple of {config.stride}"
    elif config.stride == 16 and size in TABLE_14_SCALES:
        return table14(TABLE_14_SCALES[size], config.stride)
    else:
        final = size // config.stride
        return (square([*(side for side in TABLE_14_STEPS if side < final), final], config.stride),)
    raise UserError(f"the tokenizer has no schedule of {size}x{size} pixels", "--size", fix)


def size_of(schedules: Sequence[ScaleSchedule]) -> int:
    """Return the resolution of a level: the width in pixels of its most nearly square schedule."""
    return nearest(schedules, 1, 1).width


def measure_folder(
    tokenizer: ImageTokenizer,
    files: Sequence[Path],
    sizes: Mapping[int, Sequence[ScaleSchedule]],
    make_metrics: Callable[[], ReconstructionMetrics],
    progress: Callable[[int, int], None],
) -> dict[int, FolderQuality]:
    """Reconstruct the image files with a tokenizer at each size, and return the quality per size.

    Each image is scaled and cropped to the schedule closest to its aspect ratio, and reconstructed on its
    own. `progress` is called with (done, total), counted over all sizes.

    Raises:
        UserError: none of the files can be decoded.
    """
    device = next(tokenizer.parameters()).device
    qualities: dict[int, FolderQuality] = {}
    for size, schedules in sizes.items():
        metrics = make_metrics()
        unreadable: Counter[str] = Counter()
        shown: list[Pair] = []
        for number, file in enumerate(files, start=1):
            try:
                picture = decode(file.read_bytes())
            except DecodeError as error:
                unreadable[error.reason] += 1
            except OSError:
                unreadable["unreadable"] += 1
            else:
                schedule = nearest(schedules, picture.width, picture.height)
                cropped = fit(picture, schedule.width, schedule.height)
                original_13HW = to_tensor([cropped]).to(device)
                decoded_13HW = reconstruct(tokenizer, original_13HW, schedule, metrics)
                if len(shown) < SHOWN:
                    shown.append((cropped, to_images(decoded_13HW)[0]))
            progress(len(qualities) * len(files) + number, len(sizes) * len(files))
        if not shown:
            fix = f"Choose a folder with readable images; these are {', '.join(sorted(unreadable))}"
            raise UserError("none of the images can be decoded", str(files[0].parent), fix)
        qualities[size] = FolderQuality(metrics.compute()[ALL], dict(unreadable), shown)
    return qualities


def sheet(qualities: Mapping[int, FolderQuality]) -> Image.Image:
    """Return a contact sheet of the example images, with one row of unscaled reconstructions per size."""
    originals = [original for original, _ in qualities[max(qualities)].shown]
    rows = {f"{size} pixels": [decoded for _, decoded in q.shown] for size, q in qualities.items()}
    sides = [side for image in originals for side in image.size]
    return reconstruction_sheet(originals, rows, cell=max(LEAST_CELL, *sides))
