"""Checkpoints on both kinds of storage: whole or passed over, few, shared by equal histories, never code."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
import torch
from botocore.exceptions import ConnectionClosedError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.training.checkpoints import writing
from nextscale.jobs.common.training.checkpoints.files import folder_of, read_receipt
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.reading import Saved, read_checkpoint
from nextscale.jobs.common.training.checkpoints.tensor_shards import TensorShard
from nextscale.jobs.common.training.process_group import World, alone

FILES = ("rank-00000-000.safetensors", "metrics.parquet", "rank-00000.json")


@pytest.fixture(params=["local", "s3"])
def root(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return str(tmp_path) if request.param == "local" else str(request.getfixturevalue("s3_root"))


def save(output: str, *steps: int, history: str = "a") -> list[str]:
    """Save checkpoints; what the run says meanwhile."""
    said: list[str] = []
    with (
        alone(lambda *_: None, said.append) as world,
        Checkpoints(output, world, lambda _: history) as saving,
    ):
        for step in steps:
            tensors = {"weight": torch.full((3,), step / 7), "none": torch.empty(0, dtype=torch.bfloat16)}
            saving.save(step, tensors.items(), pa.table({"step": list(range(step))}))
    return said


def kept(output: str) -> list[int]:
    """The steps of which there is anything."""
    return sorted({int(file.uri.split("/")[-2][-8:]) for file in storage.list_files(output)})


@pytest.mark.integration
def test_the_best_and_every_nth_stay_too(root: str) -> None:
    losses = dict.fromkeys(range(1, 15), None) | {2: 4.0, 4: 1.0, 6: 3.0, 8: 2.0, 10: 2.5, 12: 1.5, 14: 1.4}
    with (
        alone(lambda *_: None) as world,
        Checkpoints(f"{root}/run", world, str, lambda step: step % 6 == 0) as saving,
    ):
        for step in range(2, 15, 2):
            so_far = [{"step": n, "loss/held_out": losses[n]} for n in range(1, step + 1)]
            saving.save(step, [("weight", torch.ones(1))], pa.Table.from_pylist(so_far))
    assert kept(f"{root}/run") == [4, 6, 12, 14]


def load(output: str, history: str = "a") -> tuple[Saved | None, list[str]]:
    """What a run continues from, and what it says."""
    said: list[str] = []
    with alone(lambda *_: None, said.append) as world:
        return Checkpoints(output, world, lambda _: history).load_newest(9), said


def place(output: str, step: int, name: str) -> str:
    return f"{output}/checkpoints/step-{step:08d}/{name}"


@pytest.mark.integration
def test_the_newest_two_stay_and_come_back_as_they_were(root: str) -> None:
    assert save(f"{root}/run", 2, 4, 6) == []
    assert not [f for f in storage.list_files(root) if "step-00000002" in f.uri]
    saved, said = load(f"{root}/run")
    assert saved is not None
    assert set(saved.tensors) == {"weight", "none"}
    assert torch.equal(saved.tensors["weight"], torch.full((3,), 6 / 7))
    assert (saved.tensors["none"].dtype, len(saved.tensors["none"])) == (torch.bfloat16, 0)
    assert saved.metrics.num_rows == 6
    assert said == []
    storage.remove(place(f"{root}/run", 6, ""))
    saved, _ = load(f"{root}/run")
    assert saved is not None
    assert saved.metrics.num_rows == 4


@pytest.mark.integration
def test_a_finished_run_has_the_checkpoints_of_another_one_that_was_the_same_so_far(root: str) -> None:
    save(f"{root}/whole", 2, 4)
    for name, rows in (("short", range(2)), ("other", [7, 8])):
        Output(f"{root}/{name}").publish_table("data/metrics.parquet", pa.table({"step": list(rows)}))
    assert torch.equal(read_checkpoint(f"{root}/short", 2).tensors["weight"], torch.full((3,), 2 / 7))
    for run, step in (("other", 2), ("short", 3)):
        with pytest.raises(UserError, match=f"no checkpoint of step {step}"):
            read_checkpoint(f"{root}/{run}", step)


def save_in_turn(output: str, step: int, ranks: list[int], processes: int = 8) -> list[str]:
    """Save the shares of some processes, one after the other; what they say."""
    said: list[str] = []
    for rank in ranks:
        world = World(rank, processes, torch.device("cpu"), lambda *_: None, said.append)
        with Checkpoints(output, world, str) as saving:
            saving.save(step, [("weight", torch.ones(1))], pa.table({"step": range(step)}))
    return said


def test_what_some_processes_could_not_write_is_removed_after_the_next_one(root: str) -> None:
    """Its size may be that of all others together."""
    assert save_in_turn(f"{root}/run", 2, [1, 0]) == []
    (line,) = save_in_turn(f"{root}/run", 4, [7, 6, 5, 4, 3, 2, 1, 0])
    assert line == "removed the checkpoint of step 2: it is incomplete or damaged"
    assert {file.uri.split("/")[-2] for file in storage.list_files(root)} == {"step-00000004"}


def test_saving_reads_one_receipt_of_each_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A thousand processes have a thousand, and the next checkpoint waits for this."""
    output, read = str(tmp_path / "run"), storage.read_bytes
    save_in_turn(output, 2, [7, 6, 5, 4, 3, 2, 1, 0])
    reads: list[str] = []
    monkeypatch.setattr(storage, "read_bytes", lambda uri: reads.append(uri) or read(uri))
    save_in_turn(output, 4, [7, 6, 5, 4, 3, 2, 1, 0])
    assert reads == [place(output, step, "rank-00000.json") for step in (2, 4)]


DAMAGES: dict[str, Callable[[bytes], bytes | None]] = {
    "missing": lambda _: None,
    "empty": lambda _: b"",
    "cut": lambda data: data[: len(data) // 2],
    "zeros": lambda data: bytes(len(data)),
    "flipped": lambda data: data[:40] + bytes([data[40] ^ 1]) + data[41:],
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("name", FILES)
def test_a_damaged_checkpoint_is_named_and_the_one_before_serves(
    tmp_path: Path, name: str, damage: str
) -> None:
    output = str(tmp_path / "run")
    save(output, 2, 4)
    file = Path(place(output, 4, name))
    damaged = DAMAGES[damage](file.read_bytes())
    file.unlink() if damaged is None else file.write_bytes(damaged)
    saved, said = load(output)
    assert saved is not None
    assert saved.metrics.num_rows == 2
    assert said == ["removed the checkpoint of step 4: it is incomplete or damaged"]


@pytest.mark.integration
def test_without_a_readable_checkpoint_training_begins_anew(root: str) -> None:
    output = f"{root}/run"
    save(output, 2)
    storage.publish_bytes(place(output, 2, "rank-00000.json"), b'{"workers": 1}')
    storage.publish_bytes(place(output, 4, "metrics.parquet"), b"")
    saved, said = load(output)
    assert saved is None
    assert len(said) == 2
    save(output, 1)
    assert load(output)[0] is not None


@pytest.mark.integration
def test_runs_with_the_same_history_share_checkpoints_and_others_do_not(root: str) -> None:
    save(f"{root}/run", 2)
    save(f"{root}/same", 4)
    save(f"{root}/other", 6, history="b")
    saved, said = load(f"{root}/run")
    assert saved is not None
    assert saved.metrics.num_rows == 4
    assert said == [f"continuing from step 4 of {root}/same, identical so far"]
    assert load(f"{root}/new", history="c")[0] is None


def test_copies_beside_checkpoints_do_not_count(tmp_path: Path) -> None:
    save(str(tmp_path / "run"), 2)
    for copy in ("step-00000006 (copy)", "step-8", "backup/step-00000010"):
        (tmp_path / "run/checkpoints" / copy).mkdir(parents=True)
        (tmp_path / "run/checkpoints" / copy / "rank-00000.json").write_text("{}")
    saved, said = load(str(tmp_path / "run"))
    assert saved is not None
    assert (saved.metrics.num_rows, said) == (2, [])


@pytest.mark.parametrize(
    "failure",
    [
        OSError(errno.EIO, "Input/output error"),
        UserError("access denied"),  # credentials that have expired
        ConnectionClosedError(endpoint_url="https://s3"),  # no OSError
        MemoryError(),
    ],
    ids=lambda failure: type(failure).__name__,
)
def test_whatever_fails_costs_the_checkpoint_and_not_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: Exception
) -> None:
    output = str(tmp_path / "run")
    save(output, 2)

    def fail(*_: object) -> None:
        raise failure

    with monkeypatch.context() as patched:
        patched.setattr(storage, "publish_bytes", fail)
        (line,) = save(output, 4)
    assert line == f"the checkpoint of step 4 could not be written ({failure}); training continues"
    saved, _ = load(output)
    assert saved is not None
    assert saved.metrics.num_rows == 2


def test_a_full_disk_does_not_stay_full(full_disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Other work needs it, too."""
    monkeypatch.setattr(writing, "_FILE_BYTES", 1)  # a file for each tensor
    output, said = str(full_disk / "run"), []
    with alone(lambda *_: None, said.append) as world, Checkpoints(output, world, str) as saving:
        for step, size in ((2, 50_000), (4, 130_000)):
            tensors = [(name, torch.ones(size)) for name in "ab"]
            saving.save(step, tensors, pa.table({"step": range(step)}))
    (line,) = said
    assert line.startswith("the checkpoint of step 4 could not be written (")
    assert "the disk is full" in line
    assert {file.uri.split("/")[-2] for file in storage.list_files(output)} == {"step-00000002"}


def test_a_full_disk_costs_some_checkpoints_and_not_all_that_follow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There is room for two, but not for the third that is written before the oldest is removed."""
    output, publish = str(tmp_path / "run"), storage.publish_bytes
    save(output, 2)
    room = 2.7 * sum(file.bytes for file in storage.list_files(output))

    def publish_if_there_is_room(uri: str, data: bytes) -> str:
        if sum(file.bytes for file in storage.list_files(output)) + len(data) > room:
            raise UserError("the disk is full", uri)
        return publish(uri, data)

    monkeypatch.setattr(storage, "publish_bytes", publish_if_there_is_room)
    for step in range(4, 13, 2):
        said = save(output, step)
        assert len(kept(output)) == (1 if said else 2)  # nothing is left of one that failed
    saved, _ = load(output)
    assert saved is not None
    assert saved.metrics.num_rows >= 8


def test_checkpoints_that_another_process_cannot_finish_do_not_pile_up(tmp_path: Path) -> None:
    """Only rank 0 is heard, so it says so."""
    output, said = str(tmp_path / "run"), list[str]()
    save(output, 2)
    world = World(0, 2, torch.device("cpu"), lambda *_: None, said.append)
    with Checkpoints(output, world, lambda _: "a") as saving:
        for step in (4, 6, 8):
            saving.save(step, [("weight", torch.ones(1))], pa.table({"step": list(range(step))}))
    assert kept(output) == [2, 8]
    assert said == [f"removed the checkpoint of step {step}: it is incomplete or damaged" for step in (4, 6)]


def test_later_checkpoints_of_another_history_replace_none(tmp_path: Path) -> None:
    """Such as those of an earlier version, which this one cannot continue."""
    output = str(tmp_path / "run")
    save(output, 6, 8)
    save(output, 2, history="b")
    assert load(output, history="b")[0] is not None


def test_an_old_checkpoint_that_cannot_be_removed_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On NFS, because somebody reads it."""
    output, remove = str(tmp_path / "run"), storage.remove

    def remove_unless_read(uri: str) -> None:
        if uri == place(output, 2, "").rstrip("/"):
            raise OSError(errno.EBUSY, "Device or resource busy")
        remove(uri)

    monkeypatch.setattr(storage, "remove", remove_unless_read)
    assert save(output, 2, 4, 6, 8) == []
    assert kept(output) == [2, 6, 8]


def save_shards(output: str, weight: torch.Tensor, ranges: list[tuple[int, int]]) -> None:
    """Save step 1 with one process for each range of the flattened weight."""
    for rank, (start, end) in enumerate(ranges):
        shard = TensorShard(weight.flatten()[start:end], start, tuple(weight.shape))
        with Checkpoints(output, World(rank, len(ranges), torch.device("cpu"), print), str) as saving:
            saving.save(1, [("weight", shard), ("scale", torch.tensor(0.5))], pa.table({"step": [1]}))


def test_one_process_reads_the_shards_of_four(tmp_path: Path) -> None:
    sharded, whole, weight = str(tmp_path / "sharded"), str(tmp_path / "whole"), torch.rand(2, 5)
    save_shards(sharded, weight, [(0, 0), (3, 10), (0, 3), (0, 0)])
    found = read_checkpoint(sharded, 1).tensors
    assert {name: one.tolist() for name, one in found.items()} == {"weight": weight.tolist(), "scale": 0.5}
    save(whole, 1)
    assert [read_receipt(folder_of(run, 1), 0).format for run in (whole, sharded)] == [2, 3]


@pytest.mark.parametrize("ranges", [[(0, 5), (6, 10)], [(0, 5), (4, 9)], [(0, 0), (0, 0)]])
def test_shards_that_do_not_make_up_their_tensor_count_as_damage(tmp_path: Path, ranges: list) -> None:
    save_shards(str(tmp_path / "run"), torch.rand(2, 5), ranges)
    with pytest.raises(UserError, match="damaged"):
        read_checkpoint(str(tmp_path / "run"), 1)
