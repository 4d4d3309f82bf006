"""Score images of flowers with SigLIP and DINOv2, for the benchmarks on photographs.

Shapes: N images, M training images, D width of an embedding.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import torch
from PIL import Image, ImageOps
from torch import Tensor
from torch.nn.functional import normalize

from bench.data.flowers_data import KINDS, SIGLIP, choose_colours, choose_labels, read_rows
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.media.images import decode, fit
from nextscale.jobs.evaluate.embed import _Thumbnails
from nextscale.jobs.evaluate.scores import find_copies, frechet_distance, nearest_neighbours, precision_recall

FLOWERS = {kind: f"a photo of a {kind}" for kind in KINDS.values()}
DISTRACTORS = (
    "an abstract painting",
    "a blurry pattern",
    "a landscape",
    "a photo of food",
    "a photo of an animal",
)
CHOICES = FLOWERS | {text: text for text in DISTRACTORS}
"""The texts among which SigLIP chooses when it names an image, by label."""


@dataclass(frozen=True)
class Photo:
    """An image file with its labels. `kind` is the label that SigLIP should choose for it."""

    path: Path
    kind: str
    colour: str = ""
    setting: str = ""

    def load(self, side: int = 128) -> Image.Image:
        """Return the central square of the image, resized to `side` pixels."""
        return fit(decode(self.path.read_bytes()), side, side)

    def load_central_view(self) -> Image.Image:
        """Return the central 128 pixels of the image at 144 pixels, which is its first view in training."""
        return self.load(144).crop((8, 8, 136, 136))


def list_photos(folder: Path) -> list[Photo]:
    """Return the photos of `train/` or `held-out/` in a seeded random order, with the kinds taking turns."""
    rows = read_rows(folder)
    photos = [Photo(folder / row["file_name"], row["kind"], row["colour"], row["setting"]) for row in rows]
    seen, turns = Counter[str](), {}
    for photo in random.Random(0).sample(photos, len(photos)):
        seen[photo.kind] += 1
        turns[photo] = seen[photo.kind]
    return sorted(turns, key=turns.__getitem__)


@cache
def load_judge(name: str = SIGLIP) -> PublishedEncoder:
    """Load a published encoder once."""
    return PublishedEncoder(name)


def embed_with_dinov2(images: Iterable[Image.Image]) -> Tensor:
    """Return DINOv2's features [N, D], computed as for the recipe's metrics."""
    return load_judge("facebook/dinov2-small").features(images, 112)


def name_images(images: Sequence[Image.Image], labels: Mapping[str, str] = CHOICES) -> list[str]:
    """Return the label that SigLIP chooses for each image."""
    return choose_labels(load_judge(), load_judge().images(images), labels)


def measure_kernel_distance(first_ND: Tensor, second_MD: Tensor) -> float:
    """Return the kernel distance of two sets of features, with KID's cubic kernel (arXiv 1801.01401).

    The estimate is unbiased, so two samples of one distribution get about 0, whatever their sizes.
    """

    def apply_kernel(rows: Tensor, columns: Tensor) -> Tensor:
        return (rows.double() @ columns.double().T / rows.shape[1] + 1) ** 3

    def average_within(features: Tensor) -> Tensor:
        return apply_kernel(features, features)[~torch.eye(len(features), dtype=torch.bool)].mean()

    between = apply_kernel(first_ND, second_MD).mean()
    return round(float(average_within(first_ND) + average_within(second_MD) - 2 * between), 3)


def measure_agreement(found: Iterable[object], wanted: Iterable[object]) -> float:
    """Return the fraction of positions at which two sequences are equal."""
    matches = [one == other for one, other in zip(found, wanted, strict=True)]
    return round(sum(matches) / len(matches), 3)


def make_images_once(folder: Path, makers: Sequence[Callable[[], Image.Image]]) -> list[Image.Image]:
    """Return the image of each function, and call only those whose image is not yet stored in `folder`."""
    folder.mkdir(parents=True, exist_ok=True)
    for number, make in enumerate(makers):
        if not (folder / f"{number}.png").exists():
            make().save(folder / f"{number}.partial", "PNG")
            (folder / f"{number}.partial").replace(folder / f"{number}.png")
    return [Image.open(folder / f"{number}.png").convert("RGB") for number in range(len(makers))]


def score_names(names: Sequence[str], kinds: Sequence[str]) -> dict[str, Any]:
    """Return the fraction of correct names, overall and for each kind, and the count of each name."""
    pairs = list(zip(names, kinds, strict=True))
    by_kind = {kind: [name for name, wanted in pairs if wanted == kind] for kind in set(kinds)}
    return {
        "images": len(names),
        "kind": measure_agreement(names, kinds),
        "by_kind": {kind: round(found.count(kind) / len(found), 3) for kind, found in by_kind.items()},
        "picked": dict(Counter(names)),
    }


def score_images(images: Sequence[Image.Image], wanted: Sequence[Photo], data: Path) -> dict[str, Any]:
    """Score images that should show the kinds and colours of the `wanted` photos.

    Colours count only where a photo has one. The distance, precision and recall compare the held-out photos
    with equally many of the first images.
    """
    judge, kinds = load_judge(), [photo.kind for photo in wanted]
    images_ND, features_ND = judge.images(images), embed_with_dinov2(images)
    names = choose_labels(judge, images_ND, CHOICES)
    colours = [
        (choose_colours(judge, image_D[None], photo.kind)[0], photo.colour)
        for image_D, photo in zip(images_ND, wanted, strict=True)
        if photo.colour
    ]
    training = list_photos(data / "train")
    nearest_NK = nearest_neighbours(normalize(features_ND), _embed_training_photos(data)[1], 10)[1]
    votes = [Counter(training[row].kind for row in rows).most_common(1)[0][0] for rows in nearest_NK.tolist()]
    real_MD = embed_with_dinov2(photo.load() for photo in list_photos(data / "held-out")[: len(images)])
    pair = features_ND[: len(real_MD)], real_MD
    return score_names(names, kinds) | {
        "right": [name == kind for name, kind in zip(names, kinds, strict=True)],
        "colour": measure_agreement(*zip(*colours, strict=True)),
        "kind_by_dinov2": measure_agreement(votes, kinds),
        "copies": measure_copies(images, data),
        "compared": len(real_MD),
        "frechet_distance": round(frechet_distance(*pair)),
        **dict(zip(("precision", "recall"), precision_recall(*pair), strict=True)),
    }


def measure_copies(images: Sequence[Image.Image], data: Path) -> float:
    """Return the fraction of images that copy a training photo or its mirror image, in either embedding."""
    copies = [
        find_copies(queries_ND, trained_MD)[2]
        for variant in (images, [ImageOps.mirror(image) for image in images])
        for queries_ND, trained_MD in zip(
            _embed_for_copies(variant), _embed_training_photos(data), strict=True
        )
    ]
    return round(float(torch.stack(copies).any(dim=0).float().mean()), 3)


@cache
def _embed_training_photos(data: Path) -> tuple[Tensor, Tensor]:
    return _embed_for_copies([photo.load_central_view() for photo in list_photos(data / "train")])


def _embed_for_copies(images: Sequence[Image.Image]) -> tuple[Tensor, Tensor]:
    return _Thumbnails().images(images), normalize(embed_with_dinov2(images))
