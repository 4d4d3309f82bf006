"""The notices cover every shipped model and every image of the docs, and each model card has a licence."""

import re
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[1]
MODELS = sorted(one.name for one in (ROOT / "model/weights").iterdir() if any(one.rglob("*.safetensors")))


def listed_names(heading):
    """Return the names in the first column of the first table below a heading of the notices."""
    section = (ROOT / "THIRD_PARTY_NOTICES.md").read_text("utf-8").split(f"\n## {heading}\n")[1]
    table = next(block for block in section.split("\n\n") if block.startswith("|"))
    return sorted(name for row in table.splitlines() for name in re.findall("`(.+?)`", row.split("|")[1]))


def test_the_notices_list_exactly_the_shipped_models():
    assert listed_names("Shipped models") == MODELS


def test_the_notices_list_exactly_the_images_of_the_docs():
    images = sorted(file.name for file in (ROOT / "docs/pictures").glob("[!.]*"))
    assert listed_names("Images in the documentation") == images


@pytest.mark.parametrize("model", MODELS)
def test_a_model_card_states_the_licence_that_the_notices_give(model):
    card = (ROOT / "model/weights" / model / "README.md").read_text("utf-8")
    assert card.startswith("---\n")
    assert yaml.safe_load(card.split("---\n")[1]).get("license") == "apache-2.0"
