"""A new decoder is the published model, as diffusers runs it; only what should learn does."""

from __future__ import annotations

import copy
import json
import math
import re
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import diffusers
import pytest
import torch
from safetensors.torch import load_file, save_file
from tests.jobs.tokenize.diffusion.published_backbones import (
    STABLE_DIFFUSION_2,
    change,
    large_flux,
    tiny_flux,
    tiny_unet,
)
from tests.model.pretend_cuda import pretend_cuda
from tests.model.pretend_gpu import PretendGpu, pretend_gpu
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.networks import diffusion_pass
from nextscale.model.diffusion.backbones import CONDITION_WIDTH, build_backbone
from nextscale.model.diffusion.decoder import DecoderConfig, DiffusionDecoder, outline, require_memory
from nextscale.model.diffusion.published import Published
from nextscale.model.diffusion.settings import BackboneSettings, Denoising, Flux, Small, Unet
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig

Backbones = dict[str, BackboneSettings]
Decoders = dict[str, DiffusionDecoder]

SCHEDULE = ScaleSchedule("wide", ((1, 1), (2, 3)))
CONFIG = DecoderConfig(features=5, cell=16, upscale=1)
KINDS = ("small", "unet", "flux")


def normal(*shape: int, seed: int = 0) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


def disturbed(decoder: DiffusionDecoder) -> DiffusionDecoder:
    """As after some training: nothing that learns is zero."""
    for seed, weight in enumerate(decoder.learning().values()):
        weight.data += 0.05 * normal(*weight.shape, seed=seed)
    return decoder


@pytest.fixture(scope="module")
def decoders(backbones: Backbones) -> Decoders:
    """A decoder of each kind, as after some training, for the tests that do not change it."""
    return {kind: disturbed(DiffusionDecoder(backbones[kind], CONFIG)) for kind in KINDS}


def test_the_condition_is_both_embeddings_and_the_decoded_semantics() -> None:
    tokenizer = ImageTokenizer(TokenizerConfig.preset("tiny")).eval()
    codes = torch.tensor([[3, 9, 1, 4, 1, 5, 9]])
    found = tokenizer.code_features(codes, SCHEDULE)[0].flatten(1).T
    rows, width = tokenizer.codebook(), tokenizer.config.codebook_width
    assert found.shape == (6, tokenizer.config.code_features)
    torch.testing.assert_close(found[:, :width], rows[3] + rows[codes[0, 1:]])
    decoded = tokenizer.decode_semantics(codes, SCHEDULE)[0]
    torch.testing.assert_close(found[:, width:], decoded / decoded.norm(dim=1, keepdim=True))


@pytest.mark.integration
def test_a_new_unet_predicts_exactly_what_diffusers_does(backbones: Backbones) -> None:
    ours = build_backbone(backbones["unet"])
    theirs = diffusers.DiffusionPipeline.from_pretrained(backbones["unet"].pretrained)
    noisy, times, condition = normal(2, 4, 4, 6), torch.tensor([7, 900]), normal(2, CONDITION_WIDTH, 4, 6)
    text = theirs.encode_prompt(["a cat", "x " * 200], "cpu", 1, False)[0]
    expected = theirs.unet(noisy, times, text).sample
    assert torch.equal(ours.predict(noisy, times, condition, ours.read(["a cat", "x " * 200])), expected)
    ours.network.conv_in.added.weight.data += 1e-3
    assert not torch.equal(ours.predict(noisy, times, condition, ours.read(["a cat", "x " * 200])), expected)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("prediction", "guidance"), [("epsilon", 1), ("v_prediction", 1), ("v_prediction", 3)]
)
def test_a_new_unet_draws_the_picture_of_diffusers(tmp_path: Path, prediction: str, guidance: float) -> None:
    tiny_unet(prediction).save_pretrained(tmp_path)
    theirs = diffusers.DiffusionPipeline.from_pretrained(tmp_path)
    theirs.scheduler = diffusers.DDIMScheduler.from_pretrained(
        tmp_path / "scheduler", timestep_spacing="trailing", clip_sample=False
    )
    options = {"height": 32, "width": 48, "num_inference_steps": 3, "output_type": "pt"}
    expected = theirs("a cat", guidance_scale=guidance, latents=normal(1, 4, 4, 6, seed=5), **options).images
    ours, how = (
        DiffusionDecoder(Unet(pretrained=str(tmp_path)), CONFIG),
        Denoising(steps=3, guidance=guidance),
    )
    found = ours.draw(normal(1, 5, 2, 3), SCHEDULE, "a cat", 5, how) / 2 + 0.5
    # Guidance is summed in another order.
    torch.testing.assert_close(found, expected, rtol=0, atol=0 if guidance == 1 else 1e-4)
    assert (ours.draw(normal(1, 5, 2, 3), SCHEDULE, "a dog", 5, how) / 2 + 0.5 - expected).abs().max() > 1e-3


@pytest.mark.integration
@pytest.mark.parametrize("distilled", [True, False])
def test_a_new_flux_draws_exactly_the_picture_of_diffusers(tmp_path: Path, distilled: bool) -> None:
    tiny_flux(distilled).save_pretrained(tmp_path, max_shard_size="20KB")
    theirs = diffusers.DiffusionPipeline.from_pretrained(tmp_path)
    latents = normal(1, 16, 2, 3, seed=5).flatten(2).mT.contiguous()
    options = {"height": 32, "width": 48, "num_inference_steps": 3, "output_type": "pt"}
    expected = theirs("a cat", guidance_scale=1, latents=latents, **options).images
    ours = DiffusionDecoder(Flux(pretrained=str(tmp_path)), CONFIG)

    def draw() -> Tensor:
        return ours.draw(normal(1, 5, 2, 3), SCHEDULE, "a cat", 5, Denoising(steps=3)) / 2 + 0.5

    torch.testing.assert_close(draw(), expected, rtol=0, atol=0)
    disturbed(ours)
    assert not torch.equal(draw(), expected)


@pytest.mark.parametrize("kind", KINDS)
def test_a_perfect_prediction_of_the_target_is_denoised_to_the_picture(decoders: Decoders, kind: str) -> None:
    """Training and sampling mean the same by times and by the network's output."""
    backbone, clean, noise = (
        decoders[kind].backbone,
        normal(1, 4, 2, 3).tanh(),
        normal(1, 4, 2, 3, seed=1),
    )
    noisy, times, target = backbone.corrupt(clean, noise, torch.tensor([0.9999]))
    sampler = backbone.sampler(1, 6)
    assert float(times) == pytest.approx(float(sampler.timesteps[0]), rel=0.02)
    # Stable Diffusion ends at its first time, with 3% of the noise.
    assert (sampler.step(target, sampler.timesteps[0], noisy).prev_sample - clean).abs().max() < 0.1
    assert (noisy - clean).abs().max() > 1


@pytest.mark.parametrize("kind", ["unet", "flux"])
def test_latents_are_scaled_as_in_diffusers_own_pipelines(decoders: Decoders, kind: str) -> None:
    autoencoder, images = decoders[kind].backbone.autoencoder, normal(1, 3, 32, 48).tanh()
    expected = autoencoder.vae(images).sample.clamp(-1, 1)
    torch.testing.assert_close(autoencoder.decode(autoencoder.encode(images)), expected)


LEARNS = {
    "small": r".*",
    "unet": r"(project|expand|backbone\.network)\..*",
    "flux": r"(project|expand|backbone\.network\.x_embedder\.added)\..*|.*blocks\..*\.lora_[AB]\..*",
}


@pytest.mark.integration
@pytest.mark.parametrize("kind", KINDS)
def test_only_what_should_learn_has_gradients(backbones: Backbones, kind: str) -> None:
    decoder = disturbed(DiffusionDecoder(backbones[kind], DecoderConfig(5, 16, 2)))
    decoder(normal(2, 3, 32, 32), normal(2, 5, 1, 1), ["a", "b"], [1, 2]).sum().backward()
    found = {name for name, weight in decoder.named_parameters() if weight.grad is not None}
    assert found == {name for name, _ in decoder.named_parameters() if re.fullmatch(LEARNS[kind], name)}
    assert found == decoder.learning().keys()


def test_the_loss_decodes_no_pixels_and_the_codes_never_meet_the_text(backbones: Backbones) -> None:
    decoder, texts = disturbed(DiffusionDecoder(backbones["unet"], CONFIG)), []
    decoder.backbone.autoencoder.vae.decoder = None
    decoder.backbone.network.register_forward_pre_hook(
        lambda _, __, named: texts.append(named["encoder_hidden_states"]), with_kwargs=True
    )
    one, other = (decoder(normal(1, 3, 32, 32), normal(1, 5, 2, 2, seed=n), ["a"], [1]) for n in (1, 2))
    assert one != other
    assert torch.equal(*texts)


@pytest.mark.integration
def test_codes_and_captions_are_each_dropped_for_a_tenth(backbones: Backbones) -> None:
    decoder, seen = DiffusionDecoder(backbones["unet"], CONFIG), []
    decoder.backbone.text.register_forward_pre_hook(
        lambda _, given: seen.append([not text for text in given[0]])
    )
    decoder.backbone.network.conv_in.added.register_forward_pre_hook(
        lambda _, given: seen.append((given[0] == 0).flatten(1).all(1).tolist())
    )
    with torch.no_grad():
        decoder(torch.zeros(800, 3, 16, 16), normal(800, 5, 1, 1), ["a"] * 800, range(800))
    counts = Counter(zip(*seen, strict=True))
    assert [counts[True, False], counts[False, True]] == pytest.approx([72, 72], abs=25)
    assert 1 <= counts[True, True] <= 20


@pytest.mark.parametrize("kind", KINDS)
def test_a_pictures_loss_does_not_depend_on_its_batch(decoders: Decoders, kind: str) -> None:
    decoder = decoders[kind]
    images, features = normal(2, 3, 32, 32), normal(2, 5, 2, 2)
    alone = decoder(images[1:], features[1:], ["b"], [2])
    torch.testing.assert_close(decoder(images, features, ["a long caption", "b"], [1, 2])[1:], alone)
    assert decoder(images[1:], features[1:], ["b"], [3]) != alone


def test_guidance_by_the_codes_leads_from_a_picture_without_them(decoders: Decoders) -> None:
    decoder = decoders["unet"]

    def differs(**how: float) -> bool:
        one, other = (
            decoder.draw(normal(1, 5, 2, 3, seed=n), SCHEDULE, "a", 0, Denoising(steps=1, **how))
            for n in (1, 2)
        )
        return not torch.equal(one, other)

    assert not differs(guidance=0, code_guidance=0)
    assert differs(guidance=0, code_guidance=1)


@pytest.mark.integration
@pytest.mark.parametrize("kind", KINDS)
def test_a_saved_decoder_draws_the_same_also_from_half_precision(
    backbones: Backbones, kind: str, tmp_path: Path
) -> None:
    decoder = disturbed(DiffusionDecoder(backbones[kind], DecoderConfig(5, 16, 2)))
    arguments = (normal(1, 5, 2, 3), SCHEDULE, "a", 0, Denoising(steps=1))
    decoder.save(tmp_path)
    expected, file = decoder.draw(*arguments), tmp_path / "model.safetensors"
    assert expected.shape == (1, 3, 64, 96)
    assert torch.equal(DiffusionDecoder.load(str(tmp_path), backbones[kind]).draw(*arguments), expected)
    save_file({name: weight.half() for name, weight in load_file(file).items()}, file)
    assert (
        DiffusionDecoder.load(str(tmp_path), backbones[kind]).draw(*arguments) - expected
    ).abs().max() < 0.05


@pytest.mark.integration
def test_weights_of_another_backbone_or_rank_are_refused(backbones: Backbones, tmp_path: Path) -> None:
    DiffusionDecoder(backbones["flux"], CONFIG).save(tmp_path)
    for other in (Small(), backbones["flux"].model_copy(update={"lora_rank": 4})):
        with pytest.raises(
            UserError, match=r"missing or has the wrong shape.*backbone that it was trained on"
        ):
            DiffusionDecoder.load(str(tmp_path), other)
    (tmp_path / "config.json").write_text("[]")
    with pytest.raises(UserError, match="cannot be read"):
        DiffusionDecoder.load(str(tmp_path), backbones["flux"])


@pytest.mark.integration
@pytest.mark.parametrize("kind", KINDS)
def test_on_a_gpu_it_draws_and_learns_from_the_same(backbones: Backbones, kind: str) -> None:
    decoder = disturbed(DiffusionDecoder(backbones[kind], CONFIG))
    images, features, how = normal(1, 3, 32, 48), normal(1, 5, 2, 3), Denoising(steps=2)

    @torch.no_grad()
    def results(decoder: DiffusionDecoder, device: str) -> list[Tensor]:
        loss = decoder(images.to(device), features.to(device), ["a"], [1])
        return [loss.cpu(), decoder.draw(features.to(device), SCHEDULE, "a", 0, how).cpu()]

    expected = results(decoder, "cpu")
    with pretend_cuda():
        found = results(copy.deepcopy(decoder).to("cuda"), "cuda")
    for one, other in zip(found, expected, strict=True):
        assert (one - other).abs().mean() < 0.05 * other.abs().mean()


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["unet", "flux"])
def test_frozen_parts_in_bfloat16_pass_gradients_to_weights_in_float32(
    backbones: Backbones, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nextscale.model.diffusion.decoder.mixed_precision", lambda *_: torch.autocast("cpu"))
    decoder = disturbed(DiffusionDecoder(backbones[kind], CONFIG, "cuda"))
    assert decoder.draw(normal(1, 5, 2, 3), SCHEDULE, "a", 0, Denoising(steps=2)).dtype == torch.float32
    decoder.backbone.network.enable_gradient_checkpointing()
    network, passes = decoder.backbone.network, []
    block = network.transformer_blocks[0].norm1 if kind == "flux" else network.down_blocks[0].resnets[0].norm1
    block.register_forward_pre_hook(lambda *_: passes.append(1))
    losses = decoder(normal(2, 3, 32, 32), normal(2, 5, 2, 2), ["a", "b"], [1, 2])
    losses.sum().backward()
    assert len(passes) == 2  # so it does checkpoint, although the network is in evaluation mode
    assert all(weight.grad.any() for name, weight in decoder.learning().items() if "lora_B" in name)
    assert {weight.grad.dtype for weight in decoder.learning().values()} == {torch.float32}
    frozen = {weight.dtype for weight in network.parameters() if not weight.requires_grad}
    assert frozen == ({torch.bfloat16} if kind == "flux" else set())


@pytest.mark.parametrize(("capability", "dtype"), [((7, 5), torch.float32), ((8, 0), torch.bfloat16)])
def test_frozen_parts_have_the_dtype_that_the_gpu_computes_in(
    backbones: Backbones, capability: tuple[int, int], dtype: torch.dtype
) -> None:
    with PretendGpu(capability=capability).installed():
        network = outline(backbones["flux"], CONFIG, "cuda").backbone.network
    assert {weight.dtype for weight in network.parameters() if not weight.requires_grad} == {dtype}


@pytest.mark.parametrize(("capability", "dtype"), [((7, 5), torch.float32), ((8, 0), torch.bfloat16)])
def test_a_trained_decoder_uses_bfloat16_only_on_a_gpu_that_has_it(
    backbones: Backbones, decoders: Decoders, tmp_path, capability: tuple[int, int], dtype: torch.dtype
) -> None:
    decoders["flux"].save(tmp_path)
    products = set()
    with pretend_gpu(capability=capability):
        decoder = DiffusionDecoder.load(str(tmp_path), backbones["flux"], "cuda")
        decoder.project.register_forward_hook(lambda _module, _inputs, output: products.add(output.dtype))
        # The pretend GPU cannot run CLIP's norms with weights in bfloat16, so sampling stops before them.
        decoder.backbone.clip.model.register_forward_pre_hook(lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            decoder.draw(normal(1, 5, 2, 3).cuda(), SCHEDULE, "a", 0, Denoising(steps=1))
    frozen = {weight.dtype for weight in decoder.backbone.network.parameters() if not weight.requires_grad}
    assert frozen == products == {dtype}


def test_a_decoder_that_is_too_large_for_a_t4_in_fp32_keeps_its_frozen_parts_in_bfloat16(
    backbones: Backbones, decoders: Decoders, tmp_path
) -> None:
    decoders["flux"].save(tmp_path)
    with pretend_gpu(capability=(7, 5), memory=sum(one.nbytes for one in decoders["flux"].parameters()) - 1):
        network = DiffusionDecoder.load(str(tmp_path), backbones["flux"], "cuda").backbone.network
    assert {weight.dtype for weight in network.parameters() if not weight.requires_grad} == {torch.bfloat16}


def copied(backbone: Any, folder: Path) -> Any:
    shutil.copytree(backbone.pretrained, folder / "model")
    return backbone.model_copy(update={"pretrained": str(folder / "model")})


def billions(weights: Any) -> float:
    return sum(weight.numel() for weight in weights) / 1e9


def test_stable_diffusion_2_learns_whole(backbones: Backbones, tmp_path: Path) -> None:
    backbone = copied(backbones["unet"], tmp_path)
    change(tmp_path / "model", STABLE_DIFFUSION_2)
    decoder = outline(backbone, DecoderConfig(1192, 16, 2))
    learning = decoder.learning()
    assert learning["backbone.network.conv_in.published.weight"].shape == (320, 4, 3, 3)
    assert learning["backbone.network.conv_in.added.weight"].shape == (320, CONDITION_WIDTH, 3, 3)
    assert billions(decoder.backbone.network.parameters()) == pytest.approx(0.866, abs=0.001)
    assert learning.keys() == {n for n, _ in decoder.named_parameters() if re.fullmatch(LEARNS["unet"], n)}
    assert decoder.latent_cells(square([1, 64], 16)) == (256, 256)


@pytest.mark.integration
@pytest.mark.parametrize(("double", "single", "size"), [(19, 38, 11.9), (29, 57, 18.0)])
def test_large_transformers_learn_in_a_lora(
    backbones: Backbones, tmp_path: Path, double: int, single: int, size: float
) -> None:
    backbone = copied(backbones["flux"], tmp_path).model_copy(update={"lora_rank": 64})
    change(tmp_path / "model", large_flux(double, single))
    decoder = outline(backbone, DecoderConfig(1192, 16, 1), "cuda")
    learning = decoder.learning()
    frozen = [weight for weight in decoder.backbone.network.parameters() if not weight.requires_grad]
    assert billions(frozen) == pytest.approx(size, abs=0.05)
    assert {weight.dtype for weight in frozen} == {torch.bfloat16}
    assert all(re.fullmatch(LEARNS["flux"], name) for name in learning)
    assert sum(".lora_A." in name for name in learning) == 12 * double + 5 * single
    assert learning["backbone.network.x_embedder.added.2.weight"].shape == (3072, 3072)
    assert learning["backbone.network.transformer_blocks.0.attn.to_q.lora_A.default.weight"].shape == (
        64,
        3072,
    )
    assert decoder.latent_cells(square([1, 64], 16)) == (64, 64)  # a token for each cell of the codes


@pytest.mark.integration
def test_a_backbone_too_large_for_the_memory_is_refused_unread(
    backbones: Backbones, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backbone = copied(backbones["unet"], tmp_path)
    require_memory(outline(backbone, CONFIG), torch.device("cpu"), trains=True)
    with pytest.raises(UserError, match=r"GiB.* NEXTSCALE_MEMORY_CHECK=off"):
        require_memory(outline(backbone, CONFIG), torch.device("cpu"), trains=True, copies=10**8)
    change(tmp_path / "model", {"unet": {"block_out_channels": [16, 2**17]}})
    with pytest.raises(UserError, match=r"training it takes more than [0-9.]+ GiB, and this machine has"):
        require_memory(outline(backbone, CONFIG), torch.device("cpu"), trains=True)
    monkeypatch.setenv("NEXTSCALE_MEMORY_CHECK", "off")
    require_memory(outline(backbone, CONFIG), torch.device("cpu"), trains=True)


@pytest.mark.integration
def test_a_plan_counts_a_published_backbone_from_its_configuration(
    backbones: Backbones, tmp_path: Path
) -> None:
    backbone = copied(backbones["flux"], tmp_path)
    change(tmp_path / "model", large_flux(1, 2))
    drawing, learning = (diffusion_pass(backbone, square([1, 16], 16), 1, pictures) for pictures in (0, 1))
    # Each of 256 + 512 tokens meets 12 matrices of 3072x3072 in every block.
    assert drawing.flops == pytest.approx(2 * 768 * 3 * 12 * 3072**2, rel=0.1)
    assert learning.flops > 2 * drawing.flops
    assert learning.stored < 0.01 * learning.weights


def _index(folder: Path, **changes: Any) -> None:
    path = folder / "model_index.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


UNET = "unet/diffusion_pytorch_model.safetensors"


def _renamed(suffix: str) -> Callable[[Path], object]:
    return lambda folder: (folder / UNET).rename((folder / UNET).with_suffix(suffix))


def _in_shards(folder: Path) -> None:
    (folder / f"{UNET}.index.json").write_text(json.dumps({"weight_map": {"a": "second.safetensors"}}))


def _other_noise(folder: Path) -> None:
    diffusers.EDMEulerScheduler().save_pretrained(folder / "scheduler")


FAULTS: dict[str, tuple[str, Callable[[Path], object], str]] = {
    "no folder": ("unet", shutil.rmtree, "no readable model_index.json"),
    "sdxl": (
        "unet",
        lambda f: _index(f, text_encoder_2=["transformers", "CLIP"]),
        "not a model of kind unet",
    ),
    "sd3": ("flux", lambda f: _index(f, transformer=["diffusers", "SD3Transformer2DModel"]), "of kind flux"),
    "unlisted t5": ("flux", lambda f: _index(f, text_encoder_2=[None, None]), "no text_encoder_2 of class"),
    "deleted t5": ("flux", lambda f: shutil.rmtree(f / "text_encoder_2"), "no complete text_encoder_2/"),
    "deleted clip": ("unet", lambda f: shutil.rmtree(f / "text_encoder"), "no complete text_encoder/"),
    "no vocabulary": ("unet", lambda f: (f / "tokenizer/tokenizer.json").unlink(), "tokenizer"),
    "no vocabulary of t5": ("flux", lambda f: (f / "tokenizer_2/tokenizer.json").unlink(), "tokenizer_2"),
    "pickles": ("unet", _renamed(".bin"), f"no complete {UNET}"),
    "only fp16": ("unet", _renamed(".fp16.safetensors"), "without a variant"),
    "git lfs": (
        "unet",
        lambda f: (f / UNET).write_text("version spec/v1\noid sha256:0\n"),
        "no complete unet",
    ),
    "missing shard": ("unet", _in_shards, "no complete unet/second.safetensors"),
    "edm": ("unet", _other_noise, "unsupported noise scheduler: EDMEulerScheduler"),
    "inpainting": (
        "unet",
        lambda f: change(f, {"unet": {"in_channels": 9}}),
        "in_channels is 9 instead of 4",
    ),
    "other text": ("unet", lambda f: change(f, {"unet": {"cross_attention_dim": 32}}), "is 32 instead of 16"),
    "class labels": ("unet", lambda f: change(f, {"unet": {"num_class_embeds": 3}}), "num_class_embeds"),
    "control": ("flux", lambda f: change(f, {"transformer": {"in_channels": 32}}), "is 32 instead of 16"),
    "cut config": ("flux", lambda f: (f / "vae/config.json").write_text("{"), "no readable vae/config.json"),
}


def without_weights(backbone: Any, folder: Path) -> Any:
    backbone = copied(backbone, folder)
    for file in folder.rglob("*.safetensors"):
        save_file({}, file)
    return backbone


@pytest.mark.parametrize("kind", ["unet", "flux"])
def test_an_outline_reads_no_weight(backbones: Backbones, tmp_path: Path, kind: str) -> None:
    """The control of the next test."""
    outline(without_weights(backbones[kind], tmp_path), CONFIG)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_faulty_backbone_is_one_line_before_any_weight_is_read(
    backbones: Backbones, tmp_path: Path, fault: str
) -> None:
    kind, spoil, line = FAULTS[fault]
    backbone = without_weights(backbones[kind], tmp_path)
    spoil(tmp_path / "model")
    with pytest.raises(UserError, match=f"^diffusion.backbone: .*{line}"):
        outline(backbone, CONFIG)


@pytest.mark.parametrize("part", ["unet", "text_encoder"])
@pytest.mark.parametrize("fault", ["cut", "incomplete"])
def test_damaged_weights_are_never_made_up(
    backbones: Backbones, tmp_path: Path, part: str, fault: str
) -> None:
    backbone = copied(backbones["unet"], tmp_path)
    (file,) = (tmp_path / "model" / part).glob("*.safetensors")
    if fault == "cut":
        file.write_bytes(file.read_bytes()[:-100])
    else:
        save_file({name: weight.clone() for name, weight in list(load_file(file).items())[1:]}, file)
    with pytest.raises(UserError, match=f"has (a damaged|no complete) {part}"):
        build_backbone(backbone)


def test_sizes_that_the_latents_cannot_have_are_refused(backbones: Backbones) -> None:
    with pytest.raises(UserError, match="multiples of 16, so it cannot generate 24x24"):
        outline(backbones["flux"], DecoderConfig(5, 8, 1)).latent_cells(square([1, 3], 8))


def test_a_schedule_that_ends_in_pure_noise_is_finite(backbones: Backbones, tmp_path: Path) -> None:
    backbone = copied(backbones["unet"], tmp_path)
    scheduler = diffusers.EulerDiscreteScheduler(prediction_type="v_prediction", rescale_betas_zero_snr=True)
    scheduler.save_pretrained(tmp_path / "model/scheduler")
    decoder = DiffusionDecoder(backbone, CONFIG)
    noisy, *_ = decoder.backbone.corrupt(normal(1, 4, 1, 1), torch.zeros(1, 4, 1, 1), torch.tensor([0.9999]))
    assert not noisy.any()
    assert decoder.draw(normal(1, 5, 2, 3), SCHEDULE, "", 0, Denoising(steps=2)).isfinite().all()


def test_a_picture_that_is_not_finite_is_an_error_and_not_black() -> None:
    decoder = DiffusionDecoder(Small(), CONFIG)
    with pytest.raises(UserError, match="NaN or infinite"):
        decoder.draw(torch.full((1, 5, 2, 3), torch.inf), SCHEDULE, "", 0, Denoising(steps=1))


def test_every_number_of_steps_ends_at_a_clean_picture() -> None:
    backbone = build_backbone(Small())
    for steps in (1, 20, 61, 103, 1000):
        times = backbone.sampler(steps, 1).timesteps
        assert (len(times), int(times[0])) == (steps, 999)
        assert times[-1] >= 0


def test_four_times_the_pixels_of_flux_largest_size_double_the_noise(decoders: Decoders) -> None:
    backbone = decoders["flux"].backbone
    usual, larger = (backbone.sampler(2, cells).sigmas[1] for cells in (64**2, 128**2))
    assert float(usual / (1 - usual)) == pytest.approx(math.exp(1.15))
    assert float(larger / (1 - larger)) == pytest.approx(2 * math.exp(1.15))


@pytest.mark.integration
def test_a_cached_model_loads_by_name_without_a_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path))
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    snapshot, settings = tmp_path / "models--some--flux/snapshots" / ("a" * 40), Flux(pretrained="some/flux")
    tiny_flux().save_pretrained(snapshot, max_shard_size="20KB")
    (tmp_path / "models--some--flux/refs").mkdir()
    (tmp_path / "models--some--flux/refs/main").write_text(snapshot.name)
    build_backbone(settings)
    next(snapshot.glob("transformer/*-00002-*")).unlink()
    outline(settings, CONFIG)  # needs no weights
    with pytest.raises(UserError, match="some/flux has no complete transformer/"):
        Published(settings).fetch()
