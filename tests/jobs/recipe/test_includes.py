"""The recipe key `include`, which takes sections from shipped recipes."""

import json
import shutil

import pytest
from tests.unfitted import begin

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import includes
from nextscale.jobs.recipe.includes import parse_recipe
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.reading import read_recipe

OWN = """format: 3
name: mine
include: {photos: [sources, levels, tokenizer, model, stages, curation.t2i]}
"""


def write(tmp_path, text):
    (tmp_path / "mine.yaml").write_text(text)
    return str(tmp_path / "mine.yaml")


def test_own_values_override_the_included_ones_key_by_key(tmp_path):
    own = "curation: {t2i: {filters: {min_side: 99}}}\nstages: {pretrain: {mixture: {understanding: 0}}}\n"
    recipe = read_recipe(write(tmp_path, OWN + own + "sources: {t2i: {kind: scenes, count: 5}}"))
    assert (recipe.curation.t2i.filters.min_side, recipe.curation.t2i.filters.max_frame) == (99, 1)
    assert recipe.stages["pretrain"].mixture == {"t2i": 0.87, "understanding": 0}
    assert recipe.sources.t2i.kind == "scenes"  # Another kind does not inherit the folder's `uri`.
    assert recipe.curation.understanding is None
    assert recipe.include == {}


def test_an_included_recipe_may_include_another(tmp_path):
    keys = "[curation, levels, tokenizer, model, stages]"
    text = f"format: 3\nname: mine\ninclude: {{nextflow: {keys}}}\nsources: {{t2i: {{uri: photos}}}}"
    assert read_recipe(write(tmp_path, text)).curation.edit.max_bad == 0.5


def test_a_value_is_traced_to_the_line_of_the_file_that_sets_it(tmp_path):
    text = "format: 3\nname: mine\ninclude: {nextflow: [curation]}\ncuration: {edit: {met: 0.5}}\n"
    draft = start_draft(str(tmp_path / "home"), write(tmp_path, text))
    assert draft.locate("curation.edit.met").endswith("mine.yaml:4")
    setters = {"curation.t2i.embedding": "nextflow.yaml", "curation.edit.max_bad": "unified-scratch.yaml"}
    for key, expected in setters.items():
        name, line = draft.locate(key).split(":")
        assert name == expected
        assert f"{key.split('.')[-1]}:" in (includes.SHIPPED / name).read_text().splitlines()[int(line) - 1]


@pytest.mark.parametrize(
    ("include", "message"),
    [
        ("{../../secret: [vlm]}", "no recipe '../../secret' is shipped"),
        ("{photos: [vlmm]}", "the recipe photos does not set 'vlmm'"),
        ("{photos: [name.first]}", "does not set 'name.first'"),
        ("{photos: vlm}", "include must name a shipped recipe, or list keys"),
        ("{photos: []}", "include must name a shipped recipe, or list keys"),
        ("''", "include must name a shipped recipe"),
        ("photo", "no recipe 'photo' is shipped"),
    ],
)
def test_a_wrong_include_is_refused_with_its_line(tmp_path, include, message):
    with pytest.raises(UserError, match=message) as refusal:
        read_recipe(write(tmp_path, f"format: 3\nname: mine\ninclude: {include}\n"))
    assert refusal.value.where.endswith("mine.yaml:3")


def test_a_setting_cannot_include(tmp_path):
    with pytest.raises(UserError, match="include works only in a recipe's file"):
        begin(str(tmp_path), "photos", ["include={folder: [vlm]}"])


def test_an_upgrade_of_the_included_recipe_changes_only_new_homes(tmp_path, monkeypatch):
    path = write(tmp_path, OWN + "stages: {pretrain: {mixture: {understanding: 0}}}")
    first = begin(str(tmp_path / "home"), path).recipe
    assert json.loads((tmp_path / "home/recipes/layers.json").read_text())["format"] == 4
    upgraded = shutil.copytree(includes.SHIPPED, tmp_path / "recipes") / "unified-scratch.yaml"
    upgraded.write_text(upgraded.read_text().replace("min_side: 64", "min_side: 70"))
    monkeypatch.setattr(includes, "SHIPPED", upgraded.parent)
    assert begin(str(tmp_path / "home"), path).recipe == first
    assert begin(str(tmp_path / "home"), None, ["seed=1"]).recipe.curation == first.curation
    copy = shutil.copy(path, tmp_path / "copy.yaml")
    assert begin(str(tmp_path / "home"), str(copy)).recipe.curation.t2i.filters.min_side == 70
    assert begin(str(tmp_path / "new"), path).recipe.curation.t2i.filters.min_side == 70


def test_a_key_that_the_included_recipe_leaves_at_its_default_adds_nothing():
    assert parse_recipe("include: {unified-scratch: [inference, curation.check_texts]}", "mine.yaml") == {}
