"""Compare lengths and limits of the recipe `unified` from its base model, on three datasets.

EXAMPLE is a folder that `nextscale example-data` has written, and GROCERIES is a clone of the Grocery Store
Dataset. The base has trained on none of the kinds that are taken from it. A trial trains both stages, and is
scored on held-out records by its loss, and by the similarity of its results to their true targets. FOLDER
keeps the data, the homes, each dataset's sheet of results and the finished trials, so the benchmark resumes.

    python -m bench.quality.readings EXAMPLE GROCERIES FOLDER
"""

from __future__ import annotations

import argparse
import json
import random
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from PIL import Image

from bench.harness import kept, write_result
from bench.orchestration.demo import nextscale
from bench.quality.unified import FOLDERS
from bench.quality.unified_gain import BASE, draw_sheet, generate_results, score_results
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.pack.settings import USAGE
from nextscale.jobs.sample_data.example_data.datasets import PRODUCE
from nextscale.jobs.sample_data.example_data.edits import Photo, compute_edits

STAGES = {"pretrain_small": 0.25, "pretrain_large": 0.75}
"""Each stage's fraction of the readings."""

TRIALS = {
    "example": {"short": (2, True), "one limit": (4, True)},
    "few-edits": {"one limit": (4, True), "default": (4, False)},
    "few-photos": {"default": (4, False)},
}
"""Each dataset's trials: the mean readings, and whether every family may be read three times as often.

By default, only the families of single photos may be read more often than the mean.
"""

_KINDS = (
    *("Fruit/Kiwi", "Fruit/Avocado", "Fruit/Mango", "Fruit/Peach", "Fruit/Satsumas"),
    *("Vegetables/Onion", "Vegetables/Zucchini", "Fruit/Nectarine"),
)
_SIDE = 160


def read_photos(groceries: Path, kinds: dict[str, str], count: int) -> list[Photo]:
    """Return `count` reduced photos, with the kinds taking turns. `kinds` maps a name to its folder."""
    files = {
        name: sorted(
            one
            for split in ("train", "test")
            for one in (groceries / "dataset" / split / folder).rglob("*.jpg")
        )
        for name, folder in kinds.items()
    }
    ranked = sorted((number, name) for name, own in files.items() for number in range(len(own)))[:count]
    return [
        Photo(f"{name}/{number}.jpg", Image.open(files[name][number]).convert("RGB").resize((_SIDE, _SIDE)))
        for number, name in ranked
    ]


def write_data(groceries: Path, folder: Path, photos: int, edits: int) -> None:
    """Write photos of eight kinds, and edits of other kinds. Up to three edits share a photo."""
    kinds = {kind.rpartition("/")[2].lower(): kind for kind in _KINDS}
    files = {f"photos/{one.name}": one.image for one in read_photos(groceries, kinds, photos)}
    sources = read_photos(groceries, PRODUCE, 180)
    orders = (random.Random(seed).sample(sources, len(sources)) for seed in range(3))
    found = (edit for order in orders for edit in compute_edits(order, len(order)))
    distinct = list({(one.before.name, one.after.tobytes()): one for one in found}.values())[:edits]
    assert len(distinct) == edits
    for number, edit in enumerate(distinct):
        files |= {f"edits/control/{number}.png": edit.before.image, f"edits/target/{number}.png": edit.after}
    for name, image in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        image.save(folder / name, quality=95)
    for number, edit in enumerate(distinct):
        (folder / f"edits/target/{number}.txt").write_text(edit.instruction, "utf-8")


def train(home: Path, settings: Sequence[str], mean: float, has_one_limit: bool) -> dict[str, Any]:
    """Train both stages in a home, and return their steps, their readings and each family's held-out loss."""
    for stage, fraction in STAGES.items():
        key = f"stages.{stage}.readings"
        settings = [
            *settings,
            f"{key}.mean={mean * fraction}",
            *[f"{key}.max={3 * mean * fraction}"] * has_one_limit,
        ]
    options = ["--recipe=unified", f"--home={home}", "--select=evaluation/pretrain_large/families", "--json"]
    result = json.loads(nextscale("run", *options, *(f"--set={one}" for one in settings)))
    folders = {one["asset"]: one["folder"] for one in result["assets"]}
    steps, readings = 0, dict[str, float]()
    for stage in STAGES:
        packs, training = (
            read_manifest(folders[f"{kind}/{stage}"]).metadata for kind in ("packs", "training")
        )
        steps, positions = steps + training["steps"], training["pack_positions"]
        for family, repeats in packs[USAGE]["repeats"].items():
            times = repeats * (positions["end"] - positions["first"]) / positions["packs"]
            readings[family] = round(readings.get(family, 0) + times, 1)
    families = result["figures"]["evaluation/pretrain_large/families"]["families"]
    losses = {
        family: {key: round(own[key], 3) for key in ("documents", "loss_at_start", "loss")}
        for family, own in families.items()
    }
    export = str(home.parent / f"model-{Path(folders['training/pretrain_large']).name}")
    nextscale("export", f"--home={home}", "--stage=pretrain_large", "-o", export)
    return {"steps": steps, "readings": readings, "held_out": losses, "export": export}


def run_trials(name: str, folder: Path, settings: Sequence[str]) -> dict[str, Any]:
    """Run a dataset's trials, and score their results and the base's on the same examples and seeds."""
    home, found = folder / f"home-{name}", {}
    for trial, (mean, has_one_limit) in TRIALS[name].items():
        found[trial] = kept(folder, f"{name}-{trial}", partial(train, home, settings, mean, has_one_limit))
    models = {"base": BASE} | {trial: one.pop("export") for trial, one in found.items()}
    results = {trial: generate_results(home, model) for trial, model in models.items()}
    draw_sheet(results).save(folder / f"{name}.jpg", quality=88)
    return {
        trial: found.get(trial, {})
        | {"samples": {family: score_results(some) for family, some in own.items()}}
        for trial, own in results.items()
    }


def main(example: Path, groceries: Path, folder: Path, datasets: Sequence[str]) -> None:
    """Write the datasets, run the trials of the named ones, and write the result file."""
    folder = folder.resolve()
    sources = {
        "example": [f"sources.{family}.uri={example.resolve() / own}" for family, own in FOLDERS.items()]
    }
    for name, (photos, edits) in {"few-edits": (400, 20), "few-photos": (40, 300)}.items():
        if not (data := folder / name).exists():
            write_data(groceries, data, photos, edits)
        # Without captions from a VLM and without crops, curation takes seconds.
        sources[name] = [f"sources.t2i.uri={data / 'photos'}", f"sources.edit.uri={data / 'edits'}"]
        sources[name] += ["vlm={kind: source}", "curation.t2i.main_subject=null"]
    figures = {
        name: kept(folder, name, partial(run_trials, name, folder, [*own, "family_evaluation.examples=1"]))
        for name, own in sources.items()
        if name in datasets
    }
    write_result("readings", figures, ["torch", "diffusers", "transformers"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for argument in ("example", "groceries", "folder"):
        parser.add_argument(argument, type=Path)
    parser.add_argument("--datasets", nargs="+", choices=TRIALS, default=list(TRIALS))
    main(**vars(parser.parse_args()))
