"""A GPU joins packs and checkpoints few layers, as its memory allows, and gets the same update."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
import torch
import torch.distributed as dist
from documents import CONFIG, SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import CUDA, pretend_gpu

from nextscale.jobs.common.training import precision
from nextscale.jobs.common.training.optimizers.engine import original_linear, start_engine
from nextscale.jobs.common.training.optimizers.micro_batches import MicroBatches, estimate_layer_bytes
from nextscale.jobs.common.training.process_group import ALONE, World
from nextscale.jobs.plan.estimate.activations import Learner, transformer_step
from nextscale.model.transformer.sequence.joining import join_packs, split_report
from nextscale.model.transformer.sequence.layout import pack

LENGTH = 64
PACKS = [
    [[text(3), image(WIDE)], [text(9, 1)]],
    [[image(SMALL, 1, loss=False), text(2, 2), image(WIDE, 2)]],
    [[text(5, 3), image(WIDE, 3)], [image(SMALL, 4, loss=False), text(1), image(WIDE, 5)]],
    [[text(7, 4)]],
]
MODELS = {
    "dense": {},
    "experts": {"experts": 4, "active_experts": 2},
    "photos": {"extra_inputs": ("position", "source", "prompt"), "separate_heads": True, "passes": 4},
}


def make_packs(config):
    """The second pack has distillation offsets, and the last is a spare one."""
    packs = [pack(documents, config, LENGTH, alpha=0.5) for documents in PACKS]
    shape = len(packs[1].supervised.places_P), config.hidden
    packs[1] = replace(packs[1], offsets_PO=torch.randn(shape, generator=torch.Generator().manual_seed(0)))
    packs[-1] = replace(packs[-1], weights_T=torch.zeros(LENGTH))
    return packs


def find_gradient(model, loss):
    found = torch.autograd.grad(loss, list(model.parameters()), allow_unused=True, materialize_grads=True)
    return torch.cat([one.flatten() for one in found])


@pytest.mark.parametrize("kind", MODELS)
def test_joined_packs_have_the_reports_and_the_gradient_of_separate_ones(kind):
    model = make_model(**MODELS[kind])
    packs = make_packs(model.config)
    joined, expected = join_packs(packs, CONFIG.end_id, 32), [model(one) for one in packs]
    assert len(joined.tokens_T) == 160 > joined.spans[-1][1]
    report = model(joined)
    for found, wanted in zip(split_report(report, packs), expected, strict=True):
        torch.testing.assert_close(vars(found), vars(wanted), atol=1e-4, rtol=1e-5)
    gradient = find_gradient(model, sum(one.loss_sum for one in expected))
    torch.testing.assert_close(find_gradient(model, report.loss_sum), gradient, atol=1e-3, rtol=1e-4)
    # Negative controls: experts that are balanced over all packs together, and offsets in the wrong place.
    wrong = {"pack_spans": ((0, joined.spans[-1][1]),)} if kind == "experts" else {}
    wrong = replace(joined, **wrong or {"offsets_PO": joined.offsets_PO.roll(1, 0)})
    assert not torch.allclose(find_gradient(model, model(wrong).loss_sum), gradient, atol=1e-2)


def train(model, world, zero_stage=None, after_first=lambda: None, **options):
    """Return the losses and norms of three steps, the weights, and the passes through the first layer."""
    model, passes, results = copy.deepcopy(model), [], []
    engine = start_engine(model, world, zero_stage, 0.1, len(PACKS), **options)
    model.model.layers[0].register_forward_pre_hook(lambda *_: passes.append(len(results)))
    packs = [replace(one, offsets_PO=None) for one in make_packs(model.config)]
    for step in range(3):
        reports, norm = engine.update(packs, 100.0, 1e-3)
        results.append([norm, *(float(one.loss_sum) for one in reports)])
        if step == 0:
            after_first()
    weights = torch.cat([x.detach().flatten().cpu() for name, x in engine.tensors() if name.endswith("avg")])
    return torch.tensor(results), weights, [passes.count(step) for step in range(3)]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("room", "checkpointing", "passes", "logged"),
    [
        (0, False, 4, []),
        (5, False, 2, ["running up to 2 packs at once"]),
        (99, False, 1, ["running up to 4 packs at once"]),
        (0, True, 8, ["checkpointing 2 of 2 layers, as memory requires"]),
        (1, True, 8, ["checkpointing 1 of 2 layers, as memory requires"]),
        (99, True, 1, ["checkpointing 0 of 2 layers, as memory requires", "running up to 4 packs at once"]),
    ],
)
def test_a_gpu_fills_the_memory_that_its_first_step_left(room, checkpointing, passes, logged, monkeypatch):
    """`room` counts the activations of one layer for one pack."""
    monkeypatch.setattr(precision, "PADDED_TO", 32)
    model, lines = make_model().train(), []
    expected = train(model, ALONE)
    model.model.set_checkpointing(checkpointing)
    with pretend_gpu() as gpu:

        def report_less_memory():
            unused = 1.25 * (room + 0.5) * LENGTH * estimate_layer_bytes(model, torch.float32)
            monkeypatch.setattr(torch.cuda, "mem_get_info", lambda *_: (unused, gpu.memory))

        found = train(model, World(0, 1, CUDA, print, lines.append), after_first=report_less_memory)
        monkeypatch.undo()
    assert (found[2], lines) == ([8 if checkpointing else 4, passes, passes], logged)
    torch.testing.assert_close(found[:2], expected[:2], atol=1e-5, rtol=1e-4)


@pytest.mark.integration
def test_a_gpu_that_has_run_out_of_memory_takes_one_pack_at_a_time():
    with pretend_gpu():
        assert train(make_model(), World(0, 1, CUDA, print, saves_memory=True))[2] == [4, 4, 4]


def test_every_process_follows_the_one_with_the_least_memory_and_the_longest_pack(monkeypatch):
    model, chosen = make_model(), []
    pack_bytes = 1.25 * (CONFIG.layers + 2) * LENGTH * estimate_layer_bytes(model, torch.float32)
    for other in ((99 * pack_bytes, LENGTH), (2.5 * pack_bytes, LENGTH), (2.5 * pack_bytes, 2 * LENGTH)):
        monkeypatch.setattr(World, "gather", lambda _, own, other=other: [own, other])
        with pretend_gpu():
            micro_batches = MicroBatches(model, World(0, 2, CUDA, print), torch.float32, 0)
            for _ in range(2):
                micro_batches.join(make_packs(CONFIG))
        chosen.append(micro_batches.packs_at_once)
    assert chosen == [4, 3, 2]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("zero_stage", "offload", "dtype"),
    [
        (1, False, torch.bfloat16),
        (1, True, torch.float32),
        (2, False, torch.float32),
        (3, False, torch.float32),
    ],
)
def test_deepspeed_takes_fewer_micro_batches_than_it_was_started_with(
    zero_stage, offload, dtype, monkeypatch
):
    if not dist.is_initialized():  # DeepSpeed keeps the group for the life of the process.
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    model, options = make_model().train(), {"offload": offload, "dtype": dtype}

    def join_all():
        monkeypatch.setattr(MicroBatches, "_group", lambda _, batches: [batches])

    with original_linear():
        expected = train(model, ALONE, zero_stage, **options)
        found = train(model, ALONE, zero_stage, join_all, **options)
    assert (expected[2], found[2]) == ([4, 4, 4], [4, 1, 1])
    for one, other in zip(found[:2], expected[:2], strict=True):
        assert (one - other).norm() < (1e-4 if dtype == torch.float32 else 0.02) * other.norm()


@pytest.mark.integration
@pytest.mark.parametrize("compiled", [False, True])
@pytest.mark.parametrize("changes", [{}, {"qk_norm": True}, {"experts": 8, "active_experts": 2}], ids=str)
def test_the_estimate_for_a_layer_is_a_little_above_its_counted_memory(changes, compiled):
    config = replace(CONFIG, hidden=896, heads=14, intermediate=4864, **changes)
    less, more = (
        transformer_step(Learner(replace(config, layers=layers)), 1024, False, torch.bfloat16, compiled)
        for layers in (2, 3)
    )
    model = Learner(config).build(1)
    model.model.set_compilation(compiled)
    assert 1 <= 1024 * estimate_layer_bytes(model, torch.bfloat16) / (more - less) < 1.5
