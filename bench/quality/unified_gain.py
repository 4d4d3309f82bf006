"""Compare the base model with the model of a finished run of `unified`, on the run's held-out examples.

Both models get the same examples and seeds. The home gets the contact sheet `unified-gain.jpg`, which shows
the first two examples of each family.

    python -m bench.quality.unified_gain HOME --name example
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from io import BytesIO
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from PIL import Image

from bench.base.evaluate import SAME_IMAGE, load_model
from bench.harness import write_result
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.evaluate.families.held_out import read_curated, read_held_out
from nextscale.jobs.evaluate.families.results import Result, generate_result, measure_pixel_error
from nextscale.jobs.evaluate.judges import load_judge

BASE, EXAMPLES, SHOWN = "unified-base", 8, 2
DATASETS = {
    "t2i": "t2i/captioned",
    "edit": "edit/mixed",
    "subject": "subject/confirmed",
    "video": "video/interleaved",
}
"""The curated asset of each family that generates images."""


def generate_results(home: Path, name: str) -> dict[str, list[Result]]:
    """Return a model's results for the first held-out examples of each family. A seed is a position."""
    # All packs of a home hold out the same examples.
    packs = min(str(path.parent) for path in (home / "packs/pretrain_large").rglob("manifest.parquet"))
    model, held_out, results = load_model(name)[0], read_held_out(packs, EXAMPLES), {}
    generator = model.prepare([["an image"]]).generator
    for family in (family for family in DATASETS if family in held_out):
        manifests = (home / "curated" / DATASETS[family]).rglob("manifest.parquet")
        ids = {example.sample_id for example in held_out[family]}
        curated = read_curated([str(path.parent) for path in manifests], ids, packs)
        results[family] = [
            generate_result(generator, example, curated[example.sample_id], model.trained.sampling, seed)
            for seed, example in enumerate(held_out[family])
        ]
    return results


def score_results(results: Sequence[Result]) -> dict[str, float]:
    """Return the mean DINOv2 similarity and pixel error of generated images, against their true targets."""
    judge, rows = load_judge("facebook/dinov2-small"), []
    for result in results:
        generated, target, copy = result.generated, result.target, result.tokenized_input
        assert isinstance(generated, Image.Image)
        assert isinstance(target, Image.Image)
        embeddings_2D = judge.images([generated, target])
        row = {"similarity": float(torch.cosine_similarity(embeddings_2D[0], embeddings_2D[1], dim=0))}
        row["pixel_error"] = measure_pixel_error(generated, target)
        rows.append(
            row | ({"just_the_input": measure_pixel_error(generated, copy) < SAME_IMAGE} if copy else {})
        )
    return {"examples": len(rows)} | {name: round(fmean(row[name] for row in rows), 3) for name in rows[0]}


def draw_sheet(results: Mapping[str, Mapping[str, Sequence[Result]]]) -> Image.Image:
    """Lay out a row of inputs, a row of true targets, and a row of results for each model."""
    shown = {name: [one for some in own.values() for one in some[:SHOWN]] for name, own in results.items()}
    first = next(iter(shown.values()))
    blank = Image.new("RGB", (128, 128), "white")
    cells: list[tuple[Any, str]] = [
        (one.input or blank, one.instruction or "the next frame") for one in first
    ]
    cells += [(one.target, "true target") for one in first]
    cells += [(one.generated, name) for name, own in shown.items() for one in own]
    images, labels = zip(*cells, strict=True)
    return Image.open(BytesIO(contact_sheet(images, labels, columns=len(first), label_lines=2))).convert(
        "RGB"
    )


def main(home: Path, name: str) -> None:
    """Score both models, and write the result file and the contact sheet."""
    results = {"base model": generate_results(home, BASE), "after the run": generate_results(home, str(home))}
    draw_sheet(results).save(home / "unified-gain.jpg", quality=88)
    metrics = {
        model: {family: score_results(some) for family, some in own.items()} for model, own in results.items()
    }
    write_result(f"unified-gain-{name}", metrics, ["torch", "diffusers", "transformers"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("home", type=Path, help="the home of `bench.quality.unified`")
    parser.add_argument("--name", required=True, help="the name of the run's data, for the result file")
    main(**vars(parser.parse_args()))
