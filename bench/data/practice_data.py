"""Write the tiny synthetic datasets and the recipe on which the guide's commands run.

    python -m bench.data.practice_data out/practice

Most of the datasets have a few bad records, so that curation has something to reject.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterable
from pathlib import Path

from PIL import Image, ImageOps

from bench.data.hearts_data import write_hearts
from nextscale.jobs.common.media.videos import encode
from nextscale.jobs.sample_data.scenes.texts import write_text
from nextscale.jobs.sample_data.scenes.videos import FPS, frames, sample_video

RECIPE = """\
format: 3
name: practice
model: {pretrained: builtin}
sources:
  t2i: {uri: ./hearts}
curation:
  t2i:
    filters: {min_entropy: 0}
    duplicates: {max_distance: 0, max_colour_difference: 0}
stages:
  finetune:
    steps: 10
    warmup_steps: 2
    packs_per_step: 1
    workers: 1
    packing: {max_tokens: 640, held_out: 0.2, min_balance: 0}
metrics: null
"""


def main() -> None:
    """Write the datasets and the recipe to the folder named on the command line."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    hearts = write_hearts(folder / "hearts")
    write_edits(folder / "edits", hearts[:8])
    write_subjects(folder / "subjects", hearts[:3])
    write_videos(folder / "videos")
    write_pages(folder / "pages", hearts[:9])
    write_dialogues(folder / "dialogues", hearts[:8])
    write_rows(folder / "texts", ({"text": write_text(0, index).text} for index in range(30)))
    (folder / "recipe.yaml").write_text(RECIPE, encoding="utf-8")


def write_pages(folder: Path, images: list[Image.Image]) -> None:
    """Write four Markdown pages below a logo. The first is long, and the last has lost its image."""
    for number, image in enumerate(images):
        save_image(image.resize((128, 128)), folder / f"images/{number}.png")
    for page, numbers in enumerate([(1, 2, 3, 4, 5), (6,), (7, 8), (9,)]):
        steps = (f"Step {n}: cut out a heart of paper, and paint it like this one." for n in numbers)
        body = "".join(f"{text}\n\n![](images/{n}.png)\n\n" for text, n in zip(steps, numbers, strict=True))
        (folder / f"card-{page}.md").write_text(f"![](images/0.png)\n\n{body}", encoding="utf-8")


def write_edits(folder: Path, images: list[Image.Image]) -> None:
    """Write an edit that removes the colours of each image. The first result is left unchanged."""
    for number, image in enumerate(images):
        save_image(image, folder / f"control/{number}.png")
        save_image(ImageOps.grayscale(image) if number else image, folder / f"target/{number}.png")
        (folder / f"target/{number}.txt").write_text("Make it black and white.", encoding="utf-8")


def write_subjects(folder: Path, images: list[Image.Image]) -> None:
    """Write a subfolder for each image, with three rotated views of the image."""
    for number, image in enumerate(images):
        large = image.resize((128, 128))
        for angle in (0, 40, 320):
            view = large.rotate(angle, fillcolor=large.getpixel((0, 0)))
            save_image(view, folder / f"heart{number}/{angle}.png")


def write_videos(folder: Path) -> None:
    """Write six videos of shapes, in some of which nothing moves, or only the camera."""
    folder.mkdir(exist_ok=True)
    for number in range(6):
        (folder / f"{number}.mp4").write_bytes(encode(frames(sample_video(0, number), 128), FPS))


def write_dialogues(folder: Path, images: list[Image.Image]) -> None:
    """Write a question and its answer about each image, in LLaVA's format."""
    turns = [{"from": "human", "value": "<image>\nWhat is this?"}, {"from": "gpt", "value": "A heart."}]
    for number, image in enumerate(images):
        save_image(image, folder / f"{number}.png")
    write_rows(folder, ({"image": f"{number}.png", "conversations": turns} for number in range(len(images))))


def write_rows(folder: Path, rows: Iterable[object]) -> None:
    """Write rows to the file `rows.jsonl` in a folder."""
    folder.mkdir(exist_ok=True)
    (folder / "rows.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows), encoding="utf-8")


def save_image(image: Image.Image, path: Path) -> None:
    """Save an image, creating its folder if necessary."""
    path.parent.mkdir(parents=True, exist_ok=True)
    image.save(path)


if __name__ == "__main__":
    main()
