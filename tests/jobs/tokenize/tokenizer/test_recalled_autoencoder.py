"""The checks of a run read a published autoencoder's configuration from the user's cache."""

import json
from unittest.mock import Mock

import pytest
from tests.autoencoders import KINDS, save_autoencoder

from nextscale.infra.errors import UserError
from nextscale.jobs.tokenize.tokenizer import fit
from nextscale.jobs.tokenize.tokenizer.fit import autoencoder_config, recall_autoencoder_config


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache"


@pytest.mark.parametrize("kind", KINDS)
def test_an_autoencoder_is_built_once(tmp_path, cache, monkeypatch, kind):
    save_autoencoder(folder := tmp_path / "vae", kind)
    expected = autoencoder_config(str(folder), 32)
    monkeypatch.setattr(fit, "config_for", build := Mock(wraps=fit.config_for))
    assert [recall_autoencoder_config(str(folder), 32) for _ in range(2)] == [expected] * 2
    assert build.call_count == 1
    next(cache.rglob("*.json")).write_text("{")
    assert recall_autoencoder_config(str(folder), 32) == expected
    assert recall_autoencoder_config(str(folder), 64).codebook_size == 64


@pytest.mark.usefixtures("cache")
def test_an_edited_autoencoder_is_checked_again(tmp_path):
    save_autoencoder(folder := tmp_path / "vae", next(iter(KINDS)))
    recall_autoencoder_config(str(folder), 32)
    file = folder / "config.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"in_channels": 1}))
    with pytest.raises(UserError, match="RGB"):
        recall_autoencoder_config(str(folder), 32)
