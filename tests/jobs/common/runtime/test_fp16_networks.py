"""On a GPU without bf16, an autoencoder computes in fp16 where that is safe, and never stores an overflow."""

import copy

import pytest
import torch
from tests.autoencoders import save_autoencoder
from tests.model.pretend_gpu import pretend_gpu
from tests.published import SD_VAE
from torch import nn

from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.inference.fp16_networks import is_safe_in_fp16
from nextscale.model.scales import square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import NotFiniteError, config_for

pytestmark = pytest.mark.integration

P100, T4, A100 = (6, 0), (7, 5), (8, 0)
IMAGES_BCHW = torch.rand(3, 3, 32, 32, generator=torch.Generator().manual_seed(0)) * 2 - 1


def build_tokenizer(folder, kind="kl", force_upcast=False):
    if kind == "VQGAN":
        return ImageTokenizer(TokenizerConfig.preset("tiny").pixel_branch()).eval()
    save_autoencoder(folder, kind, force_upcast=force_upcast)
    return ImageTokenizer(config_for(str(folder), 32)).eval().requires_grad_(False)


def prepare(tokenizer, precision="auto"):
    return Runner("cuda", Inference(precision=precision)).prepare_tokenizer(copy.deepcopy(tokenizer))


def record_convolutions(network):
    """Return a list that collects the dtype and the batch size of each call of the first 3x3 convolution."""
    calls = []
    first = next(one for one in network.modules() if isinstance(one, nn.Conv2d) and one.kernel_size == (3, 3))
    first.register_forward_hook(lambda _module, _inputs, output: calls.append((output.dtype, len(output))))
    return calls


@pytest.mark.parametrize(
    ("capability", "kind", "force_upcast", "precision", "dtype"),
    [
        (T4, "kl", False, "auto", torch.float16),
        (T4, "tiny", False, "auto", torch.float16),
        (T4, "kl", True, "auto", torch.float32),
        (T4, "kl", False, "fp32", torch.float32),
        (T4, "VQGAN", None, "auto", torch.float32),
        (P100, "kl", False, "auto", torch.float32),
        (A100, "kl", False, "auto", torch.bfloat16),
    ],
)
def test_both_halves_compute_in_the_precision_that_is_safe(
    tmp_path, capability, kind, force_upcast, precision, dtype
):
    original = build_tokenizer(tmp_path, kind, force_upcast)
    schedule = square([1, 32 // original.config.stride], original.config.stride)
    expected = original.decode(codes_BN := original.encode(IMAGES_BCHW, schedule), schedule)
    with pretend_gpu(capability=capability):
        runner, tokenizer = Runner("cuda", Inference(precision=precision)), prepare(original, precision)
        calls = [record_convolutions(one) for one in (tokenizer.pixel_encoder, tokenizer.pixel_decoder)]
        with runner.autocast():
            tokenizer.encode(IMAGES_BCHW.cuda(), schedule)
            found = tokenizer.decode(codes_BN.cuda(), schedule).float().cpu()
    assert calls == [[(dtype, 3)]] * 2
    torch.testing.assert_close(found, expected, atol=max(1e-5, 30 * torch.finfo(dtype).eps), rtol=0)
    assert tokenizer.state_dict().keys() == original.state_dict().keys()


@pytest.mark.parametrize(("half", "shape"), [("pixel_encoder", (3, 16, 16)), ("pixel_decoder", (4, 2, 2))])
def test_only_the_image_that_overflows_is_computed_again_in_fp32(tmp_path, half, shape):
    original = build_tokenizer(tmp_path)
    usual_BCHW = torch.randn(3, *shape, generator=torch.Generator().manual_seed(0))
    inputs_BCHW = usual_BCHW * torch.tensor([1, 1e6, 1]).view(3, 1, 1, 1)
    with pretend_gpu(capability=T4):
        network, exact = (prepare(original, one).get_submodule(half) for one in ("auto", "fp32"))
        usual, calls = network(usual_BCHW.cuda()), record_convolutions(network)
        found = network(inputs_BCHW.cuda())
        assert calls == [(torch.float16, 3), (torch.float32, 1)]
        torch.testing.assert_close(found[1], exact(inputs_BCHW.cuda())[1], atol=1e-5, rtol=1e-4)
        assert torch.equal(found[::2], usual[::2])


def test_values_that_are_not_finite_in_fp32_either_are_an_error(tmp_path):
    original = build_tokenizer(tmp_path)
    original.pixel_encoder.encoder.conv_out.bias.fill_(torch.inf)
    with pretend_gpu(capability=T4), pytest.raises(NotFiniteError):
        prepare(original).features(IMAGES_BCHW.cuda())


def test_cached_latents_in_fp16_are_not_used_in_fp32(tmp_path):
    original = build_tokenizer(tmp_path / "autoencoder")
    cache_latents(original, str(tmp_path / "cache"))
    encoded = []
    with pretend_gpu(capability=T4):
        for precision in ("auto", "auto", "fp32"):
            tokenizer = prepare(original, precision)
            encoded.append(record_convolutions(tokenizer.pixel_encoder))
            tokenizer.features(IMAGES_BCHW.cuda())
    assert encoded == [[(torch.float16, 3)], [], [(torch.float32, 3)]]


def test_the_autoencoder_of_the_recipes_is_safe_and_that_of_sdxl_is_not(published):
    settings = config_for(published(SD_VAE)).autoencoder
    assert is_safe_in_fp16(settings)
    sdxl = {**settings, "scaling_factor": 0.13025}  # Like the former, it has no key `force_upcast`.
    assert not is_safe_in_fp16(sdxl)
    assert is_safe_in_fp16(sdxl | {"force_upcast": False})
