"""The models on a GPU, as far as a CPU can show: the same results, no mixed devices, and few waits."""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, make_model, text
from tests.model.pretend_cuda import pretend_cuda
from tokenizer_images import random_images
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from nextscale.model.scales import square
from nextscale.model.semantic import (
    embed_images,
    embed_texts,
    new_semantic_encoder,
    start_from_data,
    text_ids,
)
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.codebook import initialize_codebook, revive_dead_codes
from nextscale.model.tokenizer.losses import DiscriminatorLoss, LossWeights, PatchDiscriminator, TokenizerLoss
from nextscale.model.tokenizer.vision import frozen_teacher
from nextscale.model.tokenizer.warm_start import start_joint
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, pack

EDIT = (image(SMALL, 3, loss=False), text(4, 1, loss=False))
PICTURE = Request(seed=1, context=(text(5),), schedule=WIDE)
STORY = Request(seed=2, context=EDIT, schedule=WIDE, images=2, text_first=True, until_end=True, max_text=7)
SAMPLING = SamplingOptions(guidance=3.0, image_guidance=1.5, top_k=9, top_p=0.9)
PACK = pack([[text(4), image(WIDE)], [image(SMALL), text(5)]], CONFIG, length=60, alpha=0.9)

SQUARE = square([1, 2, 3, 4], cell=16)
IMAGES = random_images(SQUARE, 2, seed=0)


def on_gpu[M: nn.Module](module: M) -> M:
    return copy.deepcopy(module).to("cuda")


def seeded(*seeds: int) -> list[torch.Generator]:
    return [torch.Generator().manual_seed(seed) for seed in seeds]


def distance(found: Tensor, expected: Tensor) -> float:
    """Relative to the size of what is expected."""
    return float((found.detach().cpu() - expected.detach()).float().norm() / expected.detach().float().norm())


# Generation -----------------------------------------------------------------------------------------


def write(model: NextScaleTransformer, requests: list[Request], **more: Any) -> list[list[list[int]]]:
    def described(part: Part) -> list[int]:
        return part.targets.tolist() if isinstance(part, ImagePart) else list(part.ids)

    written = generate(model, requests, SAMPLING, TextSampling(ids=30), **more)
    return [[described(part) for part in parts] for parts in written]


EXTRAS = {"extra_inputs": ("position", "neighbours", "source", "prompt"), "separate_heads": True, "passes": 4}


@pytest.mark.integration
@pytest.mark.parametrize(
    "changes", [{}, {"begin_id": 5, "qk_norm": True, "rope_slowdown": 8.0}, EXTRAS], ids=str
)
def test_documents_are_written_as_on_the_cpu(changes: dict[str, Any]) -> None:
    model = make_model(**changes)
    expected = write(model, [PICTURE, STORY])
    with pretend_cuda():
        assert write(on_gpu(model), [PICTURE, STORY]) == expected


def test_generation_avoids_the_attention_that_plans_for_every_shape() -> None:
    enabled = torch.backends.cuda.cudnn_sdp_enabled
    seen: list[bool] = []
    write(make_model(), [PICTURE], progress=lambda *_: seen.append(enabled()))
    assert (seen, enabled()) == ([False] * 4, True)


# Training -------------------------------------------------------------------------------------------


def losses_and_gradients(model: NextScaleTransformer, batch: Any) -> list[Tensor]:
    """The forward pass already computes the gradients of the hidden states and the heads."""
    report = model(batch)
    hidden, *heads = report.loss_sum.grad_fn.saved_tensors
    return [report.loss_sum, report.losses_P, hidden, torch.cat(heads)]


@pytest.mark.parametrize(("dtype", "band"), [(torch.float32, 1e-5), (torch.bfloat16, 0.05)], ids=str)
def test_a_pack_has_the_loss_that_it_has_on_the_cpu(dtype: torch.dtype, band: float) -> None:
    model = make_model()
    expected = losses_and_gradients(model, PACK)
    with pretend_cuda():
        found = losses_and_gradients(on_gpu(model).to(dtype), PACK.to("cuda"))
        assert max(map(distance, found, expected, strict=False)) < band


@torch.no_grad()
def test_extra_inputs_and_separate_heads_have_the_loss_that_they_have_on_the_cpu() -> None:
    model = make_model(**EXTRAS)
    batch = pack([[image(WIDE, loss=False), text(3), image(WIDE, 1)]], model.config)
    expected = model(batch).losses_P
    with pretend_cuda():
        assert distance(on_gpu(model).bfloat16()(batch.to("cuda")).losses_P, expected) < 0.05


def test_the_loss_of_a_pack_never_waits_for_the_gpu() -> None:
    """This covers the batch's upload and its block mask."""
    model = make_model(**EXTRAS)
    batch = pack([[image(WIDE, loss=False), text(3), image(WIDE, 1)]], model.config)
    with pretend_cuda() as waits:
        model = on_gpu(model)
        waits.clear()
        model(batch.to("cuda"))
        assert not waits
        model(replace(batch.to("cuda")))  # A copy has to find its supervised positions on the GPU.
        assert waits


class Products(TorchDispatchMode):
    """Counts the factors of matrix products by whether all their rows start at multiples of 16 bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.aligned: Counter[bool] = Counter()

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if operation is torch.ops.aten.addmm.dtype_out:
            self.aligned.update(max(x.stride()) % 8 == 0 for x in args[:3] if min(x.shape) >= 8)
        return operation(*args, **(kwargs or {}))


def test_the_loss_multiplies_aligned_rows() -> None:
    """Although the visual head has two more rows than there are codes."""
    with pretend_cuda():
        model, batch = on_gpu(make_model()).bfloat16(), PACK.to("cuda")
        with Products() as seen:
            model(batch)
    assert seen.aligned.keys() == {True}


MISTAKES: dict[str, Callable[[], object]] = {
    "batch on the CPU": lambda: on_gpu(make_model())(PACK),
    "sum": lambda: torch.ones(3, device="cuda") + torch.ones(3),
    "output": lambda: torch.mm(*torch.ones(2, 3, 3, device="cuda"), out=torch.ones(3, 3)),
    "indices": lambda: torch.ones(3)[torch.zeros(2, dtype=torch.int64, device="cuda")],
    "generator": lambda: torch.rand(3, device="cuda", generator=torch.Generator()),
    "numpy": lambda: torch.ones(3, device="cuda").numpy(),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_mixed_devices_are_noticed(mistake: str) -> None:
    with (
        pretend_cuda(),
        pytest.raises((RuntimeError, TypeError), match=r"same device|but found 'cpu'|numpy\(\)"),
    ):
        MISTAKES[mistake]()


# Tokenizer ------------------------------------------------------------------------------------------


def adversary(images: Tensor) -> PatchDiscriminator:
    torch.manual_seed(0)
    return PatchDiscriminator().to(images.device)


def losses(tokenizer: ImageTokenizer, images: Tensor) -> Tensor:
    teacher = frozen_teacher(tokenizer.semantic_encoder, None)
    loss = TokenizerLoss(tokenizer, LossWeights(), teacher)
    parts, _ = loss(images, SQUARE, *seeded(1), adversary(images))
    return torch.stack([*parts.values(), DiscriminatorLoss(adversary(images))(images, images.flip(0))])


def codes_after(start: Callable[..., object]) -> Callable[[ImageTokenizer, Tensor], Tensor]:
    def run(tokenizer: ImageTokenizer, images: Tensor) -> Tensor:
        start(tokenizer, images, SQUARE, *seeded(1))
        return tokenizer.codebook()

    return run


def joint_codes(tokenizer: ImageTokenizer, images: Tensor) -> Tensor:
    pixel = ImageTokenizer(tokenizer.config.pixel_branch()).to(images.device)
    start_joint(tokenizer, pixel, images, SQUARE, *seeded(1))
    return tokenizer.codebook()


USES: dict[str, Callable[[ImageTokenizer, Tensor], Tensor]] = {
    "encode": lambda t, x: t.encode(x, SQUARE),
    "encode_corrected": lambda t, x: torch.cat(
        t.encode_corrected(x, SQUARE, Correction(top_k=8), seeded(1, 2))
    ),
    "decode": lambda t, x: t.decode(t.encode(x, SQUARE), SQUARE),
    "decode_semantics": lambda t, x: t.decode_semantics(t.encode(x, SQUARE), SQUARE),
    "losses": losses,
    "initialize_codebook": codes_after(initialize_codebook),
    "revive_dead_codes": codes_after(revive_dead_codes),
    "start_joint": joint_codes,
}


@pytest.mark.integration
@pytest.mark.parametrize("use", USES)
def test_a_tokenizer_gives_what_it_gives_on_the_cpu(use: str) -> None:
    tokenizer = ImageTokenizer(TokenizerConfig.preset("tiny")).eval()
    expected = USES[use](copy.deepcopy(tokenizer), IMAGES)
    with pretend_cuda():
        found = USES[use](on_gpu(tokenizer), IMAGES.to("cuda"))
        assert found.is_cuda
        assert distance(found, expected) <= (0 if found.dtype == torch.int64 else 1e-4)


def test_encoding_waits_only_for_the_checks_of_its_images_and_features() -> None:
    with pretend_cuda() as waits:
        tokenizer, images = on_gpu(ImageTokenizer(TokenizerConfig.preset("tiny")).eval()), IMAGES.to("cuda")
        waits.clear()
        USES["encode_corrected"](tokenizer, images)
    assert waits.total() == 2


@torch.no_grad()
def test_a_semantic_encoder_embeds_as_on_the_cpu() -> None:
    words = load_text_tokenizer()
    encoder = new_semantic_encoder(TokenizerConfig.preset("tiny"), words, seed=0).eval()
    ids = text_ids(words, ["a red box", "a star"])

    def embed(encoder: Any, images: Tensor, ids: Tensor) -> Tensor:
        start_from_data(encoder, images, ids)
        return torch.cat([embed_images(encoder, images), embed_texts(encoder, ids)])

    expected = embed(copy.deepcopy(encoder), IMAGES, ids)
    with pretend_cuda():
        assert distance(embed(on_gpu(encoder), IMAGES.to("cuda"), ids.to("cuda")), expected) < 1e-4
