"""Generating with little memory or time, and on old GPUs, with the weights of `builtin`."""

import gc
import runpy
import weakref
from contextlib import contextmanager
from operator import attrgetter
from unittest.mock import patch

import numpy as np
import pytest
import torch
from PIL import Image
from tests.model.pretend_cuda import pretend_cuda
from tests.platforms import require_cuda_build

import nextscale
from nextscale import UserError
from nextscale.infra.notices import Notice
from nextscale.model.transformer.generation import chunks
from nextscale.model.transformer.loading import checkpoint
from nextscale.pipelines.cli.generate import generate as command

QUICK = {"level": "small", "n": 3}


@pytest.fixture(scope="module")
def model():
    return nextscale.load("builtin")


def pixels(found):
    return [image.tobytes() for image in found]


def run_out(*_, **__):
    torch.empty(2**60, dtype=torch.uint8)


@contextmanager
def room_for(rows, module):
    """Let a module run out of memory on longer inputs; gives weak references to those."""
    refused = []

    def check(_, inputs):
        if len(inputs[0]) > rows:
            refused.append(weakref.ref(inputs[0]))
            run_out()

    with module.register_forward_pre_hook(check):
        yield refused


@pytest.mark.integration
def test_a_seed_keeps_its_pixels_whatever_the_chunks(model, monkeypatch):
    options = QUICK | {"temperature": 1.0, "final_temperature": 1.0, "top_p": 0.95}
    expected = pixels(model.generate("two red circles", **options))
    monkeypatch.setattr(chunks, "POSITIONS_AT_ONCE", 1)
    monkeypatch.setitem(chunks.LOGITS_AT_ONCE, "cpu", 1)
    assert pixels(model.generate("two red circles", **options)) == expected
    assert len(set(expected)) == 3


@pytest.mark.integration
def test_skipped_scales_give_the_image_as_it_was_after_the_others(model, tmp_path):
    stages = model.generate("a red circle", level="small", show_scales=True)
    assert pixels(
        model.generate("a red circle", level="small", show_scales=True, skipped_scales=1)
    ) == pixels(stages[:3])
    command(["a red circle"], tmp_path / "out.png", model="builtin", level="small", skipped_scales=2)
    assert pixels([Image.open(tmp_path / "out.png")]) == pixels(stages[1:2])
    with pytest.raises(UserError, match=r"skipped_scales: an image has only 4 scales. Give at most 3"):
        model.generate("a star", level="small", skipped_scales=4)
    with pytest.raises(UserError, match="skipped_scales: an interleaved document"):
        model.write("a star", mode="interleaved", skipped_scales=1)


@pytest.mark.parametrize(
    ("part", "rows"), [("transformer.model", 2 * 2 * 16), ("tokenizer.pixel_decoder", 2)]
)
def test_a_batch_that_does_not_fit_is_halved(model, part, rows):
    expected = model.generate("a star", **QUICK)
    with room_for(rows, attrgetter(part)(model)), pytest.warns(Notice, match="trying 2 at a time"):
        found = model.generate("a star", **QUICK)
    assert np.abs(np.array(found, int) - np.array(expected)).max() <= 1


@pytest.mark.parametrize(
    ("part", "work"),
    [
        ("transformer.model", "generate one sample. Set `skipped_scales`"),
        ("tokenizer.pixel_encoder.project", "encode an image. Set a smaller `level`"),
        ("tokenizer.pixel_decoder", "decode an image. Set a smaller `level`"),
    ],
)
def test_memory_that_runs_out_is_one_line_that_holds_no_tensors(model, part, work):
    module = attrgetter(part)(model)
    gc.disable()
    try:
        with room_for(0, module) as refused, pytest.raises(UserError) as raised:
            model.edit(Image.new("RGB", (32, 32)), "Make it blue.", level="small")
        assert [tensor() for tensor in refused] == [None]
    finally:
        gc.enable()
    assert str(raised.value).startswith(f"cpu: not enough memory to {work}")


@pytest.mark.integration
def test_a_folder_resumes_after_memory_ran_out(model, tmp_path):
    prompts, options = ["a star", "a red circle " * 20], {"level": "small"}
    with room_for(50, model.transformer.model), pytest.raises(UserError, match="prompt 2: not enough memory"):
        model.generate_to_folder(prompts, tmp_path, **options)
    before = (tmp_path / "000000-00.png").stat().st_ino
    paths = model.generate_to_folder(prompts, tmp_path, **options)
    assert paths[0].stat().st_ino == before
    assert pixels(map(Image.open, paths)) == pixels(model.generate(prompts, **options))


def test_weights_that_do_not_fit_name_the_flags_to_change(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoint, "allocate", run_out)
    line = "cpu: not enough memory to load the model. Set --device to a GPU, set --dtype to bfloat16, or free"
    with pytest.raises(UserError, match=line):
        command(["a star"], tmp_path / "out.png", model="builtin")


@pytest.mark.integration
def test_a_gpu_without_tensor_cores_computes_in_fp32_unless_told_otherwise():
    with pretend_cuda(), patch("torch.cuda.get_device_capability", return_value=(6, 1)):
        with pytest.warns(Notice, match="no bfloat16"):
            model = nextscale.load("builtin")
        with pytest.raises(UserError, match=r"dtype: this GPU has no bfloat16. Use float32 or float16"):
            nextscale.load("builtin", dtype=torch.bfloat16)
    weights = [*model.transformer.parameters(), *model.tokenizer.parameters()]
    assert {(weight.device.type, weight.dtype) for weight in weights} == {("cuda", torch.float32)}


def test_an_overflow_in_fp16_names_the_dtype():
    model = nextscale.load("builtin", dtype="float16")
    assert model.tokenizer.pixel_decoder.enter.weight.dtype == torch.float32
    model.transformer.model.norm.weight.data.fill_(60_000)
    with pytest.raises(UserError, match="dtype: the model overflows in float16"):
        model.generate("a star")
    with pytest.raises(UserError, match="dtype: cannot be 'int8'"):
        nextscale.load("builtin", dtype="int8")


def gibibytes(images):
    """Counted on fake CUDA tensors."""
    require_cuda_build()
    return runpy.run_module("bench.generation.generate_memory")["gibibytes"](images)


@pytest.mark.chaos
@pytest.mark.parametrize(("images", "limit"), [(1, 19), (4, 24)])
def test_images_of_the_7b_model_at_1024_fit_a_gpu(images, limit):
    found = gibibytes(images)
    assert 15 < found["weights"] < found["peak"] <= limit


@pytest.mark.chaos
def test_without_chunks_four_such_images_do_not_fit(monkeypatch):
    monkeypatch.setitem(chunks.LOGITS_AT_ONCE, "cuda", 2**40)
    assert gibibytes(4)["peak"] > 24
