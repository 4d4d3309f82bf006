"""Measure how bf16 changes a trained tokenizer's codes, and the images that the codes decode to.

Each image is encoded in three ways, all without self-correction:

- in fp32;
- as extraction does on a GPU, with the encoders in bf16 and the quantiser in fp32;
- in fp32 after adding noise of one grey level, which shows how stable the codes are in any case.

    python -m bench.tokens.extract_precision IMAGES [--tokenizer FOLDER --schedule 1 2 4 8 16]
"""

from __future__ import annotations

import argparse
import io
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image

from bench.harness import write_result
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.tokenize.extract.codes import AS_IT_IS, PictureEncoder, to_pixels
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.model.images.resizing import fit_to
from nextscale.model.levels import Level
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer

BATCH = 16


def main() -> None:
    """Compare the precisions on synthetic scenes and on a folder's images, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("images", type=Path, help="a folder with PNG or JPEG files")
    parser.add_argument("--tokenizer", default="builtin/joint")
    parser.add_argument("--schedule", type=int, nargs="+", default=[1, 2, 3, 4, 6, 8])
    parser.add_argument("--count", type=int, default=128, help="images of each kind")
    parser.add_argument("--device", default="cpu", choices=["cpu", "cuda"])
    options = parser.parse_args()
    torch.set_num_threads(1)
    tokenizer = load_tokenizer(options.tokenizer)
    (schedule,) = Level(schedule=options.schedule, cell=tokenizer.config.stride).schedules()
    files = sorted(one for one in options.images.rglob("*") if one.suffix in (".png", ".jpg", ".jpeg"))
    scenes = (make_sample(1, number, schedule.width).png for number in range(options.count))
    sets = {
        "scenes": [Image.open(io.BytesIO(png)).convert("RGB") for png in scenes],
        "images": [decode(one.read_bytes()) for one in files[:: max(1, len(files) // options.count)]],
    }
    figures: dict[str, Any] = {
        name: compare(tokenizer, schedule, images[: options.count], options.device)
        for name, images in sets.items()
    }
    figures["settings"] = {"tokenizer": options.tokenizer, "schedule": options.schedule}
    write_result("extract-precision", figures, ["torch"], options.device)


def compare(
    tokenizer: ImageTokenizer, schedule: ScaleSchedule, images: list[Image.Image], device: Any
) -> dict[str, Any]:
    """Encode the images in fp32, in bf16, and in fp32 with pixel noise, and return metrics for each variant.

    The metrics are the fraction of codes that differ from the fp32 codes, and the reconstruction PSNR.
    """
    exact_NHW3 = np.stack([np.asarray(fit_to(image, schedule)) for image in images])
    noise_NHW3 = np.random.default_rng(0).integers(-1, 2, exact_NHW3.shape)
    noisy_NHW3 = (exact_NHW3 + noise_NHW3).clip(0, 255).astype(np.uint8)
    ways = {"fp32": ("fp32", exact_NHW3), "bf16": ("bf16", exact_NHW3), "noise": ("fp32", noisy_NHW3)}
    codes, psnr = {}, {}
    for name, (precision, pixels_NHW3) in ways.items():
        runner = Runner(device, Inference.model_validate({"precision": precision}))
        encoder = PictureEncoder(tokenizer, AS_IT_IS, device, lambda _: BATCH, runner)
        found: list[Any] = encoder.encode(
            [Picture(schedule, one, False) for one in pixels_NHW3], [0] * len(images)
        )
        codes[name] = torch.tensor(np.stack([one.targets for one, _ in found]).astype(np.int64))
        decoded_N3HW = torch.cat(
            [tokenizer.decode(some.to(device), schedule) for some in torch.split(codes[name], BATCH)]
        )
        errors_N = (decoded_N3HW - to_pixels(list(exact_NHW3), device)).square().mean((1, 2, 3))
        psnr[name] = 10 * torch.log10(4 / errors_N)
    return {"count": len(images)} | {
        name: {
            "changed_codes": round(float((codes[name] != codes["fp32"]).float().mean()), 4),
            "psnr": round(float(psnr[name].mean()), 3),
            "standard_error_of_change": round(
                float((psnr[name] - psnr["fp32"]).std()) / len(images) ** 0.5, 3
            ),
        }
        for name in ways
    }


if __name__ == "__main__":
    main()
