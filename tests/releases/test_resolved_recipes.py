"""A home resolves the commands that it has run to the recipes that its release recorded for them."""

import re
from dataclasses import replace
from functools import lru_cache

import pytest
import yaml
from tests.releases.resolved_recipes import (
    CASES,
    CLUSTER,
    Command,
    execute,
    read_case,
    read_record,
    write_images,
)

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes

pytestmark = [pytest.mark.integration, pytest.mark.core]

PLAIN = Command(None, ())

UNSAFE = {"vlm.api_key", "curation.redact"}
"""The keys of the shipped recipes whose defaults no home keeps."""

CHANGED_FOR_NEW_HOMES = {"": ("vlm.batch_size",), "unified": ("stages",)}
"""The keys in which a new home may differ from one of the last release, by a pattern for the case's name."""


@pytest.fixture
def recorded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_images(tmp_path)
    return lambda name, release="0.4.0": read_case(release, name, tmp_path)


def restore(files, home):
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    return home


@lru_cache(maxsize=4)
def parse(text):
    """Read a stored recipe without the conversion that is under test. Its keys are spelt out."""
    values = yaml.load(text, yaml.CSafeLoader) | {"format": 3}
    return Recipe.model_validate(values, context=AT_BASELINE.context)


def differing_keys(now, then):
    # Releases did not store whether a home shares images, which changes no fingerprint.
    return sorted(list_changes(parse(then), parse(now)).keys() - {"share_images"} - UNSAFE)


@pytest.mark.parametrize("name", read_record("0.4.0"))
def test_a_home_without_layers_keeps_its_recipe(recorded, tmp_path, name):
    case, (*_, last) = recorded(name), CASES[name]
    home = restore(case["after"], tmp_path / case["home"])
    for command in (last, PLAIN, replace(last, gpu=8), Command(None, ("seed=0",))):
        assert differing_keys(execute(command, home), case["recipe"]) == []


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"])
def test_a_home_with_layers_keeps_its_recipe(recorded, tmp_path, release, name):
    case, (*_, last) = recorded(name, release), CASES[name]
    home = restore(case["after"], tmp_path / case["home"])
    # In 0.5.0, no fit depended on the number of GPUs, or on those of a cluster.
    has_gpus = release == "0.5.0" and (last.gpu or CLUSTER in last.settings or not last.fit)
    for command in (Command(None, ("seed=0",)), replace(last, gpu=8) if has_gpus else last):
        assert differing_keys(execute(command, home), case["recipe"]) == []
    layers = nextscale.Project(home=str(home)).recipe()
    assert not [one for one in layers if one["origin"] == "a change of the stored recipe"]


@pytest.mark.parametrize("name", CASES)
def test_a_command_gives_the_recipe_of_the_last_release(recorded, tmp_path, name):
    case = recorded(name, "0.9.0")
    recipe = execute(CASES[name][-1], restore(case["before"], tmp_path / case["home"]))
    changed = (key for cases, keys in CHANGED_FOR_NEW_HOMES.items() if re.match(cases, name) for key in keys)
    assert set(differing_keys(recipe, case["recipe"])) <= set(() if case["before"] else changed)


def test_a_new_home_differs_from_one_without_layers(recorded, tmp_path):
    case, (command,) = recorded("finetune"), CASES["finetune"]
    recipe = execute(replace(command, gpu=8), tmp_path / "new")
    assert {"stages.finetune.workers", "inference.fast_kernels"} <= {*differing_keys(recipe, case["recipe"])}


def test_a_home_without_layers_takes_new_settings_but_no_other_size(recorded, tmp_path):
    case, (command,) = recorded("photos"), CASES["photos"]
    home = restore(case["after"], tmp_path / case["home"])
    more = replace(command, settings=(*command.settings, "seed=1"))
    assert differing_keys(execute(more, home), case["recipe"]) == ["seed"]
    mixed = ("sources.edit.uri=edits", "stages.pretrain.mixture={t2i: 1, edit: 1}")
    assert yaml.safe_load(execute(Command(None, mixed), home))["curation"]["edit"]
    with pytest.raises(UserError, match=r"--fit: this home keeps the recipe as it last ran.* new home"):
        execute(replace(command, fit="256"), home)
