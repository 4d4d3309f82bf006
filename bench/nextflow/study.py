"""Train SmolLM2-135M with the recipe `nextflow`, on scenes of one shape and 32 pixels.

    python -m bench.nextflow.study ./study [--branch NAME]
    python -m bench.nextflow.score ./study PROSE

The settings below are all that differs from the recipe. The branches share the study's home, and reuse every
output that their changes do not affect. A GPU trains on about 20 times as many tokens as a CPU, with the
recipe's optimizer and rates for a GPU. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

import torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

import nextscale
from bench.nextflow.shapes import write_dataset

PACKAGES = ["torch", "transformers"]
LANGUAGE_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SIDE, SCHEDULE = 32, [1, 2, 3, 4]
STEPS = {"alignment": 30, "pretrain_small": 10, "pretrain_large": 300, "continued": 30, "sft": 320}
STAGES = [*STEPS, "rl"]

_FILTERS = {"min_side": SIDE, "min_entropy": 0, "min_sharpness": 0, "max_border": 1, "max_frame": 1}
_ONLY_EXACT = {"max_distance": 0, "max_colour_difference": 0}
_MIXTURE = {"t2i": 0.27, "understanding": 0.2, "edit": 0.3, "subject": 0.23}
"""The token shares with which a step has about equally many documents of each task."""

_DATA: dict[str, Any] = {
    # With this dual-codebook tokenizer, a model learns to carry a shape over sooner than with pixel codes.
    "tokenizer": {"pretrained": "builtin"},
    # The curation of photos would crop the shapes, or take them for copies of each other.
    "curation.t2i.filters": _FILTERS,
    "curation.t2i.duplicates": _ONLY_EXACT,
    "curation.t2i.altered_copies": None,
    "curation.t2i.main_subject": None,
    "curation.t2i.embedding": {},
    "curation.edit.filters.min_side": SIDE,
    "curation.subject": {
        "filters": _FILTERS,
        "duplicates": _ONLY_EXACT,
        "min_similarity": -1,
        "max_similarity": 1,
    },
    "vlm": {"kind": "source"},
    "tokens.views": None,
    "tokens.batch_size": 32,
    "reinforcement.rewards": {
        "look": {"target": "bench.nextflow.reward:score_looks", "version": "1"},
    },
}
_SIZES: dict[str, Any] = {
    "levels.small.schedule": [1, 2, 3],
    "levels.large.schedule": SCHEDULE,
    "replay.texts.count": 640,
    "replay.texts.tokens": 64,
    "reinforcement.steps": 30,
    "reinforcement.learning_rate": 5e-4,
    "reinforcement.prompts.captions": 200,
    "reinforcement.threads": 1,
    "reinforcement.compare": None,
    "family_evaluation": None,
    **{f"stages.{name}.steps": steps for name, steps in STEPS.items()},
    **{f"stages.{name}.mixture": _MIXTURE for name in list(STEPS)[1:]},
    **{f"stages.{name}.packing.fill": 1.0 for name in list(STEPS)[1:]},
    # The tests sample without guidance, and the ablations find no gain from self-correction at this size.
    **{f"stages.{name}.caption_dropout": 0 for name in STEPS},
    "tokens.self_correction.probability": 0,
    **{f"stages.{name}.threads": 1 for name in STEPS},
    **{f"stages.{name}.checkpoint_every": 100 for name in STEPS},
    **{f"stages.{name}.packing.held_out": 0.005 for name in STEPS},
}
_GPU_STEPS = {"alignment": 60, "pretrain_small": 10, "pretrain_large": 1400, "continued": 10, "sft": 700}
_GPU_SIZES: dict[str, Any] = {
    "model.pretrained": LANGUAGE_MODEL,
    "replay.texts.count": 4096,
    "stages.pretrain_small.warmup_steps": 5,
    "reinforcement.steps": 40,
    "reinforcement.prompts_per_step": 8,
    "reinforcement.checkpoint_every": 100,
    **{f"stages.{name}.steps": steps for name, steps in _GPU_STEPS.items()},
    **{f"stages.{name}.checkpoint_every": 700 for name in STEPS},
}

_ALL_WEIGHTS = {"trainable": "all", "lora": None, "optimizer": "adamw", "learning_rate": 3e-4}
_PRETRAINING = ("pretrain_small", "pretrain_large")


def list_branches(folder: Path) -> dict[str, tuple[str, dict[str, Any]]]:
    """Return each branch's last stage, and its changes to the study's settings."""
    # A LoRA cannot make up for random weights, so this branch trains them all. It has no language to keep,
    # and its packs have only the other four fifths of the tokens.
    random = {f"stages.{name}.{key}": one for name in _PRETRAINING for key, one in _ALL_WEIGHTS.items()}
    random |= {f"stages.{name}.embedding_learning_rate": 2e-3 for name in _PRETRAINING}
    random |= {f"stages.{name}.packing.fill": 0.8 for name in _PRETRAINING}
    random |= {"model.pretrained": str(folder / "random-weights"), "replay": None}
    return {"main": ("rl", {}), "random-weights": ("pretrain_large", random)}


def open_project(folder: Path, changes: dict[str, Any] | None = None) -> nextscale.Project:
    """Write the study's inputs into a folder if they are missing, and return the project with changes."""
    write_dataset(folder / "data", SIDE)
    _write_random_model(folder / "random-weights")
    names = {"t2i": "images", "edit": "edits", "subject": "subjects"}
    sources = {f"sources.{family}.uri": str(folder / "data" / name) for family, name in names.items()}
    sizes = _SIZES | _GPU_SIZES if torch.cuda.is_available() else _SIZES
    return nextscale.Project("nextflow", folder / "home", sources | _DATA | sizes | (changes or {}), fit=64)


def _write_random_model(folder: Path) -> None:
    """Write the language model's network with random weights, unless the folder exists."""
    if not folder.exists():
        torch.manual_seed(0)
        partial_folder, config = folder.with_suffix(".partial"), AutoConfig.from_pretrained(LANGUAGE_MODEL)
        AutoModelForCausalLM.from_config(config).save_pretrained(partial_folder)
        AutoTokenizer.from_pretrained(LANGUAGE_MODEL).save_pretrained(partial_folder)
        partial_folder.rename(folder)


def main() -> None:
    """Run the pipeline of a branch."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the folder for the data and the home")
    parser.add_argument("--branch", choices=list(list_branches(Path())), default="main")
    parser.add_argument("--select", help="the assets to build, as for `nextscale run`; default: all")
    options = parser.parse_args()
    folder = options.folder.resolve()
    stage, changes = list_branches(folder)[options.branch]
    open_project(folder, changes).build(options.select or f"training/{stage}")


if __name__ == "__main__":
    main()
