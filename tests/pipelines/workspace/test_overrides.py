"""An override that misses the recipe's keys names them, and no default makes a valid override fail."""

import re
import shlex
import shutil
import warnings
from itertools import pairwise
from pathlib import Path

import pytest
import torch
from tests.published import replace_local_folder
from tests.unified_inputs import write_unified_inputs

import nextscale
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, list_shipped_files, shipped_recipes
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.reading import read_recipe

ROOT = Path(__file__).parents[3]
LAST_STAGES = {"photos": "pretrain", "finetune": "finetune", "folder": "pretrain_256", "demo": "sft"}


@pytest.fixture
def read(tmp_path, monkeypatch):
    """`read(recipe, *overrides)` reads a recipe as `run` does, on a machine without a GPU."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    replace_local_folder(monkeypatch, lambda name, weights: None)
    monkeypatch.setattr(Workspace, "remember_outputs", lambda self: None)
    return lambda recipe, *overrides: draft_with_fit(str(tmp_path / "home"), recipe, overrides)


def refusal(read, recipe, *overrides):
    with pytest.raises(UserError) as caught:
        read(recipe, *overrides)
    return caught.value


def held_out(workspace):
    return [stage.packing.held_out for stage in workspace.recipe.stages.values()]


@pytest.mark.parametrize("recipe", LAST_STAGES)
@pytest.mark.parametrize(
    "key", ["steps", "learning_rate", "other.steps", "stages.steps", "stages.other.steps"]
)
def test_a_wrong_key_names_the_recipes_own(read, recipe, key):
    error = refusal(read, recipe, f"{key}=2")
    assert error.where == "--set"
    assert f"'stages.{LAST_STAGES[recipe]}.{key.split('.')[-1]}'" in error.fix


@pytest.mark.parametrize(
    ("key", "meant"),
    [
        ("steps", "stages.pretrain.steps"),
        ("stpes", "stages.pretrain.steps"),
        ("pretrain.steps", "stages.pretrain.steps"),
        ("stage.pretrain.steps", "stages.pretrain.steps"),
        ("stages.pretrain.held_out", "stages.pretrain.packing.held_out"),
        ("uri", "sources.t2i.uri"),
        ("tokeniser.autoencoder", "tokenizer.autoencoder"),
    ],
)
def test_a_partial_key_gets_only_the_keys_that_apply(read, key, meant):
    assert str(refusal(read, "photos", f"{key}=2")) == f"--set: unknown key {key!r}. Did you mean {meant!r}?"


def test_python_overrides_get_the_same_error(tmp_path):
    with pytest.raises(UserError, match=r"no stage 'pretrain_256'. Did you mean 'stages.finetune.steps'"):
        nextscale.Project("finetune", tmp_path, {"stages.pretrain_256.steps": 500})


def test_a_missing_key_of_a_section_that_an_override_adds_is_blamed_on_the_override(read):
    assert refusal(read, "photos", "reinforcement.steps=2").where == "--set"


@pytest.mark.parametrize("recipe", LAST_STAGES)
def test_the_suggested_option_adds_the_stage_and_changes_no_other(read, recipe):
    option = shlex.split(refusal(read, recipe, "stages.more.steps=2").fix.partition("--set ")[2])[0]
    before = read(recipe)
    before.keep_recipe()
    for name in (recipe, None):
        stages = dict(read(name, option).recipe.stages)
        more, last = stages.pop("more"), stages[LAST_STAGES[recipe]]
        assert stages == before.recipe.stages
        assert (more.steps, more.packing.min_balance) == (2, last.packing.min_balance)
        assert more.packing.held_out == min(0.02, last.packing.held_out)


def test_a_stage_can_be_added_key_by_key(read):
    keys = ["level=photo", "steps=2", "learning_rate=1e-3", "packing.max_tokens=512"]
    with warnings.catch_warnings():
        warnings.simplefilter("error", Notice)
        assert "more" in read("photos", *(f"stages.more.{key}" for key in keys)).recipe.stages
    error = refusal(read, "photos", *(f"stages.more.{key}" for key in keys[:2]))
    assert error.what.endswith("a new stage also needs learning_rate, packing.max_tokens")


def test_a_valid_stage_that_may_be_unintended_is_added_with_a_warning(read):
    with pytest.warns(Notice, match="adds a new stage 'more'.*'stages.finetune.steps'"):
        workspace = read("finetune", "stages.finetune.packing.held_out=0.1", "stages.more.steps=2")
    assert held_out(workspace) == [0.1, 0.02]


def test_a_held_out_that_the_user_set_is_never_lowered(read, tmp_path):
    assert (
        "Use at most 0,"
        in refusal(read, "finetune", "stages.more={steps: 2, packing: {held_out: 0.02}}").what
    )
    file = tmp_path / "mine.yaml"
    text = (SHIPPED / "finetune.yaml").read_text()
    file.write_text(
        text.replace("\nevaluation:", "  more: {steps: 2, packing: {held_out: 0.02}}\nevaluation:")
    )
    with pytest.raises(UserError, match="more would hold out documents"):
        read_recipe(str(file))
    file.write_text(text.replace("\nevaluation:", "  more: {steps: 2}\nevaluation:"))
    assert read_recipe(str(file)).stages["more"].packing.held_out == 0


@pytest.mark.parametrize("is_resumed", [False, True])
@pytest.mark.parametrize(
    ("recipe", "stage", "value", "expected"),
    [
        ("demo", "alignment", 0, [0] * 3),
        ("folder", "alignment", 0, [0, 0]),
        ("folder", "alignment", 0.05, [0.05, 0.05]),
        ("folder", "pretrain_256", 0.01, [0.12, 0.01]),
        ("folder", "pretrain_256", 0.05, [0.12, 0.05]),
        ("folder", "pretrain_256", 0.2, [0.2, 0.2]),
    ],
)
def test_defaults_and_fitted_values_give_way_to_held_out(read, is_resumed, recipe, stage, value, expected):
    if is_resumed:
        read(recipe).keep_recipe()
    for _ in range(2):  # the same command gives the same recipe again
        workspace = read(None if is_resumed else recipe, f"stages.{stage}.packing.held_out={value}")
        assert held_out(workspace) == expected
        workspace.keep_recipe()


def test_the_hint_to_pad_works_for_an_inherited_level(read):
    plain = read("finetune").recipe
    name = plain.stages["finetune"].level
    assert read("finetune", f"levels.{name}.pad=true").recipe.levels == plain.levels
    assert not read("finetune", f"levels.{name}.pad=false").recipe.levels[name].pad


def find_examples():
    """Yield each command with `--set` that names a shipped recipe, or that is in a help text."""
    helps = sorted((ROOT / "pipelines/cli").glob("*.py"))
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")), *list_shipped_files().values()]
    for path in [
        *helps,
        *(page for page in pages if page.name not in ("recipe.md", "commands.md", "api.md")),
    ]:
        text = path.read_text().replace("\\\n", " ").replace(",\n    ", ", ")
        pattern = (
            r"- `nextscale (run|plan|up|demo) (.*?)`"
            if path in helps
            else r"nextscale (run|plan|up|demo) ([^`\n]*)"
        )
        for command, arguments in re.findall(pattern, text):
            words = shlex.split(arguments, comments=True) if "--set " in arguments else []
            overrides = [words[at + 1] for at, word in enumerate(words) if word == "--set"]
            recipe = "demo" if command == "demo" else dict(pairwise(words)).get("--recipe")
            # These examples need a model that the user has trained or exported.
            if not overrides or re.search(r"\./my-model|/4f0c2a19|mine\.py", arguments):
                continue
            if words[0].startswith("./"):  # `nextscale run FOLDER` finds the sources itself.
                overrides.insert(0, f"sources.t2i.uri={words[0]}")
            if recipe in shipped_recipes():
                yield recipe, tuple(overrides)
            elif path in helps:
                yield from ((name, tuple(overrides)) for name in LAST_STAGES)


@pytest.mark.integration
def test_examples_work_with_the_recipe_that_they_are_shown_for(read, tmp_path, monkeypatch):
    # The recipe `unified` recognises the kind of some sources by their files, so these folders must exist.
    write_unified_inputs(tmp_path)
    shutil.copytree(tmp_path / "edits", tmp_path / "pairs")
    shutil.copytree(tmp_path / "edits", tmp_path / "data/edits")
    monkeypatch.chdir(tmp_path)
    options = (ROOT / "pipelines/cli/arguments/options.py").read_text()
    general = re.search(r"one recipe setting.*?`(.*?)`", options)[1]
    examples = {*find_examples(), *((name, (general,)) for name in LAST_STAGES)}
    assert len(examples) > 20
    for recipe, overrides in sorted(examples):
        read(recipe, *overrides)
