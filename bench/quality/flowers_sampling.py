"""Compare the default guidance and temperatures of the model `flowers-v2` with other settings.

    python -m bench.quality.flowers_sampling DATA WORK [--model flowers-v2] [--dtype bfloat16]

Settings are ranked by the kernel distance of their samples to the training photos. The search is independent
of the test in `photos.py`: it uses other seeds, no held-out photos and no classifier. WORK keeps the images,
so an interrupted search resumes.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import argparse
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from PIL import Image

import nextscale
from bench.harness import write_result
from bench.quality.photo_judges import (
    embed_with_dinov2,
    list_photos,
    make_images_once,
    measure_kernel_distance,
)
from bench.quality.photos import SAMPLES, list_prompts

_SAMPLES_PER_TRIAL, _REFERENCE_PHOTOS = 100, 500
_GUIDANCE_AND_TEMPERATURES = (
    *product([(1.2, 2), (1.5, 4), (2, 6)], [(0.6, 0.35), (0.6, 0.7), (0.9, 0.5), (0.9, 0.8)]),
    # The weakest guidance and lowest temperatures above did best, so these settings go further that way.
    *product([(1, 1.5), (1.2, 2)], [(0.6, 0.15), (0.35, 0.35), (0.35, 0.15)]),
)
_TRIALS: list[dict[str, Any]] = [
    {"guidance": guidance, "final_guidance": final_guidance, "temperature": first, "final_temperature": last}
    for (guidance, final_guidance), (first, last) in _GUIDANCE_AND_TEMPERATURES
]
"""The sampling settings that are compared. The first is the default of the recipe `photos`."""


def search_sampling(model: nextscale.Model, data: Path, work: Path) -> dict[str, Any]:
    """Return the `best` sampling settings, and all `trials` with their kernel distances."""
    prompts = [prompt for prompt, _ in list_prompts(data / "train")]
    photos = list_photos(data / "train")[:_REFERENCE_PHOTOS]
    real_ND = embed_with_dinov2(photo.load_central_view() for photo in photos)

    def generate(sampling: dict[str, Any], number: int) -> Image.Image:
        return model.generate(prompts[number], seed=SAMPLES + number, **sampling)[0]

    trials = []
    for sampling in _TRIALS:
        makers = [partial(generate, sampling, number) for number in range(_SAMPLES_PER_TRIAL)]
        images = make_images_once(work / "-".join(map(str, sampling.values())), makers)
        trials.append(
            sampling | {"kernel_distance": measure_kernel_distance(embed_with_dinov2(images), real_ND)}
        )
        print(trials[-1], flush=True)
    best = min(trials, key=lambda trial: trial["kernel_distance"])
    return {"best": best, "trials": trials, "samples_per_trial": _SAMPLES_PER_TRIAL}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="the folder that flowers_data.py wrote")
    parser.add_argument("work", type=Path, help="a folder for the images")
    parser.add_argument("--model", default="flowers-v2", help="a shipped model or an export")
    parser.add_argument("--dtype", default="float32", help="bfloat16 is faster on a CPU with AMX")
    options = parser.parse_args()
    images_folder = options.work / f"{Path(options.model).name}-{options.dtype}"
    figures = search_sampling(nextscale.load(options.model, dtype=options.dtype), options.data, images_folder)
    write_result("flowers-sampling", figures, ["diffusers", "torch", "transformers"])
