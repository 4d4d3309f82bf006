"""Writes the checkpoints in this folder with the code of release 0.1.0, from a checkout of it:

    PYTHONPATH=<checkout> python -P make.py

Each folder is the output of a training after two steps. `expected.safetensors` holds its weights and moments
as DeepSpeed itself gathers them. Sizes are odd, so that shards are padded.
"""

import sys
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import torch
from safetensors.torch import save_file

RUNS = {"zero1": (1, 1, "all"), "zero2": (2, 3, "all"), "zero3": (3, 3, "all"), "zero3-new": (3, 2, "new")}
"""ZeRO stage, workers, and what is trained."""


def train(rank, name, meeting):
    zero_stage, workers, trainable = RUNS[name]
    torch.distributed.init_process_group("gloo", f"file://{meeting}", rank=rank, world_size=workers)
    world = import_module("jobs.train.world").World(rank, workers, torch.device("cpu"), print)
    layout, folder = import_module("model.transformer.layout"), Path(__file__).parent / name
    sizes = {"hidden": 10, "layers": 1, "heads": 1, "kv_heads": 1, "intermediate": 7, "max_scales": 2}
    vocabularies = {"text_vocabulary": 11, "codebook_size": 5, "codebook_width": 3, "end_id": 0}
    config = import_module("model.transformer.config").TransformerConfig(
        **sizes, **vocabularies, tie_embeddings=name == "zero2"
    )
    torch.manual_seed(0)
    model = import_module("model.transformer.model").NextScaleTransformer(config)
    for key, weight in model.named_parameters():
        weight.requires_grad_(trainable == "all" or key in model.new_parameters())
    engine = import_module("jobs.train.engine").Engine(model, world, zero_stage, 0.05, 1)
    schedule, random = import_module("model.scales").square([1, 2], 8), np.random.default_rng(rank)
    engine.set_learning_rate(0.01)
    for _ in range(2):
        codes, text = random.integers(5, size=5), random.integers(1, 11, size=3)
        parts = [layout.TextPart(text, True), layout.ImagePart(schedule, codes, codes, True)]
        engine.forward_backward(layout.pack([parts], config, None, 0.0), 9.0)
    rows = [{"step": step, "loss": 2.0, "gradient_norm": 1.0, "tokens": 9.0} for step in (1, 2)]
    checkpoints = import_module("jobs.train.checkpoints").Checkpoints(
        str(folder / "checkpoints"), world, {"workers": workers, "zero_stage": zero_stage}
    )
    checkpoints.save(2, engine.state(), import_module("jobs.train.metrics").to_table(rows))
    if zero_stage < 3:  # DeepSpeed links the moments too early for the second group of parameters
        engine._engine.optimizer._hp_optimizer_states_linked = False
        engine._engine.optimizer._lazy_init_hp_params_optimizer_state()
    gather, expected = import_module("deepspeed.utils"), {}
    for key, weight in model.named_parameters():
        if weight.requires_grad:
            expected[key] = gather.safe_get_full_fp32_param(weight).clone()
            for moment in ("exp_avg", "exp_avg_sq"):
                expected[f"{key}/{moment}"] = gather.safe_get_full_optimizer_state(weight, moment).clone()
    if rank == 0:
        config.save(folder)
        save_file(expected, folder / "expected.safetensors")


if __name__ == "__main__":
    for name in sys.argv[1:] or RUNS:
        with TemporaryDirectory() as place:
            torch.multiprocessing.start_processes(
                train, (name, f"{place}/meeting"), RUNS[name][1], start_method="fork"
            )
