"""Measure the false rejections and the recall of language identification, redaction and decontamination.

python -m bench.curation.text_filters IMAGES --prompts geneval/prompts/evaluation_metadata.jsonl

IMAGES has PNG files, each beside a `.txt` file with an English caption. GTK's translations serve as foreign
texts, and the paragraphs of licences serve as long English texts. Both come with Debian.
"""

from __future__ import annotations

import argparse
import gettext
import io
import json
import random
import time
import timeit
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image, ImageOps

from bench.harness import write_result
from nextscale.jobs.benchmarks.decontamination.images import (
    compute_signatures,
    decode_for_measures,
    find_original,
)
from nextscale.jobs.benchmarks.decontamination.texts import PromptIndex
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.redaction.apply import redact
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.curate.scores.builtin_settings import Language, Overlap
from nextscale.jobs.curate.scores.language import Identifier

LOCALES = ("de", "es", "fr", "it", "ja", "nl", "pl", "pt", "ru", "tr", "zh_CN")
LENGTHS = {"under 20 characters": range(20), "20 to 39": range(20, 40), "40 or more": range(40, 10_000)}
LARGE = 128
"""The minimum length of an image's shorter side, in pixels, for it to count as large and not a thumbnail."""
HOSTILE = ("a.", "a@", "a@a.a", "a [at] ", "1.1.1.", "123-45-", "+1", "(1", "tel ", "0123 4567 8901, ")


def saved(image: Image.Image, kind: str, share: float = 1, **options: Any) -> Image.Image:
    """Resize an image by the factor `share`, encode it in the format `kind`, and return it decoded again."""
    size, file = (max(1, round(image.width * share)), max(1, round(image.height * share))), io.BytesIO()
    image.resize(size, Image.Resampling.LANCZOS).save(file, kind, **options)
    return decode_for_measures(file.getvalue())


def cropped(image: Image.Image, share: float) -> Image.Image:
    """Crop the fraction `share` off an image's width and height, half from each side."""
    x, y = (round(side * share / 2) for side in image.size)
    return image.crop((x, y, image.width - x, image.height - y))


COPIES: dict[str, Callable[[Image.Image], Image.Image]] = {
    "JPEG 75": lambda one: saved(one, "JPEG", quality=75),
    "JPEG 30": lambda one: saved(one, "JPEG", quality=30),
    "WebP 60": lambda one: saved(one, "WEBP", quality=60, method=0),
    "half size, JPEG 75": lambda one: saved(one, "JPEG", 0.5, quality=75),
    "1.5 times the size": lambda one: saved(one, "BMP", 1.5),
    "squeezed to 224x224": lambda one: one.resize((224, 224), Image.Resampling.BICUBIC),
    "mirrored, JPEG 75": lambda one: saved(ImageOps.mirror(one), "JPEG", quality=75),
    "cropped by 2%": lambda one: cropped(one, 0.02),
    "cropped by 10%": lambda one: cropped(one, 0.1),
}


def main() -> None:
    """Measure language identification, redaction and decontamination with their default options."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--prompts", type=Path, required=True, help="JSON lines with the key `prompt`")
    parser.add_argument("--locales", type=Path, default=Path("/usr/share/locale"))
    parser.add_argument("--texts", type=Path, default=Path("/usr/share/common-licenses"))
    given = parser.parse_args()
    paths = sorted(given.images.rglob("*.png"))
    captions = [path.with_suffix(".txt").read_text(encoding="utf-8").strip() for path in paths]
    files = (path.read_text(encoding="utf-8") for path in given.texts.iterdir())
    paragraphs = sorted({one for text in files for one in text.split("\n\n") if len(one) >= 200})
    prompts = [json.loads(line)["prompt"] for line in given.prompts.read_text(encoding="utf-8").splitlines()]
    figures = {
        "captions": len(captions),
        "median_caption_characters": float(np.median(list(map(len, captions)))),
        "paragraphs": len(paragraphs),
        "language": language(captions, paragraphs, translations(given.locales)),
        "redaction": redaction(captions, paragraphs),
        "prompts": overlap_of_texts(captions, paragraphs, prompts),
        "images": overlap_of_images(paths),
    }
    write_result("text-filters", figures, ["py3langid", "phonenumberslite", "imagehash"])


def translations(folder: Path) -> list[str]:
    """Return 100 short texts for each of the `LOCALES`, sampled from GTK's translations."""
    found = []
    for locale in LOCALES:
        catalogue: dict[str, str] = vars(gettext.translation("gtk30-properties", folder, [locale]))[
            "_catalog"
        ]
        texts = sorted({text for key, text in catalogue.items() if key and text != key and "%" not in text})
        found += random.Random(0).sample(texts, 100)
    return found


def language(captions: Sequence[str], paragraphs: Sequence[str], foreign: Sequence[str]) -> dict[str, Any]:
    """Count the English and foreign texts that the language filter `allow: [en]` rejects at each threshold.

    At a threshold of 0.5, the most probable language decides.
    """
    identify = Identifier(["en"])
    groups = {"captions": captions, "paragraphs": paragraphs}
    groups |= {
        f"foreign, {name}": [one for one in foreign if len(one) in some] for name, some in LENGTHS.items()
    }
    scores = {name: np.array([score for score, _ in identify(texts)]) for name, texts in groups.items()}
    rejected = {
        f"rejected at {limit}": {name: int((values < limit).sum()) for name, values in scores.items()}
        for limit in (0.5, 0.1, Language.limits().min or 0, 0.001)
    }
    return rejected | {"texts": {name: len(texts) for name, texts in groups.items()}}


def redaction(captions: Sequence[str], paragraphs: Sequence[str]) -> dict[str, Any]:
    """Measure the redaction of personal data.

    Returns:
        The number of clean texts that redaction changes, the number of captions whose planted contact details
        it removes, and the factor by which its CPU time grows when adversarial text is 8 times as long.
    """
    settings = Redaction()

    def seconds(text: str) -> float:
        runs = timeit.repeat(
            lambda: redact(f"{text} @", settings), timer=time.process_time, repeat=3, number=1
        )
        return min(runs)

    planted = (redact(f"{one} jane@example.com, (202) 555-0143", settings) for one in captions)
    return {
        "captions_changed": sum(redact(one, settings) != one for one in captions),
        "paragraphs_changed": sum(redact(one, settings) != one for one in paragraphs),
        "planted_removed": sum(one.endswith(" [email], [phone]") for one in planted),
        "hostile_time_ratio_at_8_times_the_length": {
            unit: round(seconds(unit * (40_000 // len(unit))) / seconds(unit * (5_000 // len(unit))), 1)
            for unit in HOSTILE
        },
    }


def overlap_of_texts(
    captions: Sequence[str], paragraphs: Sequence[str], prompts: Sequence[str]
) -> dict[str, int]:
    """Count the captions, paragraphs and planted texts that are rejected for containing a benchmark prompt.

    A planted text is an ordinary paragraph followed by a prompt in capitals.
    """
    index = PromptIndex(prompts, Overlap().ngram)
    planted = [f"{paragraphs[0]}\n{prompt.upper()}!" for prompt in prompts]
    groups = {"captions": captions, "paragraphs": paragraphs, "planted": planted}
    return {"prompts": len(prompts)} | {
        f"{name}_rejected": sum(index.best(one)[0] > (Overlap.limits().max or 0) for one in texts)
        for name, texts in groups.items()
    }


def overlap_of_images(paths: Sequence[Path]) -> dict[str, Any]:
    """Count the altered copies that image decontamination finds, and list the images it rejects wrongly.

    To find wrong rejections, each image is checked against a benchmark that consists of all the other images.
    """
    images, distance = [decode_for_measures(path.read_bytes()) for path in paths], Overlap().max_distance
    known = compute_signatures(one for image in images for one in (image, ImageOps.mirror(image)))
    found, is_large = {}, np.array([min(image.size) >= LARGE for image in images])
    for name, copy in COPIES.items():
        looks = compute_signatures(map(copy, images))
        hits = np.array([find_original(known, looks, n, distance) is not None for n in range(len(images))])
        found[name] = {"all": int(hits.sum()), "large": int(hits[is_large].sum())}
    rejected = {}
    for number, path in enumerate(paths):
        rows = np.flatnonzero(np.arange(len(known)) // 2 != number)
        others = Looks(known.hashes_N[rows], known.colours_NC[rows], known.luminance_NL[rows])
        if (row := find_original(others, known, 2 * number, distance)) is not None:
            rejected[path.name] = paths[int(rows[row]) // 2].name
    return {
        "all": len(images),
        "large": int(is_large.sum()),
        "copies_found": found,
        "rejected_for_another": rejected,
    }


if __name__ == "__main__":
    main()
