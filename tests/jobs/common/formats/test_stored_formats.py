"""A file of a newer release is refused with one line, and stays. Without a format, it has the first."""

from __future__ import annotations

import json
import shutil

import pytest

from nextscale.assets.home.forgotten import Forgotten, add_forgotten, read_forgotten
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.jobs.common.encoders.encoder import TrainedOn, load_encoder
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer, tokenizer_config
from nextscale.jobs.ingest.fetch.rounds import Pointer, read_pointer
from nextscale.jobs.tokenize.tokenizer.folder import load_folder
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import find_weights
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

RECEIPT = Receipt(unit="a", files=(), counts=Counts())
UPGRADE = r"has format 2, from a newer release; this one reads up to format 1\. Upgrade nextscale$"
NEWER_MODEL = r"has format 3, from a newer release; this one reads up to format 2\. Upgrade nextscale$"


@pytest.fixture
def home(tmp_path):
    """The JSON files of the model that comes with nextscale, and one of each other kind."""
    builtin = find_weights("builtin/joint").parent
    shutil.copytree(builtin, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.safetensors"))
    Output(str(tmp_path)).finish_unit(RECEIPT)
    add_forgotten(str(tmp_path), [Forgotten(sample_id="0" * 16, family="t2i", records=())])
    (tmp_path / "pointer.json").write_text(Pointer(output="../units", receipt=RECEIPT).model_dump_json())
    return tmp_path


def change(file, **values):
    file.write_text(json.dumps(json.loads(file.read_text()) | values))


@pytest.mark.parametrize(
    ("name", "read"),
    [
        ("units/a.json", lambda home: Output(home).receipts()),
        ("forgotten.json", read_forgotten),
        ("generate.json", read_exported),
        ("pointer.json", lambda home: read_pointer(f"{home}/pointer.json")),
    ],
)
def test_the_first_format_needs_no_key_and_a_later_one_is_refused(home, name, read):
    assert "format" not in json.loads((home / name).read_text()), "0.1.1 refuses unknown keys"
    first = read(str(home))
    change(home / name, format=1)
    assert first
    assert read(str(home)) == first
    change(home / name, format=2, unknown=True)
    with pytest.raises(UserError, match=UPGRADE):
        read(str(home))


def test_a_newer_list_of_forgotten_documents_is_not_overwritten(home):
    change(home / "forgotten.json", format=2)
    before = (home / "forgotten.json").read_bytes()
    with pytest.raises(UserError, match=UPGRADE):
        add_forgotten(str(home), [Forgotten(sample_id="1" * 16, family="t2i", records=())])
    assert (home / "forgotten.json").read_bytes() == before


@pytest.mark.parametrize(
    ("name", "kind", "load"),
    [
        ("transformer/config.json", TransformerConfig, load_transformer),
        ("joint/config.json", TokenizerConfig, load_tokenizer),
        ("semantic/text.json", TrainedOn, load_encoder),
    ],
)
def test_a_newer_model_is_refused_and_not_taken_for_damaged(home, name, kind, load):
    folder = (home / name).parent
    first = kind.load(folder)
    change(home / name, format=1)
    assert kind.load(folder) == first
    change(home / name, format=3, unknown=True)
    with pytest.raises(ValueError, match="upgrade nextscale"):
        kind.load(folder)
    with pytest.raises(UserError, match=NEWER_MODEL):
        load(str(folder))
    with pytest.raises(UserError, match=NEWER_MODEL):
        load_folder(folder)


def test_a_newer_model_in_a_home_is_not_to_be_removed(tmp_path):
    output = Output(str(tmp_path))
    file = output.publish("model/config.json", b'{"format": 3}')
    output.commit(Manifest(asset="a", partition=None, fingerprint="f", files=(file,), counts=Counts()))
    for load in (load_transformer, tokenizer_config):
        with pytest.raises(UserError, match=NEWER_MODEL):
            load(output.uri)
