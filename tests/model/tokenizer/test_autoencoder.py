"""A published autoencoder as the tokenizer: the same numbers as diffusers, and weights named by revision."""

import json
import subprocess
import sys

import pytest
import torch
from safetensors.torch import load_file, save_file
from tests.autoencoders import KINDS, save_autoencoder
from tests.published import SD_VAE

from nextscale.jobs.common.encoders.int8 import probe_images
from nextscale.jobs.common.media.images import fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.model.inference.garbling import is_garbled
from nextscale.model.scales import square, table14
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.autoencoder import config_for, load_networks
from nextscale.model.tokenizer.codebook import initialize_codebook
from nextscale.model.tokenizer.inpainting import Inpainting

SCHEDULE = square([1, 2, 4], cell=8)
WEIGHTS = "diffusion_pytorch_model.safetensors"


def images(schedule=SCHEDULE, count=2):
    shape = count, 3, schedule.height, schedule.width
    return torch.rand(shape, generator=torch.Generator().manual_seed(0)) * 2 - 1


def tokenizer_of(name, codes=32):
    tokenizer = ImageTokenizer(config_for(str(name), codes)).eval()
    load_networks(tokenizer, tokenizer.config.autoencoder_weights or str(name))
    return tokenizer


@pytest.mark.parametrize("kind", KINDS)
def test_latents_and_images_are_those_of_diffusers(tmp_path, kind):
    theirs = save_autoencoder(tmp_path, kind, seed=5)
    ours, encoded = tokenizer_of(tmp_path), theirs.encode(images())
    latents = encoded.latents if "tiny" in kind else encoded.latent_dist.mean
    scaled = (latents - (theirs.config.shift_factor or 0)) * theirs.config.scaling_factor
    assert (ours.config.stride, ours.config.codebook_width) == (8, theirs.config.latent_channels)
    torch.testing.assert_close(ours.features(images()), scaled)
    torch.testing.assert_close(ours.reconstruct(scaled, SCHEDULE), theirs.decode(latents).sample)
    assert not torch.allclose(ImageTokenizer(ours.config).features(images()), scaled, atol=1e-3)


@pytest.mark.parametrize("kind", KINDS)
def test_aspect_ratios_previews_self_correction_and_inpainting(tmp_path, kind):
    save_autoencoder(tmp_path, kind)
    tokenizer, wide = tokenizer_of(tmp_path), table14(4, cell=8)[0]
    initialize_codebook(tokenizer, images(wide, 8), wide, torch.Generator().manual_seed(0), damped=True)
    image = images(wide, 1)
    codes = tokenizer.encode(image, wide)
    previews = [tokenizer.decode(codes, wide, scales) for scales in (1, 4)]
    assert wide.width > wide.height
    assert previews[0].shape == previews[1].shape == image.shape
    assert not previews[0].equal(previews[1])
    targets, inputs = tokenizer.encode_corrected(image, wide, Correction(top_k=8), [torch.Generator()])
    assert not targets.equal(inputs)
    keep_all, so_far = Inpainting(tokenizer, image, torch.zeros(wide.height, wide.width), wide), codes[0, :0]
    for length in wide.lengths:
        so_far = torch.cat([so_far, keep_all(so_far, torch.zeros(length, dtype=torch.int64))])
    assert so_far.equal(codes[0])


@pytest.mark.integration
def test_one_on_the_hub_is_named_by_its_commit_and_not_copied(tmp_path, hub):
    save_autoencoder(tmp_path / "pipeline/vae")
    commit = hub.push("we/pipeline", tmp_path / "pipeline")
    tokenizer = tokenizer_of("we/pipeline/vae")
    tokenizer.save_pretrained(tmp_path / "ours")
    assert tokenizer.config.autoencoder_weights == f"we/pipeline/vae@{commit}"
    assert list(load_file(tmp_path / "ours/model.safetensors")) == ["quantizer.pixel_VP"]
    save_autoencoder(tmp_path / "pipeline/vae", seed=1)
    hub.push("we/pipeline", tmp_path / "pipeline")
    loaded = ImageTokenizer.from_pretrained(tmp_path / "ours")
    assert loaded.features(images()).equal(tokenizer.features(images()))
    assert loaded.codebook().equal(tokenizer.codebook())
    assert not tokenizer_of("we/pipeline/vae").features(images()).equal(tokenizer.features(images()))


def test_a_local_one_is_copied_and_leaves_no_path(tmp_path):
    save_autoencoder(tmp_path / "theirs")
    tokenizer = tokenizer_of(tmp_path / "theirs")
    tokenizer.save_pretrained(tmp_path / "ours")
    (tmp_path / "theirs" / WEIGHTS).unlink()
    assert (
        ImageTokenizer.from_pretrained(tmp_path / "ours")
        .features(images())
        .equal(tokenizer.features(images()))
    )
    assert str(tmp_path) not in (tmp_path / "ours/config.json").read_text()


def test_a_configuration_cannot_point_to_a_file_or_name_another_class(tmp_path):
    save_autoencoder(tmp_path / "theirs")
    tokenizer_of(tmp_path / "theirs").save_pretrained(tmp_path / "ours")
    file = tmp_path / "ours/config.json"
    config = json.loads(file.read_text())
    changes = {"owner/name@commit": {"autoencoder_weights": "../theirs"}}
    changes["a DiffusionPipeline"] = {"autoencoder": {"_class_name": "DiffusionPipeline"}}
    for message, change in changes.items():
        file.write_text(json.dumps(config | change))
        with pytest.raises(ValueError, match=message):
            ImageTokenizer.from_pretrained(tmp_path / "ours")


def test_weights_that_are_missing_from_the_file_are_refused(tmp_path):
    save_autoencoder(tmp_path)
    weights = load_file(tmp_path / WEIGHTS)
    save_file({key: one for key, one in weights.items() if "conv_in" not in key}, tmp_path / WEIGHTS)
    with pytest.raises(ValueError, match="4 tensors do not fit"):
        tokenizer_of(tmp_path)


def test_latents_that_overflow_do_not_become_codes(tmp_path):
    save_autoencoder(tmp_path)
    tokenizer = tokenizer_of(tmp_path)
    tokenizer.pixel_encoder.encoder.conv_in.weight.data.fill_(3e38)
    with pytest.raises(ValueError, match="not finite"):
        tokenizer.encode(images(), SCHEDULE)


@pytest.mark.integration
def test_the_model_layer_needs_diffusers_only_for_an_autoencoder():
    code = (
        "import sys; sys.modules['diffusers'] = None\n"
        "from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig\n"
        "ImageTokenizer(TokenizerConfig.preset('tiny').pixel_branch())\n"
        "print('built'); ImageTokenizer(TokenizerConfig(autoencoder={'_class_name': 'AutoencoderKL'}))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert done.stdout == "built\n"
    assert "needs diffusers" in done.stderr.splitlines()[-1]


def test_the_published_one_reconstructs_images_after_a_fit(published):
    """Its file has the names of an early diffusers."""
    tokenizer, schedule = tokenizer_of(published(SD_VAE), 64), square([1, 2, 3, 4, 6, 8], cell=8)
    image = to_tensor([fit(probe_images()[0], 64, 64)])
    assert is_garbled(image, tokenizer.decode(tokenizer.encode(image, schedule), schedule))
    initialize_codebook(tokenizer, image, schedule, torch.Generator().manual_seed(0), damped=True)
    assert not is_garbled(image, tokenizer.decode(tokenizer.encode(image, schedule), schedule))
