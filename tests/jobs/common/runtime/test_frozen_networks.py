"""The runner converts frozen networks only if it is asked to, and their results stay close and finite."""

import copy

import pytest
import torch
from tests.autoencoders import save_autoencoder
from torch import nn

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.scales import square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import config_for

PLAIN, FAST = Runner(), Runner(settings=Inference(fast_kernels=True))
BF16 = Runner(settings=Inference(precision="bf16", fast_kernels=True))
IMAGES = torch.rand(3, 3, 32, 32, generator=torch.Generator().manual_seed(0)) * 2 - 1


@pytest.fixture(scope="module")
def autoencoder(tmp_path_factory):
    """A tokenizer whose first layers are wide enough for Winograd's convolution."""
    folder = tmp_path_factory.mktemp("autoencoder")
    save_autoencoder(folder, block_out_channels=(128, 4, 4, 4))
    return ImageTokenizer(config_for(str(folder), 16)).eval().requires_grad_(False)


@pytest.fixture(scope="module")
def own():
    return ImageTokenizer(TokenizerConfig.preset("tiny")).eval().requires_grad_(False)


def schedule_of(tokenizer):
    return square([1, 32 // tokenizer.config.stride], tokenizer.config.stride)


@pytest.mark.parametrize(
    ("kind", "runner", "least", "most"),
    [
        ("autoencoder", PLAIN, 0, 0),
        ("autoencoder", FAST, 1e-9, 1e-4),
        ("autoencoder", BF16, 1e-4, 0.1),
        ("own", FAST, 0, 0),
        ("own", BF16, 1e-4, 0.1),
    ],
)
def test_a_prepared_tokenizer_differs_only_by_the_rounding_of_its_form(request, kind, runner, least, most):
    plain = request.getfixturevalue(kind)
    prepared, schedule = runner.prepare_tokenizer(copy.deepcopy(plain)), schedule_of(plain)
    codes_1N = plain.encode(IMAGES[:1], schedule)
    for use in (lambda one: one.features(IMAGES[:1]), lambda one: one.decode(codes_1N, schedule)):
        found, exact = use(prepared), use(plain)
        assert found.dtype == torch.float32
        assert least <= (found - exact).norm() / exact.norm() <= most
    assert prepared.codebook().equal(plain.codebook())


def test_weights_in_bf16_give_what_autocast_alone_gives():
    network = nn.Sequential(nn.Linear(8, 8), nn.LayerNorm(8), nn.Linear(8, 2)).requires_grad_(False)
    prepared, inputs = BF16.prepare_network(copy.deepcopy(network)), torch.randn(4, 8)
    assert [one.weight.dtype for one in prepared] == [torch.bfloat16, torch.float32, torch.bfloat16]
    with BF16.autocast():
        assert prepared(inputs).equal(network(inputs))


@pytest.mark.parametrize("runner", [PLAIN, FAST, BF16])
def test_an_images_features_depend_neither_on_threads_nor_on_other_images(autoencoder, runner):
    tokenizer = runner.prepare_tokenizer(copy.deepcopy(autoencoder))
    images, allows_tf32 = IMAGES.split(1), torch.backends.cudnn.allow_tf32
    with computing_on(3):
        together = list(runner.map_images(tokenizer.features, images, 32 * 32))
        list(runner.map_images(lambda one: tokenizer.encode(one, schedule_of(tokenizer)), images, 32 * 32))
        assert (torch.get_num_threads(), torch.backends.cudnn.allow_tf32) == (3, allows_tf32)
    with computing_on(1):
        assert all(found.equal(tokenizer.features(one)) for found, one in zip(together, images, strict=True))


def test_each_form_has_its_own_cached_latents(autoencoder, tmp_path):
    runners = (PLAIN, FAST, BF16)
    fresh = [one.prepare_tokenizer(copy.deepcopy(autoencoder)).features(IMAGES[:1]) for one in runners]
    for runner, expected in zip(runners * 2, fresh * 2, strict=True):
        cached = copy.deepcopy(autoencoder)
        cache_latents(cached, str(tmp_path), runner)
        found = runner.prepare_tokenizer(cached).features(IMAGES[:1])
        assert found.equal(expected)
    assert sum(path.is_file() for path in tmp_path.rglob("*")) == 3


@pytest.mark.parametrize("kind", ["autoencoder", "own"])
@pytest.mark.parametrize("runner", [PLAIN, BF16])
def test_values_that_are_not_finite_become_neither_codes_nor_pixels(request, kind, runner):
    broken = copy.deepcopy(request.getfixturevalue(kind))
    schedule = schedule_of(broken)
    codes_1N = broken.encode(IMAGES[:1], schedule)
    for network in (broken.pixel_encoder, broken.pixel_decoder):
        next(network.parameters()).fill_(torch.nan)
    runner.prepare_tokenizer(broken)
    with pytest.raises(UserError, match="not finite"), explain_not_finite():
        broken.encode(IMAGES[:1], schedule)
    with pytest.raises(UserError, match="not finite"), explain_not_finite():
        broken.decode(codes_1N, schedule)


def test_a_tokenizer_that_resizes_images_for_its_teachers_patches_runs_in_bf16(own):
    resizing = copy.deepcopy(own)
    resizing.semantic_encoder._stride *= 2
    exact = resizing.semantic_encoder(IMAGES)
    found = BF16.prepare_tokenizer(resizing).semantic_encoder(IMAGES.bfloat16())
    assert (found - exact).norm() < 0.1 * exact.norm()
