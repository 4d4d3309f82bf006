"""Recipes of every format load and mean what they meant."""

import re
import sys
from pathlib import Path

import pytest
import yaml
from tests.unfitted import draft

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.project import load_recipe

OLD = Path(__file__).with_name("recipes-0.1.0")
UNSTATED = OLD / "everything.yaml"
"""A recipe that is valid in every format, and states none."""
EXAMPLES = re.split(r"^--- .*\n", (OLD / "examples.yaml").read_text(), flags=re.MULTILINE)[1:]

pytestmark = pytest.mark.filterwarnings("error")


def written(folder, text):
    (folder / "recipe.yaml").write_text(text)
    return str(folder / "recipe.yaml")


def edited(folder, old, new):
    assert old in UNSTATED.read_text()
    return written(folder, UNSTATED.read_text().replace(old, new, 1))


def meanings(recipe):
    """The settings whose defaults differ between the formats."""
    stage = recipe.stages["pretrain_256"]
    return (
        recipe.inference.fast_kernels,
        recipe.curation.subject.pairs_per_picture,
        recipe.model.context_mode,
        recipe.device,
        recipe.curation.t2i.across_drops,
        stage.packing.held_out,
        stage.decay_embeddings,
    )


FIRST = (None, 3, "shifted", "cpu", False, 0, True)
SECOND = (None, 3, "native", "auto", True, 0.02, False)
CURRENT = (True, 5, *SECOND[2:])


def is_within(part, whole):
    if isinstance(part, dict):
        return all(key in whole and is_within(value, whole[key]) for key, value in part.items())
    return part == whole


def merged(base, example):
    """A recipe with an example's keys; a source or a model of another kind is replaced whole."""
    if not isinstance(base, dict) or not isinstance(example, dict):
        return example
    if (
        example.get("kind", base.get("kind")) != base.get("kind")
        or "parts" in example
        or "pretrained" in example
    ):
        return example
    return base | {key: merged(base.get(key), value) for key, value in example.items()}


@pytest.mark.parametrize(("number", "expected"), [(1, FIRST), (2, SECOND), (3, CURRENT), (None, CURRENT)])
def test_the_format_decides_the_defaults_in_dagster_and_in_a_command(tmp_path, number, expected):
    path = edited(tmp_path, "name:", f"format: {number}\nname:" if number else "name:")
    for recipe in (load_recipe(path), draft(str(tmp_path / "home"), path).recipe):
        assert (recipe.format, meanings(recipe)) == (3, expected)
        assert Recipe.model_validate(recipe.model_dump()) == recipe


def test_the_origin_of_a_formats_default_is_shown(tmp_path):
    project = nextscale.Project(edited(tmp_path, "name:", "format: 1\nname:"), home=tmp_path / "home")
    (value,) = project.recipe("model.context_mode")
    assert (value["value"], value["layer"], value["origin"][:15]) == ("shifted", "default", "earlier default")


def test_what_a_recipe_says_wins_over_its_format():
    recipe = load_recipe(
        str(UNSTATED), ["format=1", "stages.pretrain_256.packing.held_out=0.1", "device=cuda"]
    )
    assert meanings(recipe) == (None, 3, "shifted", "cuda", False, 0.1, True)
    assert recipe.stages["pretrain_512"].packing.held_out == 0, "although an anchor shares the group"


def test_every_key_has_the_value_that_the_first_release_gave_it():
    then = yaml.safe_load((OLD / "everything-stored.yaml").read_text())
    then["vlm"]["api_key"] = None  # No format keeps this default, which leaked OpenAI's key.
    for number in (1, 2):
        values = load_recipe(str(UNSTATED), [f"format={number}"]).model_dump(mode="json")
        assert is_within(then, values) == (number == 1)


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_the_examples_of_the_first_release_load(example, tmp_path):
    values = yaml.safe_load(example)
    text = yaml.safe_dump(merged(yaml.safe_load(UNSTATED.read_text()), values), sort_keys=False)
    assert is_within(values, load_recipe(written(tmp_path, text), ["format=1"]).model_dump(mode="json"))


@pytest.mark.parametrize(("number", "expected"), [(2, {"edit"}), (3, {"t2i", "edit"})])
def test_only_the_current_format_keeps_the_other_entries_of_a_default(tmp_path, number, expected):
    path = written(tmp_path, f"format: {number}\n" + re.sub(r" +mixture:.*\n", "", UNSTATED.read_text()))
    recipe = draft(str(tmp_path / "home"), path, ["stages.pretrain_512.mixture.edit=1"]).recipe
    assert recipe.stages["pretrain_512"].mixture.keys() == expected


@pytest.mark.parametrize(
    ("override", "path", "value"),
    [
        ("curation.t2i.filters.max_aspect=.inf", "curation.t2i.filters.max_aspect", sys.float_info.max),
        ("seed=0x2a", "seed", 42),
        (
            "stages.pretrain_256.packing.repeats={video: 3, edit: 2}",
            "stages.pretrain_256.packing.repeats",
            {"edit": 2},
        ),
        ("tokenizer.preset=demo", "tokenizer.preset", "scenes-128"),
    ],
)
def test_what_only_the_first_format_allows(override, path, value):
    found = load_recipe(str(UNSTATED), ["format=1", override]).model_dump()
    for key in path.split("."):
        found = found[key]
    assert found == value
    if path != "tokenizer.preset":  # A preset is looked up only when the tokenizer is built.
        with pytest.raises(UserError):
            load_recipe(str(UNSTATED), ["format=2", override])


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (
            "name:",
            "newer_key: 1\nformat: 4\nname:",
            ":3: format: 4 is from a newer release.* Upgrade nextscale$",
        ),
        ("name:", "format: 0\nname:", ":2: format: "),
        ("name:", "format: [1]\nname:", ":2: format: "),
        ("max_tokens: 4096", "max_token: 4096", ":25: unknown key 'stages.pretrain_256.packing.max_token'"),
        ("model: {preset: tiny}", "model: tiny", ":18: 'model' is a group of settings"),
        ("model: {preset: tiny}", "", "'model' is missing"),
        ("    packing: {max_tokens: 4096}\n", "", "'stages.pretrain_256.packing' is missing"),
        ("count: 10", "count: ten", ":4: sources.t2i.parts.drawn.count: "),
    ],
)
def test_errors_name_the_line_that_was_typed(old, new, message, tmp_path):
    with pytest.raises(UserError, match=message):
        load_recipe(edited(tmp_path, old, new), [] if "format" in new else ["format=1"])
