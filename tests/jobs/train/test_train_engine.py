"""Engines: what a step learnt can be taken back, by every engine from every other, and also in bf16."""

from __future__ import annotations

import math
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from documents import TEXTS, image, make_model, text
from tests.jobs.train.conftest import run_two
from torch import Tensor

from nextscale.jobs.common.training.optimizers.engine import Engine, original_linear, start_engine
from nextscale.jobs.common.training.process_group import ALONE, World, alone
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import PackedBatch, TextPart, pack

ZERO_STAGES = (None, 1, 2, 3)
SHARDED = (1, 2, 3)
ENGINES = [
    *((stage, torch.float32, False) for stage in ZERO_STAGES),
    *((stage, torch.bfloat16, offload) for stage in SHARDED for offload in (False, True)),
]
"""What shards, what it computes in, and whether it updates weights in the CPU's memory."""


@pytest.fixture(scope="module", autouse=True)
def _group() -> None:
    """Sharded engines need one, as Ray Train starts it. DeepSpeed caches it for the life of the process."""
    if not dist.is_initialized():
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)


@pytest.fixture(autouse=True)
def _weights_are_not_formatted(monkeypatch: pytest.MonkeyPatch) -> None:
    """ZeRO 3 formats every weight for a message that it never logs, which takes half of its start."""
    monkeypatch.setattr(torch.nn.Parameter, "__repr__", object.__repr__)


def start(
    zero_stage: int | None,
    world: World,
    dtype: torch.dtype = torch.float32,
    batches: int = 1,
    new_rate: float = 1.0,
    offload: bool = False,
) -> tuple[Engine, PackedBatch]:
    model = make_model(layers=1).train()
    engine = start_engine(model, world, zero_stage, 0.1, batches, dtype, new_rate, offload)
    return engine, pack([[text(5), image()]], model.config)


def learn(engine: Engine, batch: PackedBatch) -> float:
    """One update; the loss before it."""
    (report,), _ = engine.update([batch], float(batch.weights_T.sum()), 1e-2)
    return float(report.loss_sum.detach())


def copied(engine: Engine) -> dict[str, Tensor]:
    return {name: tensor.detach().clone() for name, tensor in engine.tensors()}


@pytest.mark.integration
@pytest.mark.parametrize(("zero_stage", "dtype", "offload"), ENGINES)
def test_a_restored_engine_learns_the_same_again(
    zero_stage: int | None, dtype: torch.dtype, offload: bool
) -> None:
    """Also where it has learnt something else since."""
    with alone(lambda *_: None) as world, original_linear():
        engine, batch = start(zero_stage, world, dtype, offload=offload)
        learn(engine, batch)
        state = copied(engine)
        first = [learn(engine, batch) for _ in range(3)]
        engine.restore(state, 1)
        again = [learn(engine, batch) for _ in range(3)]
    assert first == again
    assert first[0] > first[1] > first[2]


@pytest.mark.parametrize("zero_stage", ZERO_STAGES)
def test_new_weights_have_their_own_rate_and_embeddings_do_not_decay(zero_stage: int | None) -> None:
    moved: dict[float, dict[str, Tensor]] = {}
    with alone(lambda *_: None) as world, original_linear():
        for new_rate in (1.0, 3.0):
            engine, batch = start(zero_stage, world, new_rate=new_rate)
            learn(engine, batch)
            after = copied(engine)
            moved[new_rate] = {
                name: after[name] - p.detach() for name, p in make_model(layers=1).named_parameters()
            }
    for name, factor in (("visual.connect.bias", 3), ("model.layers.0.self_attn.q_proj.bias", 1)):
        torch.testing.assert_close(moved[3.0][name], factor * moved[1.0][name], rtol=1e-3, atol=1e-6)
        assert moved[1.0][name].any()
    unused = sorted(set(range(TEXTS)) - set(batch.tokens_T.tolist()))
    assert unused
    assert not moved[1.0]["model.embed_tokens.weight"][unused].any()


def test_embeddings_decay_if_asked_to() -> None:
    model, name = make_model().train(), "model.embed_tokens.weight"
    before = model.state_dict()[name].clone()
    batch = pack([[text(5), image()]], model.config)
    with alone(lambda *_: None) as world:
        engine = start_engine(model, world, None, 0.1, 1, decay_embeddings=True)
        learn(engine, batch)
        after = copied(engine)[name]
    unused = sorted(set(range(TEXTS)) - set(batch.tokens_T.tolist()))
    assert (after[unused].norm(dim=1) < before[unused].norm(dim=1)).all()


@pytest.mark.integration
@pytest.mark.parametrize(("zero_stage", "dtype", "offload"), ENGINES)
def test_a_gradient_that_is_too_large_changes_nothing(
    zero_stage: int | None, dtype: torch.dtype, offload: bool
) -> None:
    """Neither the weights nor the moments, nor what is learnt afterwards."""
    with alone(lambda *_: None) as world, original_linear():
        engine, batch = start(zero_stage, world, dtype, offload=offload)
        learn(engine, batch)
        state = copied(engine)
        weight = float(batch.weights_T.sum())
        _, norm = engine.update([batch], weight, 1e-2, most_norm=1e-6)
        assert all(torch.equal(tensor, state[name]) for name, tensor in copied(engine).items())
        _, nan = engine.update([batch], math.nan, 1e-2)
        assert all(torch.equal(tensor, state[name]) for name, tensor in copied(engine).items())
        _, again = engine.update([batch], weight, 1e-2, most_norm=norm)
        unchanged = {name for name, tensor in copied(engine).items() if torch.equal(tensor, state[name])}
        assert unchanged == {"config/width_scaled"}
    assert norm == again > 1e-6
    assert not math.isfinite(nan)


@pytest.mark.parametrize(("zero_stage", "dtype", "offload"), ENGINES)
def test_measuring_finds_the_loss_and_learns_nothing(
    zero_stage: int | None, dtype: torch.dtype, offload: bool
) -> None:
    with alone(lambda *_: None) as world, original_linear():
        engine, batch = start(zero_stage, world, dtype, offload=offload)
        (measured,) = engine.measure([batch])
        assert float(measured.loss_sum) == learn(engine, batch)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(*pair, marks=() if None in pair else pytest.mark.chaos)
        for pair in permutations(ZERO_STAGES, 2)
    ],
)
def test_another_engine_continues_from_the_same_weights_and_moments(
    before: int | None, after: int | None
) -> None:
    with alone(lambda *_: None) as world, original_linear():
        one, batch = start(before, world)
        learn(one, batch)
        state = copied(one)
        expected = learn(one, batch), learn(one, batch)
        other, _ = start(after, world)
        other.restore(state, 1)
        found = copied(other)
        assert found.keys() == state.keys()
        assert all(torch.equal(found[name], state[name]) for name in state)
        assert (learn(other, batch), learn(other, batch)) == pytest.approx(expected, rel=1e-5)


@pytest.mark.integration
@pytest.mark.parametrize("zero_stage", SHARDED)
def test_updates_in_the_memory_of_the_cpu_continue_those_on_gpus_and_back(zero_stage: int) -> None:
    """With several batches in each step, whose gradients add up in fp32."""
    state: dict[str, Tensor] = {}
    states = []
    with alone(lambda *_: None) as world, original_linear():
        for kinds in ([False, False], [False, True], [True, False]):
            for updates, offload in enumerate(kinds):
                engine, batch = start(zero_stage, world, torch.bfloat16, 3, offload=offload)
                if updates:
                    engine.restore(state, updates)
                engine.update([batch] * 3, 3 * float(batch.weights_T.sum()), 1e-2)
                state = copied(engine)
            states.append(state)
    for found in states[1:]:
        for name, expected in states[0].items():
            torch.testing.assert_close(found[name], expected, rtol=1e-4, atol=1e-6)


@pytest.mark.integration
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("zero_stage", [1, 2])
def test_muon_under_deepspeed_updates_once_per_step_and_resumes(zero_stage: int, dtype: torch.dtype) -> None:
    """In bf16, ZeRO 1 of a single process uses another optimizer class of DeepSpeed, as on one GPU."""

    def train(stage: int | None, muon: bool, state: dict[str, Tensor] | None = None) -> dict[str, Tensor]:
        model = make_model().train()
        engine = start_engine(model, world, stage, 0.1, 2, dtype, muon=muon)
        batch = pack([[text(5), image()]], model.config)
        if state:
            engine.restore(state, 1)
        engine.update([batch] * 2, 2 * float(batch.weights_T.sum()), 1e-2)
        return copied(engine)

    name = "model.layers.0.mlp.up_proj.weight"
    with alone(lambda *_: None) as world, original_linear():
        first = train(zero_stage, True)
        found, expected, adamw = (
            train(stage, muon, first)[name] - first[name]
            for stage, muon in ((zero_stage, True), (None, True), (zero_stage, False))
        )
    # Orthogonalisation magnifies the rounding of a gradient that has a low rank.
    limit = (0.3 if dtype == torch.bfloat16 else 1e-3) * expected.norm()
    assert (found - expected).norm() < limit < (adamw - expected).norm()


@pytest.mark.parametrize("trainable", ["new", "all"])
@pytest.mark.parametrize("zero_stage", SHARDED)
def test_what_learnt_in_bf16_is_handed_on_in_fp32(zero_stage: int, trainable: str, tmp_path: Path) -> None:
    """The next engine starts from the weights that the last one updated, not from those it computed with."""
    with alone(lambda *_: None) as world, original_linear():
        model = make_model(layers=1).train()
        before = {name: p.detach().clone() for name, p in model.named_parameters()}
        if trainable == "new":
            model.requires_grad_(False)
            for parameter in model.new_parameters().values():
                parameter.requires_grad_(True)
        engine = start_engine(model, world, zero_stage, 0.1, 1, torch.bfloat16)
        started = weights(engine)
        assert all(torch.equal(started[name], before[name]) for name in started)
        learn(engine, pack([[text(5), image()]], model.config))
        learnt = before | weights(engine)
        engine.save_model(str(tmp_path))
        after = NextScaleTransformer.from_pretrained(tmp_path).train()
        assert all(torch.equal(p, learnt[name]) for name, p in after.named_parameters())
        following = weights(start_engine(after, world, zero_stage, 0.1, 1, torch.bfloat16))
        assert all(torch.equal(weight, learnt[name]) for name, weight in following.items())
    # A negative control: bf16 could not hold any of them.
    assert not any(torch.equal(learnt[name], learnt[name].bfloat16().float()) for name in started)


@pytest.mark.parametrize("zero_stage", SHARDED)
def test_a_lora_in_bf16_is_merged_into_the_fp32_weights(zero_stage: int, tmp_path: Path) -> None:
    with alone(lambda *_: None) as world, original_linear():
        model = make_model(layers=1).train().requires_grad_(False)
        expected = {name: p.detach().clone() for name, p in model.named_parameters()}
        model.add_lora(2, 4.0, ["feed_forward"], seed=0)
        engine = start_engine(model, world, zero_stage, 0.1, 1, torch.bfloat16)
        learn(engine, pack([[text(5), image()]], model.config))
        factors = weights(engine)
        engine.save_model(str(tmp_path))
    for layer in {name.rpartition(".")[0] for name in factors}:
        assert factors[f"{layer}.lora_B"].any()
        expected[f"{layer}.weight"] += 2 * factors[f"{layer}.lora_B"] @ factors[f"{layer}.lora_A"]
    found = dict(NextScaleTransformer.from_pretrained(tmp_path).named_parameters())
    torch.testing.assert_close(found, expected, atol=1e-7, rtol=0)


def weights(engine: Engine) -> dict[str, Tensor]:
    return {name: tensor for name, tensor in copied(engine).items() if "/" not in name}


@pytest.mark.integration
@pytest.mark.parametrize("zero_stage", SHARDED)
def test_gradients_in_bf16_add_up_in_fp32(zero_stage: int) -> None:
    """The mean of equal gradients is each of them. Summed in bf16, 16 are off by one percent."""
    with alone(lambda *_: None) as world, original_linear():
        moments = []
        for count in (1, 16):
            engine, batch = start(zero_stage, world, torch.bfloat16, count)
            engine.update([batch] * count, count * float(batch.weights_T.sum()), 1e-2)
            moments.append({name: t for name, t in copied(engine).items() if name.endswith("/exp_avg")})
    one, many = moments
    assert all(torch.equal(one[name], many[name]) for name in one)


LIKE_GPUS = """
import itertools, json, sys
import torch
import torch.distributed as dist
from documents import image, make_model, text
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack

rank, folder = int(sys.argv[1]), sys.argv[2]
torch.set_num_threads(1)
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)


def start(zero_stage, offload):
    model = make_model().train()
    packs = [pack([[text(5), image()]], model.config), pack([[text(9)]], model.config)]
    total = float(sum(batch.weights_T.sum() for batch in packs))
    world = World(rank, 2, torch.device("cpu"), print)
    engine = start_engine(model, world, zero_stage, 0.1, 1, torch.bfloat16, offload=offload)
    return engine, lambda: engine.update([packs[rank]], total, 1e-2)[1]


norms = []
for kind in itertools.product((1, 2, 3), (False, True)):
    engine, learn = start(*kind)
    learn()
    state = {name: tensor.clone() for name, tensor in engine.tensors()}
    expected = [learn(), learn()]
    resumed, learn = start(*kind)
    resumed.restore(state, 1)
    norms.append([expected, [learn(), learn()]])
print(json.dumps(norms))
"""


@pytest.mark.chaos
def test_two_processes_resume_in_bf16_where_they_were(tmp_path: Path) -> None:
    """The gradients after it are those of a training that was never interrupted."""
    for norms in run_two(LIKE_GPUS, tmp_path):
        for expected, found in norms:
            assert expected == found


COMPILED = """
import json, sys
from dataclasses import replace
import torch
import torch.distributed as dist
from documents import CONFIG, image, text
from torch._dynamo.utils import counters
from nextscale.jobs.common.training.optimizers import engine as engines
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack
from nextscale.model.transformer.model import NextScaleTransformer


def large_config(*arguments):
    zero = {"stage3_max_reuse_distance": 0, "stage3_max_live_parameters": 0}
    config = original_config(*arguments)
    return config | {"zero_optimization": config["zero_optimization"] | zero}


# As for a large model, weights are given back between the forward and the backward pass.
original_config, engines.zero_config = engines.zero_config, large_config

rank, folder = int(sys.argv[1]), sys.argv[2]
torch.set_num_threads(1)
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
config = replace(CONFIG, intermediate=2_400)  # DeepSpeed does not shard small parameters
cases = [(1, False, ""), (2, True, ""), (3, False, ""), (3, True, "visual")]
found = []
for zero_stage, checkpointing, trainable in cases:
    norms = []
    for compiled in (False, True):
        torch.manual_seed(0)
        model = NextScaleTransformer(config).train()
        for name, parameter in model.named_parameters():
            parameter.requires_grad_(name.startswith(trainable))
        model.model.set_checkpointing(checkpointing)
        model.model.set_compilation(compiled)
        before = counters["stats"]["unique_graphs"]
        given_back = []  # after each forward pass
        model.register_forward_hook(
            lambda model, *_, to=given_back: to.append(sum(not p.numel() for p in model.parameters()))
        )
        engine = engines.start_engine(model, World(rank, 2, torch.device("cpu"), print), zero_stage, 0.1, 1)
        for length in (5, 30, 70):
            packs = [pack([[text(length), image()]], config), pack([[text(9), image()]], config)]
            total = float(sum(batch.weights_T.sum() for batch in packs))
            norms.append(engine.update([packs[rank]], total, 1e-2)[1])
            engine.measure([packs[rank]])
        graphs = counters["stats"]["unique_graphs"] - before
    found.append([norms[:3], norms[3:], graphs, given_back[-1]])
print(json.dumps(found))
"""


@pytest.mark.chaos
def test_compiled_layers_learn_the_same_with_every_zero_stage(tmp_path: Path) -> None:
    """Each part of a layer is compiled once to learn and once to measure, for packs of all lengths."""
    for found in run_two(COMPILED, tmp_path):
        for plain, compiled, graphs, _ in found:
            assert compiled == pytest.approx(plain, rel=1e-4)
            assert graphs == 4
        assert [given_back for *_, given_back in found] == [0, 0, 6, 6]  # of two feed-forward layers


@pytest.mark.integration
def test_zero_3_distils_the_rows_that_it_shards() -> None:
    norms = []
    for zero_stage in (None, 3):
        model = make_model().train()
        model.model.embed_tokens.requires_grad_(False)
        model.lm_head.requires_grad_(False)
        model.train_rows([0, 3])
        plain = pack([[TextPart([1, 3, 5, 0, 3])]], model.config)
        shape = len(plain.supervised.places_P), model.config.hidden + 2
        distilled = replace(plain, offsets_PO=torch.randn(shape, generator=torch.Generator().manual_seed(0)))
        with original_linear():
            engine = start_engine(model, ALONE, zero_stage, 0.1, 1, embedding_rate=0)
            norms.append([engine.update([one], 1.0, 1e-2)[1] for one in (distilled, plain, distilled)])
    assert norms[1] == pytest.approx(norms[0], rel=1e-3)
