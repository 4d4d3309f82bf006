"""A stage that starts from a model of dialogues keeps its chat format."""

import json

import pytest
from tests.unfitted import draft

from nextscale.infra.errors import UserError
from nextscale.jobs.train.base_model import base_of

STAGE = {
    "level": "small",
    "steps": 2,
    "warmup_steps": 1,
    "learning_rate": 1e-4,
    "packing": {"max_tokens": 64},
}


@pytest.fixture
def resolve(tmp_path):
    def load(**stages):
        recipe = {
            "name": "mine",
            "sources": {"t2i": {"kind": "scenes", "count": 2}},
            "levels": {"small": {"schedule": [1, 2], "cell": 8}},
            "tokenizer": {"pretrained": "builtin", "level": "small"},
            "model": {"preset": "tiny"},
            "stages": {name: STAGE | stage for name, stage in stages.items()},
        }
        (tmp_path / "recipe.yaml").write_text(json.dumps(recipe))
        return draft(str(tmp_path / "home"), str(tmp_path / "recipe.yaml")).recipe

    return load


@pytest.mark.parametrize("start", ["builtin", "builtin/transformer"])
def test_the_chat_format_passes_to_the_stages_that_do_not_set_it(resolve, start):
    recipe = resolve(a={"start_from": start}, b={}, c={"dialogue": False}, d={}, e={"start_from": "b@1"})
    assert [one.dialogue for one in recipe.stages.values()] == [True, True, False, False, True]
    assert base_of("a", recipe.stages["a"].start_from, recipe.model, weights=False).config.dialogue


def test_a_model_without_the_format_passes_none_on_and_a_wrong_name_is_refused(resolve):
    assert not resolve(a={"start_from": "flowers"}).stages["a"].dialogue
    with pytest.raises(UserError, match="neither an earlier stage nor a model"):
        resolve(a={"start_from": "bultin"})
