"""Measure where GRPO training spends its time, and how much scoring only the first scales saves.

    python -m bench.training.grpo [--steps 12]

First, the real GRPO job trains the builtin model with rollouts in the training process, with rollout actors,
and with actors that generate one round ahead. Then the script times the update for one 1024x1024 image, on
its first 8 scales and on all 18.
"""

from __future__ import annotations

import argparse
from functools import partial
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import torch

from bench.harness import seconds_in_turn, write_result
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.reinforce.run import reinforce
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.grpo import Objective, policy_loss
from nextscale.model.levels import Level
from nextscale.model.scales import nearest
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.sequence.layout import TextPart

LAYOUTS: dict[str, dict[str, int]] = {
    "colocated": {},
    "2 actors": {"rollout_actors": 2},
    "2 actors, lag 1": {"rollout_actors": 2, "lag": 1},
    "2 actors, all weights": {"rollout_actors": 2, "adapter_rank": 0},
}
PARTS = ("rollout", "reward", "sync", "update")
WARMUP = 2
"""The number of steps left unmeasured at the start, and also at the end, where look-ahead actors are idle."""
PREFIX, PROMPT_TOKENS = 8, 100


def main() -> None:
    """Time each rollout layout and the update, print a table, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--steps", type=int, default=12, help="that are measured, of 32 pictures each")
    steps = parser.parse_args().steps
    layouts = {name: train(changes, steps) for name, changes in LAYOUTS.items()}
    for name, found in layouts.items():
        shares = "  ".join(f"{part} {share:6.1%}" for part, share in found["shares"].items())
        print(f"{name:24}{found['rollouts_per_second']:6.1f} rollouts/s  {shares}")
    write_result(
        "grpo", {"steps": steps, "layouts": layouts, "update_at_1024": update_cost()}, ["torch", "ray"]
    )


def train(changes: dict[str, int], steps: int) -> dict[str, Any]:
    """Run a short GRPO training, and return its images per second and the breakdown of its time.

    The breakdown gives the fractions for rollout, reward, weight sync and update, summed over all processes.
    """
    exported = read_exported(find_exported("builtin"))
    usual = {
        "level": exported.level,
        "start_from": "builtin/transformer",
        "steps": steps + 2 * WARMUP,
        "prompts_per_step": 4,
        "scales": 4,
        "learning_rate": 1e-5,
    }
    section = Reinforcement.model_validate(usual | changes)
    settings = ReinforceSettings(
        reinforcement=section, level=exported.levels[exported.level], model=Model(preset="tiny")
    )
    rows: list[dict[str, float]] = []
    with TemporaryDirectory() as home, alone(lambda _, __, row: rows.append(row)) as world:
        task = Task(f"{home}/rl", 0, {"tokenizer/decoder": ["builtin/decoder"]}, settings, "")
        if error := reinforce(world, task):
            raise SystemExit(str(error))
    first, rows = rows[0], rows[WARMUP:-WARMUP]
    seconds = {part: sum(row[f"seconds/{part}"] for row in rows) for part in PARTS}
    return {
        "rollouts_per_second": round(len(rows) / sum(1 / row["pictures_per_second"] for row in rows), 1),
        "shares": {part: round(taken / sum(seconds.values()), 3) for part, taken in seconds.items()},
        "first_max_log_ratio": first["max_log_ratio"],
    }


def update_cost() -> dict[str, Any]:
    """Time the GRPO loss and backward pass for a 1024x1024 image, on the first 8 scales and on all 18."""
    model = load_transformer("builtin/transformer")
    schedule = nearest(Level(schedule="table14", scales=18).schedules(), 1, 1)
    codes_1N = np.random.default_rng(0).integers(model.config.codebook_size, size=(1, schedule.tokens))
    contexts, sampling = [[TextPart([1] * PROMPT_TOKENS, loss=False)]], SamplingOptions(guidance=1)

    def update(scales: int) -> None:
        new_1PV = code_log_probabilities(model, contexts, codes_1N, schedule, sampling, scales)
        drawn_1P = torch.from_numpy(codes_1N[:, : new_1PV.shape[1]])
        given = torch.zeros(drawn_1P.shape), torch.ones(1), torch.ones(scales), schedule.lengths[:scales]
        torch.autograd.backward(policy_loss(new_1PV, drawn_1P, *given, Objective()).loss_sum)

    update(PREFIX)
    seconds = seconds_in_turn(
        {"prefix": partial(update, PREFIX), "full": partial(update, len(schedule.grids))}, 3, "cpu"
    )
    return {
        "codes": {"prefix": sum(schedule.lengths[:PREFIX]), "full": schedule.tokens},
        "prompt_tokens": PROMPT_TOKENS,
        "seconds": {name: round(taken, 3) for name, taken in seconds.items()},
        "ratio": round(seconds["full"] / seconds["prefix"], 1),
    }


if __name__ == "__main__":
    main()
