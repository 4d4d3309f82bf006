"""Read the tables that list the base model's photos with their crops and labels."""

from __future__ import annotations

import csv
import random
import re
from dataclasses import dataclass, replace
from pathlib import Path

from PIL import Image

from nextscale.jobs.common.media.images import decode

TABLE = Path(__file__).with_name("photos.tsv")
"""The photos of flowers, groceries and clothes, which `label_photos.py` labels with SigLIP."""
SCENERY = Path(__file__).with_name("scenery.tsv")
"""CID22's photos of places, animals and things. A model labelled them, and left out those with people."""
SIDE = 128
"""The side of the model's images, in pixels."""


@dataclass(frozen=True)
class Photo:
    """One row of a table. The colour, the setting and `count` are model-labelled."""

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
        """The name of the dataset's folder: `flowers`, `groceries`, `clothes` or `cid22`."""
        return self.file.partition("/")[0]

    def load(self, datasets: Path, side: int = SIDE) -> Image.Image:
        """Return the crop as a square of `side` pixels. A crop that is not square is squeezed."""
        image = decode((datasets / self.file).read_bytes())
        left, top, right, bottom = map(float, self.box.split())
        box = left * image.width, top * image.height, right * image.width, bottom * image.height
        return image.resize((side, side), Image.Resampling.LANCZOS, box)

    def crop_randomly(self, smallest: float, rng: random.Random) -> Photo:
        """Return a random crop of the whole photo, with at least the fraction `smallest` of its sides."""
        side = rng.uniform(smallest, 1)
        left, top = (rng.uniform(0, 1 - side) for _ in range(2))
        return replace(self, box=f"{left} {top} {left + side} {top + side}")


def read_photos(split: str, table: Path = TABLE) -> list[Photo]:
    """Return the photos of the split `train` or `held-out`."""
    with table.open(encoding="utf-8", newline="") as file:
        return [Photo(**row) for row in csv.DictReader(file, delimiter="\t") if row["split"] == split]


def correct_articles(text: str) -> str:
    """Change "a" to "an" before a vowel, and remove it before a garment whose name is a plural."""
    text = re.sub(r"\ba ((?:\w+ )?(?:pants|shoes|shorts))\b", r"\1", text)
    return re.sub(r"\ba (?=[aeiou])", "an ", text)
