"""One of two processes that learn in bf16, as GPUs do: `reductions.py RANK FOLDER` prints what it saw."""

from __future__ import annotations

import gc
import json
import sys
from unittest.mock import patch

import pyarrow as pa
import torch
import torch.distributed as dist
from documents import CONFIG, WIDE, image, make_model, text
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.common.training.optimizers import engine as engines
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack

LAYERS = 8
PACKS = [
    [pack([[text(5, n), image(seed=n)], [image(WIDE)]], CONFIG) for n in range(3)],
    [pack([[text(9 + n, n)]], CONFIG) for n in range(3)],  # which uses no weight for images
]
WEIGHT = float(sum(batch.weights_T.sum() for packs in PACKS for batch in packs))
FIRST_MOMENT = 0.1
"""What Adam's first moment is of the gradient after one step."""


class Reductions(TorchDispatchMode):
    """Counts the gradients that are reduced while the first layer still waits for its own, and afterwards."""

    def __init__(self, model):
        super().__init__()
        self.early, self.late, self.dtypes, self._is_late = 0, 0, set(), False
        model.register_forward_pre_hook(lambda *_: setattr(self, "_is_late", False))
        first = model.model.layers[0].input_layernorm.weight
        first.register_hook(lambda _: setattr(self, "_is_late", True))

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        if operator.namespace == "c10d" and "reduce" in operator.__name__:
            largest = max((x for x in tree_leaves(args) if torch.is_tensor(x)), key=torch.numel)
            if largest.numel() > 1:  # not a norm
                self.dtypes.add(str(largest.dtype))
                self.late += self._is_late * largest.numel()
                self.early += (not self._is_late) * largest.numel()
        return operator(*args, **(kwargs or {}))


def start(world, zero_stage, offload):
    """Only rank 0 has weights."""
    model = make_model(layers=LAYERS).train()
    if world.rank:
        model.to("meta")
    return model, engines.start_engine(model, world, zero_stage, 0.1, 3, torch.bfloat16, offload=offload)


def summed_gradients(dtype):
    """The gradients of all packs, each computed in bf16, added up in a dtype, and clipped."""
    model = make_model(layers=LAYERS).train().bfloat16()
    each = [
        torch.autograd.grad(model(batch).loss_sum * (1 / WEIGHT), list(model.parameters()))
        for packs in PACKS
        for batch in packs
    ]
    total = sum(torch.cat([one.flatten() for one in found]).to(dtype) for found in each).double()
    return total / total.norm().clamp(min=engines.GRADIENT_CLIP)


def distance(found, expected):
    return float((found - expected).norm() / expected.norm())


def state_of(engine):
    return {name: tensor.detach().clone() for name, tensor in engine.tensors()}


class Collectives(TorchDispatchMode):
    """Counts the operations in which the processes exchange tensors."""

    count = 0

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        self.count += operator.namespace == "c10d"
        return operator(*args, **(kwargs or {}))


def observe_checkpoint(world, engine, output):
    """Compare a checkpoint of both processes' shards, as one process reads it, with the gathered state."""
    with Collectives() as saving, Checkpoints(output, world, str) as checkpoints:
        checkpoints.save(1, engine.local_tensors(), pa.table({"step": [1]}))
    with Collectives() as gathering:
        state = state_of(engine)
    saved = read_checkpoint(output, 1).tensors
    is_exact = saved.keys() == state.keys() and all(torch.equal(saved[name], state[name]) for name in state)
    return state, {"is_exact": is_exact, "collectives": saving.count, "gathering": gathering.count}


def observe(world, zero_stage, offload, expected, earlier=None):
    """Of two steps; with an `earlier` state after the first, of resuming from it too."""
    model, engine = start(world, zero_stage, offload)
    exact = dict(make_model(layers=LAYERS).named_parameters())
    found = {"optimizer": type(engine._engine.optimizer).__name__}
    found["starts_exactly"] = all(torch.equal(t, exact[n]) for n, t in engine.tensors() if n in exact)
    with Reductions(model) as seen:
        engine.update(PACKS[world.rank], WEIGHT, 1e-2)
    first, found["checkpoint"] = observe_checkpoint(
        world, engine, f"{sys.argv[2]}/{zero_stage}{offload}{not earlier}"
    )
    gradient = torch.cat([first[f"{name}/exp_avg"].flatten() for name in exact]).double() / FIRST_MOMENT
    found |= {"early": seen.early / len(gradient), "late": seen.late / len(gradient)}
    found |= {"dtypes": sorted(seen.dtypes), "error": distance(gradient, expected)}
    engine.restore(earlier or first, 1)
    found["next_norms"] = [
        engine.update(PACKS[world.rank], weight, 1e-2)[1] for weight in (torch.nan, WEIGHT)
    ]
    found["next_sum"] = float(sum(t.double().abs().sum() for t in state_of(engine).values()))
    return found, first


def main(rank, folder):
    torch.set_num_threads(1)
    gc.collect = lambda *_: 0  # DeepSpeed's collections take longer than the rest
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
    world, expected = World(rank, 2, torch.device("cpu"), print), summed_gradients(torch.float32)
    found = {"error_in_bf16": distance(summed_gradients(torch.bfloat16), expected)}
    with patch.object(engines, "overlapped_bucket", lambda _: None):
        found["0.1.1"], state = observe(world, 1, False, expected)
    for zero_stage in (1, 2, 3):
        for offload in (False, True):
            found[f"{zero_stage} {offload}"], _ = observe(world, zero_stage, offload, expected, state)
    print(json.dumps(found))


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
