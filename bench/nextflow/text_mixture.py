"""Measure what text in the mixture costs and keeps (the paper's Table 1), by branching off the study.

    python -m bench.nextflow.text_mixture ./study PROSE

The branch starts from a checkpoint of the study's stage `pretrain_large`, and trains without text. It is
compared with a later checkpoint of the study, which has read as many tokens of images and their texts.
`score.py` describes PROSE.
"""

from __future__ import annotations

import argparse
import shutil
from pathlib import Path
from typing import Any

import torch

import nextscale
from bench.harness import write_result
from bench.nextflow import shapes
from bench.nextflow.score import SAMPLING, TESTS, load_generator, measure_prose, read_articles, score_task
from bench.nextflow.study import KEPT_EVERY, STEPS, open_project
from bench.quality.scenes import PACKAGES
from nextscale.jobs.evaluate.tasks.solve import solve_examples

STAGE, START, END = "pretrain_large", KEPT_EVERY, 2 * KEPT_EVERY
_TEXT_SHARE = 0.2


def train_branch(folder: Path) -> Path:
    """Train the branch without text in a home of its own, and return that home."""
    home = folder / "without-text"
    if not home.exists():  # The copy saves curating and encoding the data again.
        trainings = {str(folder / "home/checkpoints" / name) for name in (*STEPS, "rl")}
        shutil.copytree(
            folder / "home",
            home,
            ignore=lambda parent, names: [name for name in names if f"{parent}/{name}" in trainings],
        )
    start = nextscale.load(home=folder / "home", stage=STAGE, step=START).trained.transformer
    own = {"start_from": start, "steps": round((END - START) * (1 - _TEXT_SHARE)), "decay": 0}
    changes = {f"stages.{STAGE}.{key}": value for key, value in own.items()} | {"replay": None}
    open_project(folder, home, changes).build(f"training/{STAGE}")
    return home


def score_model(home: Path, step: int | None, articles: list[list[int]]) -> dict[str, Any]:
    """Return the accuracy of generation, and the loss on prose, of a model of the stage."""
    generator, examples = load_generator(home, STAGE, step), shapes.make_generations(TESTS)
    results = solve_examples(generator, examples, SAMPLING)
    return {"generation": score_task(examples, results), "prose": measure_prose(generator, articles)}


def main() -> None:
    """Train the branch, score both models, and record the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the study's folder")
    parser.add_argument("prose", type=Path, help="a text file with an article on each line")
    options = parser.parse_args()
    folder, articles = options.folder.resolve(), read_articles(options.prose)
    branch = train_branch(folder)
    torch.set_num_threads(1)
    models = {
        "start": (folder / "home", START),
        "with text": (folder / "home", END),
        "without text": (branch, None),
    }
    write_result(
        "nextflow-text-mixture", {name: score_model(*one, articles) for name, one in models.items()}, PACKAGES
    )


if __name__ == "__main__":
    main()
