"""Prepare captioned crops from TensorFlow's flower photos.

    curl http://download.tensorflow.org/example_images/flower_photos.tgz | tar xz
    python -m bench.data.flowers_data flower_photos ./flower-data

The recipe `photos` crops the photos and keeps the typical ones. This script then removes the crops that show
people, captions the others, and holds out a tenth of the photographers. It writes two folders, `train/` and
`held-out/`, with a `metadata.jsonl` each.

The photos are from Flickr, under CC BY 2.0. A photo's kind is its folder. Its colour and setting are
model-labelled by SigLIP. An interrupted run resumes.

Shapes: N photos, D width of an embedding.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import random
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor

import nextscale
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder

Row = dict[str, Any]

SIGLIP = "google/siglip-base-patch16-224"
TYPICAL_PHOTOS = 1000
"""The number of photos that curation keeps, before any are removed or held out."""
KINDS = {
    "daisy": "daisy",
    "dandelion": "dandelion",
    "roses": "rose",
    "sunflowers": "sunflower",
    "tulips": "tulip",
}
"""The name of each kind of flower, by its folder."""
COLOURS = {
    "daisy": ("white", "yellow", "pink", "purple", "orange"),
    "dandelion": ("white", "yellow"),
    "rose": ("red", "pink", "white", "yellow", "orange", "purple"),
    "sunflower": ("yellow",),
    "tulip": ("red", "pink", "white", "yellow", "orange", "purple"),
}
SETTINGS = {
    "against a blue sky": "against a clear blue sky",
    "among green leaves": "on a green background",
    "on a dark background": "on a black background",
    "on a pale background": "on a white background",
    "on a blurred background": "on a blurred brown or colourful background",
}
"""The settings that captions name, each with the words by which SigLIP recognises it."""
CAPTION_FORMS = {
    "a {colour} {kind} {setting}": 8,
    "a {colour} {kind}": 6,
    "{colour} {kind}": 2,
    "a photo of a {colour} {kind}": 1,
    "a {kind}": 2,
    "{kind}": 1,
}
"""The forms of a caption, with their weights. A small model follows only prompts of the forms that it saw."""
_GROUP_CAPTION = "many {colour} {kind} flowers"
"""The caption of fields and bunches, so that the other captions always mean a single flower."""
_GROUPS = ("a photo of many {kind} flowers", "a field of {kind} flowers")
_SINGLES = ("a photo of a single {kind} flower", "a close-up photo of one {kind} blossom")
_PEOPLE = ("a photo of a person", "a photo of a child", "a face", "a person holding flowers", "a hand")
_PEOPLE_MARGIN = 0.03
"""A crop is removed unless its similarity to a flower exceeds that to `_PEOPLE` by this much."""
_PARTS_OF_PEOPLE = (
    "daisy/2539552964_921cf645ba_n.jpg",
    "daisy/3628485766_4ff937954a_n.jpg",
    "daisy/6299498346_b9774b6500.jpg",
    "dandelion/3365850019_8158a161a8_n.jpg",
    "sunflowers/4933821940_38064522a8.jpg",
    "sunflowers/4933822272_79af205b94.jpg",
)
"""The crops that pass that test, but in which a model found hands or hair on a contact sheet."""
_ADDRESS = re.compile(r"(?: - )?(https://\S+/photos/([^/\s]+)\S*)(?: - )?")
_EMBEDDINGS_PER_FILE = 100


def read_credits(photos: Path) -> dict[str, dict[str, str]]:
    """Return the `author`, `account` and `url` of each file. Some lines have the address before the name."""
    credits = {}
    for line in (photos / "LICENSE.txt").read_text("utf-8").splitlines():
        file, mark, credit = line.partition(" CC-BY ")
        if mark and (address := _ADDRESS.search(credit)):
            author = credit.replace(address[0], "").removeprefix("by ")
            credits[file] = {"author": author, "account": address[2], "url": address[1]}
    return credits


def read_rows(folder: Path) -> list[Row]:
    """Return the metadata of the photos in `train/` or `held-out/`."""
    return [json.loads(line) for line in (folder / "metadata.jsonl").read_text("utf-8").splitlines()]


def write_caption(form: str, row: Mapping[str, Any]) -> str:
    """Fill one of the `CAPTION_FORMS` with the labels of a photo."""
    return re.sub(r"\ba orange", "an orange", form.format_map(row))


def curate_crops(photos: Path, out: Path, typical: int) -> list[str]:
    """Write the typical photos to `out/crops`, cropped to their subject, and return their names."""
    overrides = {"sources.t2i.uri": str(photos), "curation.t2i.main_subject.max_images": typical}
    project = nextscale.Project("photos", out / "curation", overrides, fit=128)
    project.build("t2i/captioned")
    names = []
    for sample in project.webdataset():
        name = json.loads(sample["json"])["metadata"]["source"]
        (out / "crops" / name).parent.mkdir(parents=True, exist_ok=True)
        (out / "crops" / name).write_bytes(sample["0.jpg"])
        names.append(name)
    return sorted(names)


def embed_files(encoder: PublishedEncoder, files: Sequence[Path], cache: Path) -> Tensor:
    """Return the embeddings [N, D] of image files, reusing those that are stored in `cache`."""
    cache.mkdir(parents=True, exist_ok=True)
    chunks = []
    for start in range(0, len(files), _EMBEDDINGS_PER_FILE):
        chunk = files[start : start + _EMBEDDINGS_PER_FILE]
        path = cache / f"{hashlib.sha256(b''.join(map(Path.read_bytes, chunk))).hexdigest()[:16]}.safetensors"
        if not path.exists():
            save_file({"images": encoder.images([Image.open(file).convert("RGB") for file in chunk])}, path)
            print(f"embedded {start + len(chunk):,} of {len(files):,} photos", flush=True)
        chunks.append(load_file(path)["images"])
    return torch.cat(chunks)


def choose_labels(encoder: PublishedEncoder, images_ND: Tensor, texts: Mapping[str, str]) -> list[str]:
    """Return, for each image, the key of the most similar text."""
    best_N = (images_ND @ encoder.texts(list(texts.values())).T).argmax(dim=1)
    return [list(texts)[number] for number in best_N.tolist()]


def choose_colours(encoder: PublishedEncoder, images_ND: Tensor, kind: str) -> list[str]:
    """Return the colour of the flower in each image of one kind."""
    texts = {colour: f"a photo of a {colour} {kind} flower" for colour in COLOURS[kind]}
    return choose_labels(encoder, images_ND, texts)


def label_photos(encoder: PublishedEncoder, images_ND: Tensor, names: Sequence[str], kind: str) -> list[Row]:
    """Return the labels and the caption of each photo of one kind, except for photos of people."""

    def measure_similarity(texts: Iterable[str]) -> Tensor:
        return (images_ND @ encoder.texts([text.format(kind=kind) for text in texts]).T).amax(dim=1)

    margins_N = measure_similarity(["a photo of a {kind}"]) - measure_similarity(_PEOPLE)
    is_group_N = measure_similarity(_GROUPS) > measure_similarity(_SINGLES)
    texts = {setting: f"a photo of a {kind} flower {words}" for setting, words in SETTINGS.items()}
    colours, settings = choose_colours(encoder, images_ND, kind), choose_labels(encoder, images_ND, texts)
    rows = []
    for number, name in enumerate(names):
        if margins_N[number] > _PEOPLE_MARGIN and name not in _PARTS_OF_PEOPLE:
            row = {"file_name": name, "kind": kind, "colour": colours[number], "setting": settings[number]}
            (form,) = random.Random(name).choices(list(CAPTION_FORMS), list(CAPTION_FORMS.values()))
            rows.append(row | {"text": write_caption(_GROUP_CAPTION if is_group_N[number] else form, row)})
    return rows


def main(photos: Path, out: Path, typical: int = TYPICAL_PHOTOS) -> None:
    """Curate, label and split the photos."""
    names, credits = curate_crops(photos, out, typical), read_credits(photos)
    encoder = PublishedEncoder(SIGLIP, int8=True)
    splits: dict[str, list[Row]] = {"train": [], "held-out": []}
    for folder, kind in KINDS.items():
        of_kind = [name for name in names if name.startswith(f"{folder}/")]
        images_ND = embed_files(encoder, [out / "crops" / name for name in of_kind], out / "embeddings")
        for row in label_photos(encoder, images_ND, of_kind, kind):
            credit = credits[row["file_name"]]
            split = "train" if hashlib.sha256(credit["account"].encode()).digest()[0] % 10 else "held-out"
            splits[split].append(row | {"license": "cc-by-2.0"} | credit)
    for split, rows in splits.items():
        shutil.rmtree(out / split, ignore_errors=True)
        for row in rows:
            (out / split / row["file_name"]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(out / "crops" / row["file_name"], out / split / row["file_name"])
        lines = (json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
        (out / split / "metadata.jsonl").write_text("".join(lines), "utf-8")
        print(f"{out / split}: {len(rows):,} photos")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="the archive's folder, with LICENSE.txt")
    parser.add_argument("out", type=Path, help="the folder to write")
    parser.add_argument("--typical", type=int, default=TYPICAL_PHOTOS, help="the number of photos to keep")
    main(**vars(parser.parse_args()))
