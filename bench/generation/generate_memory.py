"""Count the GPU memory that the 7B model needs to generate at 1024x1024, using fake CUDA tensors and no GPU.

    python -m bench.generation.generate_memory

The real `Generator` runs from the prompt to the pixels, with the paper's tokenizer and its enlarged decoder.
The weights and KV cache of all layers are allocated, but only two layers run, because all are alike. The
count leaves out the CUDA context, the workspaces of cuDNN and cuBLAS, and allocator fragmentation.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import torch
from PIL import Image
from torch import Tensor
from torch._subclasses import FakeTensor, FakeTensorMode
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from nextscale.model.inference.device import tokenizer_dtype
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.inference.settings import Sampling
from nextscale.model.memory import GIB, MemoryCounter
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import nearest, table14
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

PROMPT = "a red circle left of a blue star " * 12
CASES: dict[str, dict[str, Any]] = {
    "1 image": {"images": 1},
    "4 images": {"images": 4},
    "16 images": {"images": 16},
    "16 images, skipped_scales 2": {"images": 16, "skipped_scales": 2},
    "1 edit": {"images": 1, "edits": True},
}


def main() -> None:
    """Count the memory of every case, and write the result file."""
    from bench.harness import write_result

    figures: dict[str, Any] = {"method": "counted on fake CUDA tensors, in GiB; no GPU was used"}
    figures |= {name: gibibytes(**case) for name, case in CASES.items()}
    write_result("generate-memory", figures, ["torch"], "fake-cuda")


def gibibytes(images: int, edits: bool = False, skipped_scales: int = 0) -> dict[str, float]:
    """Return the GPU memory in GiB of the weights, and the peak while generating a batch with guidance."""
    config = TransformerConfig.preset(
        "7b", text_vocabulary=152_064, codebook_size=32_768, codebook_width=40, end_id=0
    )
    with init_on_meta():
        model, tokenizer = NextScaleTransformer(config), ImageTokenizer(TokenizerConfig().enhanced())
    schedules, inputs = table14(18), (Image.new("RGB", (1024, 1024)),) if edits else ()
    generator = Generator(model, tokenizer, load_text_tokenizer(), schedules, nearest(schedules, 1, 1), "7b")
    with fake_gpu(), MemoryCounter("cuda") as memory:
        allocate(model, "cuda", torch.bfloat16)
        allocate(tokenizer.quantizer, "cuda")
        allocate(tokenizer, "cuda", tokenizer_dtype(torch.bfloat16))
        weights, layers = memory.now, model.model.layers
        model.model.layers = layers[:2]
        written = generator.write(Ask(PROMPT, inputs), range(images), Sampling(skipped_scales=skipped_scales))
    assert len(written) == images
    return {"weights": round(weights / GIB, 2), "peak": round(memory.peak / GIB, 2)}


@contextmanager
def fake_gpu() -> Iterator[None]:
    """Simulate a GPU within the context: `cuda` tensors have no values, while CPU tensors are real."""
    torch._C._ensureCUDADeviceGuardSet()
    with (
        patch("torch.cuda._lazy_init"),
        torch.backends.cudnn.flags(enabled=False),
        _FusedAttention(),
        _FakeGpu(),
    ):
        yield


class _FusedAttention(TorchFunctionMode):
    """A torch function mode that imitates the memory use of a GPU's fused attention kernel.

    Attention allocates only its result and its mask, and no matrix of scores.
    """

    def __torch_function__(self, function: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is not torch.nn.functional.scaled_dot_product_attention:
            return function(*args, **(kwargs or {}))
        mask = (kwargs or {}).get("attn_mask")
        _added = None if mask is None else mask.to(args[0].dtype)
        return torch.empty_like(args[0])


class _FakeGpu(TorchDispatchMode):
    """A dispatch mode that runs operations on `cuda` with fake tensors, which have no values.

    Reading a fake tensor on the CPU gives 0. The exception is the result of `all()`, which is true so that
    checks pass.
    """

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._fake, self._last = FakeTensorMode(allow_non_fake_inputs=True), None

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        reads_fake = any(isinstance(leaf, FakeTensor) for leaf in tree_leaves((args, kwargs)))
        target = kwargs["device"].type if kwargs.get("device") else None
        if not reads_fake and target != "cuda":
            return operation(*args, **kwargs)
        if operation is torch.ops.aten._local_scalar_dense.default:
            return self._last is torch.ops.aten.all.default
        if target == "cpu":
            return torch.zeros(args[0].shape, dtype=kwargs.get("dtype") or args[0].dtype)
        with self._fake:
            result = operation(*args, **kwargs)
        self._last = operation if isinstance(result, Tensor) else self._last
        return result


if __name__ == "__main__":
    main()
