"""Choose and label the base model's photos, and write them to `photos.tsv`.

    python -m bench.data.flowers_data DATASETS/flowers ./flower-data --typical 1500
    python -m bench.base.label_photos DATASETS ./flower-data

The table is in the repository, so this script is needed only to change the choice. A photo is left out if
SigLIP finds a person or a hand in it.

Shapes: N photos, D width of an embedding.
"""

from __future__ import annotations

import argparse
import csv
import random
from collections.abc import Iterator, Sequence
from dataclasses import astuple, fields, replace
from pathlib import Path

import pyarrow.parquet as pq

from bench.base.photos import TABLE, Photo
from bench.data.flowers_data import SIGLIP, choose_labels, embed_files, read_rows
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.curate.t2i.main_subject.columns import CROP

_GROCERIES = {
    "Granny-Smith": "green apples",
    "Red-Delicious": "red apples",
    "Banana": "bananas",
    "Lemon": "lemons",
    "Orange": "oranges",
    "Watermelon": "watermelons",
    "Plum": "plums",
    "Carrots": "carrots",
    "Solid-Potato": "potatoes",
    "Regular-Tomato": "tomatoes",
}
_CLOTHES = {name: name for name in ("dress", "hat", "pants", "shoes", "shorts", "t-shirt")}
"""The name of each kind in captions, by its folder."""
_PHOTOS_PER_KIND = {"groceries": 30, "clothes": 50}
_COLOURS = ("black", "white", "grey", "red", "pink", "yellow", "green", "blue", "purple", "brown")
_PEOPLE = ("a hand holding {}", "a person wearing {}", "a photo of a person")
_WITH_PEOPLE = ("17649230811_9bdbbacb8c", "18271576032_d7e2296de4_n", "921252114_91e334b950")
"""The photos that SigLIP lets pass, but in which a model found fingers on a contact sheet."""


def list_flowers(prepared: Path) -> Iterator[Photo]:
    """Yield the photos that `flowers_data.py` has labelled, with the crops that its curation chose."""
    tables = (prepared / "curation").glob("curated/t2i/typical/*/*/data/catalogue.parquet")
    catalogue = {row["source"]: row for table in tables for row in pq.read_table(table).to_pylist()}
    for split in ("train", "held-out"):
        for row in read_rows(prepared / split):
            left, top, side, width, height = map(catalogue[row["file_name"]].get, (*CROP, "width", "height"))
            if side is None:  # Curation left the photo whole.
                side = min(width, height)
                left, top = (width - side) / 2, (height - side) / 2
            edges = (left / width, top / height, (left + side) / width, (top + side) / height)
            box = " ".join(f"{edge:.3g}" for edge in edges)
            labels = row["kind"], row["colour"], row["setting"]
            count = "many" if row["text"].startswith("many") else "one"
            yield Photo(f"flowers/{row['file_name']}", box, *labels, count, split)


def choose_files(datasets: Path, dataset: str, pattern: str) -> list[str]:
    """Return a seeded sample of a dataset's files that match a pattern, as paths below `datasets`."""
    files = sorted(str(file.relative_to(datasets)) for file in (datasets / dataset).glob(pattern))
    return sorted(random.Random(0).sample(files, min(len(files), _PHOTOS_PER_KIND[dataset])))


def label_kind(
    encoder: PublishedEncoder, photos: Sequence[Photo], datasets: Path, cache: Path
) -> Iterator[Photo]:
    """Yield the photos of one kind that show no person. A photo of a single thing gets its colour."""
    kind, is_pile = photos[0].kind, photos[0].count == "many"
    images_ND = embed_files(encoder, [datasets / photo.file for photo in photos], cache)
    alone = f"a pile of {kind} in a shop" if is_pile else f"{kind} lying on the floor"
    contents = choose_labels(encoder, images_ND, {text: text.format(kind) for text in (alone, *_PEOPLE)})
    colours = choose_labels(encoder, images_ND, {name: f"a photo of {name} {kind}" for name in _COLOURS})
    for photo, content, colour in zip(photos, contents, colours, strict=True):
        if content == alone:
            yield photo if is_pile else replace(photo, colour=colour)


def list_other_photos(datasets: Path, cache: Path) -> Iterator[Photo]:
    """Yield the labelled photos of groceries and of clothes."""
    encoder = PublishedEncoder(SIGLIP, int8=True)
    for folder, kind in _GROCERIES.items():
        files = choose_files(datasets, "groceries", f"dataset/t*/**/{folder}/*.jpg")
        # A whole crate has more fruit than 128 pixels can show.
        photos = [Photo(file, "0.25 0.25 0.75 0.75", kind, count="many") for file in files]
        yield from label_kind(encoder, photos, datasets, cache)
    for folder, kind in _CLOTHES.items():
        files = choose_files(datasets, "clothes", f"train/{folder}/*.jpg")
        yield from label_kind(encoder, [Photo(file, "0 0 1 1", kind) for file in files], datasets, cache)


def main(datasets: Path, flowers: Path) -> None:
    """Write the table."""
    photos = [*list_flowers(flowers), *list_other_photos(datasets, flowers / "embeddings")]
    with TABLE.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        writer.writerow(field.name for field in fields(Photo))
        writer.writerows(astuple(photo) for photo in photos if Path(photo.file).stem not in _WITH_PEOPLE)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see bench/README.md")
    parser.add_argument("flowers", type=Path, help="the folder that flowers_data.py wrote")
    main(**vars(parser.parse_args()))
