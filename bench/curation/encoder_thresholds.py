"""Find the cosine similarities at which an encoder's embeddings indicate the same subject or the same image.

Subjects are tested on the pairs of images within each folder, as in `subject/candidates`. A pair counts as
the same subject if both file names begin with the same word, like `pig.png` and `pig_golden.png`. Copies are
tested by comparing some images with edited versions of themselves, and all different files with each other.

    python -m bench.curation.encoder_thresholds IMAGES [--models NAME ...] [--keep FOLDER]

`--keep` caches the embeddings in that folder.
"""

from __future__ import annotations

import argparse
import io
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image, ImageDraw, ImageEnhance, ImageOps

from bench.harness import write_result
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.model.encoder_config import read_encoder_config

EDITED = 24
"""The number of images from which edited copies are made."""


def recompressed(image: Image.Image) -> Image.Image:
    """Return the image scaled to three quarters of its size and recompressed as a JPEG of quality 75."""
    file = io.BytesIO()
    ImageOps.scale(image, 0.75).save(file, "JPEG", quality=75)
    return decode(file.getvalue())


def marked(image: Image.Image) -> Image.Image:
    """Return a copy of the image with a grey text watermark in its bottom left corner."""
    image = image.copy()
    size = max(8, min(image.size) // 16)
    ImageDraw.Draw(image).text((2, image.height - 2), "example.org", "grey", anchor="ld", font_size=size)
    return image


EDITS: dict[str, Callable[[Image.Image], Image.Image]] = {
    "recompressed": recompressed,
    "cropped": lambda image: ImageOps.crop(image, min(image.size) // 20),
    "mirrored": ImageOps.mirror,
    "darker": lambda image: ImageEnhance.Brightness(image).enhance(0.85),
    "marked": marked,
}


def main() -> None:
    """Measure every encoder, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument(
        "--models", nargs="+", default=["google/siglip-base-patch16-224", "facebook/dinov2-small"]
    )
    parser.add_argument("--keep", type=Path)
    options = parser.parse_args()
    files = sorted(path for path in options.images.rglob("*") if path.suffix in (".png", ".jpg"))
    edited = np.linspace(0, len(files) - 1, EDITED).astype(int)
    figures: dict[str, Any] = {"images": len(files)}
    for name in options.models:
        vectors_ND = embeddings(name, files, edited, options.keep)
        own_ND, copies_EKD = (
            vectors_ND[: len(files)],
            vectors_ND[len(files) :].reshape(EDITED, len(EDITS), -1),
        )
        figures[name] = {
            "variant": read_encoder_config(name).variant,
            "subjects": subjects(files, own_ND),
            "copies": copies(own_ND, (own_ND[edited, None] * copies_EKD).sum(axis=-1)),
        }
    write_result("encoder-thresholds", figures, ["torch", "transformers"])


def embeddings(name: str, files: list[Path], edited: np.ndarray, keep: Path | None) -> np.ndarray:
    """Embed all files with the encoder `name`, followed by every edited copy of the files at `edited`.

    If `keep` is given, the embeddings are cached in that folder.
    """
    kept = keep / f"{Path(name).name}.npy" if keep else None
    if kept and kept.exists():
        return np.asarray(np.load(kept))

    def images() -> Iterator[Image.Image]:
        yield from (decode(file.read_bytes()) for file in files)
        yield from (edit(decode(files[n].read_bytes())) for n in edited for edit in EDITS.values())

    runner = Runner("cuda" if torch.cuda.is_available() else "cpu")
    vectors_ND = PublishedEncoder(name, runner).images(images()).numpy()
    if kept:
        np.save(kept, vectors_ND)
    return vectors_ND


def subjects(files: list[Path], vectors_ND: np.ndarray) -> dict[str, Any]:
    """Count the same-subject pairs and the other pairs whose cosine similarity reaches each threshold.

    Only pairs within one folder count. A pair has the same subject if both file names begin with the same
    word.
    """
    words = np.array([next(iter(re.findall("[a-z]{3,}", file.stem.lower())), "") for file in files])
    folders = np.array([str(file.parent) for file in files])
    pairs_NN = np.triu((folders[:, None] == folders) & (words[:, None] != "") & (words != ""), 1)
    cosines_P, same_P = (vectors_ND @ vectors_ND.T)[pairs_NN], (words[:, None] == words)[pairs_NN]
    return {
        f"{limit:.2f}": {
            "same": int((cosines_P[same_P] >= limit).sum()),
            "other": int((cosines_P[~same_P] >= limit).sum()),
        }
        for limit in (-1, *np.arange(0.3, 0.91, 0.05))
    }


def copies(vectors_ND: np.ndarray, cosines_EK: np.ndarray) -> dict[str, Any]:
    """Count the edited copies and the pairs of different files whose similarity reaches each threshold.

    The result also has the median cosine similarity for each kind of edit.
    """
    different_P = (vectors_ND @ vectors_ND.T)[np.triu_indices(len(vectors_ND), 1)]
    medians = {edit: round(float(np.median(cosines_EK[:, n])), 3) for n, edit in enumerate(EDITS)}
    return {"median": medians} | {
        f"{limit:.2f}": {
            "copies": int((cosines_EK >= limit).sum()),
            "other": int((different_P >= limit).sum()),
        }
        for limit in (-1, *np.arange(0.9, 0.995, 0.01))
    }


if __name__ == "__main__":
    main()
