"""One of several processes that train together over gloo, without Ray: `process.py RANK SIZE FOLDER`.

FOLDER contains `plan.json`: the stages to train in order, as [spec, step at which to abort or null].
Afterwards `notes-RANK.json` lists for each stage the reported steps, how many weights the process loaded, and
the share that it held of each sharded parameter.
"""

from __future__ import annotations

import json
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch
import torch.distributed as dist
from torch import nn

from nextscale.infra.job import JobSpec
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.train import run
from nextscale.jobs.train.settings import TrainSettings
from nextscale.model.transformer.model import NextScaleTransformer

_PATIENCE = timedelta(minutes=30)
"""Processes that disagree about what to exchange wait for each other this long, then fail."""


class _KilledError(Exception):
    """Simulates the end of the process: nothing after it runs."""


class _Notes:
    """What a process observed while training a stage."""

    def __init__(self, kill_at: int | None) -> None:
        self._kill_at = kill_at
        self.steps: list[int] = []
        self.shares: dict[str, float] = {}
        self.loaded = 0

    def start_engine(self, model: nn.Module, *arguments: Any, **options: Any) -> Any:
        """Record how many weights this process has loaded by itself."""
        self.loaded = sum(p.numel() for p in model.parameters() if not p.is_meta)
        return start_engine(model, *arguments, **options)

    def tell(self, done: int, steps: int, figures: dict[str, float]) -> None:
        self.steps.append(done)
        if done == self._kill_at:
            raise _KilledError

    def look(self, module: nn.Module, inputs: Any) -> None:
        """Record, before each batch, the share that this process holds of every sharded parameter."""
        if isinstance(module, NextScaleTransformer):
            parameters: dict[str, Any] = dict(module.named_parameters())
            empty = {name: p for name, p in parameters.items() if p.numel() == 0}
            self.shares = {name: p.ds_tensor.numel() / p.ds_numel for name, p in empty.items()}


def main(rank: int, size: int, folder: Path) -> None:
    """Train every stage of the plan."""
    torch.set_num_threads(1)
    store = f"file://{folder / 'store'}"
    dist.init_process_group("gloo", init_method=store, rank=rank, world_size=size, timeout=_PATIENCE)
    plan = json.loads((folder / "plan.json").read_text())
    notes = []
    for spec, kill_at in plan:
        seen = _Notes(kill_at)
        _train(
            World(rank, size, torch.device("cpu"), seen.tell),
            JobSpec[TrainSettings].model_validate(spec),
            seen,
        )
        notes.append({"steps": seen.steps, "shares": seen.shares, "loaded": seen.loaded})
    (folder / f"notes-{rank}.json").write_text(json.dumps(notes))
    dist.destroy_process_group()


def _train(world: World, spec: JobSpec[TrainSettings], seen: _Notes) -> None:
    hook = nn.modules.module.register_module_forward_pre_hook(seen.look)
    try:
        with patch("nextscale.jobs.train.trainer.start_engine", seen.start_engine):
            problem = run.train(world, task_of(spec))
        assert problem is None, problem
    except _KilledError:
        if world.rank == 1:  # loses its newest state, which only this process can know
            *_, newest = sorted(Path(spec.output).glob("checkpoints/step-*/rank-00001-000.safetensors"))
            newest.unlink()
    finally:
        hook.remove()


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]))
