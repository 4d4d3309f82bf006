"""Caption TensorFlow's flower photos with SigLIP, and hold out a tenth of the photographers.

    curl http://download.tensorflow.org/example_images/flower_photos.tgz | tar xz
    python -m bench.data.flowers_data flower_photos ./flower-photos

The photos are from Flickr, under CC BY 2.0. A photo's kind is its folder. Whether it is a close-up, its
colour and its setting are model-labelled, by SigLIP. That takes half an hour of one x86 core, and resumes.

Shapes: N photos, M some of them, D width of an embedding.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor

from nextscale.jobs.encoders.transformers_encoder import PublishedEncoder

SIGLIP = "google/siglip-base-patch16-224"
KINDS = {
    "daisy": "daisy",
    "dandelion": "dandelion",
    "roses": "rose",
    "sunflowers": "sunflower",
    "tulips": "tulip",
}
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
"""Each with the words that SigLIP knows it by."""
CLOSE = ("a close-up photo of a single {kind} flower", "a macro photo of one {kind} blossom")
FAR = (
    "a field of {kind} flowers",
    "a photo of many {kind} flowers",
    "a photo of a person",
    "a photo of a building or a street",
    "a landscape",
    "a photo of an animal",
    "a black and white photo",
    "a collage or a drawing",
    "a photo of furniture, food or other things",
    "a close-up photo of a green bud or of a withered plant",
)
CLOSE_UPS = 250
"""Of each kind, so many photos that are most like `CLOSE` and least like `FAR` count as close-ups."""
_ADDRESS = re.compile(r"(?: - )?(https://\S+/photos/([^/\s]+)\S*)(?: - )?")
_CHUNK, _NEIGHBOURS = 100, 30


def read_credits(photos: Path) -> dict[str, dict[str, str]]:
    """The `author`, `account` and `url` of each file. Some lines have the address before the name."""
    credits = {}
    for line in (photos / "LICENSE.txt").read_text("utf-8").splitlines():
        file, mark, credit = line.partition(" CC-BY ")
        if mark and (address := _ADDRESS.search(credit)):
            author = credit.replace(address[0], "").removeprefix("by ")
            credits[file] = {"author": author, "account": address[2], "url": address[1]}
    return credits


def embed(encoder: PublishedEncoder, files: Sequence[Path], folder: Path) -> Tensor:
    """Embeddings [N, D]; those in `folder` are not computed again."""
    folder.mkdir(parents=True, exist_ok=True)
    chunks = []
    for start in range(0, len(files), _CHUNK):
        some = files[start : start + _CHUNK]
        names = " ".join(f"{file.parent.name}/{file.name}" for file in some)
        path = folder / f"{hashlib.sha256(names.encode()).hexdigest()[:16]}.safetensors"
        if not path.exists():
            save_file({"images": encoder.images([Image.open(file).convert("RGB") for file in some])}, path)
            print(f"embedded {start + len(some):,} of {len(files):,} photos", flush=True)
        chunks.append(load_file(path)["images"])
    return torch.cat(chunks)


def similarity(encoder: PublishedEncoder, images_ND: Tensor, texts: Iterable[str]) -> Tensor:
    """Each image's cosine [N] with the most similar of some texts."""
    return (images_ND @ encoder.texts(list(texts)).T).amax(dim=1)


def choose(encoder: PublishedEncoder, images_ND: Tensor, labels: Mapping[str, str]) -> list[str]:
    """For each image, the label whose text is the most similar."""
    best_N = (images_ND @ encoder.texts(list(labels.values())).T).argmax(dim=1)
    return [list(labels)[number] for number in best_N.tolist()]


def colours_of(encoder: PublishedEncoder, images_ND: Tensor, kind: str) -> list[str]:
    """The colour of the flower in each image of one kind."""
    return choose(encoder, images_ND, {one: f"a photo of a {one} {kind} flower" for one in COLOURS[kind]})


def closeness(encoder: PublishedEncoder, images_ND: Tensor, kind: str) -> Tensor:
    """How much more each image is like `CLOSE` than like `FAR`: [N]."""
    close_N, far_N = (
        similarity(encoder, images_ND, (text.format(kind=kind) for text in texts)) for texts in (CLOSE, FAR)
    )
    return close_N - far_N


def labels_of(encoder: PublishedEncoder, images_ND: Tensor, kind: str) -> list[dict[str, Any]]:
    """The `text` and `typicality` of each photo of one kind.

    A close-up's typicality is the share of those of its colour that lie in sparser regions than it does.
    """
    close_ups = closeness(encoder, images_ND, kind).argsort(descending=True)[:CLOSE_UPS].tolist()
    density_N = (images_ND @ images_ND[close_ups].T).topk(_NEIGHBOURS).values.mean(dim=1)
    colours = colours_of(encoder, images_ND, kind)
    settings = choose(encoder, images_ND, {k: f"a photo of a {kind} flower {v}" for k, v in SETTINGS.items()})
    labels = [{"text": f"a scene with {kind} flowers", "typicality": 0.0} for _ in colours]
    for number in close_ups:
        colour = colours[number]
        others_M = density_N[[one for one in close_ups if colours[one] == colour]]
        labels[number] = {
            "text": f"{'an' if colour == 'orange' else 'a'} {colour} {kind} {settings[number]}",
            "typicality": round(float((others_M < density_N[number]).float().mean()), 3),
        }
    return labels


def typicality(rows: list[dict[str, Any]]) -> list[float]:
    """The plug-in by which the recipe's curation reads that column."""
    return [row["typicality"] for row in rows]


def main(photos: Path, out: Path) -> None:
    """Write `train/` and `held-out/`, each with the photos and a `metadata.jsonl`."""
    credits = read_credits(photos)
    files = sorted(file for folder in KINDS for file in (photos / folder).glob("*.jpg"))
    encoder = PublishedEncoder(SIGLIP, int8=True)
    images_ND = embed(encoder, files, out / "embeddings")
    rows: dict[str, list[str]] = {"train": [], "held-out": []}
    for folder, kind in KINDS.items():
        numbers = [number for number, file in enumerate(files) if file.parent.name == folder]
        for number, labels in zip(numbers, labels_of(encoder, images_ND[numbers], kind), strict=True):
            name = f"{folder}/{files[number].name}"
            credit = credits[name]
            split = "train" if hashlib.sha256(credit["account"].encode()).digest()[0] % 10 else "held-out"
            (out / split / folder).mkdir(parents=True, exist_ok=True)
            shutil.copyfile(files[number], out / split / name)
            row = {"file_name": name, **labels, "license": "cc-by-2.0", **credit}
            rows[split].append(json.dumps(row, ensure_ascii=False) + "\n")
    for split, lines in rows.items():
        (out / split / "metadata.jsonl").write_text("".join(lines), "utf-8")
        print(f"{out / split}: {len(lines):,} photos")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="the archive's folder, with LICENSE.txt")
    parser.add_argument("out", type=Path, help="the folder to write")
    main(**vars(parser.parse_args()))
