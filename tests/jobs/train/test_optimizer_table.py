"""One entry of the table is all that a new optimizer needs, and no name falls back to another optimizer."""

import pytest
import torch
from documents import image, make_model, text

from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS, OptimizerSpec
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack

ALONE = World(0, 1, torch.device("cpu"), print)
MATRIX = "model.layers.0.mlp.up_proj.weight"
RATE = 0.5


def build_sgd(groups, _dtype, _stacked):
    return torch.optim.SGD(groups, momentum=0.9)


@pytest.fixture(autouse=True)
def _with_sgd(monkeypatch):
    spec = OptimizerSpec(
        build=f"{__name__}:build_sgd", matrices_only=False, state={"velocity": "momentum_buffer"}
    )
    monkeypatch.setitem(OPTIMIZERS, "sgd", spec)


def train(steps, checkpoint=None, **options):
    model = make_model().train()
    engine, batch = (
        start_engine(model, ALONE, None, 0.0, 1, **options),
        pack([[text(5), image()]], model.config),
    )
    if checkpoint:
        engine.restore(checkpoint, 1)
    for _ in range(steps):
        engine.update([batch], float(batch.weights_T.sum()), RATE)
    return {name: tensor.detach().clone() for name, tensor in engine.tensors()}


def test_a_new_entry_trains_with_its_own_optimizer():
    before, after = train(0), train(1, optimizer="sgd")
    assert after[f"{MATRIX}/velocity"].any()
    torch.testing.assert_close(after[MATRIX], before[MATRIX] - RATE * after[f"{MATRIX}/velocity"])


@pytest.mark.parametrize("name", [*OPTIMIZERS, "sgd"])
def test_a_checkpoint_holds_the_state_that_resuming_needs(name):
    first, second = train(1, optimizer=name), train(2, optimizer=name)
    torch.testing.assert_close(train(1, first, optimizer=name), second, rtol=0, atol=0)
    without_state = {key: torch.zeros_like(value) if "/" in key else value for key, value in first.items()}
    assert not torch.equal(train(1, without_state, optimizer=name)[MATRIX], second[MATRIX])


def test_the_released_flag_selects_muon():
    assert torch.equal(train(1, muon=True)[MATRIX], train(1, optimizer="muon")[MATRIX])


@pytest.mark.parametrize(("name", "zero_stage"), [("lion", None), ("sgd", 1), ("sharded_muon", 3)])
def test_an_unknown_or_unsupported_optimizer_is_refused(name, zero_stage):
    with pytest.raises(ValueError, match=name):
        start_engine(make_model(), ALONE, zero_stage, 0.0, 1, optimizer=name)
