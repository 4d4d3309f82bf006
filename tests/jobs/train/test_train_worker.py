"""The loop as a plain function: it learns, and interrupted anywhere it ends at the same weights."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import pytest
import torch
from damage import cut_newest_checkpoint
from safetensors.torch import load_file
from tests.jobs.train.conftest import write_packs

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.training import divergence
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.common.training.reporting.publish import UNIT
from nextscale.jobs.train.run import train
from nextscale.jobs.train.settings import Change, TrainSettings
from nextscale.jobs.train.start import start_model
from nextscale.model.prompts.sequences import to_parts
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import pack

Spec = JobSpec[TrainSettings]


class KilledError(Exception):
    """Stands for the end of the process: nothing after it runs."""


def run_to(spec: Spec, kill_at: int | None = None) -> UserError | None:
    def tell(done: int, steps: int, figures: dict[str, float]) -> None:
        if done == kill_at:
            raise KilledError

    with alone(tell) as world:
        return train(world, task_of(spec))


def published(spec: Spec) -> dict[str, bytes]:
    files = Output(spec.output).receipts()[UNIT].files
    return {f.path: (Path(spec.output) / f.path).read_bytes() for f in files}


@pytest.mark.integration
def test_what_a_process_trained_before_changes_nothing(make_spec: Any) -> None:
    before, after = make_spec("before", steps=2), make_spec("after", steps=2)
    for spec in (before, make_spec("between", steps=1, zero_stage=3), after):
        run_to(spec)
    assert published(before) == published(after)


@pytest.mark.chaos
@pytest.mark.parametrize("zero_stage", [1, 3])
def test_a_killed_run_ends_at_the_same_bytes(make_spec: Any, zero_stage: int) -> None:
    whole, killed = make_spec("whole", zero_stage=zero_stage), make_spec("killed", zero_stage=zero_stage)
    run_to(whole)
    for kill_at in (3, 5):
        with pytest.raises(KilledError):
            run_to(killed, kill_at)
    cut_newest_checkpoint(killed.output)
    run_to(killed)
    assert published(killed) == published(whole)


@pytest.mark.integration
def test_gradient_checkpointing_changes_memory_and_not_what_is_learnt(make_spec: Any) -> None:
    kept, repeated = make_spec("kept", steps=2), make_spec("repeated", steps=2, gradient_checkpointing=True)
    for spec in (kept, repeated):
        run_to(spec)
    weights, other = (load_file(f"{s.output}/model/model.safetensors") for s in (kept, repeated))
    for name, value in weights.items():
        torch.testing.assert_close(value, other[name], atol=1e-6, rtol=1e-5)


@pytest.mark.integration
def test_other_seeds_give_other_weights(make_spec: Any) -> None:
    """A negative control: equal bytes are no accident of what is compared."""
    spec = make_spec("a", steps=1)
    other = make_spec("b", steps=1).model_copy(update={"seed": 4})
    run_to(spec)
    run_to(other)
    assert published(spec)["model/model.safetensors"] != published(other)["model/model.safetensors"]


@pytest.mark.integration
def test_training_learns_the_packs(make_spec: Any) -> None:
    spec = make_spec("run", steps=25, learning_rate=2e-2, packs_per_step=4, caption_dropout=0.0)
    run_to(spec)
    losses = read_table(f"{spec.output}/data/metrics.parquet")["loss"].to_pylist()
    assert len(losses) == 25
    assert losses[-1] < 0.7 * losses[0]


def test_metrics_name_text_and_every_scale(make_spec: Any) -> None:
    spec = make_spec("run", steps=1)
    run_to(spec)
    row = read_table(f"{spec.output}/data/metrics.parquet").to_pylist()[0]
    assert {"loss", "loss/text", "loss/scale_1", "loss/scale_2", "loss/scale_3"} <= row.keys()
    assert row["step"] == 1
    tokens = {k.removeprefix("tokens/"): v for k, v in row.items() if k.startswith("tokens/")}
    assert row["weight"] == sum(tokens.values())
    # All codes count the same here, and all documents are of one family.
    by_scale = sum(row[f"loss/{name}"] * number for name, number in tokens.items()) / row["weight"]
    assert by_scale == pytest.approx(row["loss"]) == pytest.approx(row["loss/family/t2i"])


@pytest.mark.integration
def test_steps_with_an_unusual_gradient_change_nothing_also_after_a_kill(
    make_spec: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(divergence, "USUAL_STEPS", 12)
    monkeypatch.setattr(divergence, "SPIKE", 1.0)  # every gradient above the median
    whole, killed = make_spec("whole", steps=9), make_spec("killed", steps=9)
    run_to(whole)
    skipped = read_table(f"{whole.output}/data/metrics.parquet")["skipped"].to_pylist()
    assert skipped[:2] == [None, None]
    assert 0 < skipped.count(1.0) < 6
    with pytest.raises(KilledError):
        run_to(killed, 7)
    run_to(killed)
    assert published(killed) == published(whole)


@pytest.mark.integration
def test_too_many_unusual_gradients_end_the_run(make_spec: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(divergence, "USUAL_STEPS", 12)
    monkeypatch.setattr(divergence, "SPIKE", 1e-9)
    problem = run_to(make_spec("run", steps=20, changes={5: Change(learning_rate=4e-4)}))
    assert isinstance(problem, UserError)
    assert "far too large at 11 of the last 12 steps at step 13, packs " in str(problem)
    # There are checkpoints of steps 10 and 12.
    assert "with a lower rate: stages.first.changes: {10: {learning_rate: 0.0002}}" in str(problem)
    assert str(problem).endswith("The last good checkpoint is run/run@10")


@pytest.mark.integration
def test_the_loss_of_held_out_documents_is_that_of_the_weights(make_spec: Any, tmp_path: Path) -> None:
    """At each checkpoint, over packs that nothing is trained on."""
    folder = write_packs(tmp_path / "packs", [3], held_out=2)
    spec = make_spec("run", steps=5, checkpoint_every=2)
    spec.inputs["packs/first"] = [folder]
    run_to(spec)
    losses = read_table(f"{spec.output}/data/metrics.parquet")["loss/held_out"].to_pylist()
    assert [loss is None for loss in losses] == [True, False, True, False, False]
    trained = NextScaleTransformer.from_pretrained(f"{spec.output}/model")
    reader, total = PackReader([folder], held_out=True), torch.zeros(2)
    tokens: dict[str, list[float]] = {"image": [], "text": []}
    for number in range(len(reader)):
        schedules = reader.schedules(number)
        batch = pack([to_parts(one, schedules) for one in reader[number]], trained.config)
        with torch.no_grad():
            report = trained(batch)
        total += torch.stack([report.loss_sum, report.weight_sum])
        is_code = batch.scale_T[batch.weights_T > 0] > 0
        tokens["image"] += report.losses_P[is_code].tolist()
        tokens["text"] += report.losses_P[~is_code].tolist()
    assert losses[-1] == pytest.approx(float(total[0] / total[1]), rel=1e-6)
    for kind, own in tokens.items():
        measured = read_table(f"{spec.output}/data/metrics.parquet")[f"held_out/{kind}"][-1].as_py()
        assert measured == pytest.approx(sum(own) / len(own), rel=1e-6)


@pytest.mark.parametrize(
    ("trainable", "parts"),
    [("new", {"visual", "visual_head"}), ("connector", {"visual"}), ("head", {"visual_head"})],
)
def test_alignment_trains_only_what_images_brought(
    make_spec: Any, small_model: str, trainable: str, parts: set[str]
) -> None:
    spec = make_spec("run", previous=small_model, steps=2, trainable=trainable)
    before = {name: p.clone() for name, p in start_model(task_of(spec), None).named_parameters()}
    run_to(spec)
    after = load_file(f"{spec.output}/model/model.safetensors")
    changed = {name for name in before if not torch.equal(before[name], after[name])}
    assert {name.partition(".")[0] for name in changed} == parts


@pytest.mark.integration
def test_a_stage_starts_from_the_one_before(make_spec: Any, commit_training: Any) -> None:
    first = make_spec("first", steps=2)
    run_to(first)
    commit_training(first)
    second = start_model(task_of(make_spec("second", previous=first.output)), None)
    trained = load_file(f"{first.output}/model/model.safetensors")
    assert all(torch.equal(p, trained[name]) for name, p in second.named_parameters())


@pytest.mark.integration
def test_a_loss_that_is_not_finite_stops_with_step_and_packs(make_spec: Any) -> None:
    spec = make_spec("run", learning_rate=1e30, warmup_steps=0, packs_per_step=7)
    problem = run_to(spec)
    assert isinstance(problem, UserError)
    # The third one in a row.
    assert "the gradient is not finite at step 4, packs 0, 1, 2, 3, 4 and 2 others. Launch" in str(problem)
    assert not Output(spec.output).receipts()


@pytest.mark.integration
def test_an_unfinished_checkpoint_does_not_count(make_spec: Any) -> None:
    spec = make_spec("run", steps=9)
    with pytest.raises(KilledError):
        run_to(spec, 7)
    folder = Path(spec.output) / "checkpoints"
    assert sorted(p.name for p in folder.iterdir()) == ["step-00000004", "step-00000006"]
    (folder / "step-00000006" / "rank-00000.json").unlink()
    with pytest.raises(UserError, match=r"no checkpoint of step 6\. Checkpoints exist for steps 4"):
        read_checkpoint(spec.output, 6)


@pytest.mark.integration
def test_what_is_to_be_kept_is_also_written(make_spec: Any) -> None:
    """Whatever the interval of the checkpoints that a killed run continues from."""
    spec = make_spec("run", steps=9, checkpoint_every=4, keep_every=3)
    needed = spec.settings.model_copy(update={"needed": (1,)})
    run_to(spec.model_copy(update={"settings": needed}))
    folders = (Path(spec.output) / "checkpoints").iterdir()
    assert sorted(int(path.name[-8:]) for path in folders) == [1, 3, 6, 8, 9]


def test_a_finished_training_needs_no_room_in_tmp(
    make_spec: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The model is saved on the disk of its output."""

    def tell(*_: object) -> None:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "no-folder"))

    spec = make_spec("run", steps=1)
    with alone(tell) as world:
        assert train(world, task_of(spec)) is None
    assert "model/model.safetensors" in published(spec)
    assert not list(Path(spec.output).rglob(".*"))


def test_an_unknown_preset_is_one_line(make_spec: Any) -> None:
    spec = make_spec("run")
    model = spec.settings.model.model_copy(update={"preset": "huge"})
    settings = spec.settings.model_copy(update={"model": model})
    with pytest.raises(UserError, match="unknown transformer preset 'huge'"):
        run_to(spec.model_copy(update={"settings": settings}))
