"""Write the base model's training data: captioned photos, edits, subject pairs and clips.

    python -m bench.base.write_data DATASETS ./data --seeds 3 4

Each seed adds a part of the data. An odd seed mirrors the captioned photos, and makes its edits and clips of
them. An even seed makes its edits and clips of the scenery. The validation split uses only held-out photos,
but the same cutouts.

Only the captioned photos are real: the edits are computed, and the subject pairs and the clips are
composited. All images are lossless and have the size at which they are encoded, so an image that several
records share is encoded once.
"""

from __future__ import annotations

import argparse
import math
import random
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
from PIL import Image, ImageOps

from bench.base.edits import (
    KINDS_FOR_ANY_IMAGE,
    KINDS_WITH_MASK,
    compute_edits,
    compute_motions,
    compute_removal,
)
from bench.base.photos import SCENERY, SIDE, Photo, correct_articles, read_photos
from bench.base.scenes import (
    BACKDROPS,
    Cutout,
    Scene,
    cut_background,
    find_mask,
    paint_backdrop,
    read_cutouts,
)
from bench.data.flowers_data import CAPTION_FORMS
from nextscale.jobs.common.media import videos

EDITED_SCENES, SUBJECTS, CLIPS = 300, 100, 120
"""The amount of data for one seed, which the time to encode its images limits."""
LANDSCAPES = {
    "sea": "by the sea",
    "mountain": "in the mountains",
    "forest": "in a forest",
    "field": "in a field",
    "sky": "in the sky",
    "night sky": "under a night sky",
}
"""The kinds of scenery that a small model can generate, each with its words as a subject's setting."""
_CROPS_PER_LANDSCAPE = 4
_VALIDATION_FRACTION = 0.05
_CANVAS = 144
"""The side of a captioned photo, from which extraction crops its views."""
_CAPTION_FORMS = CAPTION_FORMS | {"{kind} photo": 1}
_FRAMES, _FPS = 11, 5


@dataclass(frozen=True)
class Material:
    """The photos and the cutouts from which images are made."""

    datasets: Path
    photos: Sequence[Photo]
    cutouts: Sequence[Cutout]

    def choose_photo(self, rng: random.Random) -> Photo:
        """Choose a photo. Flowers are chosen less often than their number suggests, for more variety."""
        weights = [1 if photo.dataset == "flowers" else 3 for photo in self.photos]
        return rng.choices(self.photos, weights)[0]

    def choose_background(self, rng: random.Random) -> Image.Image:
        """Return a corner of a photo, or sometimes a plain backdrop."""
        if rng.random() < 0.25:
            return paint_backdrop(rng.choice(list(BACKDROPS)))
        return cut_background(self.choose_photo(rng).load(self.datasets, 4 * SIDE), rng)

    def choose_scene(self, rng: random.Random) -> Scene:
        """Return a photo, or a cutout in front of a background."""
        if rng.random() < 0.35:
            centre = rng.randint(52, 76), rng.randint(52, 76)
            return rng.choice(self.cutouts).place(self.choose_background(rng), rng.randint(84, 128), centre)
        photo = self.choose_photo(rng)
        if photo.dataset == "cid22":
            photo = photo.crop_randomly(0.7 if photo.count == "one" else 0.3, rng)
        image = photo.load(self.datasets)
        image = ImageOps.mirror(image) if rng.random() < 0.5 else image
        name = "flower" if photo.dataset == "flowers" and rng.random() < 0.6 else photo.kind
        return Scene(image, name, find_mask(image) if photo.count == "one" else None)


def write_photos(material: Material, folder: Path, seed: int) -> None:
    """Write the photos with captions. Each seed crops the photos differently, and an odd one mirrors them."""
    for photo in material.photos:
        rng = random.Random(f"{seed}/{photo.file}")
        margin = 0 if photo.dataset == "clothes" else rng.randint(0, 8)
        image = ImageOps.crop(photo.load(material.datasets, _CANVAS + 2 * margin), margin)
        if photo.dataset == "groceries":
            form = rng.choice(("{kind}", "a pile of {kind}", "a photo of {kind}", "many {kind}"))
        elif photo.count == "many":
            form = "many {colour} {kind} flowers"
        else:
            (form,) = rng.choices(list(_CAPTION_FORMS), list(_CAPTION_FORMS.values()))
        caption = correct_articles(form.format_map(asdict(photo)).strip())
        file = folder / photo.kind / f"{seed}-{Path(photo.file).stem}.png"
        _save(ImageOps.mirror(image) if seed % 2 else image, file, caption)


def write_landscapes(landscapes: Material, folder: Path, seed: int) -> None:
    """Write a few captioned crops of each landscape."""
    rng = random.Random(f"{seed}/landscapes")
    for number, photo in enumerate([*landscapes.photos] * _CROPS_PER_LANDSCAPE):
        image = photo.crop_randomly(0.45, rng).load(landscapes.datasets, _CANVAS)
        caption = rng.choice(("{}", "a {}", "the {}", "a photo of the {}")).format(photo.kind)
        _save(
            ImageOps.mirror(image) if seed % 2 else image,
            folder / photo.kind / f"{seed}-{number}.png",
            caption,
        )


def write_edits(material: Material, folder: Path, count: int, seed: int) -> None:
    """Write a few edits for each of `count` scenes, in the layout that a source of kind `pairs` reads."""
    rng = random.Random(f"{seed}/edits")
    for number in range(count):
        scene = material.choose_scene(rng)
        kinds = rng.sample(KINDS_FOR_ANY_IMAGE, 2)
        if scene.mask and rng.random() < 0.75:
            kinds.append(rng.choice(KINDS_WITH_MASK))
        edits = [edit for kind in kinds for edit in compute_edits(scene, kind, rng)]
        if rng.random() < 0.15:
            edits.append(compute_removal(scene, rng.choice(material.cutouts), rng))
        elif rng.random() < 0.3:
            edits += compute_motions(scene, rng.choice(material.cutouts), rng)
        for index, edit in enumerate(edits):
            name = f"{seed}-{number:04}-{index:02}-{edit.kind}.png"
            _save(edit.before, folder / "control" / name)
            _save(edit.after, folder / "target" / name, edit.instruction)


def write_subjects(material: Material, landscapes: Material, folder: Path, count: int, seed: int) -> None:
    """Write a folder for each subject, which shows it at one position in front of four backgrounds."""
    rng = random.Random(f"{seed}/subjects")
    for number in range(count):
        while (scene := material.choose_scene(rng)).mask is None:
            pass
        album, colour = folder / f"{scene.name} {seed}{number:03}", rng.choice(list(BACKDROPS))
        landscape = landscapes.choose_photo(rng).crop_randomly(0.45, rng)
        backgrounds = {
            "": material.choose_background(rng),
            f"a {scene.name} on a {colour} background": paint_backdrop(colour),
            f"a {scene.name} {LANDSCAPES[landscape.kind]}": landscape.load(landscapes.datasets),
        }
        _save(scene.image, album / "0.png")
        for index, (caption, background) in enumerate(backgrounds.items(), 1):
            _save(scene.replace_background(background), album / f"{index}.png", correct_articles(caption))


def write_clips(material: Material, folder: Path, count: int, seed: int) -> None:
    """Write clips of two seconds, in which a cutout moves in front of a still scene."""
    rng = random.Random(f"{seed}/videos")
    folder.mkdir(parents=True, exist_ok=True)
    for number in range(count):
        background, cutout = material.choose_scene(rng).image, rng.choice(material.cutouts)
        side, start = rng.randint(32, 48), (rng.randint(28, 100), rng.randint(36, 92))
        # The cutout moves towards the middle, so that the first frame determines the direction.
        distance = 16 if start[0] < SIDE // 2 else -16
        centres = [(round(start[0] + moved), start[1]) for moved in np.linspace(0, distance, _FRAMES)]
        images = [cutout.place(background, side, centre).image for centre in centres]
        frames = [videos.Frame(index / _FPS, np.asarray(image)) for index, image in enumerate(images)]
        (folder / f"{seed}-{number:04}.mp4").write_bytes(videos.encode(frames, _FPS))


def _save(image: Image.Image, file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    image.save(file, compress_level=1)
    if text:
        file.with_suffix(".txt").write_text(f"{text}\n", "utf-8")


def write_part(
    photos: Material, scenery: Material, out: Path, split: str, seed: int, fraction: float
) -> None:
    """Add one seed's data to a split of all families, with a `fraction` of the usual computed records."""
    landscapes = replace(scenery, photos=[photo for photo in scenery.photos if photo.kind in LANDSCAPES])
    edited = photos if seed % 2 else scenery
    scenes, subjects, clips = (math.ceil(fraction * count) for count in (EDITED_SCENES, SUBJECTS, CLIPS))
    write_photos(photos, out / "photos" / split, seed)
    write_landscapes(landscapes, out / "photos" / split, seed)
    write_edits(edited, out / "edits" / split, scenes, seed)
    write_subjects(edited, landscapes, out / "subjects" / split, subjects, seed)
    write_clips(edited, out / "videos" / split, clips, seed)


def main(datasets: Path, out: Path, seeds: Sequence[int]) -> None:
    """Write the training split of the given seeds, and a validation split that does not depend on them."""
    material = partial(Material, datasets, cutouts=read_cutouts(datasets / "stamps"))
    for seed in seeds:
        write_part(
            material(read_photos("train")), material(read_photos("train", SCENERY)), out, "train", seed, 1
        )
    held_out = material(read_photos("held-out")[::4]), material(read_photos("held-out", SCENERY))
    write_part(*held_out, out, "validation", 0, _VALIDATION_FRACTION)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see bench/README.md")
    parser.add_argument("out", type=Path, help="a new folder for the data")
    parser.add_argument("--seeds", type=int, nargs="+", required=True, help="a seed for each part, from 1")
    main(**vars(parser.parse_args()))
