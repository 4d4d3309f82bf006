"""What a stage starts from: any earlier stage or its checkpoints, or a model from elsewhere."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file as read_numpy
from safetensors.torch import load_file

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint, read_checkpoints
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import ALONE, alone
from nextscale.jobs.train.run import train
from nextscale.jobs.train.settings import Stage, TrainSettings
from nextscale.jobs.train.start import export, first_checkpoint, start_model
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

Spec = JobSpec[TrainSettings]


@pytest.fixture
def before(make_spec: Any, commit_training: Any, small_model: str) -> Spec:
    """A finished stage `before` with checkpoints of steps 1, 2 and 4."""
    spec: Spec = make_spec("before", small_model, steps=4, checkpoint_every=2)
    spec = spec.model_copy(update={"settings": spec.settings.model_copy(update={"needed": (1,)})})
    with alone(lambda *_: None) as world:
        assert train(world, task_of(spec)) is None
    commit_training(spec)
    return spec


def weights(make_spec: Any, start_from: str, previous: str | None = None) -> dict[str, torch.Tensor]:
    """What a stage starts with."""
    task = task_of(make_spec("next", previous=previous, start_from=start_from))
    return dict(start_model(task, first_checkpoint(task)).state_dict())


def equal(a: dict[str, torch.Tensor], b: dict[str, torch.Tensor]) -> bool:
    return a.keys() == b.keys() and all(torch.equal(a[name], b[name]) for name in a)


@pytest.mark.integration
@pytest.mark.parametrize(
    "layout", [{"context_mode": "final"}, {"context_mode": "shifted"}, {"read_again": True}], ids=str
)
def test_a_model_from_elsewhere_reads_pictures_as_the_packs_were_counted(
    make_spec: Any, before: Spec, layout: dict[str, Any]
) -> None:
    spec: Spec = make_spec("next", start_from=before.output)
    settings = spec.settings.model_copy(update={"model": spec.settings.model.model_copy(update=layout)})
    said: list[str] = []
    world = replace(ALONE, log=said.append)
    start_model(task_of(spec), None, world)
    assert not said
    model = start_model(task_of(spec.model_copy(update={"settings": settings})), None, world)
    assert "has `context_mode: native, read_again: false`" in said[0]
    original = load_transformer(before.output)
    assert model.config == replace(original.config, **layout) != original.config
    assert equal(dict(model.state_dict()), dict(original.state_dict()))


def test_a_stage_starts_from_any_step_that_was_kept(make_spec: Any, before: Spec) -> None:
    end = load_file(f"{before.output}/model/model.safetensors")
    assert equal(weights(make_spec, "before", before.output), end)
    assert equal(weights(make_spec, "before@4", before.output), end)
    middle = weights(make_spec, "before@2", before.output)
    assert not equal(middle, end)
    saved = read_checkpoint(before.output, 2).tensors
    assert all(torch.equal(middle[name], saved[name]) for name in middle)
    with pytest.raises(UserError, match=r"no checkpoint of step 3\. Checkpoints exist for steps 1, 2, 4"):
        weights(make_spec, "before@3", before.output)


@pytest.mark.integration
def test_a_stage_starts_from_the_mean_of_checkpoints(make_spec: Any, before: Spec) -> None:
    """As numpy computes it from the files; `export` gives the same model."""
    files = [Path(before.output).glob(f"checkpoints/step-0000000{step}/*.safetensors") for step in (1, 2, 4)]
    states = [read_numpy(file) for (file,) in files]
    found = weights(make_spec, "before@1+2+4", before.output)
    for name, weight in found.items():
        mean = np.mean([state[name] for state in states], axis=0, dtype=np.float64)
        np.testing.assert_allclose(weight.numpy(), mean, rtol=1e-6, atol=1e-7)
        assert abs(states[1][name] - mean).max() > 1e-5  # a control: none of them is the mean
    assert equal(found, load_file(f"{export(before, [1, 2, 4])}/model/model.safetensors"))
    with pytest.raises(UserError, match=r"no checkpoint of step 3\. Checkpoints exist for steps 1, 2, 4"):
        weights(make_spec, "before@2+3", before.output)


def test_a_mean_of_checkpoints_has_no_moments_and_is_read_only_when_asked_for(
    before: Spec, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, mean = (read_checkpoints(before.output, steps).tensors for steps in ([2], [2, 4]))
    monkeypatch.setattr(storage, "read_range", None)
    name = next(one for one in mean if "/" not in one)
    assert [f"{name}/exp_avg" in tensors for tensors in (one, mean)] == [True, False]
    assert mean.keys() < one.keys()


@pytest.mark.integration
def test_a_stage_that_starts_at_a_checkpoint_goes_on_with_its_moments(
    make_spec: Any, commit_training: Any, small_model: str
) -> None:
    """If every step trains on all packs at the same rate, it ends where that training ended.

    Control: from the same weights without their moments, it ends elsewhere.
    """
    same = {
        "packs_per_step": 7,
        "caption_dropout": 0.0,
        "warmup_steps": 0,
        "decay": 0.0,
        "checkpoint_every": 2,
    }

    def end(spec: Spec) -> torch.Tensor:
        with alone(lambda *_: None) as world:
            assert train(world, task_of(spec)) is None
        weights = load_file(f"{spec.output}/model/model.safetensors").values()
        return torch.cat([weight.flatten() for weight in weights])

    whole = make_spec("whole", small_model, steps=4, **same)
    wanted = end(whole)
    commit_training(whole)
    with_moments = make_spec("with", previous=whole.output, start_from="before@2", steps=2, **same)
    without = make_spec("without", start_from=export(whole, [2]), steps=2, **same)
    torch.testing.assert_close(end(with_moments), wanted, atol=1e-5, rtol=0)
    assert (end(without) - wanted).abs().max() > 1e-3
    mean = make_spec("mean", previous=whole.output, start_from="before@2+4", steps=2, **same)
    exported = make_spec("exported", start_from=export(whole, [2, 4]), steps=2, **same)
    assert torch.equal(end(mean), end(exported)), "the moments of a mean are new"


@pytest.mark.integration
@pytest.mark.parametrize("start", ["before@4", "before@2+4"])
def test_a_killed_stage_that_started_at_checkpoints_ends_at_the_same_weights(
    make_spec: Any, before: Spec, start: str
) -> None:
    """Adam also knows after a kill how many updates are in the moments that the stage took over, if any."""

    def train_to(name: str, kill_at: int | None = None) -> dict[str, torch.Tensor]:
        def tell(done: int, *_: Any) -> None:
            if done == kill_at:
                raise InterruptedError

        spec = make_spec(name, previous=before.output, start_from=start, steps=4, checkpoint_every=1)
        with alone(tell) as world, suppress(InterruptedError):
            train(world, task_of(spec))
        return load_file(f"{spec.output}/model/model.safetensors") if kill_at is None else {}

    train_to("killed", kill_at=2)
    assert equal(train_to("killed"), train_to("whole"))


def test_a_damaged_checkpoint_is_not_started_from(make_spec: Any, before: Spec) -> None:
    (file,) = Path(before.output).glob("checkpoints/step-00000002/*.safetensors")
    file.write_bytes(file.read_bytes()[:-1] + b"\x01")
    with pytest.raises(UserError, match=r"step-00000002: the checkpoint is damaged\. Choose"):
        weights(make_spec, "before@2", before.output)


@pytest.mark.integration
def test_a_stage_starts_from_a_model_in_a_folder(make_spec: Any, before: Spec, tmp_path: Path) -> None:
    load_transformer(before.output).save_pretrained(tmp_path / "downloaded")
    found = weights(make_spec, str(tmp_path / "downloaded"))
    assert equal(found, load_file(f"{before.output}/model/model.safetensors"))


@pytest.mark.integration
def test_the_model_of_a_checkpoint_is_that_of_a_shorter_training(make_spec: Any, before: Spec) -> None:
    """Alignment trains only some of the weights; the others come from where the stage started."""
    spec = make_spec("aligned", previous=before.output, steps=4, checkpoint_every=2, trainable="new", decay=0)
    shorter = make_spec("shorter", previous=before.output, steps=2, trainable="new", decay=0)
    with alone(lambda *_: None) as world:
        for one in (spec, shorter):
            assert train(world, task_of(one)) is None
    exported = load_file(f"{export(spec, [2])}/model/model.safetensors")
    assert equal(exported, load_file(f"{shorter.output}/model/model.safetensors"))


def test_what_cannot_be_started_from_is_one_line(make_spec: Any, tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"^stages\.first\.start_from: \./nothing: no such folder"):
        weights(make_spec, "./nothing")
    other = TransformerConfig.preset(
        "tiny", text_vocabulary=1026, codebook_size=99, codebook_width=40, end_id=0
    )
    NextScaleTransformer(other).save_pretrained(tmp_path / "other")
    with pytest.raises(UserError, match=r"other was trained with a different image tokenizer"):
        weights(make_spec, str(tmp_path / "other"))


@pytest.mark.parametrize(
    ("start", "found"),
    [
        ("a", ("a", ())),
        ("a@500", ("a", (500,))),
        ("a@400+500", ("a", (400, 500))),
        ("b", None),
        ("a@last", None),
        ("a@400+", None),
        ("team/model", None),
        (None, None),
    ],
)
def test_names_of_stages_are_told_from_those_of_models(
    make_spec: Any, start: str | None, found: tuple[str, tuple[int, ...]] | None
) -> None:
    stage: Stage = make_spec("run", start_from=start).settings.stage
    assert stage.starts_from(["a"]) == found
