"""A default can change in the code alone. A home keeps its values, unless the old default was unsafe."""

import json
import os
import shutil
from pathlib import Path

import pytest
from tests.pipelines.cli.command_batch import run_commands
from tests.releases.old_homes import RECIPE, OldProject
from tests.shipped_recipes import list_required_settings
from tests.unfitted import begin, draft

from docs.tools.baseline import format_baseline
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.recipes import parse_stored, recipe_bytes
from nextscale.jobs.common.fingerprints.baseline import BASELINE, BASELINE_FILE, list_sections
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

ROOT = Path(__file__).parents[2]

DECAY = ("jobs/train/settings.py", "decay_embeddings: bool = False", "decay_embeddings: bool = True")
CHANGES = {
    "stages.pretrain.decay_embeddings": (DECAY, False, True),
    "curation.t2i.scores.foreign.min": (
        ("jobs/curate/scores/builtin_settings.py", "min: float | None = 0.01", "min: float | None = 0.02"),
        0.01,
        0.02,
    ),
    # Unlike the others, this key is always fingerprinted, and lies in a section that the recipe leaves out.
    "curation.text.filters.min_stop_words": (
        (
            "jobs/curate/text/settings.py",
            "min_stop_words: int = Field(default=2",
            "min_stop_words: int = Field(default=3",
        ),
        2,
        3,
    ),
}
"""The edit of the source that changes each key's default, with the old and the new default."""

UNSAFE = (
    DECAY,
    ("assets/home/home_file.py", "FORMAT = 4", "FORMAT = 5"),
    (
        "pipelines/migrate/unsafe_defaults.py",
        "UnsafeDefault] = (",
        "UnsafeDefault] = (UnsafeDefault(5, 'Stage', 'decay_embeddings', True, 'embeddings exploded'),",
    ),
)


@pytest.fixture
def open_project(tmp_path, tmp_path_factory, monkeypatch, capfd):
    return lambda release: OldProject(release, tmp_path / "project", tmp_path_factory, monkeypatch, capfd)


def make_next_release(folder, edits):
    """Copy the package with some edits, and return a function that runs commands with that copy."""
    package = folder / "next/nextscale"
    shutil.copytree(ROOT / "src/nextscale", package)
    (package / "model").symlink_to(ROOT / "model")
    for layer in ("assets", "infra", "jobs", "pipelines"):
        shutil.copytree(ROOT / layer, package / layer)
    for path, old, new in edits:
        text = (package / path).read_text()
        assert old in text
        (package / path).write_text(text.replace(old, new, 1))
    return lambda *commands: run_commands(commands, env=os.environ | {"PYTHONPATH": str(package.parent)})


def list_states(result):
    return {one["asset"]: one for one in json.loads(result.out)["assets"]}


@pytest.mark.integration
@pytest.mark.core
def test_an_old_home_stays_in_use_and_a_new_home_gets_the_new_default(open_project, tmp_path):
    open_project("0.8.0")
    begin("begun-today", "recipe.yaml")
    run = make_next_release(tmp_path, [edit for edit, *_ in CHANGES.values()])
    homes = ["home", "begun-today", "new"]
    score = '--set=curation.t2i.scores.foreign={target: "builtin:language"}'
    commands = [
        ["recipe", key, *RECIPE, score, "--home", home, "--json"] for home in homes for key in CHANGES
    ]
    status, again, *shown = run(["status", "--json"], ["run", *RECIPE, "--json"], *commands)

    assert {one["state"] for one in list_states(status).values()} == {"fresh", "outdated"}
    assert all(one["reused"] for one in list_states(again).values())
    old, new = ([one[index] for one in CHANGES.values()] for index in (1, 2))
    assert [json.loads(one.out)["values"][0]["value"] for one in shown] == [*old, *old, *new]

    # The value in force decides what is stale, although it is now the default.
    _, status = run(
        ["run", "--set=stages.pretrain.decay_embeddings=true", "--select=t2i/scored"], ["status", "--json"]
    )
    assert list_states(status)["training/pretrain"]["state"] == "stale"


@pytest.mark.integration
@pytest.mark.core
@pytest.mark.parametrize("release", [pytest.param("0.4.0", marks=pytest.mark.chaos), "0.8.0"])
def test_an_unsafe_default_makes_outputs_stale_and_stops_a_run_before_a_training(
    open_project, tmp_path, release
):
    open_project(release)
    begin("chosen", "recipe.yaml", ["stages.alignment.decay_embeddings=false"])
    run, go_on = make_next_release(tmp_path, UNSAFE), ["run", "--select=training/alignment", "--json"]
    status, stopped, named, chosen, rebuilt = run(
        ["status", "--json"],
        ["run"],
        ["run", *RECIPE],
        ["recipe", "stages", "--home=chosen", "--json"],
        [*go_on, "--rebuild=training/alignment+"],
    )
    stale = {key: one["why"] for key, one in list_states(status).items() if one["state"] == "stale"}
    assert stale["training/alignment"].startswith("a default was unsafe: embeddings exploded")
    assert all(key.startswith(("training/", "evaluation/pretrain")) for key in stale)
    for result in (stopped, named):
        assert result.code == 1
        assert "would be trained again because a default was unsafe: embeddings exploded" in result.errors
        assert "add --rebuild training/alignment+" in result.errors
    assert not list_states(rebuilt)["training/alignment"]["reused"]
    values = {one["key"]: one["value"] for one in json.loads(chosen.out)["values"]}
    assert [values[f"stages.{name}.decay_embeddings"] for name in ("alignment", "pretrain")] == [False, True]


def test_every_setting_has_a_baseline():
    assert format_baseline(ROOT) == BASELINE_FILE.read_text(encoding="utf-8"), "Run: make reference"


def test_no_setting_is_omitted_when_it_is_stored():
    """A reader would fill in the default of its own release."""
    ours = (
        one
        for one in list_sections()
        if one.__name__ in BASELINE and one.__module__.endswith(("settings", "recipe"))
    )
    assert [(one, name) for one in ours for name, field in one.model_fields.items() if field.exclude_if] == []


@pytest.mark.parametrize("name", list_shipped_files())
def test_a_stored_recipe_loads_as_the_same_one(name):
    recipe = read_recipe(str(list_shipped_files()[name]), list_required_settings(name))
    assert parse_stored(recipe_bytes(recipe)) == recipe


def test_a_stored_recipe_that_lacks_a_key_gets_its_baseline():
    recipe = read_recipe(str(list_shipped_files()["demo"]))
    stored = recipe_bytes(recipe).replace(b"  fast_kernels: true\n", b"")
    assert (recipe.inference.fast_kernels, parse_stored(stored).inference.fast_kernels) == (True, None)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("release", "written", "expected"),
    [("0.8.0", "", (True, False)), ("0.9.0", "", (True, True)), ("0.8.0", "curation.redact=null", None)],
)
def test_an_old_home_redacts_new_documents_and_obeys_robots(open_project, release, written, expected):
    open_project(release)
    recipe = draft(None, None, [*filter(None, [written]), "sources.t2i={kind: urls, uri: a.csv}"]).recipe
    (stage,) = (one for one in job_assets(recipe) if one.key == "t2i/captioned")
    redaction = stage.settings(recipe, None).redact
    assert (redaction and (bool(redaction.email), redaction.rewrite)) == expected
    assert ("redact" in stage.compared_settings(recipe, None)) == (release == "0.9.0")
    assert recipe.sources.t2i.fetch.respect_robots
