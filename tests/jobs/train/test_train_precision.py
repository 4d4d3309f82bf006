"""Without DeepSpeed, a training keeps fp32 weights and computes in the dtype that its device has."""

import copy
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CODES, CONFIG, SMALL, WIDE, image, make_model, text
from tests.jobs.train.conftest import run_two
from tests.model.pretend_gpu import pretend_gpu
from torch.utils._python_dispatch import TorchDispatchMode

from nextscale.jobs.common.media.tensors import mixed_precision
from nextscale.jobs.common.training.loop import learning_rate
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.model.transformer import model as transformer
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

BF16, FP16, FP32 = torch.bfloat16, torch.float16, torch.float32
PHOTOS = {
    "input_features": "accumulated",
    "context_mode": "final",
    "extra_inputs": ("position", "neighbours", "prompt"),
    "separate_heads": True,
    "passes": 16,
}
"""The options of the transformer that the recipe `photos` trains."""
EXPERTS = {"experts": 4, "active_experts": 2}
DOCUMENTS = [[text(4), image(WIDE)], [image(SMALL, loss=False), text(5)]]


class Products(TorchDispatchMode):
    """Records the shapes of the last factor of all matrix products, by its dtype."""

    def __init__(self):
        super().__init__()
        self.shapes = defaultdict(set)

    def __torch_dispatch__(self, operation, _types, args=(), kwargs=None):
        if operation.overloadpacket.__name__.strip("_") in (
            "mm",
            "addmm",
            "bmm",
            "grouped_mm",
            "convolution",
        ):
            last = args[2] if "addmm" in operation.__name__ else args[1]
            self.shapes[last.dtype].add(tuple(last.shape))
        return operation(*args, **(kwargs or {}))


@pytest.fixture
def attended(monkeypatch):
    """The dtypes of all queries, keys and values that attention receives on a GPU."""
    monkeypatch.setattr(transformer, "in_loss", nullcontext)
    dtypes, build = set(), transformer.pack_attention

    def pack_attention(batch):
        def attend(layer, *heads):
            dtypes.update(one.dtype for one in heads)
            return build(batch)(layer, *heads)

        return attend

    monkeypatch.setattr(transformer, "pack_attention", pack_attention)
    return dtypes


def noisy_pack(config, seed, count):
    """Each of four captions has its own codes, of which a fifth are replaced at random."""
    patterns, rng = (
        np.random.default_rng(0).integers(0, CODES, (4, SMALL.tokens)),
        np.random.default_rng(seed),
    )
    documents = []
    for kind in rng.integers(0, 4, count):
        codes = np.where(rng.random(SMALL.tokens) < 0.2, rng.integers(0, CODES, SMALL.tokens), patterns[kind])
        documents.append([TextPart([1 + kind]), ImagePart(SMALL, codes, codes)])
    return pack(documents, config, alpha=0.5)


def held_out_losses(dtype, steps=60):
    """The held-out loss before and after a training with Muon."""
    torch.manual_seed(0)
    model = NextScaleTransformer(replace(CONFIG, **PHOTOS))
    model.set_codebook(torch.randn(CODES, CONFIG.codebook_width))
    engine, held_out = (
        start_engine(model, ALONE, None, 0.05, 1, dtype, muon=True),
        noisy_pack(model.config, 0, 64),
    )
    [before] = engine.measure([held_out])
    for step in range(steps):
        batch = noisy_pack(model.config, 1 + step, 8)
        engine.update([batch], float(batch.weights_T.sum()), learning_rate(step, steps, 1e-2, 5, 0.02))
    [after] = engine.measure([held_out])
    return [float(report.loss_sum / report.weight_sum) for report in (before, after)]


@pytest.mark.integration
def test_a_training_in_bf16_with_the_cpus_fp32_attention_reaches_the_held_out_loss_of_fp32():
    rounded, exact = (held_out_losses(dtype)[1] for dtype in (BF16, FP32))
    assert rounded != exact
    assert rounded == pytest.approx(exact, rel=0.01)


@pytest.mark.integration
def test_a_training_in_bf16_reaches_the_held_out_loss_of_fp32(attended):
    untrained, rounded = held_out_losses(BF16)
    assert attended == {BF16}
    exact = held_out_losses(FP32)[1]
    assert rounded < 0.4 * untrained
    assert rounded != exact
    assert rounded == pytest.approx(exact, rel=0.01)
    assert held_out_losses(FP32, steps=30)[1] != pytest.approx(exact, rel=0.01)  # a negative control


def step_once(model, dtype):
    """One update and one measurement. Returns the products, both reports, and the engine's tensors.

    The fp32 products that resample the images' codes are left out.
    """
    engine, batch = start_engine(model, ALONE, None, 0.1, 1, dtype, muon=True), pack(DOCUMENTS, model.config)
    with Products() as products:
        reports, _ = engine.update([batch], float(batch.weights_T.sum()), 1e-2)
        reports += engine.measure([batch])
    with Products() as embedding:
        if (embedded := model.embed(batch)).requires_grad:
            embedded.sum().backward()
    resampling = {shape for shape in embedding.shapes[FP32] if len(shape) == 3}
    found = {kind: own - resampling if kind == FP32 else own for kind, own in products.shapes.items()}
    return (
        defaultdict(set, {kind: own for kind, own in found.items() if own}),
        reports,
        dict(engine.tensors()),
    )


@pytest.mark.parametrize("checkpointing", [False, True])
@pytest.mark.parametrize(
    ("options", "lora"),
    [
        pytest.param(PHOTOS, False, id="photos"),
        pytest.param({"qk_norm": True, "tie_embeddings": True}, False, id="qk_norm"),
        pytest.param({"prefix_scales": 2, "prefix_rank": 4}, False, id="adapter"),
        pytest.param({}, True, id="lora"),
    ],
)
def test_all_products_are_in_bf16_and_all_sums_and_state_in_fp32(options, lora, checkpointing, attended):
    """The products include those of the backward pass, the output heads and Muon."""
    model = make_model(**options).train()
    if lora:
        model.requires_grad_(False).add_lora(4, 4, ("attention", "feed_forward"), seed=0)
    model.model.set_checkpointing(checkpointing)
    products, reports, tensors = step_once(model, BF16)
    assert products.keys() == attended == {BF16}
    assert {one.dtype for report in reports for one in (report.loss_sum, report.losses_P)} == {FP32}
    assert {one.dtype for one in tensors.values()} == {FP32}
    assert reports[1].loss_sum < reports[0].loss_sum  # no stale bf16 copy of the weights was used


def test_nothing_is_in_bf16_unless_it_is_asked_for(attended):
    products, _, _ = step_once(make_model(**PHOTOS).train(), FP32)
    assert products.keys() == attended == {FP32}


@pytest.mark.integration
@pytest.mark.usefixtures("attended")
def test_experts_compute_in_bf16_and_their_router_in_fp32():
    model = make_model(**EXPERTS).train()
    products, _, tensors = step_once(model, BF16)
    assert all(EXPERTS["experts"] in shape or shape[1] == CONFIG.hidden for shape in products[FP32])
    assert (CONFIG.hidden, EXPERTS["experts"]) in products[FP32]
    assert {len(shape) for shape in products[FP32]} == {2}
    assert 3 in {len(shape) for shape in products[BF16]}  # the grouped products
    assert tensors["model.layers.0.mlp.experts.down_proj/exp_avg"].any()


@pytest.mark.integration
@pytest.mark.parametrize("options", [{"qk_norm": True}, EXPERTS], ids=["qk_norm", "experts"])
def test_compiled_layers_give_attention_bf16_and_learn_as_plain_ones(options, attended):
    plain = make_model(**options).train()
    compiled, batch, norms = copy.deepcopy(plain), pack(DOCUMENTS, plain.config), []
    compiled.model.set_compilation(True)
    compiled.model.set_checkpointing(True)
    with torch.compiler.set_stance(force_backend="aot_eager"):  # This traces as usual, but builds no kernels.
        for model in (plain, compiled):
            norms.append(
                start_engine(model, ALONE, None, 0.1, 1, BF16, muon=True).update([batch], 1, 1e-2)[1]
            )
    assert attended == {BF16}
    assert norms[1] == pytest.approx(norms[0], rel=0.02)


@pytest.mark.parametrize(
    ("capability", "dtype"), [((6, 1), FP32), ((7, 0), FP16), ((7, 5), FP16), ((8, 0), BF16), ((12, 0), BF16)]
)
def test_a_gpu_computes_in_bf16_only_if_it_has_it_natively(capability, dtype):
    gpu = torch.device("cuda")
    with pretend_gpu(capability=capability):
        assert torch.cuda.is_bf16_supported()  # also on a T4, through emulation
        assert how_to_compute(gpu)[0] == dtype
        with mixed_precision(gpu, dtype):
            assert (torch.ones(2, 2, device=gpu) @ torch.ones(2, 2, device=gpu)).dtype == dtype
    assert how_to_compute(torch.device("cpu"))[0] == FP32


OTHER_ROUNDING = """
import json, sys
from unittest.mock import patch
import torch
import torch.distributed as dist
from documents import SMALL, image, make_model, text
from nextscale.jobs.common.training.optimizers import muon
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack

rank, folder = int(sys.argv[1]), sys.argv[2]
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
exact = muon.orthogonal
muon.orthogonal = lambda *arguments: exact(*arguments) * (1 + rank / 100)


def train():
    model = make_model()
    engine = start_engine(model, World(rank, 2, torch.device("cpu"), print), None, 0.0, 1, muon=True)
    engine.update([pack([[text(4), image(SMALL)]], model.config)], 1.0, 1e-2)
    return sum(float(weight.detach().double().square().sum()) for weight in model.parameters())


with patch.object(World, "has_mixed_devices", return_value=True):
    on_mixed_devices = train()
print(json.dumps([on_mixed_devices, train()]))
"""


@pytest.mark.integration
def test_workers_on_different_cards_keep_equal_weights(tmp_path):
    on_mixed_devices, on_equal_devices = zip(*run_two(OTHER_ROUNDING, tmp_path), strict=True)
    assert len(set(on_mixed_devices)) == 1
    assert len(set(on_equal_devices)) == 2  # Equal devices skip the broadcast, so the planted error stays.
