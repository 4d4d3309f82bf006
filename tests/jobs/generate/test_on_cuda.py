"""Generation and extraction on a pretended GPU give the pictures and codes that they give on the CPU."""

from __future__ import annotations

import copy
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from tests.jobs.support import LEVEL, NARROW_MODEL, publish_tokenizer, publish_transformer
from tests.model.pretend_cuda import pretend_cuda

import nextscale
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.tokenize.extract.codes import Codes, PictureEncoder
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.model.inference.generator import Ask
from nextscale.model.inference.outputs import images
from nextscale.model.inference.settings import Sampling
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig

(SCHEDULE,) = LEVEL.schedules()


@pytest.fixture(scope="module")
def models(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    folder = tmp_path_factory.mktemp("models")
    transformer = publish_transformer(folder / "transformer", model=NARROW_MODEL)
    return transformer, publish_tokenizer(folder / "tokenizer")


@pytest.mark.integration
def test_an_edit_is_written_as_on_the_cpu(models: tuple[str, str]) -> None:
    generator = load_generator(*models, LEVEL, "builtin")
    ask = Ask("a red star", (Image.linear_gradient("L").convert("RGB"),))
    ((expected,),) = generator.write(ask, [1], Sampling())
    with pretend_cuda():
        transformer, tokenizer = (
            copy.deepcopy(model).to("cuda") for model in (generator.transformer, generator.tokenizer)
        )
        ((found,),) = replace(generator, transformer=transformer, tokenizer=tokenizer).write(
            ask, [1], Sampling()
        )
    assert np.abs(np.asarray(found, int) - np.asarray(expected, int)).max() <= 1


@pytest.mark.integration
def test_models_are_loaded_onto_a_gpu_in_half_precision(models: tuple[str, str]) -> None:
    with pretend_cuda():
        generator = load_generator(*models, LEVEL, "builtin")
        (written,) = generator.write(Ask("a star", mode="think", max_text=2), [1], Sampling())
    weight = generator.transformer.lm_head.weight
    assert (weight.device.type, weight.dtype) == ("cuda", torch.bfloat16)
    assert [image.size for image in images(written)] == [(64, 64)]


@pytest.mark.integration
def test_inpainting_with_a_negative_prompt_runs_on_a_gpu() -> None:
    image, mask = Image.new("RGB", (48, 32), "white"), Image.linear_gradient("L").resize((48, 32))
    with pretend_cuda():
        model = nextscale.load("builtin")
        (found,) = model.edit(image, "a star", mask=mask, negative_prompt="a circle", level="small")
    assert model.device.type == "cuda"
    assert np.array_equal(np.asarray(found)[:16], np.asarray(image)[:16])
    assert found.tobytes() != image.tobytes()


@pytest.mark.parametrize("predicted", [True, False])
def test_pictures_have_the_codes_that_they_have_on_the_cpu(predicted: bool) -> None:
    tokenizer = ImageTokenizer(TokenizerConfig.preset("tiny")).eval()
    pixels = np.random.default_rng(0).integers(0, 255, (2, 64, 64, 3), np.uint8)
    pictures = [Picture(SCHEDULE, one, predicted) for one in pixels]

    def codes(encoder: PictureEncoder) -> list[list[int]]:
        found = [one for one, _ in encoder.encode(pictures, [1, 2])]
        assert all(isinstance(one, Codes) for one in found)
        return [[*one.targets.tolist(), *one.inputs.tolist()] for one in found if isinstance(one, Codes)]

    correction = Correction(top_k=8)
    expected = codes(PictureEncoder(copy.deepcopy(tokenizer), correction, "cpu", lambda _: 3))
    with pretend_cuda():
        exact = Runner("cuda", Inference(precision="fp32"))
        assert codes(PictureEncoder(tokenizer, correction, "cuda", lambda _: 3, exact)) == expected
