"""One field of the transformer's configuration is all that an option needs to reach the rest."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.configuration import reconfigure_transformer
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer, transformer_config
from nextscale.jobs.common.models.settings import Model
from nextscale.model.exports.text_loading import load_text
from nextscale.model.transformer import config
from nextscale.pipelines.workspace.recipes.reading import read_recipe

RECIPE = str(Path(__file__).parents[4] / "pipelines/recipes/demo.yaml")

FIELDS = '''\
    cap: Option[float] = 0.0
    """Soft cap of logits."""
    unmarked: float = 0.0

'''

PROGRAM = """
import json, pathlib, sys
import nextscale.model.transformer

folder, path = pathlib.Path(sys.argv[1]), sys.argv[2]
nextscale.model.transformer.__path__.insert(0, str(folder))

from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.configuration import apply_options
from nextscale.pipelines.workspace.recipes.reading import read_recipe
from nextscale.jobs.recipe.schema import recipe_schema
from nextscale.model.transformer.config import TransformerConfig

found = {"keys": recipe_schema()["$defs"]["Model"]["properties"]}
start = TransformerConfig.preset("tiny", text_vocabulary=9, codebook_size=4, codebook_width=2, end_id=0)
for number, value in enumerate(["null", "30", "null", "0"]):  # each starts from the one before
    model = read_recipe(path, [f"model.cap={value}"]).model
    apply_options(start, model, is_trained=number > 0).save(folder / str(number))
    start = TransformerConfig.load(folder / str(number))
    found[number] = as_compared(model)
print(json.dumps(found | {"has_torch": "torch" in sys.modules}))
"""


@pytest.mark.integration
def test_a_new_option_reaches_recipe_reference_fingerprint_and_stored_models(tmp_path):
    last = "    def __post_init__"
    (tmp_path / "config.py").write_text(Path(config.__file__).read_text().replace(last, FIELDS + last))
    found = json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path, RECIPE]))
    description = "Soft cap of logits. null: as the model to start from, or else 0.0."
    assert found["keys"]["cap"]["description"] == description
    assert "unmarked" not in found["keys"]
    without = as_compared(read_recipe(RECIPE).model)
    assert (found["0"], found["1"]) == (without, without | {"cap": 30})
    stored = [json.loads((tmp_path / number / "config.json").read_text()) for number in "0123"]
    assert [one.get("cap") for one in stored] == [None, 30, 30, None]
    assert not found["has_torch"]


def test_packs_and_estimates_have_the_configuration_that_is_trained():
    model = Model(pretrained="builtin", context_mode="final", extra_inputs=["source"], separate_heads=True)
    start = load_transformer("builtin/transformer")
    expected = transformer_config(model, load_text("builtin"), load_tokenizer("builtin/joint").config)
    assert reconfigure_transformer(start, model, 0).config == expected != start.config


def test_a_trained_model_gets_an_option_in_its_modules_unless_that_needs_other_weights():
    start = load_transformer("builtin/transformer")
    changed = start.with_config(replace(start.config, input_features="residual"))
    assert (start.visual.accumulated, changed.visual.accumulated) == (True, False)
    assert changed.lm_head.weight.equal(start.lm_head.weight)
    with pytest.raises(ValueError, match="changing qk_norm needs other weights"):
        start.with_config(replace(start.config, qk_norm=True))
