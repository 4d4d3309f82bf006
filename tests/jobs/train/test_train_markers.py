"""Frozen text embeddings cost no gradient or optimizer state, and a stage of dialogues trains its markers."""

import copy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from tests.jobs.train.conftest import CODES, SCHEDULES, publish_small_model
from tests.jobs.train.test_train_lora import changed, trained, weights

from nextscale.infra.errors import UserError
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.plan.estimate.activations import Learner
from nextscale.jobs.plan.estimate.training_memory import count_transformer_parameters
from nextscale.jobs.train import trainer
from nextscale.jobs.train.run import run, train
from nextscale.jobs.train.start import export
from nextscale.model.exports.text_loading import load_text
from nextscale.model.text import list_marker_ids
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

EMBEDDING, HEAD = "model.embed_tokens.weight", "lm_head.weight"
MARKERS = [0, 1024, 1025]
FROZEN = {"dialogue": True, "embedding_learning_rate": 0, "steps": 4}
LORA = {"dialogue": True, "lora": {"rank": 2}, "steps": 4}


@pytest.fixture(scope="module")
def tied(tmp_path_factory, tokenizer_folder):
    return publish_small_model(tmp_path_factory.mktemp("tied"), tokenizer_folder, tie_embeddings=True)


def changed_rows(before, after, name=EMBEDDING):
    return (weights(before)[name] != weights(after)[name]).any(dim=1).nonzero().flatten().tolist()


def model_bytes(spec):
    return Path(spec.output, "model/model.safetensors").read_bytes()


def test_the_markers_are_the_special_tokens_of_the_template():
    assert list_marker_ids(load_text("builtin")) == MARKERS


@pytest.mark.parametrize("separate_heads", [False, True])
@pytest.mark.parametrize("start", ["tied", "small_model"])
def test_the_rows_get_the_gradient_of_the_whole_matrix(start, separate_heads, request):
    whole = load_transformer(request.getfixturevalue(start)).train()
    whole.config = replace(whole.config, separate_heads=separate_heads)
    model = copy.deepcopy(whole).requires_grad_(False)
    model.train_rows(MARKERS)
    codes = np.arange(SCHEDULES[0].tokens) % CODES
    batch = pack(
        [[TextPart([1024, 5, 1025, 7, 0, 1024]), ImagePart(SCHEDULES[0], codes, codes)]], model.config
    )
    for one in (whole, model):
        one(batch).loss_sum.backward()
    for ours, theirs in (
        (model.model.embed_tokens, whole.model.embed_tokens),
        (model.lm_head, whole.lm_head),
    ):
        assert ours.weight.grad is None
        gradients = torch.stack([row.grad for _, row in ours.iter_rows()])
        torch.testing.assert_close(gradients, theirs.weight.grad[MARKERS])
    hidden = torch.randn(3, model.config.hidden)
    torch.testing.assert_close(model.logits(hidden), whole.logits(hidden))


def test_frozen_embeddings_have_no_optimizer_state_in_the_engine_or_in_the_plan(tied):
    model = load_transformer(tied).requires_grad_(True)
    saved = dict(start_engine(model, ALONE, None, 0.05, 1, embedding_rate=0).tensors())
    assert not [name for name in saved if name.startswith(("model.embed_tokens", "lm_head"))]
    planned = count_transformer_parameters(Learner(model.config, embeddings_learn=False))
    assert planned.learning == sum(one.numel() for name, one in saved.items() if "/" not in name)


@pytest.mark.parametrize(
    "stage", [FROZEN, FROZEN | {"optimizer": "muon"}, LORA], ids=["adamw", "muon", "lora"]
)
def test_only_the_markers_learn_and_a_killed_stage_resumes_to_the_same_bytes(make_spec, tied, stage):
    whole = trained(make_spec("whole", tied, **stage))
    assert changed_rows(tied, whole.output) == MARKERS
    assert not [name for name in read_checkpoint(whole.output, 2).tensors if name.startswith(EMBEDDING)]
    killed = trained(make_spec("killed", tied, **stage), kill_at=3)
    assert changed_rows(tied, export(killed, [2])) == MARKERS
    assert model_bytes(trained(killed)) == model_bytes(whole)
    assert weights(export(whole, [4]))[EMBEDDING].equal(weights(whole.output)[EMBEDDING])
    assert changed_rows(whole.output, export(whole, [2, 4])) == MARKERS


def test_a_lora_trains_the_markers_of_an_untied_head(make_spec, small_model):
    assert changed_rows(small_model, trained(make_spec("run", small_model, **LORA)).output, HEAD) == MARKERS


@pytest.mark.parametrize("stage", [{"dialogue": False}, {"trainable": "new"}], ids=str)
def test_other_stages_leave_the_markers(make_spec, tied, stage):
    assert not changed_rows(tied, trained(make_spec("run", tied, **FROZEN | stage | {"steps": 1})).output)


def kill_without_rows(spec, monkeypatch):
    """Leave a checkpoint that has the embeddings with their optimizer state, and no separate rows."""

    def start_model(*arguments, **options):
        return original(*arguments, **options).requires_grad_(True)

    def start_at_a_tiny_rate(*arguments, **options):
        return start_engine(*arguments, **options | {"embedding_rate": 1e-40})

    original = trainer.start_model
    with monkeypatch.context() as patch:
        patch.setattr(trainer, "start_model", start_model)
        patch.setattr(trainer, "start_engine", start_at_a_tiny_rate)
        trained(spec, kill_at=3)
    assert f"{EMBEDDING}/exp_avg" in read_checkpoint(spec.output, 2).tensors
    return spec


def test_a_checkpoint_without_the_rows_resumes(make_spec, tied, monkeypatch):
    spec = kill_without_rows(make_spec("run", tied, **FROZEN), monkeypatch)
    assert changed_rows(tied, trained(spec, kill_at=1).output) == MARKERS


@pytest.mark.parametrize("rates", [(0, None), (None, 0)], ids=str)
def test_resume_from_refuses_to_freeze_or_thaw_the_embeddings(make_spec, tied, rates):
    first = make_spec("run", tied, embedding_learning_rate=rates[0], steps=2)
    trained(first.model_copy(update={"output": str(Path(first.output).with_name("0" * 16))}))
    second = make_spec("run", tied, embedding_learning_rate=rates[1], resume_from=f"{'0' * 16}@2")
    error = train(ALONE, task_of(second))
    assert isinstance(error, UserError)
    assert "frozen in only one" in str(error)


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize(
    ("start", "stage"),
    [
        ("tied", FROZEN | {"zero_stage": 1, "optimizer": "sharded_muon"}),
        ("tied", FROZEN | {"zero_stage": 2}),
        ("tied", FROZEN | {"zero_stage": 3}),
        ("small_model", LORA | {"zero_stage": 3}),
    ],
    ids=["sharded_muon", "zero2", "zero3", "zero3-untied-lora"],
)
def test_two_workers_train_the_rows_that_one_does(make_spec, start, stage, request):
    before = request.getfixturevalue(start)
    one = trained(make_spec("one", before, **stage))
    two = trained(make_spec("two", before, **stage), kill_at=3)
    stage_of_two = two.settings.stage.model_copy(update={"workers": 2})
    run(
        two.model_copy(update={"settings": two.settings.model_copy(update={"stage": stage_of_two})}),
        SilentReporter(),
    )
    assert changed(weights(before), weights(two.output)) == changed(weights(before), weights(one.output))
    for name in {EMBEDDING, HEAD} & weights(one.output).keys():
        assert changed_rows(before, two.output, name) == changed_rows(before, one.output, name)
        torch.testing.assert_close(weights(two.output)[name], weights(one.output)[name], atol=2e-5, rtol=0)


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_two_workers_resume_a_checkpoint_without_the_rows(make_spec, tied, monkeypatch):
    spec = kill_without_rows(make_spec("run", tied, **FROZEN), monkeypatch)
    stage = spec.settings.stage.model_copy(update={"workers": 2})
    run(
        spec.model_copy(update={"settings": spec.settings.model_copy(update={"stage": stage})}),
        SilentReporter(),
    )
    assert changed_rows(tied, spec.output) == MARKERS
