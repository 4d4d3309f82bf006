"""Loading a model draws no random weights, which would take longer than reading the right ones."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from documents import make_model
from tests.model.pretend_cuda import pretend_cuda
from tokenizer_images import random_images
from torch.utils._python_dispatch import TorchDispatchMode

from nextscale.model.memory import MemoryCounter
from nextscale.model.scales import square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig


class Drawn(TorchDispatchMode):
    """Random operations on tensors that take memory."""

    def __init__(self) -> None:
        super().__init__()
        self.operations: list[str] = []

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = operation(*args, **(kwargs or {}))
        if torch.Tag.nondeterministic_seeded in operation.tags and not result.is_meta:
            self.operations.append(str(operation))
        return result


def tokenizer(**changes: Any) -> ImageTokenizer:
    return ImageTokenizer(replace(TokenizerConfig.preset("tiny"), stem=8, multipliers=(1, 2), **changes))


MODELS: dict[str, Callable[[], Any]] = {
    "transformer": make_model,
    "tied transformer": lambda: make_model(tie_embeddings=True),
    "tokenizer": tokenizer,
    "tokenizer with siglip": lambda: tokenizer(vision="siglip"),
    "tokenizer with clip": lambda: tokenizer(vision="clip"),
}


@pytest.mark.parametrize("make", MODELS.values(), ids=MODELS)
def test_a_loaded_model_is_complete_without_random_weights(make: Callable[[], Any], tmp_path: Path) -> None:
    with Drawn() as building:
        model = make()
    assert building.operations
    model.save_pretrained(tmp_path)
    with Drawn() as loading:
        loaded = type(model).from_pretrained(tmp_path)
    assert not loading.operations
    for tensors in ("named_parameters", "named_buffers"):
        found, expected = dict(getattr(loaded, tensors)()), dict(getattr(model, tensors)())
        assert found.keys() == expected.keys()
        assert all(torch.equal(found[name], expected[name]) for name in expected)


def test_weights_go_straight_to_their_device_and_dtype(tmp_path: Path) -> None:
    model = make_model(tie_embeddings=True)
    model.save_pretrained(tmp_path)
    sizes = [weight.nbytes for weight in model.parameters()]
    with pretend_cuda():
        with MemoryCounter("cpu") as host:
            loaded = type(model).from_pretrained(tmp_path, "cuda", torch.bfloat16)
        with MemoryCounter("cpu") as control:
            moved = type(model).from_pretrained(tmp_path).to("cuda", torch.bfloat16)
        assert loaded.lm_head.weight is loaded.model.embed_tokens.weight
        expected = moved.state_dict()
        assert all(one.is_cuda and one.equal(expected[name]) for name, one in loaded.state_dict().items())
    assert host.peak <= 2 * max(sizes) < sum(sizes) <= control.peak


@pytest.mark.parametrize("vision", ["siglip2", "siglip", "clip", "dinov2"])
@torch.no_grad()
def test_a_tokenizer_in_bf16_takes_and_gives_fp32(vision: str, tmp_path: Path) -> None:
    exact, schedule = tokenizer(vision=vision).eval(), square([1, 2], cell=16)
    exact.save_pretrained(tmp_path)
    half = ImageTokenizer.from_pretrained(tmp_path, dtype=torch.bfloat16)
    assert half.pixel_decoder.enter.weight.dtype == torch.bfloat16
    assert half.codebook().equal(exact.codebook())
    images = random_images(schedule, 1, seed=0)
    codes = exact.encode(images, schedule)
    for use, arguments in {
        "features": [images],
        "decode": [codes, schedule],
        "code_features": [codes, schedule],
    }.items():
        found, expected = (getattr(one, use)(*arguments) for one in (half, exact))
        assert found.dtype == torch.float32
        assert 0 < (found - expected).norm() < 0.05 * expected.norm()
