"""The whole job, and the one real run on two workers of Ray Train with DeepSpeed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import psutil
import pytest
from tests.jobs.common.runtime.test_units import stage
from tests.jobs.train.conftest import job, write_packs
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_exit, wait_for_process

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import find_manifest, read_manifest, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.train.run import run
from nextscale.jobs.train.settings import Change, TrainSettings

Spec = JobSpec[TrainSettings]


class Listener(SilentReporter):
    """Keeps what a job reports."""

    def __init__(self) -> None:
        self.steps: list[int] = []
        self.live: dict[int, dict[str, float]] = {}
        self.pictures: list[str] = []

    def progress(self, done: int, total: int, unit: str) -> None:
        self.steps.append(done)

    def figures(self, step: int, values: dict[str, float]) -> None:
        self.live[step] = values

    def picture(self, name: str, uri: str) -> None:
        self.pictures.append(name)


@pytest.mark.integration
def test_the_job_publishes_a_model_its_measurements_and_curves(make_spec: Any) -> None:
    spec, report = make_spec("run"), Listener()
    manifest = run(spec, report)
    assert find_manifest(spec.output) == manifest
    assert [f.path for f in manifest.files] == [
        "model/config.json",
        "model/model.safetensors",
        "data/metrics.parquet",
    ]
    assert report.steps == [1, 2, 3, 4, 5, 6]
    assert report.live[6]["tokens_per_second"] > 0
    assert report.pictures == ["loss"]
    assert manifest.metadata["steps"] == 6
    assert manifest.metadata["text_tokenizer"] == "builtin"
    read = {asset: [read_manifest(folder).hash] for asset, (folder,) in spec.inputs.items()}
    assert manifest.metadata["inputs"] == read
    assert manifest.metadata["first"].keys() == manifest.metadata["last"].keys()
    assert manifest.counts.total == 7


@pytest.mark.integration
def test_a_finished_loop_is_not_run_again(make_spec: Any) -> None:
    spec = make_spec("run")
    manifest = run(spec, SilentReporter())
    (Path(spec.output) / "manifest.parquet").unlink()
    report = Listener()
    assert run(spec, report) == manifest
    assert not report.steps


@pytest.mark.integration
def test_a_finished_loop_of_which_something_is_damaged_ends_anew_at_the_same(make_spec: Any) -> None:
    spec = make_spec("run")
    manifest = run(spec, SilentReporter())
    for name in ("units/training.json", "data/metrics.parquet"):
        (Path(spec.output) / "manifest.parquet").unlink()
        (Path(spec.output) / name).write_bytes(b"")
        report = Listener()
        assert run(spec, report) == manifest
        assert report.steps == []  # the last checkpoint has them all


def beside(spec: Spec, **stage: Any) -> Spec:
    """A stage with other settings in the same folder."""
    changed = spec.settings.stage.model_copy(update=stage)
    settings = spec.settings.model_copy(update={"stage": changed})
    return spec.model_copy(update={"settings": settings, "output": f"{Path(spec.output).parent}/beside"})


@pytest.mark.integration
@pytest.mark.parametrize(
    ("stage", "steps"),
    [
        pytest.param({"steps": 8}, [7, 8], marks=pytest.mark.chaos),
        ({"steps": 5}, [5]),
        ({"steps": 8, "changes": {4: Change(learning_rate=1e-4)}}, [5, 6, 7, 8]),
        ({"threads": 2, "checkpoint_every": 5, "gradient_checkpointing": True}, []),
        ({"learning_rate": 2e-3}, [1, 2, 3, 4, 5, 6]),
    ],
)
def test_a_training_continues_where_another_trained_the_same(
    make_spec: Any, stage: dict[str, Any], steps: list[int]
) -> None:
    first = make_spec("run", decay=0.0)
    run(first, SilentReporter())
    report = Listener()
    found = run(beside(first, **stage), report)
    assert report.steps == steps
    assert found.metadata["steps"] == max(steps, default=6)
    if steps:  # other settings would round otherwise
        assert found.files == run(make_spec("alone", decay=0.0, **stage), SilentReporter()).files


@pytest.mark.integration
def test_a_stage_may_last_a_number_of_epochs(make_spec: Any) -> None:
    """Seven packs, two in each step."""
    report = Listener()
    manifest = run(make_spec("run", steps=0, epochs=1.5), report)
    assert report.steps == list(range(1, 7))
    assert manifest.files == run(make_spec("same", steps=6), SilentReporter()).files
    with pytest.raises(ValueError, match="one of steps, tokens and epochs"):
        make_spec("both", epochs=1)


@pytest.mark.integration
def test_no_metadata_depends_on_the_clock(make_spec: Any) -> None:
    a, b = (run(make_spec(name, steps=2), SilentReporter()) for name in ("a", "b"))
    assert a == b


def test_without_packs_there_is_one_line(make_spec: Any, tmp_path: Path) -> None:
    spec = make_spec("run")
    empty = spec.inputs | {"packs/first": [write_packs(tmp_path / "packs", [0])]}
    with pytest.raises(UserError, match="there are no packs to train on"):
        run(spec.model_copy(update={"inputs": empty}), SilentReporter())


@pytest.mark.integration
@pytest.mark.usefixtures("ray_session")
def test_two_workers_train_what_one_does_and_end_idle_actors(make_spec: Any, tmp_path: Path) -> None:
    """Ranks hold different numbers of tokens, so this also holds the global normalisation."""
    one, report = make_spec("one", steps=3), Listener()
    two = make_spec("two", steps=3, workers=2)
    (idle_actor,) = stage(tmp_path, "curation", 1)
    run(one, SilentReporter())
    assert psutil.pid_exists(idle_actor)
    manifest = run(two, report)
    wait_for_exit([idle_actor], "the idle actor")
    assert report.steps == [1, 2, 3]
    assert manifest.metadata["steps"] == 3
    rows = [read_table(f"{s.output}/data/metrics.parquet").to_pylist() for s in (one, two)]
    for a, b in zip(*rows, strict=True):
        assert a == pytest.approx(b, rel=1e-4)


@pytest.mark.chaos
@pytest.mark.parametrize("workers", [1, 2])
def test_a_training_on_one_machine_needs_no_network(make_spec: Any, workers: int) -> None:
    """Here, the user's settings name one that only a cluster has."""
    spec = make_spec("run", steps=2, workers=workers)
    with job(spec, GLOO_SOCKET_IFNAME="ib7") as process:
        assert wait_for_process(process, "the training", seconds=JOB_DEADLINE_SECONDS) == 0
    assert find_manifest(spec.output) is not None


def test_compile_without_a_compiler_says_what_to_install(make_spec, monkeypatch):
    monkeypatch.setenv("CXX", "no-such-compiler")
    with pytest.raises(UserError, match=r"compile: .*'no-such-compiler' is no program.*build-essential"):
        run(make_spec("compiled", compile=True), SilentReporter())
