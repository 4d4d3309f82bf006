"""Compare our zero-shot topic classification with transformers' pipeline in accuracy, agreement and speed.

IMAGES has a folder for each topic, whose name is the label. Both sides start from the files' bytes, decode
them with our function, and use one thread, like each of our workers. Our side computes the same as
`t2i/embedded` and `t2i/topics`.

The images are split into rounds. In each round, all classifiers take turns on the same images, and the
pipeline uses the next of its batch sizes. Speed is measured in CPU time. Our one-off cost of embedding the
labels is spread over all images.

    python -m bench.curation.encoders IMAGES [--model NAME] [--batch-sizes 16 32 64] [--limit N]
"""

from __future__ import annotations

import argparse
import random
import statistics
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any

import torch
from transformers import pipeline

from bench.harness import write_result
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.pictures.embedders import open_embedder
from nextscale.jobs.curate.pictures.settings import Embedding, Topics, TransformersEmbedder
from nextscale.jobs.curate.t2i.zero_shot import PictureClassifier
from nextscale.model.hub import local_folder
from nextscale.model.pretrained import quiet

PROMPT = "This is a photo of {}."
"""The prompt template for labels, which is the default of transformers' zero-shot pipeline."""

LEAST_PER_ROUND = 32


class Ours:
    """nextscale's zero-shot topic classifier, with embeddings in half precision as they are stored."""

    def __init__(self, model: str, precision: Any, labels: list[str]) -> None:
        encoder = TransformersEmbedder(model=model, precision=precision)
        self._embedder = open_embedder(Embedding(encoder=encoder), None, [])
        topics = Topics(taxonomy={label: [label] for label in labels}, by="picture", prompt=PROMPT)
        start = time.process_time()
        self._classify = PictureClassifier(self._embedder, topics)
        self.label_seconds = time.process_time() - start
        self.vectors: list[torch.Tensor] = []

    def __call__(self, files: Sequence[bytes]) -> list[str]:
        """Return the predicted topic of each encoded image, and append the embeddings to `vectors`."""
        vectors_ND = self._embedder.images(map(decode, files))
        self.vectors += vectors_ND
        return [self._classify(vector_D).topic for vector_D in vectors_ND.half()]


def theirs(classify: Any, labels: list[str], batch_size: int, files: Sequence[bytes]) -> list[str]:
    """Classify encoded images with transformers' zero-shot pipeline, and return the top label of each."""
    images = [decode(file) for file in files]
    found = classify(images, candidate_labels=labels, hypothesis_template=PROMPT, batch_size=batch_size)
    return [ranked[0]["label"] for ranked in found]


def main() -> None:
    """Run all classifiers on the images, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--model", default="google/siglip-base-patch16-224")
    parser.add_argument("--batch-sizes", type=int, nargs="+", default=[16, 32, 64])
    parser.add_argument("--limit", type=int)
    options = parser.parse_args()
    torch.set_num_threads(1)
    paths = sorted(path for path in options.images.glob("*/**/*") if path.suffix in (".png", ".jpg"))
    random.Random(0).shuffle(paths)
    truth = [path.relative_to(options.images).parts[0] for path in paths]
    labels, files = sorted(set(truth)), [path.read_bytes() for path in paths[: options.limit]]
    with quiet():
        loaded = pipeline("zero-shot-image-classification", str(local_folder(options.model)), device="cpu")
    ours = {precision: Ours(options.model, precision, labels) for precision in ("full", "int8")}
    theirs(loaded, labels[:1], 1, files[:1])  # Warm up, because the first calls are slower.
    for one in ours.values():
        one(files[:1])

    found: dict[str, list[str]] = defaultdict(list)
    seconds: dict[int, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for size, some in rounds(files, options.batch_sizes):
        for name, call in (ours | {"pipeline": partial(theirs, loaded, labels, size)}).items():
            start = time.process_time()
            found[name] += call(some)
            labelling = ours[name].label_seconds / len(files) if name in ours else 0
            seconds[size][name].append(round((time.process_time() - start) / len(some) + labelling, 4))
        print(size, dict(seconds[size]), flush=True)

    ratios = {
        name: {size: round(sum(own["pipeline"]) / sum(own[name]), 2) for size, own in seconds.items()}
        for name in ours
    }
    cosines_N = (torch.stack(ours["full"].vectors) * torch.stack(ours["int8"].vectors)).sum(dim=1)
    figures = {
        "settings": {"model": options.model, "images": len(files), "labels": labels},
        "accuracy": {name: share_equal(topics, truth[: len(files)]) for name, topics in found.items()},
        "agreement_with_pipeline": {name: share_equal(found[name], found["pipeline"]) for name in ours},
        "int8_cosine": {"mean": round(float(cosines_N.mean()), 4), "least": round(float(cosines_N.min()), 4)},
        "cpu_seconds_per_image_by_batch_size": seconds,
        "times_pipeline_by_batch_size": ratios,
        "times_best_pipeline": {name: min(by_size.values()) for name, by_size in ratios.items()},
    }
    write_result("encoders", figures, ["torch", "transformers"])


def rounds(files: list[bytes], batch_sizes: list[int]) -> Iterator[tuple[int, list[bytes]]]:
    """Split the images into rounds, and yield each round's pipeline batch size and images."""
    sizes = cycle(batch_sizes)
    while files:
        size = next(sizes)
        count = max(size, LEAST_PER_ROUND)
        yield size, files[:count]
        files = files[count:]


def share_equal(one: list[str], other: list[str]) -> float:
    """Return the fraction of positions at which two lists are equal."""
    return round(statistics.mean(a == b for a, b in zip(one, other, strict=True)), 4)


if __name__ == "__main__":
    main()
