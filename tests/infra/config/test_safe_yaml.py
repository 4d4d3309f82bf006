"""Stored YAML does not depend on which of PyYAML's two emitters writes it."""

import pytest
import yaml

from nextscale.infra.config.safe_yaml import dump, load_stored


@pytest.mark.parametrize("text", ["a cat " * 30, "off", "0.5", "a 🐈", "cat" * 40 + "\r\ndog", "\udcff.jpg"])
def test_a_text_is_written_as_by_the_python_emitter(text):
    values = {"prompts": [text]}
    written = dump(values, allow_unicode=True)
    assert written == yaml.safe_dump(values, allow_unicode=True)
    assert load_stored(written.encode()) == values


@pytest.mark.parametrize("name", ["cat", "猫"])
def test_a_text_that_a_recipe_would_read_as_a_number_is_quoted(name):
    assert dump({name: "1e-3"}, allow_unicode=True) == f"{name}: '1e-3'\n"
