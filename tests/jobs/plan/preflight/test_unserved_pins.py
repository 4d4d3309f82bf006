"""A pin that the hub does not serve is replaced, unless an output was built with it."""

import json

import pytest
from tests.unfitted import draft

from nextscale.jobs.common.fingerprints.pins import find_pin, pin
from nextscale.jobs.common.models.settings import Model
from nextscale.model.exports.folders import find_weights

MODEL = Model(pretrained="we/model")
OUTPUT = "checkpoints/first/0123456789abcdef"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_a_new_home_pins_the_served_commit(hub, tmp_path):
    served = hub.push("we/model", {"config.json": b"{}"})
    hub.name_unserved_commit("we/model")
    pin(str(tmp_path), MODEL)
    assert find_pin(str(tmp_path), "we/model") == served


@pytest.mark.parametrize("file", [None, "manifest.parquet", "units/0.json"])
def test_a_pin_is_replaced_only_if_its_jobs_wrote_nothing(hub, tmp_path, file):
    served = hub.push("we/model", {"config.json": b"{}"})
    unserved = hub.name_unserved_commit("we/model")
    write(tmp_path / "recipes/models/we%2Fmodel", unserved)
    record = write(
        tmp_path / f"recipes/outputs/{OUTPUT}.json", json.dumps({"models": {"we/model": unserved}})
    )
    other = write(tmp_path / "recipes/outputs/raw/t2i/0.json", json.dumps({"models": {}}))
    write(tmp_path / "raw/t2i/0/manifest.parquet", "an output without this model")
    if file:
        write(tmp_path / OUTPUT / file, "built")
    pin(str(tmp_path), MODEL)
    assert find_pin(str(tmp_path), "we/model") == (unserved if file else served)
    assert (record.exists(), other.exists()) == (bool(file), True)


@pytest.mark.integration
def test_a_recipe_inherits_from_a_model_whose_pin_will_be_replaced(hub, tmp_path):
    hub.push("we/model", find_weights("builtin/"))
    unserved = hub.name_unserved_commit("we/model")
    write(tmp_path / "recipes/models/we%2Fmodel", unserved)
    recipe = draft(str(tmp_path), "finetune", ["model.pretrained=we/model"]).recipe
    assert recipe.tokenizer.pretrained == "we/model"
    assert find_pin(str(tmp_path), "we/model") == unserved
