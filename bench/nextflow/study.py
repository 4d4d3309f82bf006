"""Train SmolLM2-135M with the recipe `nextflow`, on scenes of one shape and 32 pixels.

    python -m bench.nextflow.study ./study
    python -m bench.nextflow.score ./study PROSE

Apart from `_REWEIGHTING`, the settings below change only the recipe's data and sizes.
An interrupted run resumes.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

import nextscale
from bench.nextflow.shapes import write_dataset

SIDE = 32
STEPS = {"alignment": 50, "pretrain_small": 60, "pretrain_large": 900, "continued": 40, "sft": 330}
KEPT_EVERY = 300
"""The interval of the checkpoints that `text_mixture.py` reads."""

_FILTERS = {"min_side": SIDE, "min_entropy": 0, "min_sharpness": 0, "max_border": 1, "max_frame": 1}
_ONLY_EXACT = {"max_distance": 0, "max_colour_difference": 0}

_DATA: dict[str, Any] = {
    "tokenizer": {"pretrained": "builtin"},  # the shipped dual-codebook tokenizer, which knows scenes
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
    "levels.large.schedule": [1, 2, 3, 4],
    "replay.texts.count": 768,
    "reinforcement.scales": 3,
    "reinforcement.steps": 12,
    "reinforcement.prompts.captions": 200,
    "reinforcement.threads": 1,
    "reinforcement.compare": None,
    "family_evaluation": None,
    "stages.pretrain_large.keep_every": KEPT_EVERY,
    **{f"stages.{name}.steps": steps for name, steps in STEPS.items()},
    **{f"stages.{name}.threads": 1 for name in STEPS},
    **{f"stages.{name}.checkpoint_every": 150 for name in STEPS},
    **{f"stages.{name}.packing.held_out": 0.005 for name in STEPS},
}
_REWEIGHTING = {
    f"stages.{name}.scale_reweight": 0.0 if name in ("continued", "sft") else 0.9 for name in STEPS
}
"""The scale reweighting of the recorded run. The recipe has none at this size, which the ablations favour."""


def open_project(folder: Path, home: Path, changes: dict[str, Any] | None = None) -> nextscale.Project:
    """Write the study's data into a folder if it is missing, and return the project with some changes."""
    write_dataset(folder / "data", SIDE)
    names = {"t2i": "images", "edit": "edits", "subject": "subjects"}
    sources = {f"sources.{family}.uri": str(folder / "data" / name) for family, name in names.items()}
    return nextscale.Project("nextflow", home, sources | _DATA | _SIZES | _REWEIGHTING | (changes or {}))


def main() -> None:
    """Run the study's pipeline."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the folder for the data and the home")
    parser.add_argument("--select", help="the assets to build, as for `nextscale run`; default: all")
    options = parser.parse_args()
    folder = options.folder.resolve()
    open_project(folder, folder / "home").build(options.select)


if __name__ == "__main__":
    main()
