"""Compare a small diffusion decoder with the tokenizer's decoder on fidelity, realism, lettering and edits.

    python -m bench.quality.diffusion HOME                    # synthetic scenes, with the codes of `builtin`
    python -m bench.quality.diffusion HOME --pictures FOLDER  # images with a .txt caption each

Both commands train `scenes-refine.yaml` in HOME, and resume there if they are run again. The two decoders get
the same codes and train on the same images, some of which have a word written on them. Realism is measured
with DINOv2, which is downloaded.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import torch
from PIL import Image, ImageChops, ImageDraw, ImageFilter, ImageFont, ImageOps
from torch import Tensor, nn
from torchmetrics.image.fid import FrechetInceptionDistance
from transformers import Dinov2Model

from bench.harness import RESULTS, write_result
from bench.orchestration.demo import nextscale
from bench.quality.scenes import SEED, TASKS, share
from nextscale.jobs.charts.sheets import reconstruction_sheet
from nextscale.jobs.diffusion.assess import Case, Comparison
from nextscale.jobs.diffusion.decoder import DiffusionDecoder
from nextscale.jobs.diffusion.settings import Denoising, Small
from nextscale.jobs.generation.generator import Ask, Generator
from nextscale.jobs.generation.output_files import images
from nextscale.jobs.media.images import decode, fit
from nextscale.jobs.media.tensors import to_tensor
from nextscale.jobs.models.exported import read_exported
from nextscale.jobs.models.load import load_tokenizer
from nextscale.jobs.models.resolve import find_exported
from nextscale.jobs.scenes.captions import caption
from nextscale.jobs.scenes.draw import draw
from nextscale.jobs.scenes.edits import draw_edit
from nextscale.jobs.scenes.truth import Truth, truth_of
from nextscale.jobs.scenes.verify import verify
from nextscale.jobs.scenes.world import random_for, sample_scene
from nextscale.model.pretrained import load_published
from nextscale.model.scales import square

PACKAGES = ["torch", "diffusers", "transformers"]
SCHEDULE, SIZE = square([1, 2, 3, 4, 6, 8], cell=8), 128
WORDS = ("HELLO", "STOP", "OPEN", "HOME", "PLAY", "YES", "WOW", "NEW", "LOVE")
SAMPLINGS = {
    "1 step": Denoising(steps=1),
    "8 steps": Denoising(steps=8),
    "8 steps, guidance 2": Denoising(steps=8, guidance=2, code_guidance=2),
}
"""The denoising settings to compare.

One step gives the mean of all images that the codes allow. More steps and guidance commit to one image.
"""

ON_SCENES = ["tokenizer.decoder={start_from: builtin/decoder, steps: 600, learning_rate: 3e-4}"]
ON_PICTURES = [
    "curation.t2i.filters.max_border=1",
    "tokenizer.min_psnr=10",
    "tokenizer.pixel={start_from: builtin/joint, steps: 400, learning_rate: 5e-4}",
    "tokenizer.joint={start_from: builtin/joint, steps: 100, learning_rate: 2e-4}",
    "tokenizer.decoder={start_from: builtin/decoder, steps: 600, learning_rate: 5e-4}",
    "diffusion.base.steps=1200",
    "diffusion.upsampling.steps=250",
]


@dataclass(frozen=True)
class Picture:
    """An image of `SIZE` x `SIZE` pixels, with its caption and any ground truth or word written on it."""

    image: Image.Image
    caption: str
    truth: Truth | None = None
    word: str = ""


def main() -> None:
    """Train the decoders, measure them on held-out images, and write the result file and a sample grid."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home", type=Path)
    parser.add_argument("--pictures", type=Path, help="a fifth of them is kept back to measure on")
    options = parser.parse_args()
    torch.set_num_threads(1)
    own = {"kind": "folder", "uri": str(options.home.absolute() / "pictures")}
    if options.pictures:
        name, found = "pictures", read_pictures(options.pictures)
        seen, unseen = [one for n, one in enumerate(found) if n % 5], found[::5]
        settings = [*ON_PICTURES, f"sources.t2i={json.dumps(own)}"]
    else:
        name, seen = "scenes", list(itertools.islice(lettered_scenes(seed=41), 1000))
        unseen = [*itertools.islice(lettered_scenes(SEED), 40), *map(scene, range(120))]
        drawn = {"kind": "scenes", "count": 3000, "size": SIZE, "hold_out": True, "seed": 40}
        settings = [*ON_SCENES, f"sources.t2i={json.dumps({'kind': 'mix', 'parts': {'a': drawn, 'b': own}})}"]
    folders = train(options.home, seen, settings)
    figures: dict[str, Any] = {"settings": [one for one in settings if not one.startswith("sources")]}
    figures |= compare(folders, unseen, RESULTS.parents[1] / "docs" / "pictures" / f"diffusion-{name}.png")
    if not options.pictures:
        figures["edits"] = edits(folders)
    write_result(f"diffusion-{name}", figures, PACKAGES)


def scene(number: int) -> Picture:
    """Render the held-out synthetic scene with this number, with its caption and ground truth."""
    found = sample_scene(SEED, number)
    return Picture(draw(found, SIZE), caption(found, SEED, number), truth_of(found))


def lettered_scenes(seed: int) -> Iterator[Picture]:
    """Yield an endless stream of synthetic scenes with a word written on them, which the caption quotes."""
    for number in itertools.count():
        found = sample_scene(seed, number)
        if edit := draw_edit(found, "text", random_for("text", seed, number)):
            (word,) = re.findall('"(.+)"', edit.instruction)
            yield Picture(edit.picture_after(SIZE), f'"{word}" and {caption(found, seed, number)}', word=word)


def read_pictures(folder: Path) -> list[Picture]:
    """Read a folder's captioned images in a fixed order, padded to squares, skipping those below `SIZE`.

    Every second image gets a word written on it, which is also added to its caption.
    """
    found: list[Picture] = []
    for text in sorted(folder.rglob("*.txt")):
        files = [path for path in text.parent.glob(f"{text.stem}.*") if path != text]
        if not files or max((whole := decode(files[0].read_bytes())).size) < SIZE:
            continue
        image = ImageOps.pad(whole, (SIZE, SIZE), Image.Resampling.LANCZOS, color="white")
        words = text.read_text(encoding="utf-8").strip()
        if word := random.Random(len(found)).choice(WORDS) * (len(found) % 2):
            style: dict[str, Any] = {"anchor": "mm", "stroke_width": 3, "stroke_fill": "white"}
            ImageDraw.Draw(image).text(
                (SIZE / 2, 0.8 * SIZE), word, "black", ImageFont.load_default(34), **style
            )
        found.append(Picture(image, f'"{word}" and {words}' if word else words, word=word))
    return found


def train(home: Path, pictures: Sequence[Picture], settings: Sequence[str]) -> dict[str, str]:
    """Write the images under `home`, train the decoders on them, and return each asset's output folder."""
    if not (folder := home / "pictures").exists():
        (unfinished := home / "unfinished").mkdir(parents=True, exist_ok=True)
        for number, picture in enumerate(pictures):
            picture.image.save(unfinished / f"{number:05d}.png")
            (unfinished / f"{number:05d}.txt").write_text(picture.caption, encoding="utf-8")
        unfinished.rename(folder)
    changes = [part for setting in settings for part in ("--set", setting)]
    wanted = ("--recipe", "scenes-refine", "--select", "tokenizer/decoder,diffusion/*")
    made = json.loads(nextscale("run", "--home", str(home / "home"), *wanted, *changes, "--json"))
    return {asset["asset"]: asset["folder"] for asset in made["assets"]}


def compare(folders: dict[str, str], unseen: Sequence[Picture], grid: Path) -> dict[str, Any]:
    """Return each decoder's metrics on the held-out images, and save a comparison sheet to `grid`.

    The sheet shows the first three and the last three images.
    """
    comparison, dino = Comparison(load_tokenizer(folders["tokenizer/decoder"])), Dino()
    cases = [
        Case(
            one.image,
            SCHEDULE,
            comparison.encode(one.image, SCHEDULE),
            one.caption,
            n,
            one.truth,
            one.word.lower(),
        )
        for n, one in enumerate(unseen)
    ]
    base, upsampling = (
        DiffusionDecoder.load(folders[f"diffusion/{s}"], Small()) for s in ("base", "upsampling")
    )
    ways = {
        "vq x1": comparison.decoded(cases, 1),
        "diffusion x1, 8 steps": comparison.refined(cases, base, SAMPLINGS["8 steps"]),
        "vq x2": comparison.decoded(cases, 2),
        **{
            f"diffusion x2, {name}": comparison.refined(cases, upsampling, how)
            for name, how in SAMPLINGS.items()
        },
        "originals": (case.picture for case in cases),
    }
    figures, shown = {}, {}
    for name, way in ways.items():
        drawn = list(way)
        originals = [fit(case.picture, *drawn[0].size) for case in cases]
        figures[name] = comparison.measure(cases, drawn) | {"frechet_dino": dino.distance(originals, drawn)}
        shown[name] = [one.resize((SIZE, SIZE), Image.Resampling.NEAREST) for one in drawn[:3] + drawn[-3:]]
        print(name, figures[name], flush=True)
    reconstruction_sheet(shown.pop("originals"), shown).save(grid, optimize=True)
    return {"decoders": figures}


class Dino(nn.Module):
    """A DINOv2 feature extractor for the Fréchet distance, which measures realism regardless of prompts."""

    num_features = 384

    def __init__(self) -> None:
        super().__init__()
        self.model = load_published(Dinov2Model, "facebook/dinov2-small")

    @torch.no_grad()
    def forward(self, images_B3HW: Tensor) -> Tensor:
        """Return the DINOv2 features [B, 384] of images in [-1, 1]."""
        mean_3, deviation_3 = torch.tensor([0.485, 0.456, 0.406]), torch.tensor([0.229, 0.224, 0.225])
        normal_B3HW = ((images_B3HW + 1) / 2 - mean_3[:, None, None]) / deviation_3[:, None, None]
        features_BD: Tensor = self.model(normal_B3HW).pooler_output
        return features_BD

    def distance(self, originals: Sequence[Image.Image], drawn: Sequence[Image.Image]) -> float:
        """Return the Fréchet distance between the DINOv2 features of the original and the decoded images.

        With few images the distance is biased upwards, but equally for all decoders.
        """
        metric = FrechetInceptionDistance(self)
        for pictures, real in ((originals, True), (drawn, False)):
            metric.update(to_tensor([fit(one, 126, 126) for one in pictures]), real)
        return float(metric.compute())


def edits(folders: dict[str, str], each: int = 25) -> dict[str, Any]:
    """Decode the same edits of the `builtin` model with each decoder, and return metrics by decoder.

    The metrics are the fraction of correct edits, and the PSNR of the regions that should not change.
    """
    model = find_exported("builtin")
    exported = read_exported(model)
    level = exported.levels[exported.level]
    plain = Generator.load(f"{model}/transformer", folders["tokenizer/decoder"], level, "builtin")
    generators = {"vq x1": plain} | {
        f"diffusion x{decoder.config.upscale}": replace(
            plain, diffusion=decoder, denoising=SAMPLINGS["8 steps"]
        )
        for decoder in (
            DiffusionDecoder.load(folders[f"diffusion/{s}"], Small()) for s in ("base", "upsampling")
        )
    }
    wanted = []
    for task in TASKS:
        made = (draw_edit(sample_scene(SEED, n), task, random_for(task, SEED, n)) for n in itertools.count())
        wanted += list(itertools.islice(filter(None, made), each))
    figures = {}
    for name, generator in generators.items():
        right, errors = [], []
        for seed, edit in enumerate(wanted):
            before, after = edit.picture_before(64), edit.picture_after(64)
            (result,) = images(
                generator.write(Ask(edit.instruction, (before,)), [seed], exported.sampling)[0]
            )
            right.append(verify(result, edit.truth).passed)
            errors.append(change_elsewhere(before, after, fit(result, 64, 64)))
        figures[name] = {"right": share(right), "psnr_elsewhere": fmean(errors)}
        print(name, figures[name], flush=True)
    return figures


def change_elsewhere(before: Image.Image, after: Image.Image, result: Image.Image) -> float:
    """Return the PSNR between `result` and `before`, over the pixels far from the true edit.

    A pixel counts if it is more than 4 pixels away from every difference between `before` and `after`.
    """
    changed = Image.fromarray(np.asarray(ImageChops.difference(before, after)).max(axis=2))
    elsewhere_HW = np.asarray(changed.filter(ImageFilter.MaxFilter(9))) == 0
    errors = (np.asarray(result, np.float64) - np.asarray(before))[elsewhere_HW] / 255
    return float(-10 * np.log10(np.square(errors).mean()))


if __name__ == "__main__":
    main()
