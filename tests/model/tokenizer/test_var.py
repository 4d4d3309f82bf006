"""The tokenizer of VAR and Switti, imported: the same indices and images as a reference."""

import json
from dataclasses import replace

import pytest
import torch
import var_reference as reference
from documents import CONFIG
from tests.model.pretend_cuda import pretend_cuda
from tokenizer_images import random_images
from torch.nn.functional import adaptive_avg_pool2d

from nextscale.model.scales import ScaleSchedule, square, var
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.detect_format import convert
from nextscale.model.transformer.network.visual import VisualEmbedding
from nextscale.model.transformer.sequence.layout import ImageGroup

WEIGHTS = reference.random_weights()
TRANSFORMER = replace(CONFIG, codebook_size=64, residual_convolutions=4)
# Two of ten scales lie exactly between two residual convolutions.
TEN = square([1, 2, 2, 3, 3, 4, 4, 5, 5, 6], cell=4)
WIDE = ScaleSchedule("wide", ((1, 1), (1, 2), (2, 3), (3, 7)), cell=4)


def imported(weights):
    converted = convert(weights)
    tokenizer = ImageTokenizer(converted.config)
    tokenizer.load_state_dict(converted.weights)
    return tokenizer.eval()


@pytest.fixture(scope="module")
def tokenizer():
    return imported(WEIGHTS)


@pytest.mark.parametrize("schedule", [TEN, WIDE])
def test_indices_and_images_equal_the_reference(tokenizer, schedule):
    images = random_images(schedule, 2, seed=0)
    indices = reference.encode(WEIGHTS, images, schedule.grids)
    assert len(indices.unique()) > 10
    assert tokenizer.encode(images, schedule).equal(indices)
    wanted = reference.decode(WEIGHTS, indices, schedule.grids)
    torch.testing.assert_close(tokenizer.decode(indices, schedule), wanted, atol=1e-4, rtol=0)
    # What a diffusion decoder reads.
    summed = reference.summed(WEIGHTS, indices, schedule.grids, len(schedule.grids))
    assert summed.shape[1] == tokenizer.config.code_features
    torch.testing.assert_close(tokenizer.code_features(indices, schedule), summed)


def test_the_comparison_sees_which_convolution_a_scale_takes():
    swapped = {name.translate(str.maketrans("01", "10")): name for name in WEIGHTS if "qresi" in name}
    other = imported(WEIGHTS | {new: WEIGHTS[old] for new, old in swapped.items()})
    images = random_images(TEN, 2, seed=0)
    assert not other.encode(images, TEN).equal(reference.encode(WEIGHTS, images, TEN.grids))


def test_corrected_targets_are_nearest_to_what_the_convolved_inputs_leave(tokenizer):
    images = random_images(TEN, 1, seed=0)
    targets, inputs = tokenizer.encode_corrected(
        images, TEN, Correction(top_k=8), [torch.Generator().manual_seed(0)]
    )
    assert not targets.equal(inputs)
    features = reference.features(WEIGHTS, images)
    left = (features - reference.summed(WEIGHTS, inputs, TEN.grids, scale) for scale in range(len(TEN.grids)))
    wanted = [reference.nearest(WEIGHTS, one, grid) for one, grid in zip(left, TEN.grids, strict=True)]
    assert targets.equal(torch.cat(wanted, dim=1))


@pytest.mark.parametrize("mode", ["shifted", "final"])
@torch.no_grad()
def test_a_transformer_reads_the_sums_of_the_tokenizer(tokenizer, mode):
    visual = VisualEmbedding(replace(TRANSFORMER, input_features="accumulated"))
    visual.codebook.weight.copy_(tokenizer.codebook())
    codes = torch.randint(64, (1, TEN.tokens), generator=torch.Generator().manual_seed(0))
    sums = [reference.summed(WEIGHTS, codes, TEN.grids, scales) for scales in range(1, 11)]
    blocks = map(adaptive_avg_pool2d, sums, TEN.grids[1:], strict=False) if mode == "shifted" else sums[-1:]
    wanted = torch.cat([block.flatten(2).mT[0] for block in blocks])
    read = []
    visual.widen.register_forward_pre_hook(lambda _, inputs: read.append(inputs[0].flatten(0, -2)))

    def in_training():
        visual([ImageGroup(TEN, mode, codes, torch.empty(1, 0))])
        return read.pop()

    assert not torch.allclose(in_training(), wanted, atol=0.01)
    visual.set_filters(tokenizer.quantizer.filters_LF)
    torch.testing.assert_close(in_training(), wanted)


def test_a_pack_without_images_gives_the_convolutions_a_gradient():
    visual = VisualEmbedding(TRANSFORMER)
    visual([]).sum().backward()
    assert visual.filters.weight.grad is not None


def test_a_gpu_gives_the_same(tokenizer):
    images = random_images(WIDE, 1, seed=0)
    indices, other = tokenizer.encode(images, WIDE), imported(WEIGHTS)
    wanted = tokenizer.decode(indices, WIDE)
    with pretend_cuda():
        found = other.cuda().encode(images.cuda(), WIDE)
        decoded, found = other.decode(found, WIDE).cpu(), found.cpu()
    assert found.equal(indices)
    torch.testing.assert_close(decoded, wanted, atol=1e-4, rtol=0)


def test_a_single_scale_is_encoded(tokenizer):
    schedule = square([1], cell=4)
    assert tokenizer.encode(random_images(schedule, 2, seed=0), schedule).shape == (2, 1)


def test_the_published_sizes_are_inferred_and_every_tensor_accounted_for():
    shapes = reference.shapes((160, 160, 320, 320, 640), 2, 4096, 32)
    converted = convert({name: torch.empty(shape, device="meta") for name, shape in shapes.items()})
    config = converted.config
    assert (config.stride, config.codebook_size, config.codebook_width) == (var(256).cell, 4096, 32)
    assert [one.name for one in converted.report if one.unused] == ["quantize.ema_vocab_hit_SV"]


@pytest.mark.parametrize(("spelling", "count"), [("qresi", 1), ("{}", 3)])
def test_fully_shared_and_unshared_convolutions_are_read(spelling, count):
    weights = {name: tensor for name, tensor in WEIGHTS.items() if "qresi" not in name} | {
        f"quantize.quant_resi.{spelling.format(n)}.{part}": WEIGHTS[f"{reference.RESIDUAL}.{n}.{part}"]
        for n in range(count)
        for part in ("weight", "bias")
    }
    assert convert(weights).config.residual_convolutions == count


@pytest.mark.parametrize(
    ("name", "tensor", "message"),
    [
        (f"{reference.RESIDUAL}.2.bias", None, "quant_resi.2.bias is missing"),
        (f"{reference.RESIDUAL}.2.weight", torch.zeros(6, 6, 1, 1), "cannot form quantizer.filters_LF"),
        ("quantize.embedding.weight", None, "quantize.embedding.weight is missing"),
        ("encoder.extra.weight", torch.zeros(1), "encoder.extra.weight is unknown"),
    ],
)
def test_a_file_that_differs_is_refused(name, tensor, message):
    weights = {key: value for key, value in (WEIGHTS | {name: tensor}).items() if value is not None}
    with pytest.raises(ValueError, match=f"^not a tokenizer of VAR or Switti: .*{message}"):
        convert(weights)


def test_another_model_is_named_by_its_modules():
    with pytest.raises(ValueError, match=r"nor one of VAR or Switti; its modules: blocks, class_emb$"):
        convert({"class_emb.weight": torch.zeros(1), "blocks.0.attn.q_bias": torch.zeros(1)})


def test_only_a_configuration_that_needs_them_has_the_new_keys(tmp_path):
    old = TokenizerConfig.preset("tiny")
    for config in (old, replace(old, residual_convolutions=4)):
        config.save(tmp_path)
        assert TokenizerConfig.load(tmp_path) == config
        keys = json.loads((tmp_path / "config.json").read_text()).keys()
        assert ("residual_convolutions" in keys, "projection_kernel" in keys) == (config != old, False)
