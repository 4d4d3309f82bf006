"""Compare sizes and mixtures of the base model in short trainings that cost the same number of FLOPs.

    python -m bench.base.trials DATASETS ./data ./home MODEL

Every trial continues MODEL, which must be an export's folder. The result is each family's loss on the
validation split, in nats per token. An interrupted run resumes.

Shapes: P supervised positions of a pack.
"""

from __future__ import annotations

import argparse
import shutil
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any

import pyarrow.parquet as pq
import torch

from bench.base.train import open_project
from bench.harness import write_result
from nextscale.jobs.train.dataset import PackDataset
from nextscale.model.transformer.model import NextScaleTransformer

MIXTURES = {
    "photos": "{t2i: 0.53, understanding: 0.04, edit: 0.3, subject: 0.07, video: 0.06}",
    "pairs": "{t2i: 0.42, understanding: 0.02, edit: 0.34, subject: 0.16, video: 0.06}",
}
TRIALS = [(4, "photos", 240), (4, "pairs", 240), (6, "pairs", 168)]
"""The layers, the mixture and the steps of each trial."""


def deepen_export(export: Path, layers: int, out: Path) -> None:
    """Copy an export, and repeat its last layers with outputs of zero, so that it predicts the same."""
    model = NextScaleTransformer.from_pretrained(export / "transformer")
    weights, added = model.state_dict(), layers - model.config.layers
    for number in range(model.config.layers, layers):
        for name, weight in model.model.layers[number - added].state_dict().items():
            is_output = name.endswith(("o_proj.weight", "down_proj.weight"))
            weights[f"model.layers.{number}.{name}"] = torch.zeros_like(weight) if is_output else weight
    deeper = NextScaleTransformer(replace(model.config, layers=layers))
    deeper.load_state_dict(weights)
    shutil.copytree(export, out, dirs_exist_ok=True)
    deeper.save_pretrained(out / "transformer")


@torch.no_grad()
def measure_losses(transformer: Path, packs: PackDataset) -> dict[str, float]:
    """Return a stored transformer's mean loss on each family of the packs, in nats per token."""
    model, losses = NextScaleTransformer.from_pretrained(transformer), defaultdict[str, list[float]](list)
    for pack in (packs[number] for number in range(len(packs))):
        documents_P = pack.batch.document_T[pack.batch.supervised.places_P]
        losses_P = model(pack.batch).losses_P
        for number, document in enumerate(pack.documents):
            losses[document.family] += losses_P[documents_P == number].tolist()
    return {family: round(fmean(own), 3) for family, own in sorted(losses.items())}


def run_trials(datasets: Path, data: Path, home: Path, model: Path) -> dict[str, Any]:
    """Run every trial in one home, and return the losses before and after."""
    results: dict[str, Any] = {}
    for layers, mixture, steps in TRIALS:
        deepen_export(model, layers, start := home.with_name(f"{home.name}-{layers}-layers").resolve())
        stage = {"mixture": MIXTURES[mixture], "steps": steps, "packs_per_step": 1, "threads": 2}
        stage |= {"learning_rate": 0.002, "warmup_steps": 10, "start_from": start}
        settings = [f"stages.pretrain.{key}={value}" for key, value in stage.items()]
        project = open_project(datasets, data, home, [f"model.pretrained={model.resolve()}", *settings])
        project.build("training/pretrain")
        trained, packs = Path(*project.folders("training/pretrain")), project.packs("pretrain", held_out=True)
        if not results:
            results["start"] = {"losses": measure_losses(model / "transformer", packs)}
        flops = sum(pq.read_table(trained / "data/metrics.parquet")["flops"].to_pylist())
        losses = measure_losses(trained / "model", packs)
        results[f"{layers} layers, {mixture}"] = {"steps": steps, "flops": flops, "losses": losses}
        print(results, flush=True)
    return results


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see docs/results/unified-base.md")
    parser.add_argument("data", type=Path, help="the folder that write_data.py wrote")
    parser.add_argument("home", type=Path, help="a home for the trials")
    parser.add_argument("model", type=Path, help="the export that every trial continues")
    write_result("unified-base-trials", run_trials(**vars(parser.parse_args())), ["torch"])
