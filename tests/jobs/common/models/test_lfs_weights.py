"""Weights that were cloned without Git LFS are named as such by their loaders."""

import pytest
from transformers import Siglip2Config, Siglip2Model

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.models.state_dicts import load_weights
from nextscale.jobs.curate.pictures.aesthetic import load_predictor
from nextscale.model.exports.text_loading import load_text
from nextscale.model.pretrained import load_published
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.conversion import read_checkpoint

POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'0' * 64}\nsize 1234567\n"


def ours(path):
    TokenizerConfig.preset("tiny").save(path.parent)
    load_tokenizer(str(path.parent))


def published(path):
    Siglip2Config().save_pretrained(path.parent)
    load_published(Siglip2Model, path.parent)


@pytest.mark.parametrize(
    ("name", "load"),
    [
        ("a.pt", read_checkpoint),
        ("a.safetensors", read_checkpoint),
        ("a.pth", lambda path: load_predictor(str(path))),
        ("a.pth", lambda path: load_weights(str(path), "", "vgg16", "")),
        ("tokenizer.json", lambda path: load_text(str(path.parent))),
        ("model.safetensors", ours),
        ("model.safetensors", published),
    ],
)
def test_a_pointer_is_named_and_other_damage_is_not(tmp_path, name, load):
    for content in (POINTER, POINTER[1:]):
        (tmp_path / name).write_text(content)
        with pytest.raises((UserError, ValueError)) as error:
            load(tmp_path / name)
        assert ("git lfs pull" in str(error.value)) == (content == POINTER)
