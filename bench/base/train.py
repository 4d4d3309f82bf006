"""Train one round of the base model with the recipe `unified-base`, and export it with its credits.

    python -m bench.base.train DATASETS ./data ./home-1 ./model-1
    python -m bench.base.train DATASETS ./data ./home-2 ./model-2 --set model.pretrained=./model-1

An interrupted run resumes.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml

import nextscale
from bench.base.photos import correct_articles, read_photos
from bench.base.write_data import LANDSCAPES
from bench.data.flowers_data import read_credits
from bench.quality.flowers_train import write_credit
from nextscale.jobs.sample_data.example_data.write import FAMILIES
from nextscale.pipelines.cli.export import export

_CREDITS = [
    "Photos from the [Grocery Store Dataset](https://github.com/marcusklasson/GroceryStoreDataset) by Marcus "
    "Klasson, Cheng Zhang and Hedvig Kjellström, under the MIT licence.",
    "Photos from the [clothing dataset](https://github.com/alexeygrigorev/clothing-dataset-small) that "
    "Alexey Grigorev collected, under CC0.",
    "Photos from [CID22](https://cloudinary.com/labs/cid22) by Jon Sneyers, Elad Ben Baruch and Yaron Vaxman "
    "of Cloudinary, under CC BY-SA 4.0.",
    "Cutouts from the stamps of [Tux Paint](https://tuxpaint.org), by Bill Kendrick and contributors, under "
    "GPL-2.",
]
_LIMITS = [
    "It generates and describes five kinds of flower, ten kinds of fruit and vegetable, six garments and "
    "six kinds of landscape. It has seen only a few photos of each landscape, and may reproduce them.",
    "Its edits were computed, and move only pasted objects. Its subject pairs and clips were composited, "
    "so it has never seen a subject in a second pose, or real motion.",
    "The colours and settings in its captions are model-labelled.",
]


def write_credits(datasets: Path) -> list[str]:
    """Return a sentence in Markdown for each dataset, with the photographers of the flowers."""
    by_file = read_credits(datasets / "flowers")
    flowers = [photo.file for photo in read_photos("train") if photo.dataset == "flowers"]
    return [write_credit([by_file[file.removeprefix("flowers/")] for file in flowers]), *_CREDITS]


def open_project(datasets: Path, data: Path, home: Path, settings: Sequence[str] = ()) -> nextscale.Project:
    """Return the project that trains on a round's data. Each of the `settings` is `KEY=VALUE`."""
    prompts = {
        correct_articles(f"a {photo.colour or 'pile of'} {photo.kind}") for photo in read_photos("train")
    }
    prompts |= {f"the {kind}" for kind in LANDSCAPES}
    card = {"license": "apache-2.0", "credits": write_credits(datasets), "limits": _LIMITS}
    overrides: dict[str, Any] = {"card": card | {"list_words": True, "prompts": sorted(prompts)}}
    overrides |= {f"sources.{family}.uri": str(data / folder) for folder, family in FAMILIES.items()}
    overrides |= {key: yaml.safe_load(value) for key, value in (one.split("=", 1) for one in settings)}
    return nextscale.Project("unified-base", home, overrides)


def main(datasets: Path, data: Path, home: Path, out: Path, settings: Sequence[str]) -> None:
    """Train the round, and export its model."""
    open_project(datasets, data, home, settings).build("training/pretrain,tokenizer/decoder")
    export(out, str(home))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see bench/README.md")
    parser.add_argument("data", type=Path, help="the folder that write_data.py wrote")
    parser.add_argument("home", type=Path, help="the round's home")
    parser.add_argument("out", type=Path, help="a new folder for the export")
    parser.add_argument("--set", dest="settings", action="append", default=[], help="a recipe's KEY=VALUE")
    main(**vars(parser.parse_args()))
