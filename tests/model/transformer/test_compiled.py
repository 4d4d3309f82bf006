"""Compiled pieces of layers: the same numbers; no other scale, layer or prompt needs the compiler again."""

from __future__ import annotations

from functools import cache
from typing import Any

import pytest
import torch
from documents import CODES, CONFIG, SMALL, WIDE, image, make_model, score_through_cache, text
from torch import Tensor, nn
from torch._dynamo.exc import FailOnRecompileLimitHit
from torch._dynamo.utils import counters

from nextscale.model.grpo import Objective, policy_loss
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.loss import OutputHead, weighted_loss
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.decoder import DecoderLayer
from nextscale.model.transformer.network.kernels import compiled_for_any_length
from nextscale.model.transformer.sequence.layout import Part, TextPart, pack

pytestmark = pytest.mark.chaos  # compiling takes half a minute

CONTEXTS: list[list[Part]] = [[text(7)], [text(2)], [image(SMALL, 3, loss=False), text(4, 1)]]


def graphs() -> int:
    """How many graphs were compiled in this process."""
    return int(counters["stats"]["unique_graphs"])


@pytest.fixture(scope="module")
def model() -> NextScaleTransformer:
    """A model whose pieces are compiled: for several positions, and for one."""
    compiled = make_model()
    compiled.model.set_compilation(True)
    before = graphs()
    with torch.inference_mode():  # as many positions as the model is wide: the compiler must keep them apart
        compiled.hidden(pack([[text(CONFIG.hidden)]], CONFIG))
    generate(compiled, [Request(seed=0, context=(text(3),), schedule=SMALL)], SamplingOptions(guidance=1.0))
    assert graphs() - before == 4
    return compiled


@torch.inference_mode()
def logits(model: NextScaleTransformer, schedule: ScaleSchedule) -> Tensor:
    """The log-probabilities of the codes of three images in one batch, after contexts of several lengths."""
    codes = torch.randint(CODES, (len(CONTEXTS), schedule.tokens), generator=torch.Generator().manual_seed(1))
    return score_through_cache(model, CONTEXTS, schedule, codes)


@pytest.mark.parametrize("schedule", [SMALL, WIDE], ids=lambda s: s.name)
def test_compiled_logits_are_the_plain_ones_at_every_scale(
    model: NextScaleTransformer, schedule: ScaleSchedule
) -> None:
    before = graphs()
    torch.testing.assert_close(logits(model, schedule), logits(make_model(), schedule), atol=1e-5, rtol=1e-5)
    assert graphs() == before


def test_other_prompts_scales_and_layers_compile_nothing(model: NextScaleTransformer) -> None:
    """Text and images, alone and together, guided or not."""
    before = graphs()
    for length in (1, 2, 5, CONFIG.head_width, CONFIG.hidden, 61):
        context = (TextPart(text(length).ids, loss=False),)
        requests = [
            Request(seed=1, context=context, schedule=WIDE),
            Request(seed=2, context=context, schedule=SMALL, text_first=True, until_end=True, max_text=4),
        ]
        for asked in (requests[:1], requests):
            plain = generate(make_model(), asked)
            assert described(generate(model, asked)) == described(plain)
    assert graphs() == before


def described(documents: list[tuple[Part, ...]]) -> list[list[int]]:
    return [
        list(map(int, part.ids if isinstance(part, TextPart) else part.targets))
        for parts in documents
        for part in parts
    ]


def test_without_marks_every_length_would_compile_anew(model: NextScaleTransformer) -> None:
    """The count notices: what the compiler does by itself with three lengths."""
    project: Any = torch.compile(DecoderLayer.project, dynamic=False, backend="eager")
    before = graphs()
    with torch.inference_mode():
        for length in (3, 5, 7):
            angles = torch.ones(length, CONFIG.head_width)
            project(model.model.layers[0], torch.ones(length, CONFIG.hidden), angles, angles)
    assert graphs() - before == 3


def test_packs_of_any_length_have_the_same_gradients_and_are_compiled_once(
    model: NextScaleTransformer,
) -> None:
    """Before and after attention; checkpointed layers use the same."""
    before = graphs()
    for checkpointing in (False, True):
        for length in (5, CONFIG.hidden, 61, 300):
            losses, gradients = [], []
            for student in (make_model(), model):
                student.model.set_checkpointing(checkpointing)
                report = student(pack([[text(length), image(SMALL)], [text(9)]], CONFIG))
                (report.loss_sum / report.weight_sum).backward()
                losses.append(float(report.loss_sum.detach()))
                gradients.append({name: p.grad for name, p in student.named_parameters()})
                student.zero_grad()
            assert losses[0] == pytest.approx(losses[1], rel=1e-5)
            for name, expected in gradients[0].items():
                torch.testing.assert_close(gradients[1][name], expected, atol=1e-5, rtol=1e-4)
    model.model.set_checkpointing(False)
    assert graphs() - before == 2


def test_it_can_be_turned_off_and_on_again(model: NextScaleTransformer) -> None:
    before = graphs()
    on = logits(model, WIDE)
    model.model.set_compilation(False)
    off = logits(model, WIDE)
    assert torch.equal(off, logits(make_model(), WIDE))
    model.model.set_compilation(True)
    assert torch.equal(logits(model, WIDE), on)
    assert graphs() == before


def scaled(norm: nn.RMSNorm, x_TE: Tensor) -> Tensor:
    return x_TE * norm.weight


@torch.inference_mode()
def test_models_of_other_widths_do_not_use_up_the_versions_that_torch_keeps() -> None:
    """Each model's pieces are counted alone. Counted together, too many are an error, not silently slow."""
    narrow, middle, wide = nn.RMSNorm(4), nn.RMSNorm(6), nn.RMSNorm(5)
    with torch._dynamo.config.patch(recompile_limit=1):  # which allows a piece two versions
        for norm in (narrow, middle, wide):
            assert compiled_for_any_length(scaled)(norm, torch.ones(3, *norm.normalized_shape)).all()
        together = compiled_for_any_length(scaled)
        together(narrow, torch.ones(3, 4))
        together(middle, torch.ones(3, 6))
        with pytest.raises(FailOnRecompileLimitHit):
            together(wide, torch.ones(3, 5))


def test_a_reinforced_model_with_lora_has_the_plain_gradients() -> None:
    """Its layers are compiled once with the adapter and once without, and repeated for the backward pass."""
    model = make_model(prefix_scales=2, prefix_rank=2).requires_grad_(False)
    model.add_lora(2, 4.0, ["attention", "feed_forward"], seed=0)
    factors = [parameter for parameter in model.parameters() if parameter.requires_grad]
    for factor in factors:
        factor.data.normal_(std=0.1)
    batch, gradients = pack([[text(5), image(WIDE)]], model.config), []
    for enabled in (False, True):
        model.model.set_compilation(enabled)
        model.model.set_checkpointing(enabled)
        gradients.append(torch.autograd.grad(model(batch).loss_sum, factors))
    torch.testing.assert_close(*gradients, atol=1e-4, rtol=1e-4)


@pytest.fixture
def compiled_losses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compile on the CPU the functions of both losses that a GPU compiles."""
    compile_once = cache(compiled_for_any_length)
    for module in ("transformer.loss", "grpo"):
        monkeypatch.setattr(f"nextscale.model.{module}.compiled_on_gpu", lambda one, _: compile_once(one))


@pytest.mark.usefixtures("compiled_losses")
@pytest.mark.parametrize(("dtype", "tolerance"), [(torch.float32, 1e-5), (torch.bfloat16, 0.02)])
def test_the_fused_cross_entropy_is_the_plain_one_and_compiles_once(dtype, tolerance, monkeypatch) -> None:
    monkeypatch.setattr("nextscale.model.transformer.loss.MAX_LOGITS", 128 * 16)
    torch.manual_seed(0)
    heads, before = [OutputHead(8, rows).to(dtype) for rows in (70, 6)], graphs()
    for positions in (37, 8, 128):
        hidden_PE = (4 * torch.randn(positions, 8)).to(dtype).requires_grad_()
        targets_P, weights_P = torch.randint(76, (positions,)), torch.rand(positions)
        learning = [hidden_PE, *(head.weight for head in heads)]
        report = weighted_loss(hidden_PE, targets_P, weights_P, heads)
        logits_PV = hidden_PE.float() @ torch.cat(learning[1:]).float().T
        losses_P = nn.functional.cross_entropy(logits_PV, targets_P, reduction="none")
        found = [report.losses_P, *torch.autograd.grad(report.loss_sum, learning)]
        expected = [losses_P, *torch.autograd.grad(losses_P @ weights_P, learning, retain_graph=True)]
        for one, other in zip(found, expected, strict=True):
            assert (one - other).norm() < tolerance * other.norm()
        (unweighted_PE,) = torch.autograd.grad(losses_P.sum(), hidden_PE)  # a negative control
        assert (found[1] - unweighted_PE).norm() > 0.1 * unweighted_PE.norm()
    assert graphs() - before == 1


@pytest.mark.parametrize("kl", ["exact", "k3"])
def test_the_fused_grpo_loss_is_the_plain_one_and_compiles_once(kl, request) -> None:
    def compute(images: int, codes: int) -> list[Tensor]:
        torch.manual_seed(images)
        new_BPV, reference_BPV = (torch.randn(images, 1 + codes, CODES) for _ in range(2))
        drawn_BP, old_BP = torch.randint(CODES, new_BPV.shape[:2]), torch.full(new_BPV.shape[:2], -3.0)
        given = drawn_BP, old_BP, torch.randn(images), torch.rand(2), (1, codes)
        loss = policy_loss(new_BPV.requires_grad_(), *given, Objective(kl_weight=0.5, kl=kl), reference_BPV)
        return [*vars(loss).values(), *torch.autograd.grad(loss.loss_sum, new_BPV)]

    shapes = [(3, 4), (5, 9), (2, 16)]
    expected, before = [compute(*shape) for shape in shapes], graphs()
    request.getfixturevalue("compiled_losses")
    torch.testing.assert_close([compute(*shape) for shape in shapes], expected, atol=1e-4, rtol=1e-4)
    assert graphs() - before == 1
