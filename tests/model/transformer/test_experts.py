"""Experts: what a plain loop computes, even loads, their cost, and dense models that get them."""

from __future__ import annotations

import copy
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, make_model, score, score_through_cache, text
from tests.model.pretend_cuda import pretend_cuda
from torch import Tensor
from torch._dynamo.utils import counters
from torch.nn.functional import silu
from torch.utils.flop_counter import FlopCounterMode

from nextscale.model.flops import position_flops
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted, adapter_parameters
from nextscale.model.transformer.network.experts import BALANCE_WEIGHT, balance, load_figures
from nextscale.model.transformer.sequence.cost import flops_per_position
from nextscale.model.transformer.sequence.layout import Part, pack

DOCUMENTS: list[list[Part]] = [[text(6), image(WIDE)], [image(SMALL, loss=False), text(5, 1)]]
PACK = pack(DOCUMENTS, CONFIG)


def make_experts(experts: int = 8, active: int = 2, **changes: Any) -> NextScaleTransformer:
    """A model whose experts differ, and add as much to the residual stream as a dense layer."""
    model = make_model(experts=experts, active_experts=active, **changes)
    with torch.no_grad():
        for weight in model.parameters():
            if weight.ndim == 3:
                weight.normal_(std=weight.shape[2] ** -0.5)
    return model


def layer_of(model: NextScaleTransformer) -> Any:
    return model.model.layers[0].mlp


def gradients(model: NextScaleTransformer, loss: Tensor) -> dict[str, Tensor]:
    learning = {name: weight for name, weight in model.named_parameters() if weight.requires_grad}
    found = torch.autograd.grad(loss, list(learning.values()), materialize_grads=True)
    return dict(zip(learning, found, strict=True))


def by_loop(layer: Any, x_TE: Tensor) -> Tensor:
    """Position by position and expert by expert."""
    results = []
    for x_E in x_TE:
        shares, outputs = [], []
        for group in torch.arange(len(layer.gate.weight)).chunk(layer.slices):
            probabilities = (layer.gate.weight[group] @ x_E).softmax(0)
            expert = group[probabilities.argmax()]
            gate, up = (layer.experts.gate_up_proj[expert] @ x_E).chunk(2)
            shares.append(probabilities.max())
            outputs.append(layer.experts.down_proj[expert] @ (silu(gate) * up))
        results.append(sum(s * o for s, o in zip(shares, outputs, strict=True)) * len(shares) / sum(shares))
    return torch.stack(results)


# The layer ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("experts", "active", "positions"), [(8, 2, 23), (12, 4, 23), (8, 2, 1)])
def test_results_and_gradients_are_those_of_a_loop(experts: int, active: int, positions: int) -> None:
    model = make_experts(experts, active)
    layer, x_TE = layer_of(model), torch.randn(positions, CONFIG.hidden)
    found_TE, expected_TE = layer(x_TE)[0], by_loop(layer, x_TE)
    torch.testing.assert_close(found_TE, expected_TE)
    found, expected = (gradients(model, y_TE.square().mean()) for y_TE in (found_TE, expected_TE))
    torch.testing.assert_close(found, expected)
    assert found["model.layers.0.mlp.gate.weight"].abs().max() > 1e-3
    layer.gate.weight.data.neg_()  # a negative control: other experts compute something else
    assert (layer(x_TE)[0] - expected_TE).abs().max() > 0.1


def test_no_position_is_dropped_if_all_want_one_expert_and_idle_ones_have_no_gradient() -> None:
    model = make_experts()
    layer, x_TE = layer_of(model), torch.rand(40, CONFIG.hidden)
    gradients(model, layer(x_TE - 0.5)[0].square().sum())  # leaves numbers in memory that is used again
    layer.gate.weight.data[[2, 5]] = 1.0
    found_TE, _ = layer(x_TE)
    torch.testing.assert_close(found_TE, by_loop(layer, x_TE))
    found = gradients(model, found_TE.square().sum())
    for name in ("gate_up_proj", "down_proj"):
        used_X = found[f"model.layers.0.mlp.experts.{name}"].flatten(1).any(1)
        assert used_X.nonzero().flatten().tolist() == [2, 5]


def test_the_router_tells_scores_apart_that_are_equal_in_bf16() -> None:
    layer = layer_of(make_experts()).bfloat16()
    layer.gate.weight.data.fill_(1.0)
    layer.gate.weight.data[[3, 6], 0] += 2**-6
    x_TE = torch.ones(3, CONFIG.hidden, dtype=torch.bfloat16)
    assert layer.gate(x_TE).unique().numel() == 1
    result_TE, routing_TKA = layer(x_TE)
    assert routing_TKA.argmax(2).tolist() == [[3, 2]] * 3
    assert result_TE.dtype == torch.bfloat16


def test_several_threads_give_the_same_bytes_each_time() -> None:
    layer, threads = layer_of(make_experts(8, 4)), torch.get_num_threads()
    x_TE = torch.randn(1000, CONFIG.hidden, requires_grad=True)
    torch.set_num_threads(2)
    try:
        first, *others = (torch.autograd.grad(layer(x_TE)[0].square().sum(), x_TE)[0] for _ in range(4))
    finally:
        torch.set_num_threads(threads)
    assert all(torch.equal(first, other) for other in others)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"experts": 8}, "at least 2 must be active"),
        ({"experts": 8, "active_experts": 1}, "at least 2 must be active"),
        ({"experts": 2, "active_experts": 2}, "a larger multiple"),
        ({"experts": 7, "active_experts": 2}, "a larger multiple"),
        ({"experts": 32, "active_experts": 16}, "multiples of 8: hidden 48, and intermediate 64"),
        ({"experts": 8, "active_experts": 2, "hidden": 36}, "multiples of 8: hidden 36"),
    ],
)
def test_numbers_that_cannot_work_are_refused(changes: dict[str, Any], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        replace(CONFIG, **changes)


def test_the_cost_is_what_torch_counts() -> None:
    def grouped(rows: Any, weights: Any, *_: Any, **__: Any) -> int:
        return int(2 * rows[0] * weights[1] * weights[2])

    counted = []
    for model in (make_model(), make_experts(), make_experts(16, 4)):
        with FlopCounterMode(display=False, custom_mapping={torch.ops.aten._grouped_mm: grouped}) as counter:
            layer_of(model)(torch.randn(7, CONFIG.hidden))
        position = position_flops(model.config)
        assert counter.get_total_flops() * CONFIG.layers == 7 * position.feed_forward
        assert position.layers + position.head == flops_per_position(model.config)
        counted.append(position.feed_forward)
    assert counted[0] < counted[1] < counted[2] < 1.1 * counted[0]  # only the routers cost more


# Balance --------------------------------------------------------------------------------------------


def test_the_balance_loss_is_switch_transformers() -> None:
    routing_LTKA = torch.randn(2, 9, 2, 3, generator=torch.Generator().manual_seed(0)).softmax(3)
    losses, loads = [], []
    for routing_TA in routing_LTKA[:, :7].transpose(1, 2).flatten(0, 1):
        choices = routing_TA.argmax(1).tolist()
        loads += [choices.count(expert) for expert in range(3)]
        losses.append(3 * sum(choices.count(e) / 7 * float(routing_TA[:, e].mean()) for e in range(3)))
    loss, loads_LX = balance(routing_LTKA[:, :7])
    assert float(loss) == pytest.approx(sum(losses) / 4)
    assert loads_LX.flatten().tolist() == loads
    assert load_figures(torch.tensor([[2, 2], [1, 3]])) == {"experts/busiest": 1.5, "experts/idlest": 0.5}


def test_the_loss_is_the_cross_entropy_and_its_gradient_also_that_of_the_balance() -> None:
    model, routings = make_experts(), []
    logits_TV = model.logits(model.hidden(PACK, routings.append))
    losses_T = torch.nn.functional.cross_entropy(logits_TV, PACK.targets_T, reduction="none")
    plain = (losses_T * PACK.weights_T).sum() / PACK.weights_T.sum()
    uneven, _ = balance(torch.stack(routings))
    report = model(PACK)
    torch.testing.assert_close(report.loss_sum / report.weight_sum, plain)
    found = gradients(model, report.loss_sum / report.weight_sum)
    router = layer_of(model).gate.weight
    (without,) = torch.autograd.grad(plain, router, retain_graph=True)
    assert (found["model.layers.0.mlp.gate.weight"] - without).abs().max() > 1e-3
    torch.testing.assert_close(found, gradients(model, plain + BALANCE_WEIGHT * uneven))


def test_the_balance_loss_evens_out_loads() -> None:
    layer, x_TE = layer_of(make_experts()), torch.randn(200, CONFIG.hidden) + 2
    optimizer, busiest = torch.optim.Adam([layer.gate.weight], 3e-3), []
    for _ in range(60):
        loss, loads_LX = balance(layer(x_TE)[1][None])
        busiest.append(load_figures(loads_LX)["experts/busiest"])
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    assert busiest[0] > 2.5
    assert busiest[-1] < 1.3


@pytest.mark.parametrize(("length", "checkpointing"), [(128, False), (None, True)])
def test_padding_and_checkpointing_change_no_load_or_gradient(
    length: int | None, checkpointing: bool
) -> None:
    model = make_experts()
    plain = model(PACK)
    assert plain.loads_LX.sum(1).tolist() == [2 * len(PACK.tokens_T)] * CONFIG.layers
    model.model.set_checkpointing(checkpointing)
    report = model(pack(DOCUMENTS, CONFIG, length))
    found, expected = (gradients(model, one.loss_sum / one.weight_sum) for one in (report, plain))
    torch.testing.assert_close(found, expected)
    assert torch.equal(report.loads_LX, plain.loads_LX)


def test_a_pack_without_weight_teaches_nothing() -> None:
    model = make_experts()
    report = model(replace(PACK, weights_T=torch.zeros_like(PACK.weights_T)))
    assert not any(gradient.any() for gradient in gradients(model, report.loss_sum).values())


# From a dense model ---------------------------------------------------------------------------------


@pytest.mark.parametrize(("experts", "active", "tied"), [(8, 2, False), (12, 4, True)])
@torch.no_grad()
def test_a_dense_model_gets_experts_and_keeps_its_logits(experts: int, active: int, tied: bool) -> None:
    dense = make_model(tie_embeddings=tied)
    model = dense.with_experts(experts, active, seed=0)
    expected = dense.logits(dense.hidden(PACK))
    torch.testing.assert_close(model.logits(model.hidden(PACK)), expected)
    assert (model(PACK).loads_LX > 0).float().mean() > 0.7  # and not because one copy does all
    assert (model.lm_head.weight is model.model.embed_tokens.weight) == tied
    with pytest.raises(ValueError, match="only a dense model"):
        model.with_experts(experts, active, seed=0)
    layer_of(model).experts.down_proj[int(model(PACK).loads_LX[0].argmax())] *= 1.1
    assert (model.logits(model.hidden(PACK)) - expected).abs().max() > 1e-3


def test_copies_learn_apart_and_so_do_the_routers_of_slices() -> None:
    model = make_model().with_experts(4, 2, seed=0)
    found = gradients(model, model(PACK).loss_sum)
    router_XE, down_XEW = (found[f"model.layers.0.mlp.{n}"] for n in ("gate.weight", "experts.down_proj"))
    assert not torch.allclose(router_XE[:2], router_XE[2:], atol=1e-3)
    assert not torch.allclose(down_XEW[0], down_XEW[1], atol=1e-3)


def test_with_frozen_text_weights_images_are_learnt_as_by_the_dense_model() -> None:
    found = []
    for model in (make_model(), make_model().with_experts(8, 2, seed=0)):
        for name, weight in model.named_parameters():
            weight.requires_grad_(name in model.new_parameters())
        report = model(PACK)
        found.append(gradients(model, report.loss_sum / report.weight_sum))
    torch.testing.assert_close(*found)


# In use ---------------------------------------------------------------------------------------------


def test_a_saved_model_has_its_experts_and_a_dense_one_does_not_mention_them(tmp_path: Path) -> None:
    model = make_experts()
    model.save_pretrained(tmp_path)
    assert torch.equal(NextScaleTransformer.from_pretrained(tmp_path).hidden(PACK), model.hidden(PACK))
    CONFIG.save(tmp_path)
    assert not {"experts", "active_experts"} & json.loads((tmp_path / "config.json").read_text()).keys()


def cached(model: NextScaleTransformer) -> Tensor:
    """The log-probabilities of the first document's codes, beside another row, with the cache."""
    return score_through_cache(model, [[text(6)], [text(3, 1)]], WIDE, [image(WIDE).inputs] * 2)[0]


def test_the_cache_gives_the_logits_of_a_whole_pass() -> None:
    model = make_experts()
    logits_NV = model.code_logits(model.hidden(PACK)[PACK.scale_T > 0])
    torch.testing.assert_close(cached(model), score(logits_NV, image(WIDE).inputs))


def test_an_adapter_is_in_attention_alone() -> None:
    base = make_experts()
    model = base.with_adapter(2, 4, seed=0)
    assert all(".self_attn." in name for name in adapter_parameters(model))
    for weight in adapter_parameters(model).values():
        weight.data.normal_()
    assert torch.equal(model.hidden(PACK), base.hidden(PACK))
    with adapted(model):
        assert all(gradient.any() for gradient in gradients(model, model(PACK).loss_sum).values())


@pytest.mark.integration
@torch.no_grad()
def test_a_gpu_computes_the_same_and_is_not_waited_for_more_often() -> None:
    counts = []
    for model in (make_model(), make_experts()):
        expected = model(PACK).losses_P, cached(model)
        with pretend_cuda() as waits:
            on_gpu, batch = copy.deepcopy(model).to("cuda"), PACK.to("cuda")
            waits.clear()
            found = on_gpu(batch).losses_P.cpu(), cached(on_gpu).cpu()
        torch.testing.assert_close(found, expected)
        counts.append(waits.total())
    assert counts[0] == counts[1]


@pytest.mark.chaos  # compiling takes half a minute
def test_compiled_experts_learn_the_same_and_are_compiled_once() -> None:
    plain, compiled = make_experts(), make_experts()
    compiled.model.set_compilation(True)
    before = counters["stats"]["unique_graphs"]
    for length, checkpointing in ((70, False), (96, True), (300, False)):
        compiled.model.set_checkpointing(checkpointing)
        reports = {model: model(pack(DOCUMENTS, CONFIG, length)) for model in (plain, compiled)}
        found = [gradients(model, one.loss_sum / one.weight_sum) for model, one in reports.items()]
        torch.testing.assert_close(*found, atol=1e-5, rtol=1e-4)
    assert counters["stats"]["unique_graphs"] - before == 2
