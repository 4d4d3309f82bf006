"""Compare four image generators on photographs, at equal CPU time and with the same autoencoder.

    python -m bench.baselines.photo_race DATA TOKENIZER VAR_CHECKOUT WORK

The models are our transformer with and without passes, VAR's transformer on the same codes, and a flow
transformer on the unquantised latents. `photo_race_rules.py` fixes their budgets and trials. All results are
cached in WORK, so the same command resumes, and only an interrupted training starts again.

Shapes: N images, D width of an embedding, P latent channels, h w cells.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from safetensors.torch import load_file
from torch import Tensor

from bench.baselines import photo_race_rules as rules
from bench.baselines.photo_race_data import CLASSES, SCHEDULE, Views, encode_photos, save
from bench.baselines.photo_race_rules import Settings
from bench.harness import kept, write_result
from bench.peers.flow import Flow
from bench.peers.minimal import Minimal
from bench.peers.timed_training import held_out_loss, train
from bench.peers.var import Var
from bench.quality.photo_judges import (
    embed_with_dinov2,
    list_photos,
    make_images_once,
    measure_agreement,
    measure_copies,
    measure_kernel_distance,
    name_images,
)
from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.jobs.common.charts.sheets import SampleRow, sample_sheet
from nextscale.jobs.evaluate.scores import precision_recall
from nextscale.model.images.tensors import to_images
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.config import Passes

Generator = Minimal | Var | Flow

_SAMPLING_BATCH, _SHOWN = 10, 10


class Study:
    """A runner that tunes, trains, samples and scores the models, and caches every result in a folder."""

    def __init__(self, data: Path, tokenizer: Path, var_checkout: Path, work: Path) -> None:
        self._data, self._work = data, work
        self._tokenizer = ImageTokenizer.from_pretrained(tokenizer).eval()
        self._build = partial(build_model, self._tokenizer, var_checkout)
        self._embed_photos = cache(self._embed_photos_of)

    @cached_property
    def _views(self) -> Views:
        return encode_photos(self._data / "train", self._tokenizer, self._work)

    def measure(self, name: str) -> dict[str, Any]:
        """Tune a model, train it with each seed, and score its samples against the held-out photos."""
        search = self.search(name)
        runs = [self.train(name, seed) for seed in rules.SEEDS]
        sampling = self.tune_sampling(name)
        for seed, run in zip(rules.SEEDS, runs, strict=True):
            images = self.generate(name, seed, sampling["chosen"], "test")
            kinds = [CLASSES[number % len(CLASSES)] for number in range(len(images))]
            run |= kept(self._work, f"{name}/scores-{seed}", partial(self.score, images, kinds))
        return {"search": search, "sampling": sampling, "runs": runs}

    def search(self, name: str) -> dict[str, Any]:
        """Return the `chosen` size and learning rate of a model, and all `trials`."""

        def run_trial(settings: Settings) -> dict[str, float]:
            is_held_out_N = self._views.is_validation_N
            inputs, labels_N = self._views.select(name)
            model = self._build(name, 0, settings)
            data = inputs[~is_held_out_N], labels_N[~is_held_out_N]
            (seen,) = train(model, *data, [rules.TRIAL_SECONDS], settings["rate"], rules.BATCH[name])
            # One view of each photo is enough, except for the flow model, whose loss is noisy.
            step = 1 if name == "flow" else Views.PER_PHOTO
            loss = held_out_loss(model, inputs[is_held_out_N][::step], labels_N[is_held_out_N][::step])
            print(f"{name}: {settings}: loss {loss} after {seen:,} images", flush=True)
            return {"images_seen": seen, "loss": loss}

        return rules.search(
            name, lambda one: kept(self._work, f"{name}/{_key(one)}", partial(run_trial, one))
        )

    def train(self, name: str, seed: int) -> dict[str, Any]:
        """Train a model on all training photos unless it is cached, and return its size and images seen."""
        settings = self.search(name)["chosen"]

        def run_training() -> dict[str, Any]:
            model, stops = self._build(name, seed, settings), [rules.SECONDS * n / 4 for n in (1, 2, 3, 4)]
            for seen in train(model, *self._views.select(name), stops, settings["rate"], rules.BATCH[name]):
                print(f"{name}, seed {seed}: {seen:,} images", flush=True)
            save(model.state_dict(), self._work / name / f"{seed}.safetensors")
            weights = sum(weight.numel() for weight in model.parameters() if weight.requires_grad)
            return {"seed": seed, "parameters": weights, "images_seen": seen}

        return dict(kept(self._work, f"{name}/training-{seed}", run_training))

    def tune_sampling(self, name: str) -> dict[str, Any]:
        """Choose the sampling settings whose images are nearest to the training photos, on one seed."""

        def measure_distance(sampling: Settings) -> float:
            images = self.generate(name, rules.SEEDS[0], sampling, "search")
            return measure_kernel_distance(embed_with_dinov2(images), self._embed_photos("train"))

        trials = [
            (kept(self._work, f"{name}/{_key(one)}", partial(measure_distance, one)), one)
            for one in rules.list_samplings(name)
        ]
        chosen = min(trials, key=lambda trial: trial[0])[1]
        return {"chosen": chosen, "trials": [one | {"kernel_distance": found} for found, one in trials]}

    def generate(self, name: str, seed: int, sampling: Settings, purpose: str) -> list[Image.Image]:
        """Return a model's images for the `search` or the `test`, with the classes taking turns."""
        count = rules.SAMPLES[purpose]

        @cache
        def sample_latents() -> Tensor:
            model, labels_N = self._load(name, seed), torch.arange(count) % len(CLASSES)
            batches = enumerate(torch.split(labels_N, _SAMPLING_BATCH), start=(1 + seed) * count)
            return torch.cat([model.sample_latents(labels_B, own, **sampling) for own, labels_B in batches])

        makers = [lambda number=number: self._decode(sample_latents()[number]) for number in range(count)]
        return make_images_once(self._work / name / f"{purpose}-{seed}-{_key(sampling)}", makers)

    def score(self, images: Sequence[Image.Image], kinds: Sequence[str]) -> dict[str, float]:
        """Score images that should show the given kinds of flower against the held-out photos."""
        features_ND, real_ND = embed_with_dinov2(images), self._embed_photos("held-out")
        return {
            "kernel_distance": measure_kernel_distance(features_ND, real_ND),
            "named": measure_agreement(name_images(images), kinds),
            "copies": measure_copies(images, self._data),
            **dict(zip(("precision", "recall"), precision_recall(features_ND, real_ND), strict=True)),
        }

    def score_reconstructions(self) -> dict[str, float]:
        """Score training photos that are decoded from their codes, which bounds the three models of codes."""
        # The stored codes include the deliberate errors of self-correction, so quantise the latents again.
        latents_NPhw = self._views.latents_NPhw[:: Views.PER_PHOTO][: rules.SAMPLES["test"] // 2]
        latents = self._tokenizer.quantizer(latents_NPhw, SCHEDULE.grids).features.detach()
        images = make_images_once(
            self._work / "reconstructions", [partial(self._decode, one) for one in latents]
        )
        labels_N = self._views.labels_N[:: Views.PER_PHOTO][: len(images)]
        return self.score(images, [CLASSES[label] for label in labels_N.tolist()])

    @torch.no_grad()
    def _decode(self, latents_Phw: Tensor) -> Image.Image:
        return to_images(self._tokenizer.reconstruct(latents_Phw[None], SCHEDULE).clamp(-1, 1))[0]

    def _embed_photos_of(self, split: str) -> Tensor:
        """Return DINOv2's features [N, D] of the central views of equally many photos of each class."""
        photos = list_photos(self._data / split)
        count = len(CLASSES) * min(sum(photo.kind == kind for photo in photos) for kind in CLASSES)
        return embed_with_dinov2(photo.load_central_view() for photo in photos[:count])

    def _load(self, name: str, seed: int) -> Generator:
        model = self._build(name, seed, self.search(name)["chosen"]).eval()
        model.load_state_dict(load_file(self._work / name / f"{seed}.safetensors"))
        return model


def build_model(
    tokenizer: ImageTokenizer, var_checkout: Path, name: str, seed: int, settings: Settings
) -> Generator:
    """Build one of the compared models with random weights, in the size that `settings` gives."""
    size = {key: value for key, value in settings.items() if key != "rate"}
    torch.manual_seed(seed)
    if name == "flow":
        return Flow(tokenizer.config.pixel_width, SCHEDULE.grids[-1][0], len(CLASSES), **size)
    if name == "var":
        return Var(var_checkout, tokenizer, SCHEDULE, len(CLASSES), **size, muon=True)
    passes: Passes = 16 if name == "passes" else 1
    return Minimal(tokenizer, SCHEDULE, CLASSES, **size, passes=passes, extra_inputs=["prompt"])


def _key(settings: Settings) -> str:
    return ",".join(f"{name}={value}" for name, value in settings.items())


def main() -> None:
    """Run the comparison, then write the results file and a sheet of samples."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", type=Path, help="the folder that bench/data/flowers_data.py wrote")
    parser.add_argument("tokenizer", type=Path, help="the tokenizer's folder in the model flowers-v2")
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    parser.add_argument("work", type=Path, help="a folder for latents, weights and images")
    parser.add_argument("--only", choices=rules.MODELS, help="measure one model, and write no results")
    options = parser.parse_args()
    if not (options.var_checkout / "models" / "var.py").is_file():
        parser.error(f"{options.var_checkout} has no models/var.py. Name a checkout of FoundationVision/VAR.")
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    keep_freed_memory()  # nextscale's own trainings use the same allocator setting.
    study = Study(options.data, options.tokenizer, options.var_checkout, options.work)
    if options.only:
        print(study.measure(options.only))
        return
    for name in rules.MODELS:  # A fault in any model then shows before hours are spent on the others.
        study.search(name)
    models = {name: study.measure(name) for name in rules.MODELS}
    samplings = {name: model["sampling"]["chosen"] for name, model in models.items()}
    figures = {
        "models": models,
        "reconstructions": kept(options.work, "reconstructions", study.score_reconstructions),
        "cpu_seconds": {"trial": rules.TRIAL_SECONDS, "training": rules.SECONDS},
        "samples": rules.SAMPLES,
    }
    write_result("photo-race", figures, ["diffusers", "torch", "transformers"])
    rows = {rules.MODELS[name]: study.generate(name, 0, one, "test") for name, one in samplings.items()}
    shown = [SampleRow(label, images[:_SHOWN], [None] * _SHOWN) for label, images in rows.items()]
    sample_sheet(shown).save(options.work / "samples.png")


if __name__ == "__main__":
    main()
