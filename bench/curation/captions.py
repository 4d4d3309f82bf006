"""Caption a folder of uncaptioned images with `nextscale run`, and score the captions with SigLIP.

A seeded sample of a folder's images is copied without its caption files, and `nextscale run` captions it. The
SigLIP of transformers then computes each image's cosine similarity with its generated caption and with its
original caption. The similarity with the other images' captions shows what shuffled captions would score:

    python -m bench.curation.captions IMAGES --work FOLDER [--sample 90] [--model NAME] [--sheet captions.png]

A second run with the same FOLDER reuses the captions.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import torch
from PIL import Image, ImageDraw, ImageFont
from torch import Tensor
from transformers import AutoModel, AutoProcessor

from bench.harness import write_result
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.vlm.settings import SUGGESTED_MODEL
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.model.hub import local_folder
from nextscale.model.pretrained import load_published, quiet

JUDGE = "google/siglip-base-patch16-224"
BATCH = 16
COLUMNS, ROWS, WIDTH, HEIGHT, SIDE = 8, 6, 210, 215, 120
"""The contact sheet's grid size, then the width and height of a cell and the height of an image in pixels."""


def main() -> None:
    """Caption the sample, score the captions, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("images", type=Path, help="images, each beside a .txt file with its caption")
    parser.add_argument("--work", type=Path, required=True, help="for the copies and the home")
    parser.add_argument("--sample", type=int, help="number of images; default: all")
    parser.add_argument("--model", default=SUGGESTED_MODEL)
    parser.add_argument("--sheet", type=Path, help="an image of the first captions, to look at")
    arguments = parser.parse_args()
    copies = copy_sample(arguments.images, arguments.work / "images", arguments.sample)
    folders = caption(arguments.work, arguments.model)
    rows = [row for folder in folders for row in read_catalogue(folder).to_pylist()]
    kept = [row for row in rows if row["status"] == "kept"]
    random.Random(0).shuffle(kept)
    files = [arguments.images / row["source"] for row in kept]
    images = [decode(file.read_bytes()) for file in files]
    written = [row["text"] for row in kept]
    originals = [file.with_suffix(".txt").read_text().strip() for file in files]
    if arguments.sheet:
        sheet(images, written, originals).save(arguments.sheet)
    usages = [read_manifest(folder).metadata["vlm"] for folder in folders]
    figures = {
        "model": arguments.model,
        "judge": JUDGE,
        "images": copies,
        "asked": sum(usage["asked"] for usage in usages),
        "captioned": len(kept),
        "different_captions": len(set(written)),
        "words_per_caption": round(sum(len(text.split()) for text in written) / len(written), 1),
    }
    write_result("captions", figures | judge(images, written, originals), ["torch", "transformers"])


def copy_sample(source: Path, target: Path, number: int | None) -> int:
    """Copy a seeded sample of the captioned images without their caption files, and return its size."""
    files = sorted(file for file in source.rglob("*.*") if file.suffix != ".txt")
    files = [file for file in files if file.with_suffix(".txt").exists()]
    random.Random(0).shuffle(files)
    for file in files[:number]:
        (copy := target / file.relative_to(source)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(file, copy)
    return len(files[:number])


def caption(work: Path, model: str) -> list[str]:
    """Caption the images in `work/images` with `nextscale run`, and return the output folders."""
    program, home = str(Path(sys.executable).with_name("nextscale")), ["--home", str(work / "home")]
    settings = [f"sources.t2i.uri={work / 'images'}", "vlm.kind=transformers", f"vlm.model={model}"]
    flags = [word for setting in settings for word in ("--set", setting)]
    subprocess.run(
        [program, "run", *home, "--recipe", "folder", *flags, "--select", "t2i/captioned"], check=True
    )
    status = json.loads(subprocess.check_output([program, "status", *home, "--json"]))
    return [one["folder"] for one in status["assets"] if one["asset"] == "t2i/captioned"]


@torch.inference_mode()
def judge(images: list[Image.Image], written: list[str], originals: list[str]) -> dict[str, Any]:
    """Return SigLIP's image-text similarity metrics for the generated and for the original captions."""
    model = load_published(AutoModel, JUDGE)
    with quiet():
        processor = AutoProcessor.from_pretrained(local_folder(JUDGE))

    def embed(items: list[Any], kind: str, features: Any, **options: Any) -> Tensor:
        batches = (items[start : start + BATCH] for start in range(0, len(items), BATCH))
        found = [features(**processor(**{kind: one}, return_tensors="pt", **options)) for one in batches]
        return torch.nn.functional.normalize(torch.cat([one.pooler_output for one in found]))

    images_ND = embed(images, "images", model.get_image_features)
    padded = {"padding": "max_length", "truncation": True}  # SigLIP was trained with this padding.
    return {
        name: summary(images_ND @ embed(texts, "text", model.get_text_features, **padded).T)
        for name, texts in (("written", written), ("original", originals))
    }


def summary(cosines_NN: Tensor) -> dict[str, float]:
    """Summarise the matrix of cosine similarities between N images (rows) and their N captions (columns).

    Returns:
        The mean similarity of matching pairs with its standard error, the mean similarity of mismatched
        pairs, and the fraction of captions that are nearest to their own image.
    """
    own_N, count = cosines_NN.diag(), len(cosines_NN)
    figures = {
        "cosine": own_N.mean(),
        "standard_error": own_N.std() / count**0.5,
        "cosine_shuffled": (cosines_NN.sum() - own_N.sum()) / (count * (count - 1)),
        "own_image_is_nearest": (cosines_NN.argmax(0) == torch.arange(count)).float().mean(),
    }
    return {name: round(float(value), 4) for name, value in figures.items()}


def sheet(images: list[Image.Image], written: list[str], originals: list[str]) -> Image.Image:
    """Render a contact sheet with each image above its original (grey) and generated (black) captions."""
    page = Image.new("RGB", (COLUMNS * WIDTH, ROWS * HEIGHT), "white")
    pen, font = ImageDraw.Draw(page), ImageFont.load_default(13)
    for number, (image, ours, theirs) in enumerate(
        [*zip(images, written, originals, strict=True)][: COLUMNS * ROWS]
    ):
        left, top = number % COLUMNS * WIDTH + 4, number // COLUMNS * HEIGHT + 4
        (small := image.copy()).thumbnail((WIDTH - 8, SIDE))
        page.paste(small, (left, top))
        pen.text((left, top + SIDE + 2), textwrap.shorten(theirs, 32, placeholder="..."), "grey", font)
        pen.text((left, top + SIDE + 20), textwrap.fill(ours, 32, max_lines=4), "black", font)
    return page


if __name__ == "__main__":
    main()
