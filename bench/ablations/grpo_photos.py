"""Measure what the GRPO of the recipe `unified` gains on flowers, by a judge that it does not optimise.

    python -m bench.ablations.grpo_photos DATASETS ./work
    python -m bench.ablations.grpo_photos DATASETS ./work --model ./export --name own --set steps=200

The photos are the flowers of `bench/base/photos.tsv`. GRPO trains the model on ten prompts, on one thread.
The models before and after it then generate these prompts and eight others, with the same fresh seeds, the
first model's sampling settings and the published decoder. SigLIP judges the images:

- `kind` and `colour` are the fractions of images in which it names the prompt's flower and colour.
- `similarity` is the cosine similarity of an image and its prompt.
- `variety` is the mean cosine distance between the images of one prompt.

The goals are that the 95% interval of the change in `kind` lies above 0 for the trained prompts, that no
interval lies below 0 for the other prompts, and that both sets keep 0.8 of their variety. An interrupted run
resumes, and the results file keeps the runs with other names. The work folder keeps the samples, so use a new
one if the sampling settings change. It also gets a contact sheet with the name of the run.

Shapes: P prompts, S seeds, D width of an embedding, L labels.
"""

from __future__ import annotations

import argparse
import json
import time
from functools import cache, partial
from io import BytesIO
from pathlib import Path
from typing import Any

import numpy as np
import torch
import yaml
from PIL import Image
from torch import Tensor

import nextscale
from bench.base.photos import read_photos
from bench.data.flowers_data import COLOURS, SIGLIP, write_caption
from bench.harness import RESULTS, describe_run, kept, write_result
from nextscale.infra.config.inference import Inference
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.models.load import model_hash
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.reinforce.compare import measure_change
from nextscale.jobs.reinforce.settings import TRAINING
from nextscale.model.inference.generator import sample_seeds
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

Flower = tuple[str, str]
"""A colour and a kind."""

TRAINED: list[Flower] = [
    *((colour, kind) for kind in ("rose", "tulip") for colour in ("red", "pink", "white", "yellow")),
    ("white", "daisy"),
    ("yellow", "dandelion"),
]
OTHERS: list[Flower] = [
    *((colour, kind) for kind in ("rose", "tulip") for colour in ("orange", "purple")),
    ("pink", "daisy"),
    ("yellow", "daisy"),
    ("white", "dandelion"),
    ("yellow", "sunflower"),
]
STEPS, SEEDS, PHOTOS_PER_PROMPT = 120, 8, 32
SHOWN_PROMPTS, SHOWN_SEEDS = 6, 4


def write_prompt(flower: Flower) -> str:
    """Return a prompt such as `a red rose`."""
    return write_caption("a {colour} {kind}", {"colour": flower[0], "kind": flower[1]})


def write_photos(datasets: Path, folder: Path) -> None:
    """Write photos of single flowers for each trained prompt, with that caption, into a folder per kind."""
    photos = [photo for photo in read_photos("train") if photo.count == "one"]
    for flower in TRAINED:
        for photo in [one for one in photos if (one.colour, one.kind) == flower][:PHOTOS_PER_PROMPT]:
            path = folder / photo.kind / f"{Path(photo.file).stem}.png"
            if not path.with_suffix(".txt").exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                photo.load(datasets).save(path)
                path.with_suffix(".txt").write_text(write_prompt(flower))


def train(model: str, level: str, decoder: str, work: Path, changes: list[str]) -> tuple[str, dict[str, Any]]:
    """Run GRPO on the model, and return the training's folder and a description of the run."""
    section = yaml.safe_load((SHIPPED / "unified-scratch.yaml").read_text("utf-8"))["reinforcement"]
    section |= {"start_from": model, "level": level, "steps": STEPS, "checkpoint_every": 20, "compare": None}
    overrides = [
        f"model.pretrained={model}",
        f"sources.t2i.uri={work / 'photos'}",
        f"tokenizer.small_decoder={decoder}",
        f"reinforcement={json.dumps(section)}",
        *(f"reinforcement.{one}" for one in changes),
    ]
    start = time.monotonic()
    result = nextscale.Project("finetune", work / f"home-{Path(model).name}", overrides).run(TRAINING)
    folder = next(one.folder for one in result.outputs if one.asset == TRAINING)
    assert result.recipe.reinforcement is not None
    return folder, {
        "settings": result.recipe.reinforcement.model_dump(
            mode="json", exclude_defaults=True, exclude={"start_from"}
        ),
        "rollouts": read_manifest(folder).counts.total,
        "seconds": kept(work / model_hash(folder), "seconds", lambda: round(time.monotonic() - start)),
    }


def embed_samples(base: Any, transformer: str, judge: PublishedEncoder, work: Path) -> Tensor:
    """Generate all prompts with a transformer and the settings of `base`, and return embeddings [P, S, D]."""
    folder, level = work / model_hash(transformer), base.levels[base.level]
    folder.mkdir(exist_ok=True)
    load = cache(
        partial(
            load_generator,
            transformer,
            base.tokenizer,
            level,
            base.text_tokenizer,
            inference=Inference(fast_kernels=True),
        )
    )

    def embed(prompt: str) -> list[list[float]]:
        images = load().sample(prompt, sample_seeds("grpo-photos", prompt, SEEDS), base.sampling)
        Image.fromarray(np.hstack([np.asarray(one) for one in images])).save(folder / f"{prompt}.png")
        return judge.images(images).tolist()

    return torch.tensor(
        [kept(folder, one, partial(embed, one)) for one in map(write_prompt, TRAINED + OTHERS)]
    )


def draw_sheet(before: Path, after: Path) -> Image.Image:
    """Lay out a row for each of the first trained prompts, from two folders that `embed_samples` wrote."""
    images, labels = [], []
    for prompt in map(write_prompt, TRAINED[:SHOWN_PROMPTS]):
        for name, folder in (("before", before), ("after", after)):
            samples = np.hsplit(np.asarray(Image.open(folder / f"{prompt}.png")), SEEDS)[:SHOWN_SEEDS]
            images += [Image.fromarray(one) for one in samples]
            labels += [f"{name}: {prompt}"] * SHOWN_SEEDS
    sheet = contact_sheet(images, labels, columns=2 * SHOWN_SEEDS, label_lines=2)
    return Image.open(BytesIO(sheet)).convert("RGB")


def compare(
    before_PSD: Tensor, after_PSD: Tensor, flowers: list[Flower], judge: PublishedEncoder
) -> dict[str, Any]:
    """Return each metric before and after. Intervals are over image pairs, or over prompts for variety."""
    embed_texts = cache(lambda *texts: judge.texts(texts))
    kinds, colours = list(COLOURS), COLOURS["rose"]

    def score(images_SD: Tensor, flower: Flower) -> dict[str, Tensor]:
        colour, kind = flower
        kinds_LD = embed_texts(*(f"a photo of a {one}" for one in kinds))
        colours_LD = embed_texts(*(f"a photo of a {one} {kind} flower" for one in colours))
        return {
            "kind": (images_SD @ kinds_LD.T).argmax(1) == kinds.index(kind),
            "colour": (images_SD @ colours_LD.T).argmax(1) == colours.index(colour),
            "similarity": images_SD @ embed_texts(write_prompt(flower))[0],
            "variety": (1 - images_SD @ images_SD.T).sum()[None] / (SEEDS * (SEEDS - 1)),
        }

    sides = [list(map(score, images_PSD, flowers, strict=False)) for images_PSD in (before_PSD, after_PSD)]
    changes = {
        name: measure_change(*(torch.cat([one[name] for one in side]).double().numpy() for side in sides))
        for name in sides[0][0]
    }
    changes["variety"]["ratio"] = changes["variety"]["after"] / changes["variety"]["before"]
    return changes


def main() -> None:
    """Train and judge one run, and add it to `grpo-photos-cpu.json`."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see docs/results/unified-base.md")
    parser.add_argument("work", type=Path, help="the folder for the home and the images")
    parser.add_argument(
        "--model", default="unified-base", help="a shipped or exported model that has had no GRPO"
    )
    parser.add_argument("--decoder", default="small-decoder", help="the decoder of the rollouts")
    parser.add_argument("--name", help="the run's name in the results; by default the model's")
    parser.add_argument("--set", nargs="+", default=[], help="changes to the section `reinforcement`")
    options = parser.parse_args()
    name = options.name or Path(options.model).name
    torch.set_num_threads(1)
    work, base = options.work.resolve(), nextscale.load(options.model).trained
    write_photos(options.datasets, work / "photos")
    folder, run = train(options.model, base.level, options.decoder, work, options.set)
    judge, count = PublishedEncoder(SIGLIP), len(TRAINED)
    before_PSD, after_PSD = (embed_samples(base, one, judge, work) for one in (base.transformer, folder))
    sheet = draw_sheet(work / model_hash(base.transformer), work / model_hash(folder))
    sheet.save(work / f"{name}.jpg", quality=88)
    run["trained"] = trained = compare(before_PSD[:count], after_PSD[:count], TRAINED, judge)
    run["others"] = others = compare(before_PSD[count:], after_PSD[count:], OTHERS, judge)
    run["goals"] = {
        "clearly_better": trained["kind"]["low"] > 0,
        "others_no_worse": all(others[key]["high"] >= 0 for key in ("kind", "colour", "similarity")),
        "variety_kept": all(one["variety"]["ratio"] >= 0.8 for one in (trained, others)),
    }
    path = RESULTS / "grpo-photos-cpu.json"
    runs = json.loads(path.read_bytes())["figures"].get("runs", {}) if path.exists() else {}
    runs[name] = run | describe_run()
    write_result("grpo-photos", {"runs": runs}, ["torch", "transformers"])


if __name__ == "__main__":
    main()
