"""Implement `nextscale evaluate-tokenizer`, which measures how well a tokenizer reconstructs images."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption
from nextscale.pipelines.cli.arguments.output_file import require_writable

if TYPE_CHECKING:
    from nextscale.jobs.tokenize.tokenizer.folder import FolderQuality
    from nextscale.model.levels import Level
    from nextscale.model.scales import ScaleSchedule
    from nextscale.model.tokenizer import ImageTokenizer

TOKENIZER = "tokenizer/decoder"
DEFAULT_SIZE = 256
RFID_PICTURES = 5000
"""The number of images below which the command warns that rFID is unreliable. Papers use 50,000."""


def evaluate_tokenizer(
    pictures: Annotated[
        Path, typer.Argument(help="Folder of images; subfolders are included.", metavar="IMAGES")
    ],
    tokenizer: Annotated[
        Path | None,
        typer.Option(
            help="Tokenizer folder with `config.json` and `model.safetensors`: an imported tokenizer, or "
            f"the `model` folder of a trained one. Default: the home's `{TOKENIZER}`.",
            metavar="FOLDER",
        ),
    ] = None,
    home: HomeOption = None,
    size: Annotated[
        list[int] | None,
        typer.Option(
            min=1,
            help="Image size to measure at, in pixels per side of a square; other aspect ratios get about "
            "the same area. Repeatable. Default: the sizes that the home's tokenizer was trained on, "
            "else 256.",
        ),
    ] = None,
    square: Annotated[bool, typer.Option("--square", help="Crop all images to squares.")] = False,
    lpips: Annotated[bool, typer.Option("--lpips", help="Also measure LPIPS, which needs VGG-16.")] = False,
    vgg16: Annotated[
        str | None,
        typer.Option(
            help="For --lpips: torchvision's `vgg16-397923af.pth`. Default: torch's cache, or a download.",
            metavar="FILE",
        ),
    ] = None,
    rfid: Annotated[bool, typer.Option("--rfid", help="Also measure rFID, which needs Inception.")] = False,
    inception: Annotated[
        str | None,
        typer.Option(
            help="For --rfid: torch-fidelity's `weights-inception-2015-12-05-6726825d.pth`. "
            "Default: torch's cache, or a download.",
            metavar="FILE",
        ),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", help="PNG file to write: each image above its reconstruction."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Measure how well an image tokenizer reconstructs images.

    At each size, every image is scaled and cropped to the tokenizer's nearest aspect ratio, encoded into
    token indices, and decoded again. The result is compared with the input as 8-bit pixels:

    - PSNR (decibels) and SSIM (at most 1): similarity pixel by pixel; higher is better
    - LPIPS (from 0): perceptual distance; lower is better
    - rFID (from 0): distance between the two sets of images; lower is better. It needs thousands of images,
      and is comparable only for the same number of images
    - codebook use: the fraction of the codes that are used

    Examples:

    - `nextscale evaluate-tokenizer holiday/`: measure the tokenizer that was trained in the current home
    - `nextscale evaluate-tokenizer holiday/ --tokenizer tokenflow/ --size 256 -o holiday.png`
    - `nextscale evaluate-tokenizer val/ --size 256 --size 512 --lpips --rfid --json`
    """
    if out is not None:
        require_writable(out, ".png")
    if not pictures.is_dir():
        raise UserError("no such folder", str(pictures), "Give a folder of images")
    found, levels = (tokenizer, []) if tokenizer else _find_trained(home)

    import torch  # This import takes seconds, like most of those below.

    from nextscale.infra.files.storage import publish_bytes
    from nextscale.jobs.common.charts.style import encode_png
    from nextscale.jobs.tokenize.tokenizer.folder import find_files, measure_folder, sheet
    from nextscale.jobs.tokenize.tokenizer.metrics import ReconstructionMetrics, load_inception
    from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips
    from nextscale.pipelines.api.views import make_view

    files = find_files(pictures)
    device = "cuda" if torch.cuda.is_available() else "cpu"
    model, schedules = _load(found, levels, size, square)
    model.to(device)
    perceptual, inception_network = None, None
    if lpips or vgg16 is not None:
        fix = "Pass torchvision's vgg16-397923af.pth with --vgg16, or leave out --lpips"
        perceptual = Lpips.load(vgg16, "--lpips", fix).to(device)
    if rfid or inception is not None:
        fix = "Pass torch-fidelity's Inception weights with --inception, or leave out --rfid"
        inception_network = load_inception(inception, "--rfid", fix).to(device)
    with make_view() as view:
        report = view.watch("evaluate-tokenizer", None)
        if inception_network is not None and len(files) < RFID_PICTURES:
            report.log(f"rFID of {len(files)} images is biased upwards; published figures use 50,000")
        metrics = partial(ReconstructionMetrics, model.config.codebook_size, perceptual, inception_network)
        qualities = measure_folder(model, files, schedules, metrics, partial(report.progress, unit="images"))
    if out is not None:
        publish_bytes(str(out), encode_png(sheet(qualities)))
    _print(qualities, as_json)


def _find_trained(home: str | None) -> tuple[str, list[Level]]:
    """Return the output folder of the home's trained tokenizer, and the levels that it was trained on.

    Raises:
        UserError: the home has no trained tokenizer for its recipe.
    """
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    place = workspace.last_trained("tokenizer", [TOKENIZER], select=TOKENIZER)
    return place.folder, [workspace.recipe.levels[name] for name in workspace.recipe.tokenizer_levels]


def _load(
    found: Path | str, levels: list[Level], sizes: list[int] | None, square: bool
) -> tuple[ImageTokenizer, dict[int, tuple[ScaleSchedule, ...]]]:
    """Load a tokenizer, and return it with its scale schedules for each image size to measure.

    `found` is a `Path` for a folder that the user gave, and a string for an output of the home.
    """
    from nextscale.jobs.common.models.load import load_tokenizer
    from nextscale.jobs.tokenize.tokenizer.folder import load_folder, schedules_of_size, size_of
    from nextscale.model.scales import nearest

    model = load_folder(found) if isinstance(found, Path) else load_tokenizer(found)
    trained = [level.schedules() for level in levels]
    wanted = sizes or [size_of(level) for level in trained] or [DEFAULT_SIZE]
    shapes = {pixels: schedules_of_size(model.config, pixels, trained) for pixels in wanted}
    return model, {pixels: (nearest(some, 1, 1),) if square else some for pixels, some in shapes.items()}


def _print(qualities: Mapping[int, FolderQuality], as_json: bool) -> None:
    from nextscale.pipelines.api.console import make_console, start_table

    if as_json:
        found = {str(size): asdict(q.figures) | {"unreadable": q.unreadable} for size, q in qualities.items()}
        print(json.dumps({"sizes": found}))
        return
    columns = ("size", "images", "PSNR dB", "SSIM", "LPIPS", "rFID", "codebook use", "perplexity")
    table = start_table((), columns)
    for size, quality in qualities.items():
        figures = quality.figures
        cells = [f"{size}", f"{figures.pictures:,}", f"{figures.psnr:.2f}"]
        measured = ((figures.ssim, 4), (figures.lpips, 4), (figures.rfid, 2))
        cells += ["" if value is None else f"{value:.{digits}f}" for value, digits in measured]
        table.add_row(*cells, f"{figures.codebook_use:.1%}", f"{figures.perplexity:,.1f}")
    make_console().print(table)
    unreadable = next(iter(qualities.values())).unreadable
    for reason, count in sorted(unreadable.items()):
        print(f"skipped: {count:,} {reason}")
