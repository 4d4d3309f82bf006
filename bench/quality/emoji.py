"""Measure whether SigLIP recognises the emoji that an `emoji` model generates, also in unseen compositions.

    python -m bench.quality.emoji ./my-emoji --sheet emoji.png

This takes about 15 minutes on one core. docs/results/shipped-models.md#the-emoji-model explains the metrics.
"""

from __future__ import annotations

import argparse
import io
import math
import random
import statistics
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import islice, product
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from bench.data.emoji_data import IMAGES, training_samples
from bench.data.emoji_scenes import BACKGROUNDS, LAYOUTS, Scene, random_scene
from bench.data.emoji_things import CLDR, FONT, Thing, read_things
from bench.harness import write_result
from nextscale.infra.errors import UserError
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.evaluate.judges import EncoderJudge, load_judge
from nextscale.jobs.evaluate.scores import nearest_neighbours, prompt_agreement
from nextscale.jobs.generate.generator import load_generator
from nextscale.pipelines.workspace.models.resolve import find_model

JUDGE = "google/siglip-base-patch16-224"
NAMES, SHEET, _COLUMNS = 100, 64, 16
SPLITS = ("seen", "held_out")
KINDS = ("real", "reconstructions", "samples")


@dataclass(frozen=True)
class Case:
    """A test case: a prompt, the scene that it describes, and the emoji in that scene to be scored."""

    prompt: str
    scene: Scene
    thing: Thing

    def crop(self, image: Image.Image) -> Image.Image:
        """Crop an image to the box where this case's emoji should be.

        An emoji at another position, or swapped with its partner, is therefore not recognised.
        """
        return image.crop(self.scene.boxes[self.scene.things.index(self.thing)])


class Model:
    """A trained model that generates and reconstructs images, using its own default sampling settings."""

    def __init__(self, name: str | None, home: str | None) -> None:
        found = find_model(name, home).trained
        level = found.levels[found.level]
        self._generator = load_generator(found.transformer, found.tokenizer, level, found.text_tokenizer)
        self.sampling = found.sampling

    def sample(self, cases: Sequence[Case], seed: int) -> list[Image.Image]:
        """Generate one image for each case's prompt, with consecutive seeds that start at `seed`."""
        return [
            self._generator.sample(case.prompt, [seed + number], self.sampling)[0]
            for number, case in enumerate(cases)
        ]

    def reconstruct(self, images: Sequence[Image.Image]) -> list[Image.Image]:
        """Encode and decode the images with the model's tokenizer, and return the reconstructions."""
        tokenizer, schedule = self._generator.tokenizer, self._generator.schedule
        codes_BN = tokenizer.encode(to_tensor(images).to(tokenizer.code_use.device), schedule)
        return self._generator.pictures(list(codes_BN.cpu().numpy()), len(schedule.grids))


def main() -> None:
    """Write a sheet of samples if requested, then measure the model and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("model", nargs="?", help="as for `nextscale generate --model`")
    parser.add_argument("--home", help="measure the last model of this home")
    parser.add_argument("--sheet", type=Path, help=f"write {SHEET} samples into this file")
    parser.add_argument("--seed", type=int, default=0, help="chooses things, prompts and samples")
    parser.add_argument("--things", type=int, default=NAMES, help="judge fewer, and write no result")
    parser.add_argument("--images", type=int, default=IMAGES, help="as given to emoji_data.py")
    parser.add_argument("--data-seed", type=int, default=0, help="the --seed of emoji_data.py")
    parser.add_argument("--font", type=Path, default=FONT)
    parser.add_argument("--cldr", type=Path, default=CLDR)
    options = parser.parse_args()
    if not (options.model or options.home):
        parser.error("name a model or a --home")
    things, model = read_things(options.font, options.cldr), Model(options.model, options.home)
    if options.sheet:
        cases = sheet_cases(things, options.seed)
        sheet(model.sample(cases, options.seed), [case.prompt for case in cases]).save(options.sheet)
    if options.things < 1:
        return
    trained = [scene for scene, _, _ in islice(training_samples(things, options.data_seed), options.images)]
    figures = measure(model, things, trained, options.things, options.seed)
    if options.things >= NAMES:
        write_result("emoji", figures, ["pillow", "torch", "transformers"])


def sheet_cases(things: Sequence[Thing], seed: int) -> list[Case]:
    """Choose the prompts for the sample sheet at random from the seed, with no hand-picking.

    Half of them ask for a single large emoji. Every second one describes a held-out scene.
    """
    rng, layouts = random.Random(seed), ["alone", "alone", "small", "pair"]
    cases = []
    for number, thing in enumerate(rng.sample(things, SHEET)):
        scene = random_scene(layouts[number * len(layouts) // SHEET], thing, things, rng, number % 2 == 1)
        cases.append(Case(scene.caption(rng, synonyms=False), scene, thing))
    return cases


def sheet(images: Sequence[Image.Image], prompts: Sequence[str]) -> Image.Image:
    """Render a contact sheet with each image above its prompt.

    The sheet is built row by row, because `contact_sheet` scales large sheets down.
    """
    rows = [slice(first, first + _COLUMNS) for first in range(0, len(images), _COLUMNS)]
    encoded = (contact_sheet(images[row], prompts[row], _COLUMNS, label_lines=6) for row in rows)
    return Image.fromarray(
        np.vstack([np.asarray(Image.open(io.BytesIO(one)).convert("RGB")) for one in encoded])
    )


def choose_cases(
    judged: Sequence[Thing],
    things: Sequence[Thing],
    trained: Sequence[Scene],
    layout: str,
    split: str,
    seed: int,
) -> list[Case]:
    """Build a test case with a newly worded prompt for each emoji in `judged`.

    If `split` is `seen`, the scenes come from the training data. Otherwise they are held-out scenes.

    Raises:
        UserError: the training data had too few images to show every emoji in this layout.
    """
    rng = random.Random(f"{seed} {layout} {split}")
    seen = {thing: scene for scene in trained if scene.layout == layout for thing in scene.things}
    if split == "seen" and not seen.keys() >= set(judged):
        raise UserError(f"not every thing was trained in the layout {layout!r}", "--images", "Train on more")
    scenes = [
        seen[one] if split == "seen" else random_scene(layout, one, things, rng, True) for one in judged
    ]
    return [
        Case(scene.caption(rng, synonyms=False), scene, one)
        for scene, one in zip(scenes, judged, strict=True)
    ]


def measure(
    model: Model, things: Sequence[Thing], trained: Sequence[Scene], count: int, seed: int
) -> dict[str, Any]:
    """Measure how often SigLIP names the right emoji in real images, their reconstructions, and samples.

    The result has one row for each layout, split and kind of image, and the means over those rows.
    """
    named, judge = random.Random(seed).sample(things, NAMES), load_judge(JUDGE)
    assert isinstance(judge, EncoderJudge)
    names_PD = judge.texts([f"an emoji of {thing.name}" for thing in named])
    rows: list[dict[str, Any]] = []
    for layout, split in product(LAYOUTS, SPLITS):
        cases = choose_cases(named[:count], things, trained, layout, split, seed)
        real = [case.scene.image() for case in cases]
        for kind, images in zip(
            KINDS, (real, model.reconstruct(real), model.sample(cases, seed)), strict=True
        ):
            crops_ND = judge.images(map(Case.crop, cases, images, strict=False))
            picked_N = prompt_agreement(crops_ND, names_PD, torch.arange(len(cases)))[1]
            row = {
                "layout": layout,
                "split": split,
                "images": kind,
                "named": round(float(picked_N.mean()), 3),
            }
            rows.append(row if kind == "real" else row | compare_pixels(cases, images, things))
            print(rows[-1], flush=True)

    def named_share(**wanted: str) -> float:
        return round(statistics.fmean(row["named"] for row in rows if wanted.items() <= row.items()), 3)

    summary = {kind: named_share(images=kind) for kind in KINDS}
    summary |= {f"samples_{split}": named_share(images="samples", split=split) for split in SPLITS}
    summary["samples_to_real"] = round(summary["samples"] / summary["real"], 3)
    print(summary)
    method = {"judge": JUDGE, "names": NAMES, "chance": 1 / NAMES, "things": len(things), "seed": seed}
    return method | {"sampling": model.sampling.model_dump(), "named": summary, "rows": rows}


def compare_pixels(
    cases: Sequence[Case], images: Sequence[Image.Image], things: Sequence[Thing]
) -> dict[str, float]:
    """Measure how closely the images reproduce the font's glyphs, which the model was trained on.

    Returns:
        `memorised` is the fraction of images that are nearer to their own emoji's glyph than to any other.
        `psnr` is the mean PSNR against that glyph, in dB. `background` is the fraction of images whose
        nearest background colour is the requested one.
    """
    memorised, backgrounds, errors = [], [], []
    drawings: dict[str, Tensor] = {}
    for case, image in zip(cases, images, strict=True):
        scene, own_1D = case.scene, _flat([case.crop(image)])
        if scene.background not in drawings:
            alone = (Case("", Scene((one,), scene.places[:1], scene.background), one) for one in things)
            drawings[scene.background] = _flat([one.crop(one.scene.image()) for one in alone])
        own, drawings_MD = things.index(case.thing), drawings[scene.background]
        memorised.append(int(nearest_neighbours(own_1D, drawings_MD)[1]) == own)
        errors.append(float((own_1D - drawings_MD[own]).square().mean()))
        others_MD = _flat([replace(scene, background=name).image() for name in BACKGROUNDS])
        backgrounds.append(
            list(BACKGROUNDS)[int(nearest_neighbours(_flat([image]), others_MD)[1])] == scene.background
        )
    return {
        "memorised": round(statistics.fmean(memorised), 3),
        "psnr": round(statistics.fmean(10 * math.log10(4 / max(error, 1e-10)) for error in errors), 1),
        "background": round(statistics.fmean(backgrounds), 3),
    }


def _flat(images: Sequence[Image.Image]) -> Tensor:
    """Flatten images into pixel vectors [N, D] with values in [-1, 1]."""
    return to_tensor(images).flatten(1)


if __name__ == "__main__":
    try:
        main()
    except UserError as error:
        sys.exit(str(error))
