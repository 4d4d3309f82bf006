"""Recipes of every format load and mean what they meant."""

import re
import subprocess
import sys
import warnings
from pathlib import Path

import pytest
import yaml
from tests.forked_workers import warm_python

from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.recipe import Recipe, read_recipe
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.settings import Stage
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

OLD = Path(__file__).with_name("recipes-0.1.0")
UNSTATED = OLD / "everything.yaml"
"""Valid in both releases that wrote no `format`."""
EXAMPLES = re.split(r"^--- .*\n", (OLD / "examples.yaml").read_text(), flags=re.MULTILINE)[1:]

pytestmark = pytest.mark.filterwarnings("error")


@pytest.fixture
def old_spellings():
    warnings.simplefilter("ignore", DeprecationWarning)


def written(folder, text):
    (folder / "recipe.yaml").write_text(text)
    return str(folder / "recipe.yaml")


def edited(folder, old, new):
    assert old in UNSTATED.read_text()
    return written(folder, UNSTATED.read_text().replace(old, new, 1))


def meanings(recipe):
    """The settings whose defaults differ between formats 1 and 2."""
    stage = recipe.stages["pretrain_256"]
    return (
        recipe.format,
        recipe.model.context_mode,
        recipe.device,
        recipe.curation.t2i.across_drops,
        stage.packing.held_out,
        stage.decay_embeddings,
    )


FIRST = (1, "shifted", "cpu", False, 0, True)
SECOND = (2, "native", "auto", True, 0.02, False)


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


def test_the_format_decides_the_defaults():
    assert meanings(read_recipe(str(UNSTATED), ["format=1"])) == FIRST
    assert meanings(read_recipe(str(UNSTATED), ["format=2"])) == SECOND


def test_what_a_recipe_says_wins_over_its_format():
    recipe = read_recipe(
        str(UNSTATED), ["format=1", "stages.pretrain_256.packing.held_out=0.1", "device=cuda"]
    )
    assert meanings(recipe) == (1, "shifted", "cuda", False, 0.1, True)
    assert recipe.stages["pretrain_512"].packing.held_out == 0, "although an anchor shares the group"


@pytest.mark.usefixtures("old_spellings")
@pytest.mark.parametrize("name", ["demo", "folder", "everything"])
def test_every_key_has_the_value_that_the_first_release_gave_it(name):
    short = UNSTATED if name == "everything" else SHIPPED / "format-1" / f"{name}.yaml"
    recipe = read_recipe(str(short), assumed_format=1)
    stored = OLD / f"{name}-stored.yaml"
    assert read_recipe(str(stored), assumed_format=2) == recipe
    then = yaml.safe_load(stored.read_text().replace("preset: demo", "preset: scenes-128"))
    assert is_within(then, recipe.model_dump(mode="json"))
    assert not is_within(then, read_recipe(str(short), ["format=2"]).model_dump(mode="json"))


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_the_examples_of_the_first_release_load(example, tmp_path):
    values = yaml.safe_load(example)
    text = yaml.safe_dump(merged(yaml.safe_load(UNSTATED.read_text()), values), sort_keys=False)
    assert is_within(values, read_recipe(written(tmp_path, text), assumed_format=1).model_dump(mode="json"))


@pytest.mark.parametrize("number", [1, 2])
def test_a_stored_recipe_loads_as_the_same_one(number, tmp_path):
    later = ["sources.t2i.parts.drawn.generator=2", "stages.pretrain_256.decay_embeddings=false"]
    recipe = read_recipe(str(UNSTATED), later, assumed_format=number)
    stored = written(tmp_path, yaml.safe_dump(recipe.model_dump(mode="json"), sort_keys=False))
    assert read_recipe(stored, assumed_format=3 - number) == recipe
    assert Recipe.model_validate(recipe.model_dump()) == recipe


def test_shipped_recipes_state_their_format():
    stated = {path: yaml.safe_load(path.read_text()).get("format") for path in SHIPPED.rglob("*.yaml")}
    earlier = {"format-1": 1, "format-2": 2, "0.1.1": 2}
    assert stated == {path: earlier.get(path.parent.name, 3) for path in stated}


def test_a_recipe_that_shows_no_format_has_the_second_and_is_warned_about_once():
    with pytest.warns(UserWarning, match="everything.yaml: .*`format: 1`.*`format: 2`") as caught:
        # A name that YAML reads as a list makes the loader validate twice.
        recipe = load_yaml_model(Recipe, str(UNSTATED), ["name=[draft]"])
    assert meanings(recipe) == SECOND
    assert [warning.filename for warning in caught] == [__file__]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("name:", "benchmarks: {}\nname:"),
        ("count: 10", "count: 10, hold_out: false"),
        ("    steps: 1\n", "    epochs: 1\n"),
        ("pixel: {", "pixel: {start_from: null, "),
        ("preset: tiny, level", "preset: scenes, level"),
        ('level: "256", face', 'level: ["256"], face'),
        ("evaluation: {", "evaluation: {prompts: 12, "),
        ("kind: omnicorpus, ", ""),
    ],
)
def test_what_only_the_second_release_knew_shows_its_format(old, new, tmp_path):
    assert meanings(read_recipe(edited(tmp_path, old, new), assumed_format=1)) == SECOND


@pytest.mark.usefixtures("old_spellings")
@pytest.mark.parametrize("preset", ["tiny", "demo"])
def test_a_recipe_that_the_second_release_stored_has_its_format(preset):
    values = read_recipe(str(UNSTATED), assumed_format=2).model_dump(mode="json", exclude={"format"})
    values["tokenizer"]["preset"] = preset
    assert meanings(Recipe.model_validate(values)) == SECOND


def test_an_override_does_not_change_what_the_other_keys_mean():
    new_key = ["stages.pretrain_256.threads=4"]
    assert meanings(load_yaml_model(Recipe, str(OLD / "folder-stored.yaml"), new_key)) == FIRST
    assert meanings(read_recipe(str(UNSTATED), new_key, assumed_format=1)) == FIRST
    assert meanings(read_recipe(str(UNSTATED), new_key)) == SECOND


def test_the_preset_demo_shows_the_first_format_and_names_its_successor(tmp_path):
    with pytest.deprecated_call(match="tokenizer.preset: 'demo' is now called 'scenes-128'"):
        recipe = read_recipe(edited(tmp_path, "preset: tiny, level", "preset: demo, level"), assumed_format=2)
    assert meanings(recipe) == FIRST
    with pytest.deprecated_call(match="scenes-128"):
        overridden = read_recipe(str(SHIPPED / "folder.yaml"), ["tokenizer.preset=demo"])
    assert (overridden.format, overridden.tokenizer.preset) == (3, recipe.tokenizer.preset)
    config = TokenizerConfig.preset(recipe.tokenizer.preset)
    assert (config.codebook_size, config.stride) == (128, 8)


def test_sections_that_a_program_built_get_the_defaults_of_the_format():
    values = yaml.safe_load(UNSTATED.read_text())
    stage = Stage(level="256", steps=1, learning_rate=1, packing=Packing(max_tokens=64))
    values |= {"model": Model(preset="tiny"), "stages": dict.fromkeys(values["stages"], stage)}
    assert meanings(Recipe(format=1, **values)) == FIRST
    assert meanings(Recipe(format=2, **values)) == SECOND, "the sections themselves are unchanged"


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
        (
            "stages.rl={level: '256', steps: 7, learning_rate: 1, packing: {max_tokens: 64}}",
            "stages.rl.steps",
            7,
        ),
    ],
)
def test_what_only_the_first_format_allows(override, path, value):
    found = read_recipe(str(UNSTATED), [override], assumed_format=1).model_dump()
    for key in path.split("."):
        found = found[key]
    assert found == value
    with pytest.raises(UserError):
        read_recipe(str(UNSTATED), [override], assumed_format=2)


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
        read_recipe(edited(tmp_path, old, new), assumed_format=1)


def test_the_command_line_prints_a_warning_as_one_line(tmp_path):
    command = [warm_python(), "-c", "from nextscale.pipelines.cli.main import main; main()"]
    # With a file as its home, it ends right after reading the recipe.
    arguments = ["run", "--recipe", str(UNSTATED), "--home", written(tmp_path, "")]
    done = subprocess.run([*command, *arguments], capture_output=True, text=True, check=False)
    warning, error = done.stderr.splitlines()
    assert warning.startswith(f"warning: {UNSTATED}: the recipe states no format")
    assert error.startswith("error: ")
