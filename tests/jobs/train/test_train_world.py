"""What processes share."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.jobs.train.conftest import run_two

PROCESS = """
import json, sys
import torch
import torch.distributed as dist
from nextscale.jobs.common.training.process_group import World

rank, folder = int(sys.argv[1]), sys.argv[2]
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
asked = []


class Stored(dict):
    def __getitem__(self, name):
        asked.append(name)
        return super().__getitem__(name)


stored = Stored({name: torch.full((number, 2), float(number)) for number, name in enumerate("abcde")})
shapes = {name: stored[name].shape for name in "ebcda"}
asked.clear()
read = World(rank, 2, torch.device("cpu"), print).read_once(stored, shapes)
found = {name: tensor.tolist() for name, tensor in read}
print(json.dumps([asked, found]))
"""


CHECKPOINT = """
import json, sys
import pyarrow as pa
import torch
import torch.distributed as dist
from nextscale.infra.files import storage
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.common.training.process_group import World

rank, folder = int(sys.argv[1]), sys.argv[2]
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
world, output = World(rank, 2, torch.device("cpu"), print), f"{folder}/runs/run"
with Checkpoints(output, world, str) as saving:
    saving.save(3, {name: torch.ones(2) for name in "ab"}.items(), pa.table({"step": [1, 2, 3]}))
world.barrier()
opened, open_input, read_range = [], storage.open_input, storage.read_range
storage.open_input = lambda uri: opened.append(uri.rpartition("/")[2]) or open_input(uri)
storage.read_range = lambda uri, *part: opened.append("header") or read_range(uri, *part)
found = [Checkpoints(output, world, str).load_newest(9), read_checkpoint(output, 3, world)]
print(json.dumps([opened, [[*saved.tensors, saved.metrics.num_rows] for saved in found]]))
"""


@pytest.mark.chaos
def test_processes_share_the_reading_of_a_checkpoint(tmp_path: Path) -> None:
    """Each compares some files with their checksums; the first reads for all what is in them."""
    (first, found), (second, others) = run_two(CHECKPOINT, tmp_path)
    assert found == others == [["a", "b", 3]] * 2
    weights = [f"rank-{rank:05d}-000.safetensors" for rank in range(2)]
    assert set(first) == {weights[0], weights[1], "header"}
    assert set(second) == {"metrics.parquet"}


START = """
import json, sys
import pyarrow as pa
import torch
import torch.distributed as dist
from nextscale.jobs.common.training.checkpoints.reading import Saved
from nextscale.jobs.train.start import overwrite
from nextscale.jobs.common.training.process_group import World

rank, folder = int(sys.argv[1]), sys.argv[2]
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
asked = []


class Stored(dict):
    def __getitem__(self, name):
        asked.append(name)
        return super().__getitem__(name)


model = torch.nn.Linear(1, 2)
stored = Stored(weight=torch.tensor([[1.0], [2.0]]), bias=torch.tensor([3.0, 4.0]))
overwrite(model, Saved(pa.table({}), stored), World(rank, 2, torch.device("cpu"), print))
print(json.dumps([asked, [p.flatten().tolist() for p in model.parameters()]]))
"""


@pytest.mark.chaos
def test_processes_share_the_reading_of_the_weights_that_a_stage_starts_from(tmp_path: Path) -> None:
    assert run_two(START, tmp_path) == [[[name], [[1, 2], [3, 4]]] for name in ("weight", "bias")]


@pytest.mark.chaos
def test_each_tensor_is_read_by_one_process_and_reaches_all(tmp_path: Path) -> None:
    (first, found), (second, others) = run_two(PROCESS, tmp_path)
    assert (first, second) == (["e", "c", "a"], ["b", "d"])
    assert found == others == {name: [[float(number)] * 2] * number for number, name in enumerate("abcde")}


DTYPES = """
import json, sys
import torch
import torch.distributed as dist
from nextscale.jobs.common.training.process_group import World

rank, folder = int(sys.argv[1]), sys.argv[2]
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
world = World(rank, 2, torch.device("cpu"), print)
half, brain, full = torch.float16, torch.bfloat16, torch.float32
own = [(brain, brain), (brain, full), (brain, half), (half, full)]
print(json.dumps([str(world.agree_on_dtype(pair[rank])) for pair in own]))
"""


@pytest.mark.integration
def test_one_process_without_bf16_makes_all_compute_in_its_dtype(tmp_path: Path) -> None:
    expected = ["torch.bfloat16", "torch.float32", "torch.float16", "torch.float32"]
    assert run_two(DTYPES, tmp_path) == [expected] * 2
