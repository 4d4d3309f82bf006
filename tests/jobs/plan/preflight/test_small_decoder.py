"""Loading a small decoder, and refusing one that does not match the tokenizer."""

import json

import pytest
import torch
from safetensors.torch import save_file
from tests.autoencoders import save_autoencoder
from tests.published import SD_VAE

from nextscale.infra.errors import UserError
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.small_decoder import find_small_decoder
from nextscale.jobs.plan.preflight.small_decoder import check_small_decoder
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer
from nextscale.model.tokenizer.autoencoder import weights_file
from nextscale.model.tokenizer.small_decoder import SmallDecoder
from nextscale.model.tokenizer.small_decoder_files import SmallDecoderFiles

SIZES = {"latent_channels": 4, "widths": [8, 4, 4], "blocks": [1, 1, 0]}


def save_decoder(folder, bias=0.0, **changes):
    decoder = SmallDecoder(**SIZES).half()
    decoder.layers[0].bias.data.fill_(bias)
    save_file(decoder.state_dict(), folder / "model.safetensors")
    (folder / "config.json").write_text(json.dumps({"format": 1, "autoencoder": SD_VAE} | SIZES | changes))
    return decoder.float()


def check(decoder, **tokenizer):
    names = {key: str(name) for key, name in (tokenizer or {"pretrained": "flowers-v2"}).items()}
    check_small_decoder(Tokenizer(small_decoder=str(decoder), **names), reads_weights=True)


def test_both_kinds_decode_as_the_saved_networks_do(tmp_path):
    latents, own, tiny = (
        torch.randn(2, 4, 3, 5),
        save_decoder(tmp_path),
        save_autoencoder(tmp_path / "t", "tiny"),
    )
    check(tmp_path)
    for folder, expected in ((tmp_path, own(latents)), (tmp_path / "t", tiny.decode(latents).sample)):
        torch.testing.assert_close(SmallDecoderFiles.open(str(folder)).load()(latents), expected)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"latent_channels": 16}, "16 latent channels"),
        ({"widths": [8, 4], "blocks": [1, 1]}, "stride of 4"),
        ({"widths": [8, 8, 8]}, "tensors do not fit"),
        ({"widths": [8, 4]}, "same length"),
        ({"widths": "wide"}, "widths must list"),
        ({"blocks": [1, 1, 10**9]}, "blocks must list"),
        ({"latent_channels": True}, "must be an integer"),
        ({"autoencoder": "x" * 10**5}, "bytes"),
        ({"format": 3}, "upgrade nextscale"),
        ({"_class_name": "AutoencoderKL"}, "no AutoencoderTiny"),
        ({"_class_name": "AutoencoderTiny", "num_decoder_blocks": [10**9] * 4}, "blocks must list"),
        ({"bias": torch.nan}, "NaN"),
    ],
)
def test_an_unusable_decoder_is_refused(tmp_path, changes, message):
    save_decoder(tmp_path, **changes)
    with pytest.raises(UserError, match=rf"tokenizer\.small_decoder: .*{message}"):
        check(tmp_path)


@pytest.mark.parametrize("file", ["config.json", "model.safetensors"])
def test_a_damaged_or_missing_file_is_named(tmp_path, file):
    save_decoder(tmp_path)
    for damage in (lambda path: path.write_text("{"), lambda path: path.unlink()):
        damage(tmp_path / file)
        with pytest.raises(UserError, match=file):
            check(tmp_path)


def test_auto_uses_the_shipped_decoder_only_for_its_own_autoencoder(tmp_path):
    save_autoencoder(tmp_path)
    assert find_small_decoder("auto", config_of(Tokenizer(pretrained="flowers-v2"))).load()
    for other, message in (
        ({"pretrained": "builtin"}, "has none"),
        ({"autoencoder": str(tmp_path)}, "another latent space"),
    ):
        assert find_small_decoder("auto", config_of(Tokenizer(**other))) is None
        with pytest.raises(UserError, match=message):
            check("small-decoder", **other)


def test_a_folder_does_not_shadow_a_keyword(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("auto", "small-decoder", "mine"):
        (tmp_path / name).mkdir()
        compared = as_compared(Tokenizer(pretrained="builtin", small_decoder=name))["small_decoder"]
        assert (compared == name) == (name != "mine")


def test_a_copy_of_the_autoencoder_is_accepted_unless_its_latents_differ(published, tmp_path):
    weights = weights_file(published(SD_VAE))
    (tmp_path / weights.name).symlink_to(weights)
    config = json.loads(weights.with_name("config.json").read_text())
    (tmp_path / "config.json").write_text(json.dumps(config))
    check("small-decoder", autoencoder=tmp_path)
    (tmp_path / "config.json").write_text(json.dumps(config | {"scaling_factor": -0.18215}))
    with pytest.raises(UserError, match="another latent space"):
        check("small-decoder", autoencoder=tmp_path)
