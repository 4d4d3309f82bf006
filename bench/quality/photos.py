"""Measure the autoencoder as a tokenizer, the model `flowers`, and fine-tuning it. See docs/photos.md.

    python -m bench.quality.photos PART DATA WORK [--model flowers] [--things FOLDER]

DATA is what `flowers_data.py` and `flowers_crops.py` wrote. WORK keeps images and homes, so an interrupted
part resumes. Each part writes a results file of its own, and a sheet into WORK.

Shapes: N images, M training images, D width of an embedding.
"""

from __future__ import annotations

import argparse
import json
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

import torch
from PIL import Image, ImageOps
from torch import Tensor
from torch.nn.functional import normalize

import nextscale
from bench.data.flowers_data import KINDS, SIGLIP, choose, colours_of
from bench.harness import kept, write_result
from bench.quality.flowers_train import CURATION, LEAST_TYPICAL
from nextscale.jobs.charts.sheets import reconstruction_sheet
from nextscale.jobs.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.evaluate.embed import _Thumbnails
from nextscale.jobs.evaluate.scores import find_copies, frechet_distance, nearest_neighbours, precision_recall
from nextscale.jobs.media.images import decode, fit, fit_to
from nextscale.jobs.media.tensors import to_images, to_tensor
from nextscale.jobs.tokenizer.garbling import LEAST_PSNR, thumbnail_psnr
from nextscale.model.scales import square

SAMPLES, COMPARED, THINGS, LARGE, SUBJECT_PHOTOS = 200, 100, 60, 20, 20
"""Images: generated; in each set of a distance; of other things; at 256 pixels; to fine-tune on."""

TYPICAL = 0.55
"""Whole photos from this typicality on are the reference of DINOv2's vote and distance."""

NO_FLOWERS = (
    "an abstract painting",
    "a blurry pattern",
    "a landscape",
    "a photo of food",
    "a photo of an animal",
)
FLOWERS = {kind: f"a photo of a {kind}" for kind in KINDS.values()}
CHOICES = FLOWERS | {text: text for text in NO_FLOWERS}


@dataclass(frozen=True)
class Photo:
    """A file with its caption, and the name that SigLIP should pick for it."""

    path: Path
    caption: str
    name: str

    def load(self, side: int = 128) -> Image.Image:
        """Its central square."""
        return fit(decode(self.path.read_bytes()), side, side)


def close_ups(folder: Path, least_typical: float = 0) -> list[Photo]:
    """Those of a split in random order, one of each kind in turn."""
    lines = (folder / "metadata.jsonl").read_text("utf-8").splitlines()
    rows = (row for row in map(json.loads, lines) if row["typicality"] >= least_typical)
    photos = [Photo(folder / r["file_name"], r["text"], KINDS[r["file_name"].split("/")[0]]) for r in rows]
    photos = [one for one in random.Random(0).sample(photos, len(photos)) if "scene" not in one.caption]
    seen = Counter[str]()
    return sorted(photos, key=lambda one: (seen.update([one.name]), seen[one.name])[1])


def things_in(folder: Path, count: int) -> list[Photo]:
    """A sample of images with `.txt` captions, which are their names."""
    files = [file for file in sorted(folder.rglob("*.png")) if file.with_suffix(".txt").exists()]
    captions = {file.with_suffix(".txt").read_text("utf-8").strip(): file for file in files}
    return [Photo(captions[text], text, text) for text in random.Random(0).sample(list(captions), count)]


@cache
def encoder(name: str = SIGLIP) -> PublishedEncoder:
    """A judge, loaded once."""
    return PublishedEncoder(name)


def dinov2(images: Iterable[Image.Image]) -> Tensor:
    """Features [N, D], as the recipe's metrics take them."""
    return encoder("facebook/dinov2-small").features(images, 112)


def share(found: Iterable[object], wanted: Iterable[object]) -> float:
    """Of the pairs that are equal."""
    same = [one == other for one, other in zip(found, wanted, strict=True)]
    return round(sum(same) / len(same), 3)


def stored(folder: Path, makers: Sequence[Callable[[], Image.Image]]) -> list[Image.Image]:
    """Images that are made once."""
    folder.mkdir(parents=True, exist_ok=True)
    for number, make in enumerate(makers):
        if not (folder / f"{number}.png").exists():
            make().save(folder / f"{number}.partial", "PNG")
            (folder / f"{number}.partial").replace(folder / f"{number}.png")
    return [Image.open(folder / f"{number}.png").convert("RGB") for number in range(len(makers))]


def reconstructed(model: nextscale.Model, photos: Sequence[Photo], work: Path, doubled: bool = False) -> Any:
    """The photos at the model's size or twice that, and the same through its tokenizer."""
    level = model.trained.levels[model.trained.level]
    sides = [rows for rows, _ in level.schedules()[0].grids]
    schedule = square([*sides, *[2 * sides[-1]] * doubled], level.cell)
    originals = [fit_to(decode(one.path.read_bytes()), schedule) for one in photos]

    def through(image: Image.Image) -> Image.Image:
        return to_images(
            model.tokenizer.decode(model.tokenizer.encode(to_tensor([image]), schedule), schedule)
        )[0]

    return originals, stored(work, [partial(through, one) for one in originals])


def measure_tokenizer(args: argparse.Namespace) -> dict[str, Any]:
    """How often SigLIP names reconstructions and their originals; and what tells a garbled image."""
    flowers, things = close_ups(args.data / "held-out")[:COMPARED], things_in(args.things, THINGS)
    names = {one.name: one.name for one in things}

    def row(key: str, model: str, photos: Sequence[Photo], labels: Mapping[str, str]) -> dict[str, Any]:
        pair = reconstructed(nextscale.load(model), photos, args.work / key, doubled=key.endswith("256"))
        reconstruction_sheet(pair[0][:10], {"from tokens": pair[1][:10]}).save(args.work / f"{key}.png")
        psnr_N, wanted = thumbnail_psnr(*map(to_tensor, pair)), [one.name for one in photos]
        named = (share(choose(encoder(), encoder().images(images), labels), wanted) for images in pair)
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
    return {key: kept(args.work, key, partial(row, key, *rest)) for key, rest in rows.items()}


def prompts_of(data: Path) -> list[Photo]:
    """Held-out close-ups whose captions are the prompts: as many of each kind, some repeated."""
    photos = close_ups(data / "held-out")
    kinds = [[one for one in photos if one.name == kind] for kind in FLOWERS]
    return [some[number % len(some)] for number in range(SAMPLES // len(kinds)) for some in kinds]


def generated(model: nextscale.Model, prompts: Sequence[str], work: Path) -> list[Image.Image]:
    """An image for each prompt, whose seed is its number."""

    def make(seed: int) -> Image.Image:
        return model.generate(prompts[seed], seed=seed)[0]

    return stored(work, [partial(make, seed) for seed in range(len(prompts))])


def judged(images: Sequence[Image.Image], photos: Sequence[Photo], data: Path) -> dict[str, Any]:
    """The scores of images that should show what the photos' captions say."""
    kinds, training = [one.name for one in photos], close_ups(data / "train", TYPICAL)
    images_ND, features_ND, trained_MD = encoder().images(images), dinov2(images), _reference(data)
    named = choose(encoder(), images_ND, CHOICES)
    colours = [
        colours_of(encoder(), one_D[None], kind)[0] for one_D, kind in zip(images_ND, kinds, strict=True)
    ]
    nearest_NK = nearest_neighbours(normalize(features_ND), normalize(trained_MD), 10)[1]
    votes = [Counter(training[row].name for row in rows).most_common(1)[0][0] for rows in nearest_NK.tolist()]
    spaces = [
        zip(_spaces(some), _seen(data), strict=True) for some in (images, [*map(ImageOps.mirror, images)])
    ]
    copies_N = torch.stack([find_copies(*pair)[2] for pairs in spaces for pair in pairs]).any(dim=0)
    pair = features_ND[:COMPARED], trained_MD[:COMPARED]
    return {
        "images": len(images),
        "kind": share(named, kinds),
        "kind_among_flowers": share(choose(encoder(), images_ND, FLOWERS), kinds),
        "by_kind": {kind: sum(a == b == kind for a, b in zip(named, kinds, strict=True)) for kind in FLOWERS},
        "picked": dict(Counter(named)),
        "colour": share(colours, (one.caption.split()[1] for one in photos)),
        "kind_by_dinov2": share(votes, kinds),
        "copies": round(float(copies_N.float().mean()), 3),
        "frechet_distance": round(frechet_distance(*pair)),
        **dict(zip(("precision", "recall"), precision_recall(*pair), strict=True)),
    }


@cache
def _reference(data: Path) -> Tensor:
    return dinov2(one.load() for one in close_ups(data / "train", TYPICAL))


@cache
def _seen(data: Path) -> tuple[Tensor, Tensor]:
    """Of the central view of each crop that the model was trained on."""
    return _spaces([one.load(144).crop((8, 8, 136, 136)) for one in close_ups(data / "crops", LEAST_TYPICAL)])


def _spaces(images: Sequence[Image.Image]) -> tuple[Tensor, Tensor]:
    return _Thumbnails().images(images), normalize(dinov2(images))


def measure_baselines(args: argparse.Namespace) -> dict[str, Any]:
    """The scores of real photos, their reconstructions, and `--recipe folder` on the typical whole photos."""
    real, prompts = close_ups(args.data / "held-out")[:COMPARED], prompts_of(args.data)[:COMPARED]
    originals, decoded = reconstructed(nextscale.load(args.model), real, args.work / "flowers")
    settings = [
        f"sources.t2i.uri={args.data / 'train'}",
        CURATION,
        f"curation.t2i.scores.unusual.min={TYPICAL}",
    ]

    @cache
    def trained() -> nextscale.Model:
        project = nextscale.Project("folder", args.work / "folder", settings)
        project.build("training/pretrain_256,tokenizer/decoder")
        return nextscale.load(home=project.home)

    def make(seed: int) -> Image.Image:
        return trained().generate(prompts[seed].caption, seed=seed)[0]

    samples = stored(args.work / "of-folder", [partial(make, seed) for seed in range(len(prompts))])
    rows = {"real": (originals, real), "reconstructions": (decoded, real), "folder": (samples, prompts)}
    return {name: kept(args.work, name, partial(judged, *row, args.data)) for name, row in rows.items()}


def measure_samples(args: argparse.Namespace) -> dict[str, Any]:
    """The scores of the model's images, and of its descriptions of held-out photos."""
    model, prompts, real = (
        nextscale.load(args.model),
        prompts_of(args.data),
        close_ups(args.data / "held-out"),
    )
    samples = generated(model, [one.caption for one in prompts], args.work / "samples")
    rows = {kind: samples[number :: len(FLOWERS)][:12] for number, kind in enumerate(FLOWERS)}
    reconstruction_sheet([one.load() for one in real[:12]], rows).save(args.work / "samples.png")
    growing = model.generate(prompts[0].caption, seed=0, show_scales=True)
    side, columns = growing[0].width, len(growing)
    first = Image.new("RGB", (columns * side, 3 * side))
    for place, image in enumerate([*samples[: 2 * columns], *growing]):
        first.paste(image, (place % columns * side, place // columns * side))
    first.save(args.work / "first-samples.jpg", quality=90)
    said = kept(args.work, "descriptions", lambda: [model.describe(one.load()) for one in real[:COMPARED]])
    words = [
        (one.caption.split(), [*text.split(), "", "", ""]) for one, text in zip(real, said, strict=False)
    ]
    right = {
        name: share(*zip(*((a[at], b[at]) for a, b in words), strict=True))
        for name, at in (("colour", 1), ("kind", 2))
    }
    return {
        "samples": kept(args.work, "samples", partial(judged, samples, prompts, args.data)),
        "descriptions": {"photos": len(said), **right},
    }


def measure_finetune(args: argparse.Namespace) -> dict[str, Any]:
    """Fine-tune on twenty images of `--things`, all captioned with `--subject`, by the README's command."""
    photos, folder = things_in(args.things, SUBJECT_PHOTOS), args.work / "subject"
    folder.mkdir(parents=True, exist_ok=True)
    for number, one in enumerate(photos):
        (folder / f"{number}.png").write_bytes(one.path.read_bytes())
        (folder / f"{number}.txt").write_text(args.subject)
    project = nextscale.Project(
        "finetune", args.work / "tuned", [f"model.pretrained={args.model}", f"sources.t2i.uri={folder}"]
    )

    def seconds() -> int:
        start = time.monotonic()
        project.build()
        return round(time.monotonic() - start)

    figures = {"seconds": kept(args.work, "seconds", seconds), "subject": args.subject}
    model = nextscale.load(home=project.home)
    (schedule,) = model.trained.levels[model.trained.level].schedules()
    inputs = [fit_to(decode(one.path.read_bytes()), schedule) for one in photos]  # padded, as in training
    samples = generated(model, [args.subject] * len(photos), args.work / "of-subject")
    reconstruction_sheet(inputs[:10], {"generated": samples[:10]}).save(args.work / "finetune.png")
    labels = {args.subject: f"a photo of {args.subject}"} | {
        k: v for k, v in CHOICES.items() if "animal" not in k
    }
    for name, images in {"inputs": inputs, "samples": samples}.items():
        figures[name] = share(
            choose(encoder(), encoder().images(images), labels), [args.subject] * len(images)
        )
    copies_N = find_copies(*(_Thumbnails().images(some) for some in (samples, inputs)))[2]
    return figures | {"copies": round(float(copies_N.float().mean()), 3)}


PARTS = {
    "tokenizer": measure_tokenizer,
    "baselines": measure_baselines,
    "samples": measure_samples,
    "finetune": measure_finetune,
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("data", type=Path, help="what flowers_data.py wrote")
    parser.add_argument("work", type=Path, help="for images, homes and sheets")
    parser.add_argument("--model", default="flowers", help="a shipped model or an export")
    parser.add_argument("--things", type=Path, help="PNGs with .txt captions, for `tokenizer` and `finetune`")
    parser.add_argument("--subject", default="a bird", help="for `finetune`: what all of them show")
    arguments = parser.parse_args()
    write_result(
        f"photos-{arguments.part}", PARTS[arguments.part](arguments), ["torch", "diffusers", "transformers"]
    )
