"""Compare the recipe `photos` from scratch and from `unified-base`, on things that the base cannot generate.

    python -m bench.ablations.photos_start DATASETS ./work

The photos are five kinds from the Grocery Store Dataset, without captions. Both models train on one thread,
and sample with the same settings and seeds. The base counts as better if its samples are nearer to the
dataset's test photos by DINOv2's kernel distance, and SigLIP names them at least as often. WORK gets the
contact sheet `photos-start.jpg`. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
import random
import shutil
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import torch
from PIL import Image

import nextscale
from bench.base.evaluate import load_model
from bench.harness import kept, write_result
from bench.quality.photo_judges import (
    DISTRACTORS,
    Photo,
    embed_with_dinov2,
    make_images_once,
    measure_kernel_distance,
    name_images,
    score_names,
)
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.evaluate.scores import precision_recall
from nextscale.pipelines.cli.export import export

KINDS = {
    "juice carton": "Packages/Juice",
    "milk carton": "Packages/Milk",
    "pears": "Fruit/Pear",
    "pineapples": "Fruit/Pineapple",
    "onions": "Vegetables/Onion",
}
"""The dataset's folder for each kind."""
PHOTOS_PER_KIND, SAMPLES_PER_KIND, SHOWN = 50, 8, 10
STARTS: dict[str, dict[str, Any]] = {
    "unified-base": {
        **dict.fromkeys(("model.pretrained", "model.text_tokenizer", "tokenizer.pretrained"), "unified-base"),
        "model.extra_inputs": ["position", "neighbours", "source", "prompt"],
        "stages.pretrain.steps": 500,
        "stages.pretrain.learning_rate": 3e-3,
        "stages.pretrain.embedding_learning_rate": 1e-2,
    },
    "scratch": {"model.pretrained": None},
}
"""The changes to the recipe for each start."""


def choose_photos(datasets: Path, split: str, kind: str, count: int) -> list[Path]:
    """Return up to `count` photos of a kind from the dataset's split `train` or `test`."""
    files = sorted((datasets / "groceries/dataset" / split / KINDS[kind]).rglob("*.jpg"))
    return random.Random(0).sample(files, min(count, len(files)))


def train_model(work: Path, start: str) -> dict[str, float]:
    """Train a model, export it to a folder named after its start, and return its steps and FLOPs."""
    overrides = {"sources.t2i.uri": str(work / "photos"), "stages.pretrain.threads": 1} | STARTS[start]
    project = nextscale.Project("photos", work / "home", overrides)
    project.build("training/pretrain,tokenizer/decoder")
    export(work / start, str(work / "home"))
    flops = pq.read_table(Path(*project.folders("training/pretrain")) / "data/metrics.parquet")["flops"]
    return {"steps": len(flops), "flops": sum(flops.to_pylist())}


def generate_samples(work: Path, start: str, kinds: list[str]) -> list[Image.Image]:
    """Generate an image for each of the kinds. An image's seed is its position."""
    model = load_model(str(work / start))[0]

    def generate(seed: int) -> Image.Image:
        return model.generate(f"{kinds[seed]} photo", seed=seed)[0]

    return make_images_once(work / "samples" / start, [partial(generate, one) for one in range(len(kinds))])


def main(datasets: Path, work: Path) -> None:
    """Train and score both models, and write the result file and the contact sheet."""
    torch.set_num_threads(1)
    work, kinds = work.resolve(), list(KINDS) * SAMPLES_PER_KIND
    for kind in KINDS:
        (work / "photos" / kind).mkdir(parents=True, exist_ok=True)
        for file in choose_photos(datasets, "train", kind, PHOTOS_PER_KIND):
            shutil.copy2(file, work / "photos" / kind)
    tests = {kind: choose_photos(datasets, "test", kind, SAMPLES_PER_KIND) for kind in KINDS}
    real = [Photo(tests[kind].pop(), kind).load() for kind in kinds]
    labels = {kind: f"a photo of {kind}" for kind in KINDS} | {text: text for text in DISTRACTORS}
    metrics: dict[str, Any] = {"photos": len(list(work.glob("photos/*/*.jpg")))}
    metrics["test photos"] = score_names(name_images(real, labels), kinds)
    shown, captions = real[:SHOWN], kinds[:SHOWN]
    for start in STARTS:
        metrics[start] = kept(work, start, partial(train_model, work, start))
        samples = generate_samples(work, start, kinds)
        features = embed_with_dinov2(samples), embed_with_dinov2(real)
        metrics[start] |= score_names(name_images(samples, labels), kinds)
        metrics[start] |= zip(("precision", "recall"), precision_recall(*features), strict=True)
        metrics[start]["kernel_distance"] = measure_kernel_distance(*features)
        shown, captions = shown + samples[:SHOWN], captions + [f"from {start}"] * SHOWN
    sheet = Image.open(BytesIO(contact_sheet(shown, captions, columns=SHOWN)))
    sheet.convert("RGB").save(work / "photos-start.jpg", quality=88)
    write_result("photos-start", metrics, ["torch", "diffusers", "transformers"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see docs/results/unified-base.md")
    parser.add_argument("work", type=Path, help="the folder for the home, the models and the images")
    main(**vars(parser.parse_args()))
