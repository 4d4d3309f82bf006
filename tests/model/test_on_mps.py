"""The models on a simulated Apple GPU: only operators that MPS has, and the results of the CPU."""

import copy
from dataclasses import replace

import pytest
import torch
from documents import SMALL, WIDE, image, make_model, text
from tests.model.pretend_mps import pretend_mps
from tokenizer_images import random_images
from torch.nn import functional

from nextscale.model.portable_ops import resize_by_area
from nextscale.model.scales import square
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.tokenizer import draw_ranks
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.sequence.layout import ImagePart

pytestmark = pytest.mark.integration

MISTAKES = {
    "pdist: torch expects": lambda x: functional.pdist(x[0, 0]),
    "sort: torch expects it to fail for torch.bfloat16": lambda x: x.bfloat16().sort(),
    "mode: no kernel": torch.mode,
    "sum: float64": lambda x: x.sum(dtype=torch.float64),
    "a generator of the CPU": lambda x: torch.multinomial(x[0, 0], 1, generator=torch.Generator()),
    "an asynchronous copy": lambda x: torch.ones(3).to(x.device, non_blocking=True),
    "more than four dimensions": lambda x: functional.pad(x[None], (0, 0, 0, 0, 1, 0)),
}


@pytest.mark.parametrize("problem", MISTAKES)
def test_operations_that_fail_on_mps_are_noticed(problem):
    with pretend_mps() as problems:
        ones = torch.ones(1, 1, 8, 8, device="mps")
        assert ones.is_mps
        assert not problems
        MISTAKES[problem](ones)
    assert any(problem in one for one in problems), problems


def test_mixed_devices_are_noticed():
    with pretend_mps(), pytest.raises(RuntimeError, match="same device"):
        torch.ones(3, device="mps") + torch.ones(3)


@pytest.mark.parametrize("size", [(3, 3), (6, 5), (4, 8), (1, 1), (12, 7)], ids=str)
def test_resizing_by_area_has_the_bytes_of_torchs_pooling(size):
    features = torch.randn(2, 4, 8, 16, generator=torch.Generator().manual_seed(0))
    expected = functional.adaptive_avg_pool2d(features, size)
    assert resize_by_area(features, size).equal(expected)
    with pretend_mps() as problems:
        found = resize_by_area(features.to("mps:0"), size)
        assert found.is_mps
        assert found.cpu().equal(expected)
    assert not problems


ARCHITECTURES = {
    "paper": {"begin_id": 5, "qk_norm": True, "rope_slowdown": 8.0, "read_again": True},
    "passes": {"extra_inputs": ("position", "neighbours", "source", "prompt"), "passes": 4},
    "var": {"input_features": "accumulated", "residual_convolutions": 2},
    "experts": {"experts": 4, "active_experts": 2},
}


@pytest.mark.parametrize("name", ARCHITECTURES)
def test_documents_are_generated_as_on_the_cpu(name):
    context = (image(SMALL, 3, loss=False), text(4, 1, loss=False))
    requests = [
        Request(seed=1, context=(text(5),), schedule=WIDE),
        Request(
            seed=2, context=context, schedule=WIDE, images=2, text_first=True, until_end=True, max_text=3
        ),
    ]

    def generate_ids(model):
        documents = generate(
            model, requests, SamplingOptions(guidance=3, image_guidance=2, top_k=9, top_p=0.9)
        )
        return [
            list(part.targets if isinstance(part, ImagePart) else part.ids) for d in documents for part in d
        ]

    model = make_model(**ARCHITECTURES[name])
    expected = generate_ids(model)
    with pretend_mps() as problems:
        assert generate_ids(copy.deepcopy(model).to("mps:0")) == expected
    assert not problems


@pytest.mark.parametrize(
    "sizes", [{"vision": "siglip2"}, {"vision": "siglip", "vision_resized_patch": 14}], ids=str
)
def test_a_tokenizer_resizes_images_and_position_embeddings(sizes):
    schedule = square([1, 2, 3, 4], cell=16)
    tokenizer, images = (
        ImageTokenizer(replace(TokenizerConfig.preset("tiny"), **sizes)).eval(),
        random_images(schedule, 1, 0),
    )
    expected = tokenizer.code_features(tokenizer.encode(images, schedule), schedule)
    with pretend_mps() as problems:
        tokenizer.to("mps:0")
        found = tokenizer.code_features(tokenizer.encode(images.to("mps:0"), schedule), schedule).cpu()
    assert not problems
    torch.testing.assert_close(found, expected, atol=1e-4, rtol=0)


def test_self_correction_chooses_the_codes_of_the_cpu():
    schedule, tokenizer = square([1, 2, 3, 4], cell=16), ImageTokenizer(TokenizerConfig.preset("tiny")).eval()
    ranks = draw_ranks(schedule, Correction(1, 0.5, 4), [torch.Generator().manual_seed(0)])
    features = tokenizer.features(random_images(schedule, 1, 0)).detach()

    def choose_codes(device):
        quantized = tokenizer.to(device).quantizer(features.to(device), schedule.grids, ranks)
        return torch.cat(quantized.chosen, dim=1).cpu()

    expected = choose_codes("cpu")
    with pretend_mps() as problems:
        assert torch.equal(choose_codes("mps:0"), expected)
    assert not problems
