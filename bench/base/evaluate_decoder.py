"""Compare the small decoder with the published one, on photos that it was not trained on.

    python -m bench.base.evaluate_decoder DATASETS WORK

Both decode the codes of `flowers-v2` at 128 pixels, one image at a time and in turn, on one thread. The
published decoder runs with `fast_kernels`. A contact sheet goes into WORK.

Shapes: N images, P latent channels, h w cells, C channels, H W pixels.
"""

from __future__ import annotations

import argparse
import random
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image

from bench.base.evaluate import list_subjects, load_model
from bench.base.photos import read_photos
from bench.harness import write_result
from bench.quality.photo_judges import load_judge
from nextscale.jobs.common.charts.sheets import reconstruction_sheet
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.small_decoder import load_small_decoder
from nextscale.model.images.tensors import to_images

PHOTOS = 20
"""The number of photos of flowers, and of other subjects."""


def score_reconstructions(originals: Sequence[Image.Image], decoded: Sequence[Image.Image]) -> dict[str, Any]:
    """Return the mean PSNR, and the mean cosine of DINOv2's features at 126 pixels."""
    errors_N = ((to_tensor(originals) - to_tensor(decoded)) / 2).square().mean(dim=(1, 2, 3))
    judge = load_judge("facebook/dinov2-small")
    cosines_N = torch.cosine_similarity(judge.features(originals, 126), judge.features(decoded, 126))
    return {
        "psnr": round(float(-10 * errors_N.log10().mean()), 1),
        "similarity": round(float(cosines_N.mean()), 3),
    }


@torch.no_grad()
def measure(datasets: Path, work: Path) -> dict[str, Any]:
    """Score both decoders on both sets of photos, and time them."""
    torch.set_num_threads(1)
    model, schedule = load_model("flowers-v2")
    small = load_small_decoder("small-decoder", model.tokenizer)
    assert small is not None
    decoders = {"published": model.tokenizer.pixel_decoder, "small": small}
    sets = {
        "flowers": [one.load(datasets) for one in random.Random(0).sample(read_photos("held-out"), PHOTOS)],
        "subjects": [images[0] for _, images in list_subjects(datasets)[:PHOTOS]],
    }
    work.mkdir(parents=True, exist_ok=True)
    metrics, seconds = {}, defaultdict(list)
    for key, originals in sets.items():
        decoded = defaultdict[str, list[Image.Image]](list)
        for image in originals:
            codes = model.tokenizer.encode(to_tensor([image]), schedule)
            latents_1Phw = model.tokenizer.code_features(codes, schedule)
            for name, decoder in decoders.items():
                start = time.thread_time()
                image_1CHW = decoder(latents_1Phw)
                seconds[name].append(time.thread_time() - start)
                decoded[name] += to_images(image_1CHW)
        metrics[key] = {name: score_reconstructions(originals, images) for name, images in decoded.items()}
        shown = {name: images[:8] for name, images in decoded.items()}
        reconstruction_sheet(originals[:8], shown).save(work / f"decoders-{key}.png")
    medians = {name: round(statistics.median(values), 4) for name, values in seconds.items()}
    return metrics | {"cpu_seconds": medians, "speedup": round(medians["published"] / medians["small"], 1)}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see bench/README.md")
    parser.add_argument("work", type=Path, help="a folder for the contact sheets")
    write_result("small-decoder", measure(**vars(parser.parse_args())), ["torch", "diffusers"])
