"""Write the training data of one round: captioned photos, edits, subject pairs and clips.

    python -m bench.base.write_data DATASETS ./round-1 --round 1

The round's number seeds every choice. Only the captioned photos are real: the edits are computed, and the
subject pairs and the clips are composited. All files are lossless and have the size at which they are
encoded, so an image that several records share is encoded once.
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Sequence
from dataclasses import asdict, dataclass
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
from bench.base.photos import SIDE, Photo, correct_articles, read_photos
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

PHOTOS, EDITED_SCENES, SUBJECTS, CLIPS = 1200, 300, 110, 120
"""The size of a round, which the time to encode its images limits."""
_CANVAS = 144
"""The side of a captioned photo, from which extraction crops its views."""
_CAPTION_FORMS = CAPTION_FORMS | {"{kind} photo": 1}
_FRAMES, _FPS = 11, 5


@dataclass(frozen=True)
class Material:
    """The photos and the cutouts from which a round's images are made."""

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
        image = photo.load(self.datasets)
        image = ImageOps.mirror(image) if rng.random() < 0.5 else image
        name = "flower" if photo.dataset == "flowers" and rng.random() < 0.6 else photo.kind
        return Scene(image, name, find_mask(image) if photo.count == "one" else None)


def write_photos(material: Material, folder: Path, count: int, round_: int) -> None:
    """Write a sample of captioned photos. Odd rounds mirror the photos, and each round crops them anew."""
    for photo in random.Random(round_).sample(material.photos, count):
        rng = random.Random(f"{round_}/{photo.file}")
        margin = 0 if photo.dataset == "clothes" else rng.randint(0, 8)
        image = ImageOps.crop(photo.load(material.datasets, _CANVAS + 2 * margin), margin)
        if photo.dataset == "groceries":
            form = rng.choice(("{kind}", "a pile of {kind}", "a photo of {kind}", "many {kind}"))
        elif photo.count == "many":
            form = "many {colour} {kind} flowers"
        else:
            (form,) = rng.choices(list(_CAPTION_FORMS), list(_CAPTION_FORMS.values()))
        caption = correct_articles(form.format_map(asdict(photo)).strip())
        file = folder / photo.kind / f"{Path(photo.file).stem}.png"
        _save(ImageOps.mirror(image) if round_ % 2 else image, file, caption)


def write_edits(material: Material, folder: Path, count: int, rng: random.Random) -> None:
    """Write a few edits for each of `count` scenes, in the layout that a source of kind `pairs` reads."""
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
            name = f"{number:04}-{index:02}-{edit.kind}.png"
            _save(edit.before, folder / "control" / name)
            _save(edit.after, folder / "target" / name, edit.instruction)


def write_subjects(material: Material, folder: Path, count: int, rng: random.Random) -> None:
    """Write a folder for each subject, which shows it at one position in front of three backgrounds."""
    for number in range(count):
        while (scene := material.choose_scene(rng)).mask is None:
            pass
        album, colour = folder / f"{scene.name} {number}", rng.choice(list(BACKDROPS))
        caption = correct_articles(f"a {scene.name} on a {colour} background")
        _save(scene.image, album / "0.png")
        _save(scene.replace_background(material.choose_background(rng)), album / "1.png")
        _save(scene.replace_background(paint_backdrop(colour)), album / "2.png", caption)


def write_clips(material: Material, folder: Path, count: int, rng: random.Random) -> None:
    """Write clips of two seconds, in which a cutout moves in front of a still scene."""
    folder.mkdir(parents=True, exist_ok=True)
    for number in range(count):
        background, cutout = material.choose_scene(rng).image, rng.choice(material.cutouts)
        side, start = rng.randint(32, 48), (rng.randint(28, 100), rng.randint(36, 92))
        # The cutout moves towards the middle, so that the first frame determines the direction.
        distance = 16 if start[0] < SIDE // 2 else -16
        centres = [(round(start[0] + moved), start[1]) for moved in np.linspace(0, distance, _FRAMES)]
        images = [cutout.place(background, side, centre).image for centre in centres]
        frames = [videos.Frame(index / _FPS, np.asarray(image)) for index, image in enumerate(images)]
        (folder / f"{number:04}.mp4").write_bytes(videos.encode(frames, _FPS))


def _save(image: Image.Image, file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    image.save(file, compress_level=1)
    if text:
        file.with_suffix(".txt").write_text(f"{text}\n", "utf-8")


def main(datasets: Path, out: Path, round_: int) -> None:
    """Write the four folders of a round."""
    material = Material(datasets, read_photos("train"), read_cutouts(datasets / "stamps"))
    write_photos(material, out / "photos", PHOTOS, round_)
    write_edits(material, out / "edits", EDITED_SCENES, random.Random(f"{round_}/edits"))
    write_subjects(material, out / "subjects", SUBJECTS, random.Random(f"{round_}/subjects"))
    write_clips(material, out / "videos", CLIPS, random.Random(f"{round_}/videos"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see docs/results/unified-base.md")
    parser.add_argument("out", type=Path, help="a new folder for the round's data")
    parser.add_argument("--round", dest="round_", type=int, required=True, help="the round's number, from 1")
    main(**vars(parser.parse_args()))
