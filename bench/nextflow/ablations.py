"""Compare the paper's design choices on a tiny model, with four seeds and 400 tests for each score.

    python -m bench.nextflow.ablations ./ablations

`ablations.yaml` has the recipe and its variants. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

import torch
from scipy.stats import t as student_t

import nextscale
from bench.harness import kept, write_result
from bench.nextflow import shapes
from bench.quality.scenes import PACKAGES
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.training.reporting.publish import METRICS
from nextscale.jobs.evaluate.tasks.solve import solve_examples
from nextscale.jobs.generate.generator import load_generator
from nextscale.model.inference.settings import Sampling
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes.variants import Run, runs_of

SIDE, TESTS = 48, 400

_SAMPLINGS = {
    "accuracy": Sampling(guidance=1.0, temperature=1.0),
    "accuracy, cold": Sampling(guidance=1.0, temperature=0.3, final_temperature=0.1),
}

COMPARISONS = {
    "one head, against two": ("baseline", "two_heads"),
    "self-correction with residual inputs": ("baseline", "no_correction"),
    "self-correction with accumulated inputs": ("accumulated", "accumulated_no_correction"),
    "residual against accumulated inputs, with self-correction": ("baseline", "accumulated"),
    "residual against accumulated inputs, without it": ("no_correction", "accumulated_no_correction"),
    "reweighting": ("baseline", "no_reweighting"),
}
"""The pairs of variants whose difference is reported, as the first minus the second."""


def main() -> None:
    """Train and score every variant with every seed, and record the scores and their differences."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the folder for the data and the home")
    folder = parser.parse_args().folder.resolve()
    shapes.write_dataset(folder / "data", SIDE, ["images"])
    source = {"sources.t2i.uri": str(folder / "data/images")}
    nextscale.Project(Path(__file__).with_suffix(".yaml"), folder / "home", source).build()
    torch.set_num_threads(1)
    workspace, scores = resume(str(folder / "home")), dict[str, list[dict[str, Any]]]()
    for run in runs_of(workspace.recipe, workspace.home):
        name = f"{run.variant}-{run.recipe.training_seed}"
        own = kept(folder / "scores", name, partial(score_run, workspace.home, run))
        scores.setdefault(run.variant, []).append(own)
    differences = {name: subtract(scores[one], scores[other]) for name, (one, other) in COMPARISONS.items()}
    write_result("paper-ablations", {"runs": scores, "differences": differences}, PACKAGES)


def score_run(home: str, run: Run) -> dict[str, Any]:
    """Return a trained model's accuracies, and its held-out losses at each checkpoint."""
    folders = {place.asset.key: place.folder for place in Workspace(home, run.recipe).places()}
    training, level = folders["training/pretrain"], run.recipe.levels["shapes"]
    generator = load_generator(training, folders["tokenizer/decoder"], level, run.recipe.model.text_tokenizer)
    examples, scores = shapes.make_generations(TESTS), dict[str, Any]()
    for name, sampling in _SAMPLINGS.items():
        results = solve_examples(generator, examples, sampling)
        scores[name] = fmean(one.check(result) for one, result in zip(examples, results, strict=True))
    metrics = read_table(storage.join(training, METRICS))
    for modality in ("image", "text"):
        losses = [round(one, 4) for one in metrics[f"held_out/{modality}"].drop_null().to_pylist()]
        scores |= {f"{modality} loss": losses[-1], f"{modality} loss by checkpoint": losses}
    print(run.title, scores, flush=True)
    return scores


def subtract(first: Sequence[dict[str, Any]], second: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return each score's mean difference between runs of the same seed, with its 95% confidence interval."""
    found = {}
    for name in (name for name, value in first[0].items() if isinstance(value, float)):
        values = [one[name] - other[name] for one, other in zip(first, second, strict=True)]
        margin = float(student_t.ppf(0.975, len(values) - 1)) * stdev(values) / len(values) ** 0.5
        found[name] = {"mean": round(fmean(values), 4), "margin": round(margin, 4)}
    return found


if __name__ == "__main__":
    main()
