"""Measure a model of photographs: its tokenizer, samples, descriptions and fine-tuning.

    python -m bench.quality.photos PART DATA WORK [--model flowers-v2] [--things FOLDER]

DATA is the output of `bench/data/flowers_data.py`, except in the part `clothes`. WORK keeps images and homes,
so an interrupted part resumes. Each part writes a results file of its own, and a contact sheet into WORK. See
docs/results/learning.md#photos.

Shapes: N images.
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from PIL import Image

import nextscale
from bench.data.flowers_data import COLOURS, KINDS, write_caption
from bench.harness import kept, write_result
from bench.quality.photo_judges import (
    CHOICES,
    DISTRACTORS,
    FLOWERS,
    Photo,
    list_photos,
    make_images_once,
    measure_agreement,
    name_images,
    score_images,
    score_names,
)
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.charts.sheets import reconstruction_sheet
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.evaluate.embed import _Thumbnails
from nextscale.jobs.evaluate.scores import find_copies
from nextscale.model.images.resizing import fit_to
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.garbling import LEAST_PSNR, thumbnail_psnr
from nextscale.model.scales import square

SAMPLES, COMPARED, THINGS, LARGE, SUBJECT_PHOTOS = 200, 100, 60, 20, 20
"""The numbers of images: generated; in smaller sets; of other things; at 256 pixels; to fine-tune on."""

_ON_ONE_CORE = ("stages.finetune.workers=1", "stages.finetune.threads=1")
_LONG_PROMPT = "a {colour} {kind} {setting}"
_PROMPT_FORMS = (_LONG_PROMPT, "a {colour} {kind}", _LONG_PROMPT, "{colour} {kind}") * 2 + (
    _LONG_PROMPT,
    "a {kind}",
)
"""The forms that the prompts of each kind take in turn. Half of them have two or three words."""


def list_things(folder: Path, count: int) -> list[Photo]:
    """Return a seeded sample of the images that have `.txt` captions, with the captions as their kinds."""
    files = [file for file in sorted(folder.rglob("*.png")) if file.with_suffix(".txt").exists()]
    captions = {file.with_suffix(".txt").read_text("utf-8").strip(): file for file in files}
    return [Photo(captions[text], text) for text in random.Random(0).sample(list(captions), count)]


def reconstruct(
    model: nextscale.Model, photos: Sequence[Photo], work: Path, doubled: bool = False
) -> tuple[list[Image.Image], list[Image.Image]]:
    """Return the photos at the model's size or twice that size, and their reconstructions from codes."""
    level = model.trained.levels[model.trained.level]
    sides = [rows for rows, _ in level.schedules()[0].grids]
    schedule = square([*sides, *[2 * sides[-1]] * doubled], level.cell)
    originals = [fit_to(decode(photo.path.read_bytes()), schedule) for photo in photos]

    def encode_and_decode(image: Image.Image) -> Image.Image:
        codes_1N = model.tokenizer.encode(to_tensor([image]), schedule)
        return to_images(model.tokenizer.decode(codes_1N, schedule))[0]

    return originals, make_images_once(work, [partial(encode_and_decode, image) for image in originals])


def generate_images(model: nextscale.Model, prompts: Sequence[str], work: Path) -> list[Image.Image]:
    """Return an image for each prompt, with the prompt's position as its seed."""

    def generate(seed: int) -> Image.Image:
        return model.generate(prompts[seed], seed=seed)[0]

    return make_images_once(work, [partial(generate, seed) for seed in range(len(prompts))])


def measure_tokenizer(args: argparse.Namespace) -> dict[str, Any]:
    """Measure how often SigLIP names reconstructions and their originals, and the PSNR of thumbnails."""
    flowers, things = list_photos(args.data / "held-out")[:COMPARED], list_things(args.things, THINGS)
    names = {photo.kind: photo.kind for photo in things}

    def measure(key: str, model: str, photos: Sequence[Photo], labels: Mapping[str, str]) -> dict[str, Any]:
        pair = reconstruct(nextscale.load(model), photos, args.work / key, doubled=key.endswith("256"))
        reconstruction_sheet(pair[0][:10], {"from tokens": pair[1][:10]}).save(args.work / f"{key}.png")
        psnr_N, wanted = thumbnail_psnr(*map(to_tensor, pair)), [photo.kind for photo in photos]
        named = (measure_agreement(name_images(images, labels), wanted) for images in pair)
        return {
            "images": len(photos),
            **dict(zip(("originals", "reconstructions"), named, strict=True)),
            "garbled": round(float((psnr_N < LEAST_PSNR).float().mean()), 3),
            "thumbnail_psnr": [round(float(psnr_N.quantile(at)), 1) for at in (0, 0.5, 1)],
        }

    rows = {
        "flowers": (args.model, flowers, CHOICES),
        "things": (args.model, things, names),
        "flowers-256": (args.model, flowers[: LARGE // 2], CHOICES),
        "things-256": (args.model, things[: LARGE // 2], names),
        "builtin-flowers": ("builtin", flowers[: LARGE * 2], CHOICES),
    }
    return {key: kept(args.work, key, partial(measure, key, *rest)) for key, rest in rows.items()}


def measure_recipe(args: argparse.Namespace) -> dict[str, Any]:
    """Score a model that `--recipe photos` trained on the raw archive, whose captions are folder names.

    With `--earlier`, the model that an earlier release trained is scored in the same way.
    """
    folders = list(KINDS) * (SAMPLES // len(KINDS))

    def score(name: str, key: str) -> dict[str, Any]:
        model = nextscale.load(name)
        Runner("cpu", Inference(fast_kernels=True)).prepare_tokenizer(model.tokenizer)
        samples = generate_images(model, [f"{folder} photo" for folder in folders], args.work / f"of-{key}")
        _save_grid(samples[:30], 10, args.work / f"{key}.png")
        return score_names(name_images(samples), [KINDS[folder] for folder in folders])

    earlier = kept(args.work, "earlier", partial(score, args.earlier, "earlier")) if args.earlier else None
    return score(args.model, "recipe") | {"earlier": earlier}


def measure_clothes(args: argparse.Namespace) -> dict[str, Any]:
    """Score the samples of a model that `--recipe photos` trained on clothes. Score real photos too.

    DATA is the folder `test` of github.com/alexeygrigorev/clothing-dataset-small.
    """
    folders = sorted(folder for folder in args.data.iterdir() if folder.is_dir())
    photos = [
        Photo(sorted(folder.glob("*.jpg"))[turn], folder.name)
        for turn in range(COMPARED // len(folders))
        for folder in folders
    ]
    kinds, model = [photo.kind for photo in photos], nextscale.load(args.model)
    samples = generate_images(model, [f"{kind} photo" for kind in kinds], args.work / "of-clothes")
    _save_grid(samples[:30], 10, args.work / "clothes.png")
    labels = {kind: f"a photo of a {kind}" for kind in kinds} | {text: text for text in DISTRACTORS}
    rows = {"samples": samples, "real": [photo.load() for photo in photos]}
    return {name: score_names(name_images(images, labels), kinds) for name, images in rows.items()}


def list_prompts(folder: Path) -> list[tuple[str, Photo]]:
    """Return equally many prompts for each kind, each with the photo of `folder` whose labels it names."""
    photos, prompts = list_photos(folder), []
    for turn in range(SAMPLES // len(FLOWERS)):
        form = _PROMPT_FORMS[turn % len(_PROMPT_FORMS)]
        for kind in FLOWERS:
            of_kind = [photo for photo in photos if photo.kind == kind]
            photo = of_kind[turn % len(of_kind)]
            asked = photo if "{colour}" in form else replace(photo, colour="")
            prompts.append((write_caption(form, asdict(photo)), asked))
    return prompts


def measure_samples(args: argparse.Namespace) -> dict[str, Any]:
    """Score the model's images, and real training photos for comparison."""
    prompts, wanted = zip(*list_prompts(args.data / "held-out"), strict=True)
    samples = generate_images(nextscale.load(args.model), prompts, args.work / "samples")
    by_kind = [image for kind in range(len(FLOWERS)) for image in samples[kind :: len(FLOWERS)][:10]]
    _save_grid(by_kind, 10, args.work / "samples.png")
    scores = kept(args.work, "samples", partial(score_images, samples, wanted, args.data))
    right = scores.pop("right")
    short = [is_right for is_right, prompt in zip(right, prompts, strict=True) if len(prompt.split()) <= 3]
    real = list_photos(args.data / "train")[:COMPARED]
    of_real = kept(args.work, "real", lambda: score_images([photo.load() for photo in real], real, args.data))
    return {
        "samples": scores | {"short_prompts": len(short), "kind_if_short": round(sum(short) / len(short), 3)},
        # These photos are in the training set, so they would vote for themselves and count as copies.
        "real": {key: of_real[key] for key in of_real.keys() - {"right", "copies", "kind_by_dinov2"}},
    }


def measure_descriptions(args: argparse.Namespace) -> dict[str, Any]:
    """Measure how often the model's description of a held-out photo names its kind and its colour."""
    model, photos = nextscale.load(args.model), list_photos(args.data / "held-out")
    texts = kept(args.work, "descriptions", lambda: [model.describe(photo.load()) for photo in photos])
    words = [text.split() for text in texts]
    kinds = [next((word for word in some if word in FLOWERS), None) for some in words]
    known_colours = {colour for of_kind in COLOURS.values() for colour in of_kind}
    colours = [next((word for word in some if word in known_colours), None) for some in words]
    return {
        "photos": len(photos),
        "kind": measure_agreement(kinds, (photo.kind for photo in photos)),
        "colour": measure_agreement(colours, (photo.colour for photo in photos)),
    }


def measure_finetune(args: argparse.Namespace) -> dict[str, Any]:
    """Fine-tune on twenty images of `--things`, all captioned with `--subject`, and score samples."""
    photos, folder = list_things(args.things, SUBJECT_PHOTOS), args.work / "subject"
    folder.mkdir(parents=True, exist_ok=True)
    for number, photo in enumerate(photos):
        (folder / f"{number}.png").write_bytes(photo.path.read_bytes())
        (folder / f"{number}.txt").write_text(args.subject)
    settings = [f"model.pretrained={args.model}", f"sources.t2i.uri={folder}", *_ON_ONE_CORE]
    project = nextscale.Project("finetune", args.work / "tuned", settings)
    project.build("training/finetune,tokenizer/decoder")
    figures: dict[str, Any] = {"subject": args.subject}
    model = nextscale.load(home=project.home)
    (schedule,) = model.trained.levels[model.trained.level].schedules()
    inputs = [fit_to(decode(photo.path.read_bytes()), schedule) for photo in photos]  # padded, as in training
    samples = generate_images(model, [args.subject] * len(photos), args.work / "of-subject")
    reconstruction_sheet(inputs[:10], {"generated": samples[:10]}).save(args.work / "finetune.png")
    labels = {args.subject: f"a photo of {args.subject}"}
    labels |= {label: text for label, text in CHOICES.items() if "animal" not in label}
    for name, images in {"inputs": inputs, "samples": samples}.items():
        figures[name] = measure_agreement(name_images(images, labels), [args.subject] * len(images))
    copies_N = find_copies(*(_Thumbnails().images(some) for some in (samples, inputs)))[2]
    return figures | {"copies": round(float(copies_N.float().mean()), 3)}


def _save_grid(images: Sequence[Image.Image], columns: int, file: Path) -> None:
    side = images[0].width
    grid = Image.new("RGB", (columns * side, len(images) // columns * side))
    for number, image in enumerate(images):
        grid.paste(image, (number % columns * side, number // columns * side))
    grid.save(file)


PARTS = {
    "tokenizer": measure_tokenizer,
    "recipe": measure_recipe,
    "clothes": measure_clothes,
    "samples": measure_samples,
    "descriptions": measure_descriptions,
    "finetune": measure_finetune,
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("part", choices=PARTS)
    parser.add_argument(
        "data", type=Path, help="the folder that flowers_data.py wrote, or the photos of clothes"
    )
    parser.add_argument("work", type=Path, help="a folder for images, homes and contact sheets")
    parser.add_argument("--model", default="flowers-v2", help="a shipped model or an export")
    parser.add_argument("--earlier", help="for `recipe`: a second model, to compare with")
    parser.add_argument("--things", type=Path, help="PNGs with .txt captions, for `tokenizer` and `finetune`")
    parser.add_argument("--subject", default="a bird", help="for `finetune`: the caption of all images")
    arguments = parser.parse_args()
    write_result(
        f"photos-{arguments.part}", PARTS[arguments.part](arguments), ["torch", "diffusers", "transformers"]
    )
