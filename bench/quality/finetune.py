"""Fine-tune `builtin` on twenty images of a new shape, and measure what it learns and what it forgets.

The script times `nextscale run --recipe finetune` from outside, with and without replay. SigLIP classifies
the shape in each image generated for the new shape. The pixel-based verifier checks the images for random
prompts about the old shapes.

Run `python -m bench.quality.finetune [FOLDER]`. If you name a folder, it is kept, with a sheet of samples.
"""

from __future__ import annotations

import io
import sys
import time
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from PIL import Image
from transformers import pipeline

from bench.data.hearts_data import LOOKS, caption, write_hearts
from bench.harness import write_result
from bench.orchestration.demo import nextscale
from nextscale.jobs.common.charts.sheets import SampleRow, sample_grid
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes.prompts import random_prompts
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.sample_data.scenes.world import KINDS
from nextscale.model.exports.exported import Exported, read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.exports.shipped_models import export_part
from nextscale.model.inference.generator import Ask, Generator, of_images
from nextscale.model.inference.outputs import images
from nextscale.model.transformer.generation.generate import generate

JUDGE = "google/siglip-base-patch16-224"
OLD_PROMPTS, BATCH, SHOWN = 480, 60, 8
VARIANTS = {"with_replay": [], "without_replay": ["--set", "replay.share=0"]}


def main() -> None:
    """Fine-tune each variant in an empty home, score the models, and write the result file."""
    with nullcontext(sys.argv[1]) if len(sys.argv) > 1 else TemporaryDirectory() as name:
        folder = Path(name)
        mine = write_hearts(folder / "hearts")
        models, seconds = {"before": "builtin"}, {}
        for variant, settings in VARIANTS.items():
            home, start = ["--home", str(folder / f"home-{variant}")], time.monotonic()
            source = f"sources.t2i.uri={folder / 'hearts'}"
            nextscale(
                "run", "--recipe", "finetune", "--set", source, "--set", "metrics=null", *settings, *home
            )
            seconds[variant], models[variant] = round(time.monotonic() - start), str(folder / variant)
            nextscale("export", "-o", models[variant], *home)
        judge = pipeline("zero-shot-image-classification", JUDGE)
        ceilings = {"training_images": mine, "reconstructions": reconstruct(mine)}
        figures: dict[str, Any] = {
            key: {"hearts": share_of_hearts(judge, some)} for key, some in ceilings.items()
        }
        rows = [
            SampleRow(key.replace("_", " "), some[:SHOWN], [None] * SHOWN) for key, some in ceilings.items()
        ]
        for variant, model in models.items():
            new = sample(model, [caption(number, *look) for number, look in enumerate(LOOKS)])
            old = random_prompts(1, OLD_PROMPTS)
            made = sample(model, [prompt.text for prompt in old])
            right = sum(verify(image, prompt.truth).passed for image, prompt in zip(made, old, strict=True))
            figures[variant] = {
                "hearts": share_of_hearts(judge, new),
                "old_accuracy": round(right / len(old), 3),
                "seconds": seconds.get(variant),
            }
            title = variant.replace("_", " ")
            rows.append(SampleRow(f"{title}: hearts", new[:: len(new) // SHOWN], [None] * SHOWN))
            rows.append(SampleRow(f"{title}: old prompts", made[:SHOWN], [None] * SHOWN))
        sheet = sample_grid(rows, title="Fine-tuning on twenty hearts")
        Image.open(io.BytesIO(sheet)).save(folder / "finetune.png")
    figures |= {"heart_prompts": len(LOOKS), "old_prompts": OLD_PROMPTS, "judge": JUDGE}
    write_result("finetune", figures, ["deepspeed", "ray", "torch", "transformers"])


def load(model: str) -> tuple[Generator, Exported]:
    """Load an exported model, and return its generator and its export settings."""
    folder = find_exported(model)
    found = read_exported(folder)
    parts = f"{folder}/transformer", str(export_part(folder, "decoder"))
    return load_generator(*parts, found.levels[found.level], found.text_tokenizer), found


def reconstruct(shown: Sequence[Image.Image]) -> list[Image.Image]:
    """Encode and decode the images with `builtin`'s tokenizer, and return the reconstructions.

    Fine-tuning does not change the tokenizer, so no generated image can be more faithful than these.
    """
    generator, _ = load("builtin")
    codes_BN = generator.tokenizer.encode(to_tensor(shown), generator.schedule)
    return generator.pictures(list(codes_BN.numpy()), len(generator.schedule.grids))


def sample(model: str, prompts: Sequence[str]) -> list[Image.Image]:
    """Generate an image for each prompt with the model's default settings, and the same seeds each time."""
    generator, found = load(model)
    contexts = (generator.context(Ask(prompt)) for prompt in prompts)
    requests = [generator.request(one, seed, "picture", 0, 1) for seed, one in enumerate(contexts)]
    batches = (requests[start : start + BATCH] for start in range(0, len(requests), BATCH))
    codes = (generate(generator.transformer, batch, of_images(found.sampling)) for batch in batches)
    return [images(document)[0] for batch in codes for document in generator.decode(batch)]


def share_of_hearts(judge: Any, shown: Sequence[Image.Image]) -> float:
    """Return the fraction of images that the zero-shot judge labels a heart instead of an old shape."""
    answers = judge(list(shown), candidate_labels=["heart", *KINDS], hypothesis_template="a {} shape")
    return round([answer[0]["label"] for answer in answers].count("heart") / len(shown), 3)


if __name__ == "__main__":
    main()
