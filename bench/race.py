"""Compare the recipe `fashion-mnist` with VAR's transformer and a diffusers UNet, at equal CPU time.

Everything is kept in WORK_FOLDER: the same command continues where it stopped, and only an interrupted
training starts again. Use one folder per budget. docs/fashion-mnist.md describes the method.

Shapes: N images, H W 28 pixels.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import fashion_judges
import torch
from fashion_data import CLASSES, SIDE, read, write_source
from fashion_figures import save_curves, save_sheet
from fashion_judges import Judges, labels_for
from fashion_pipeline import TOKENIZER, TOKENS, TRANSFORMER, Pipeline, Transformer
from harness import kept, write_result
from peers import unet, var
from peers.timed_training import train
from safetensors.torch import load_file
from torch import Tensor

PICTURES = Path(__file__).parents[1] / "docs" / "pictures"
MODELS = ("nextscale", "var", "unet")
SHARES = (0.25, 0.5, 1.0)
"""Of the training of a transformer or the UNet, after which it is scored."""
SAMPLES, SEARCH_SAMPLES, BATCH = fashion_judges.PER_CLASS * len(CLASSES), 200, 50
SEEDS, SEARCH_SEED = (1, 2, 3), 0

GUIDANCES = (1.0, 1.5, 2.5)
_OF_CODES = [{"temperature": 1.0}, {"temperature": 0.7}]
_OF_NOISE = [{"algorithm": "dpmsolver++"}, {"algorithm": "sde-dpmsolver++"}]
SEARCHED: dict[str, list[dict[str, Any]]] = {"nextscale": _OF_CODES, "var": _OF_CODES, "unet": _OF_NOISE}
"""The sampling settings that are tried with each guidance."""
ENOUGH_ACCURACY = 0.85
"""Of the settings that reach it, that with the lowest DINOv2 distance is chosen; else the most accurate."""


def main() -> None:
    """Train and score the models; write the figures and the pictures once all are done."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("idx_folder", type=Path, help="the four idx files of Fashion-MNIST")
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    parser.add_argument("work_folder", type=Path)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor on the steps of the recipe")
    parser.add_argument("--minutes", type=float, help="CPU time of each peer; default: what ours took")
    parser.add_argument("--only", choices=MODELS, help="train and score one model, and write no results")
    options = parser.parse_args()
    torch.set_num_threads(1)
    study = Study(options)
    if options.only:
        print(json.dumps(study.measure(options.only), indent=2))
        return
    models = {name: study.measure(name) for name in MODELS}
    real_NHW = study.judges.real_NHW
    shown = {"real": real_NHW, "reconstructions": study.pipeline.reconstruct(real_NHW)}
    figures = {
        "models": models,
        "ceilings": {name: study.score(name, images.clone, "test") for name, images in shown.items()},
        "pipeline_cpu_seconds": study.pipeline.run(),
        "curation": study.pipeline.outputs["t2i/filtered"]["counts"],
        "samples": SAMPLES,
        "encoder": f"{fashion_judges.ENCODER} at {fashion_judges.ENCODER_SIZE} pixels",
    }
    for name, model in models.items():
        shown[name] = study.sample(name, model["points"][-1]["checkpoint"], model["sampling"], SEEDS[0], 100)
    save_curves(figures, PICTURES / "fashion-mnist-curves.png")
    save_sheet(shown, PICTURES / "fashion-mnist-samples.png")
    write_result("fashion-mnist", figures, ["deepspeed", "diffusers", "torch", "transformers"])


class Study:
    """The trainings and scores in a work folder."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options, self._folder = options, options.work_folder.resolve()
        write_source(options.idx_folder, self._folder / "source")
        budget = {"scale": options.scale, "minutes": options.minutes}
        if (begun := kept(self._folder, "budget", lambda: budget)) != budget:
            raise SystemExit(f"{self._folder} was begun with {begun}. Use those values, or another folder.")
        self.pipeline = Pipeline(self._folder, options.scale)
        self.judges = Judges(options.idx_folder, self._folder)

    def measure(self, name: str) -> dict[str, Any]:
        """Train a model, choose its sampling settings, and score its checkpoints with them."""
        points = self._train(name)

        def score(point: dict[str, Any], sampling: dict[str, Any], seed: int) -> dict[str, float]:
            count, reference = (SEARCH_SAMPLES, "search") if seed == SEARCH_SEED else (SAMPLES, "test")
            key = "-".join(map(str, (name, point["checkpoint"], *sampling.values(), seed)))
            return self.score(
                key, partial(self.sample, name, point["checkpoint"], sampling, seed, count), reference
            )

        grid = [{"guidance": guidance, **other} for guidance in GUIDANCES for other in SEARCHED[name]]
        search: list[dict[str, Any]] = [
            {"sampling": one, **score(points[-1], one, SEARCH_SEED)} for one in grid
        ]
        best = min(search, key=lambda one: (-min(one["accuracy"], ENOUGH_ACCURACY), one["frechet_dinov2"]))
        for point in points:
            seeds = SEEDS if point is points[-1] else SEEDS[:1]
            point["seeds"] = [score(point, best["sampling"], seed) for seed in seeds]
        return {"points": points, "sampling": best["sampling"], "search": search}

    def score(self, key: str, images: Callable[[], Tensor], reference: str) -> dict[str, float]:
        """The scores of some images, which are made only if their scores are not kept yet."""
        scores = kept(self._folder, f"scores/{key}", lambda: self.judges.score(images(), reference))
        print(key, scores, flush=True)
        return {name: round(value, 3) for name, value in scores.items()}

    def sample(self, name: str, checkpoint: Any, sampling: dict[str, Any], seed: int, count: int) -> Tensor:
        """Images [N, H, W] of a checkpoint, class by class."""
        if name == "nextscale":
            model: Transformer | var.Var | unet.Unet = Transformer(self.pipeline, checkpoint)
        else:
            model = peer = self._peer(name).eval()
            peer.load_state_dict(load_file(self._folder / name / checkpoint))
        batches = enumerate(torch.split(labels_for(count), BATCH), start=seed * count)
        return torch.cat([model.sample(labels_B, own_seed, **sampling) for own_seed, labels_B in batches])

    def _train(self, name: str) -> list[dict[str, Any]]:
        """The checkpoints of a model with their CPU seconds, which include those of a tokenizer."""
        before = 0 if name == "unet" else self.pipeline.run(until=TOKENS)[TOKENIZER]
        if name == "nextscale":
            points = self.pipeline.points(SHARES)
        else:
            points = kept(self._folder, f"{name}/points", partial(self._train_peer, name, before))
        return [point | {"cpu_seconds": before + point["cpu_seconds"]} for point in points]

    def _train_peer(self, name: str, spent: int) -> list[dict[str, Any]]:
        minutes = self._options.minutes
        seconds = (
            60 * minutes if minutes else sum(self.pipeline.run()[one] for one in (TOKENIZER, TRANSFORMER))
        )
        if seconds <= spent:
            raise SystemExit(f"The tokenizer alone took {spent} s. Raise --minutes, in another folder.")
        if name == "var":
            inputs, labels_N = self.pipeline.codes()
        else:
            inputs, labels_N = map(torch.from_numpy, read(self._options.idx_folder, "train"))
        torch.manual_seed(0)
        return train(self._peer(name), inputs, labels_N.long(), seconds - spent, SHARES, self._folder / name)

    def _peer(self, name: str) -> var.Var | unet.Unet:
        if name == "unet":
            return unet.Unet(SIDE, len(CLASSES))
        return var.Var(
            self._options.var_checkout, self.pipeline.tokenizer, self.pipeline.schedule, len(CLASSES)
        )


if __name__ == "__main__":
    main()
