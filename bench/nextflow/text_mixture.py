"""Measure what text in the mixture costs and keeps (the paper's Table 1), by branching off the study.

    python -m bench.nextflow.text_mixture ./study PROSE

Two branches repeat the study's stage `continued`: one learns the replay texts without distillation, and one
has no text. All three have the same steps, and as many tokens of images. `score.py` describes PROSE.
"""

from __future__ import annotations

import argparse
from functools import partial
from pathlib import Path
from typing import Any

import torch

from bench.harness import kept, write_result
from bench.nextflow.score import (
    SAMPLING,
    TESTS,
    load_generator,
    measure_prose,
    read_articles,
    score_task,
    subtract_scores,
)
from bench.nextflow.shapes import make_generations
from bench.nextflow.study import open_project
from bench.quality.scenes import PACKAGES
from nextscale.jobs.evaluate.tasks.solve import solve_examples

START, STAGE = "pretrain_large", "continued"
BRANCHES: dict[str, dict[str, Any]] = {
    "sampled-text": {"replay.texts.distillation": 0},
    "no-text": {"replay": None, f"stages.{STAGE}.packing.fill": 0.8},
}


def train_and_score(folder: Path, changes: dict[str, Any], articles: list[list[int]]) -> dict[str, Any]:
    """Train the stage with some changes, from the main branch's model before it, and return its scores."""
    (start,) = open_project(folder).folders(f"training/{START}")
    changes = changes | {f"stages.{STAGE}.start_from": start}
    open_project(folder, changes).build(f"training/{STAGE}")
    return score_model(folder, changes, articles)


def score_model(folder: Path, changes: dict[str, Any], articles: list[list[int]]) -> dict[str, Any]:
    """Return the accuracy of generation, and the loss on prose, of a branch's model."""
    generator, examples = load_generator(folder, STAGE, changes), make_generations(TESTS)
    results = solve_examples(generator, examples, SAMPLING)
    return {"generation": score_task(examples, results), "prose": measure_prose(generator, articles)}


def main() -> None:
    """Train and score the branches, and record their scores beside those of the main branch."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the study's folder")
    parser.add_argument("prose", type=Path, help="a text file with an article on each line")
    options = parser.parse_args()
    folder, articles = options.folder.resolve(), read_articles(options.prose)
    torch.set_num_threads(1)
    figures = {
        name: kept(folder / "scores", name, partial(train_and_score, folder, changes, articles))
        for name, changes in BRANCHES.items()
    }
    distilled = kept(folder / "scores", STAGE, partial(score_model, folder, {}, articles))
    gains = {f"gain over {name}": subtract_scores(distilled, figures[name]) for name in BRANCHES}
    write_result("nextflow-text-mixture", figures | {"distilled-text": distilled} | gains, PACKAGES)


if __name__ == "__main__":
    main()
