"""Train SmolLM2-135M with the recipe `nextflow` on flower photos, and count the samples that SigLIP names.

    python -m bench.nextflow.flowers flower_photos ./flowers

The photos are TensorFlow's `flower_photos`, in their five folders. This takes minutes on a GPU, and days on a
CPU. The samples are scored as those of the recipe `photos`. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import Any

import nextscale
from bench.data.flowers_data import KINDS
from bench.harness import write_result
from bench.nextflow.study import LANGUAGE_MODEL, PACKAGES
from bench.quality.photo_judges import name_images, score_names
from nextscale.jobs.common.charts.sheets import contact_sheet

SAMPLES_PER_KIND, PIXELS = 40, 128
STEPS = {"alignment": 60, "pretrain_small": 100, "pretrain_large": 1200, "continued": 20, "sft": 200}

_SETTINGS: dict[str, Any] = {
    "model.pretrained": LANGUAGE_MODEL,
    "vlm.model": "HuggingFaceTB/SmolVLM-256M-Instruct",
    "curation.t2i.captions.max_asked": 0,  # Every caption is then the folder's name, as in the prompts.
    "reinforcement": None,
    **{f"stages.{name}.steps": steps for name, steps in STEPS.items()},
    **{f"stages.{name}.checkpoint_every": 600 for name in STEPS},
    "stages.pretrain_large.packs_per_step": 4,
}
_SHOWN = 40


def main() -> None:
    """Train the model, score its samples, and write the result file and a sheet of the first samples."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("photos", type=Path, help="the folder with a subfolder for each kind of flower")
    parser.add_argument("folder", type=Path, help="the folder for the home and the samples")
    options = parser.parse_args()
    settings, home = _SETTINGS | {"sources.t2i.uri": str(options.photos)}, options.folder / "home"
    start = time.monotonic()
    nextscale.Project("nextflow", home, settings, fit=PIXELS).build("training/sft")
    seconds, model = round(time.monotonic() - start), nextscale.load(home=home)
    by_kind = [model.generate(f"{folder} photo", n=SAMPLES_PER_KIND, seed=0) for folder in KINDS]
    samples = [image for images in zip(*by_kind, strict=True) for image in images]
    names, kinds = name_images(samples), list(KINDS.values()) * SAMPLES_PER_KIND
    sheet = contact_sheet(samples[:_SHOWN], kinds[:_SHOWN], 10, title="The first samples of each kind")
    (options.folder / "samples.png").write_bytes(sheet)
    figures = score_names(names, kinds) | {"seconds": seconds, "steps": STEPS}
    write_result("nextflow-flowers", figures, PACKAGES, model.transformer.lm_head.weight.device.type)


if __name__ == "__main__":
    main()
