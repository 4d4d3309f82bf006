"""Read `photos.tsv`, the list of the base model's photos with their crops and labels."""

from __future__ import annotations

import csv
import re
from dataclasses import dataclass
from pathlib import Path

from PIL import Image

from nextscale.jobs.common.media.images import decode

TABLE = Path(__file__).with_name("photos.tsv")
SIDE = 128
"""The side of the model's images, in pixels."""


@dataclass(frozen=True)
class Photo:
    """One row of the table. The colour, the setting and `count` are model-labelled, by SigLIP."""

    file: str
    """The path below the folder of all datasets, such as `flowers/roses/1.jpg`."""
    box: str
    """The left, top, right and bottom of the crop, as fractions of the photo's sides."""
    kind: str
    colour: str = ""
    setting: str = ""
    count: str = "one"
    """Whether the photo shows `one` thing of its kind, or `many`."""
    split: str = "train"

    @property
    def dataset(self) -> str:
        """The name of the dataset's folder: `flowers`, `groceries` or `clothes`."""
        return self.file.partition("/")[0]

    def load(self, datasets: Path, side: int = SIDE) -> Image.Image:
        """Return the crop as a square of `side` pixels. A crop that is not square is squeezed."""
        image = decode((datasets / self.file).read_bytes())
        left, top, right, bottom = map(float, self.box.split())
        box = left * image.width, top * image.height, right * image.width, bottom * image.height
        return image.resize((side, side), Image.Resampling.LANCZOS, box)


def read_photos(split: str) -> list[Photo]:
    """Return the photos of the split `train` or `held-out`."""
    with TABLE.open(encoding="utf-8", newline="") as file:
        return [Photo(**row) for row in csv.DictReader(file, delimiter="\t") if row["split"] == split]


def correct_articles(text: str) -> str:
    """Change "a" to "an" before a vowel, and remove it before a garment whose name is a plural."""
    text = re.sub(r"\ba ((?:\w+ )?(?:pants|shoes|shorts))\b", r"\1", text)
    return re.sub(r"\ba (?=[aeiou])", "an ", text)
