"""Zero-shot topics beside transformers' own pipeline: accuracy, agreement, and images per second.

IMAGES has a folder for each topic, whose name is the label. Both sides start from the files' bytes, decode
them with our function, and have one thread, as each of our workers has. Ours is what `t2i/embedded` and
`t2i/topics` compute. Speed is measured on some of the images, by CPU time, in rounds in which all take turns;
what ours spends once on the labels counts in proportion.

    python bench/encoders.py IMAGES [--model NAME] [--timed 32] [--rounds 3] [--batch-sizes 8 16 32]
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from harness import write_result
from transformers import pipeline

from nextscale.jobs.curate.pictures.embedders import open_embedder
from nextscale.jobs.curate.pictures.settings import Embedding, Topics, TransformersEmbedder
from nextscale.jobs.images import decode
from nextscale.jobs.semantic.zero_shot import PictureClassifier
from nextscale.model._hub import local_folder
from nextscale.model.pretrained import quiet

PROMPT = "This is a photo of {}."
"""The pipeline's default."""

Classify = Callable[[Sequence[bytes]], list[str]]


class Ours:
    """Embeds images as they are stored, in half precision, and finds their topics."""

    def __init__(self, model: str, precision: Any, labels: list[str]) -> None:
        encoder = TransformersEmbedder(model=model, precision=precision)
        self._embedder = open_embedder(Embedding(encoder=encoder), None, [])
        topics = Topics(taxonomy={label: [label] for label in labels}, by="picture", prompt=PROMPT)
        start = time.process_time()
        self._classify = PictureClassifier(self._embedder, topics)
        self.label_seconds = time.process_time() - start
        self.vectors_ND = torch.empty(0)

    def __call__(self, files: Sequence[bytes]) -> list[str]:
        """The topics."""
        self.vectors_ND = self._embedder.images(map(decode, files))
        return [self._classify(vector_D).topic for vector_D in self.vectors_ND.half()]


def theirs(classify: Any, labels: list[str], batch_size: int, files: Sequence[bytes]) -> list[str]:
    """The pipeline's best label for each image."""
    images = [decode(file) for file in files]
    found = classify(images, candidate_labels=labels, hypothesis_template=PROMPT, batch_size=batch_size)
    return [ranked[0]["label"] for ranked in found]


def main() -> None:
    """Measure, and write the result."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--model", default="google/siglip-base-patch16-224")
    parser.add_argument("--timed", type=int, default=32)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--batch-sizes", type=int, nargs="+", default=[8, 16, 32])
    options = parser.parse_args()
    torch.set_num_threads(1)
    paths = sorted(path for path in options.images.glob("*/**/*") if path.suffix in (".png", ".jpg"))
    files, truth = (
        [path.read_bytes() for path in paths],
        [p.relative_to(options.images).parts[0] for p in paths],
    )
    labels = sorted(set(truth))
    with quiet():
        loaded = pipeline("zero-shot-image-classification", str(local_folder(options.model)), device="cpu")
    ours = {precision: Ours(options.model, precision, labels) for precision in ("full", "int8")}
    pipelines = {
        f"pipeline, batch {size}": partial(theirs, loaded, labels, size) for size in options.batch_sizes
    }

    sample = files[:: max(1, len(files) // options.timed)][: options.timed]
    seconds = seconds_per_image(ours | pipelines, sample, options.rounds)
    for name, one in ours.items():
        seconds[name] = [value + one.label_seconds / len(files) for value in seconds[name]]
    best = min(pipelines, key=lambda name: statistics.median(seconds[name]))
    found = {name: call(files) for name, call in (ours | {"pipeline": pipelines[best]}).items()}
    cosines_N = (ours["full"].vectors_ND * ours["int8"].vectors_ND).sum(dim=1)
    figures = {
        "settings": {"model": options.model, "images": len(files), "timed": len(sample), "labels": labels},
        "accuracy": {name: share_equal(topics, truth) for name, topics in found.items()},
        "agreement_with_pipeline": {name: share_equal(found[name], found["pipeline"]) for name in ours},
        "int8_cosine": {"mean": round(float(cosines_N.mean()), 4), "least": round(float(cosines_N.min()), 4)},
        "images_per_cpu_second": {
            name: [round(1 / one, 2) for one in all_] for name, all_ in seconds.items()
        },
        "best_pipeline": best,
        "times_best_pipeline": {
            name: round(statistics.median(seconds[best]) / statistics.median(seconds[name]), 2)
            for name in ours
        },
    }
    write_result("encoders", figures, ["torch", "transformers"])


def seconds_per_image(calls: dict[str, Classify], files: list[bytes], rounds: int) -> dict[str, list[float]]:
    """CPU seconds of each call in each round, after a warm-up."""
    seconds: dict[str, list[float]] = {name: [] for name in calls}
    for call in calls.values():
        call(files[:1])
    for _ in range(rounds):
        for name, call in calls.items():
            start = time.process_time()
            call(files)
            seconds[name].append((time.process_time() - start) / len(files))
            print(name, seconds[name][-1], flush=True)
    return seconds


def share_equal(one: list[str], other: list[str]) -> float:
    """The share of positions at which two lists agree."""
    return round(statistics.mean(a == b for a, b in zip(one, other, strict=True)), 4)


if __name__ == "__main__":
    main()
