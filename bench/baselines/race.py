"""Compare our recipes with VAR's transformer and a diffusers UNet, at equal CPU time.

All results are cached in WORK_FOLDER. The same command resumes where it stopped, and only an interrupted
training starts again. Use a new folder after you change a recipe. docs/results/baselines.md describes the
method.

Shapes: N images, C channels, H W pixels.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file
from torch import Tensor

from bench.baselines import race_data, race_judges
from bench.baselines.race_figures import save_curves, save_sheet
from bench.baselines.race_judges import Judges, labels_for, save
from bench.baselines.race_pipeline import QUARTERS, Pipeline, Transformer
from bench.baselines.race_rules import RACES, best_sampling, samplings
from bench.baselines.race_search import Settings, search
from bench.harness import kept, write_result
from bench.peers import minimal, unet, var
from bench.peers.timed_training import train
from nextscale.infra.hardware.allocator import keep_freed_memory

PICTURES = Path(__file__).parents[2] / "docs" / "pictures"
SAMPLES, BATCH = {"search": 200, "test": 500}, 50
"""The number of images generated per score for each reference set, and the batch size for generating them."""


def main() -> None:
    """Train and score the models, then write the result file, a sample sheet and a chart."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("dataset", choices=["fashion-mnist", "cifar-10"])
    parser.add_argument("data", type=Path, help="what fashion_data.py or cifar_data.py reads")
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    parser.add_argument("work_folder", type=Path)
    parser.add_argument("--only", metavar="MODEL", help="train and score one model, and write no results")
    options = parser.parse_args()
    race = RACES[options.dataset]
    names = [*race.recipes, "var", "unet"]
    if options.only not in (None, *names):
        parser.error(f"--only takes one of {', '.join(names)}")
    if not (options.var_checkout / "models" / "var.py").is_file():
        parser.error(f"{options.var_checkout} has no models/var.py. Name a checkout of FoundationVision/VAR.")
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    keep_freed_memory()  # nextscale's own trainings use the same allocator setting.
    study = Study(options.dataset, options.data, options.var_checkout, options.work_folder.resolve())
    if options.only:
        print(json.dumps(study.measure(options.only), indent=2))
        return
    models, shown = {name: study.measure(name) for name in names}, study.ceilings()
    figures: dict[str, Any] = {
        "models": models,
        "ceilings": {name: study.score(name, images.clone, "test") for name, images in shown.items()},
        "samples": SAMPLES,
        "encoder": f"{race_judges.ENCODER} at {race_judges.ENCODER_SIZE} pixels",
    }
    write_result(options.dataset, figures, ["diffusers", "torch", "transformers"])
    shown.pop("paper reconstructions", None)
    for name, model in models.items():
        shown[name] = study.sample(name, 0, model["runs"][0][-1]["checkpoint"], model["sampling"], "test")
    save_sheet(shown, study.classes, PICTURES / f"{options.dataset}-samples.png")
    if race.has_curves:
        save_curves(figures, PICTURES / f"{options.dataset}-curves.png")


class Study:
    """A runner that trains, samples and scores the models for one dataset, caching results in a folder."""

    def __init__(self, dataset: str, data: Path, var_checkout: Path, folder: Path) -> None:
        self._race, self._checkout, self._folder = RACES[dataset], var_checkout, folder
        self._data, self.classes = race_data.load(dataset, data, folder), race_data.CLASSES[dataset]
        self._judges = Judges(folder, **self._data)
        self._channels, self._side = self._judges.real_NCHW.shape[1:3]
        self._pipelines = {
            (name, seed): Pipeline(recipe, seed, folder / "source", folder / name / str(seed), self.classes)
            for name, recipe in self._race.recipes.items()
            for seed in self._race.seeds
        }

    def measure(self, name: str) -> dict[str, Any]:
        """Train a model with each seed, and score it against the test set.

        The sampling settings are chosen with the first seed's last checkpoint.
        """
        race = self._race
        runs = [self.train(name, seed) for seed in race.seeds]

        def score(seed: int, point: dict[str, Any], sampling: Settings, reference: str) -> dict[str, float]:
            which = name, seed, point["checkpoint"], sampling, reference
            return self.score(_key(*which), partial(self.sample, *which), reference)

        tried = [{"sampling": one, **score(0, runs[0][-1], one, "search")} for one in samplings(race, name)]
        sampling = best_sampling(race, name, tried)
        for seed, points in zip(race.seeds, runs, strict=True):
            for point in points if race.has_curves and not seed else points[-1:]:
                point["scores"] = score(seed, point, sampling, "test")
        found: dict[str, Any] = {"runs": runs, "sampling": sampling, "sampling_trials": tried}
        if name in race.recipes:
            found["clocks"] = [self._pipelines[name, seed].clock for seed in race.seeds]
        return found | self._settings(name)

    def train(self, name: str, seed: int) -> list[dict[str, Any]]:
        """Train a model unless it is cached, and return its checkpoints with their CPU seconds.

        For models that use codes, the seconds include tokenizer training and token extraction.
        """
        if name in self._race.recipes:
            return self._pipelines[name, seed].points()
        return list(kept(self._folder, f"{name}/{seed}/points", partial(self._train_peer, name, seed)))

    def ceilings(self) -> dict[str, Tensor]:
        """Return real test images [N, C, H, W] and each recipe's reconstructions of them, by name."""
        found = {"real": self._judges.real_NCHW}
        for name in self._race.recipes:
            decoded_NCHW = self._pipelines[name, 0].reconstruct(race_data.to_rgb(found["real"]))
            found[f"{name} reconstructions"] = race_data.to_bytes(decoded_NCHW, self._channels)
        return found

    def score(self, key: str, images: Callable[[], Tensor], reference: str) -> dict[str, float]:
        """Score a set of images against a reference set, and cache the scores under `key`.

        `images` is called only if the scores are not cached yet.
        """
        exact = kept(self._folder, f"scores/{key}", lambda: self._judges.score(images(), reference))
        scores = {name: round(value, 3) for name, value in exact.items()}
        print(key, scores, flush=True)
        return scores

    def sample(self, name: str, seed: int, checkpoint: int, sampling: Settings, reference: str) -> Tensor:
        """Generate uint8 images [N, C, H, W] from a checkpoint, sorted by class, and cache them in a file.

        The `search` and `test` references use different random seeds.
        """
        file = self._folder / "samples" / f"{_key(name, seed, checkpoint, sampling, reference)}.safetensors"
        if not file.exists():
            if name in self._race.recipes:
                model: Any = Transformer(self._pipelines[name, seed], checkpoint)
            else:
                model = self._new(name, seed, **self._settings(name)["chosen"]).eval()
                model.load_state_dict(load_file(self._folder / f"{name}/{seed}/{checkpoint}.safetensors"))
            count = SAMPLES[reference]
            batches = enumerate(torch.split(labels_for(count), BATCH), start=(1 + seed) * count)
            images_NCHW = torch.cat([model.sample(labels_B, own, **sampling) for own, labels_B in batches])
            save({"images": race_data.to_bytes(images_NCHW, self._channels)}, file)
        return load_file(file)["images"]

    def _settings(self, name: str) -> dict[str, Any]:
        """Return a model's `chosen` hyperparameters, and the `trials` of the search if there was one."""
        if self._race.peers:
            return {"chosen": self._race.peers.get(name) or self._race.recipes[name]}
        module = {"nextscale": minimal, "var": var, "unet": unet}[name]
        build, data = partial(self._new, name, 0), self._inputs(name, 0)
        return search(build, data, module.START, module.CHANGES, self._folder / name)

    def _train_peer(self, name: str, seed: int) -> list[dict[str, Any]]:
        clock = self._pipelines["nextscale", seed].clock
        spent = 0 if name == "unet" else clock["extraction"]
        # A recipe has a fixed number of steps, so it may exceed the time budget on a slow machine. The peer
        # then gets the same longer time.
        left = max(60 * self._race.minutes, clock["training"]) - spent
        settings = self._settings(name)["chosen"]
        stops = [left * done // QUARTERS for done in range(1, QUARTERS + 1)]
        model, points = self._new(name, seed, **settings), []
        training = train(model, *self._inputs(name, seed), stops, settings["rate"], settings["batch"])
        for stop, seen in zip(stops, training, strict=True):
            save(model.state_dict(), self._folder / f"{name}/{seed}/{stop}.safetensors")
            points.append({"checkpoint": stop, "cpu_seconds": spent + stop, "images_seen": seen})
            print(name, points[-1], flush=True)
        return points

    def _inputs(self, name: str, seed: int) -> tuple[Tensor, Tensor]:
        if name == "unet":
            return self._data["train"]
        codes, labels_N = self._pipelines["nextscale", seed].codes
        return codes[:, None].expand(-1, 2, -1), labels_N  # Without self-correction, inputs equal targets.

    def _new(self, name: str, seed: int, **settings: Any) -> minimal.Minimal | var.Var | unet.Unet:
        size = {key: value for key, value in settings.items() if key not in ("rate", "batch")}
        torch.manual_seed(seed)
        if name == "unet":
            return unet.Unet(self._channels, self._side, len(self.classes), **size)
        pipeline = self._pipelines["nextscale", seed]
        if name == "var":
            return var.Var(self._checkout, pipeline.tokenizer, pipeline.schedule, len(self.classes), **size)
        return minimal.Minimal(pipeline.tokenizer, pipeline.schedule, self.classes, **size)


def _key(*parts: object) -> str:
    return "-".join(_key(*part.values()) if isinstance(part, dict) else str(part) for part in parts)


if __name__ == "__main__":
    main()
