"""Threads that divide a pack train as one thread does, and a training on a CPU resumes to the same bytes."""

from functools import partial

import pytest
import torch
from tests.jobs.support import KillAt, KilledError

from nextscale.infra.config.inference import Inference
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.optimizers.muon import orthogonal
from nextscale.jobs.train import loader
from nextscale.jobs.train.run import run

FAST = {"inference": Inference(fast_kernels=True)}


@pytest.fixture
def train(make_spec, monkeypatch):
    """Train with two threads, on packs that count as long enough to divide, and return the weights."""
    monkeypatch.setattr(loader, "MIN_PART_FLOPS", 1)

    def call(name, changes=FAST, report=None, **stage):
        spec = make_spec(name, **{"threads": 2, "optimizer": "muon", "packs_per_step": 1, "steps": 4} | stage)
        run(spec.model_copy(update=changes), report or SilentReporter())
        return torch.cat([one.flatten() for one in load_transformer(spec.output).state_dict().values()])

    return call


@pytest.mark.parametrize("optimizer", ["muon", "adamw"])
def test_dividing_the_packs_changes_only_the_rounding(train, optimizer):
    start = train("start", learning_rate=0, steps=1, warmup_steps=0)
    divided, whole = train("divided", optimizer=optimizer), train("whole", {}, optimizer=optimizer)
    assert 0 < (divided - whole).norm() < 0.01 * (whole - start).norm()


@pytest.mark.parametrize("precision", ["fp32", "bf16"])
def test_a_killed_training_resumes_to_the_same_weights(train, precision):
    with pytest.raises(KilledError):
        train("killed", report=KillAt(3), cpu_precision=precision)
    resumed = train("killed", cpu_precision=precision)
    assert resumed.equal(train("whole", cpu_precision=precision))
    assert resumed.equal(train("usual")) == (precision == "fp32")


@pytest.mark.parametrize("shape", [(8, 8), (8, 20), (20, 8), (8, 10)])
@pytest.mark.parametrize(("dtype", "tolerance"), [(torch.float32, 1e-3), (torch.bfloat16, 0.1)])
def test_a_stack_is_orthogonalised_like_each_of_its_matrices(shape, dtype, tolerance):
    stack_LOI = torch.randn(3, *shape, generator=torch.Generator().manual_seed(0))
    stack_LOI[0] *= 100
    each_LOI = torch.stack([orthogonal(one_OI, dtype) for one_OI in stack_LOI])
    torch.testing.assert_close(orthogonal(stack_LOI, dtype), each_LOI, atol=tolerance, rtol=0)


def test_a_training_that_an_earlier_release_began_keeps_its_order_of_views(train, monkeypatch):
    train = partial(train, optimizer="adamw", steps=3, checkpoint_every=1)
    chosen = []
    monkeypatch.setattr(loader, "choose_view", lambda document, epoch: chosen.append(epoch) or 0)
    with monkeypatch.context() as earlier:
        earlier.setattr("nextscale.jobs.train.run.digest", lambda marked: marked[0])
        with pytest.raises(KilledError):
            train("home", report=KillAt(2))
    chosen.clear()
    with pytest.raises(KilledError):
        train("home", report=KillAt(3))
    train("home")
    assert not chosen
    with pytest.raises(KilledError):
        train("new", report=KillAt(2))
    chosen.clear()
    train("new")
    assert chosen
