"""What the user docs of a release show keeps working, unless `CHANGELOG.md` has an upgrade step for it."""

from __future__ import annotations

import copy
import json
import sys
from pathlib import Path
from typing import Literal

import pytest
from pydantic import create_model
from tests.releases import interface
from tests.releases.interface import find_breaks, list_upgrade_names

import nextscale
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files

RECORDS = {
    file.stem.removeprefix("documented-"): json.loads(file.read_text(encoding="utf-8"))
    for file in Path(__file__).parent.glob("documented-*.json")
}
RECORD = RECORDS["0.8.0"]

DESCRIBE = {
    "commands": lambda home: interface.describe_commands(),
    "recipes": lambda home: {name: [] for name in list_shipped_files()},
    "recipe keys": lambda home: interface.describe_recipe_keys(),
    "dagster": interface.describe_dagster,
    "routes": interface.describe_routes,
    "python": lambda home: interface.describe_python(
        {name for record in RECORDS.values() for name in record["python"]}
    ),
}


def list_unannounced(part, current, changelog, release="0.8.0"):
    """Return one line for each break that the changelog has no upgrade step for."""
    announced = list_upgrade_names(changelog, release)
    breaks = find_breaks(part, RECORDS[release][part], current)
    return [f"`{name}` {change}" for name, change in sorted(breaks.items()) if name not in announced]


@pytest.mark.parametrize("part", RECORD)
def test_what_the_docs_showed_works_or_has_an_upgrade_step(part, tmp_path):
    file = interface.ROOT / "CHANGELOG.md"
    changelog = file.read_text(encoding="utf-8") if file.exists() else ""
    current = DESCRIBE[part](tmp_path)
    lines = [line for release in RECORDS for line in list_unannounced(part, current, changelog, release)]
    assert not lines, "\n".join(
        ["Undo these, or name them under `### Upgrade steps` in CHANGELOG.md:", *lines]
    )


@pytest.mark.parametrize(
    ("changelog", "is_announced"),
    [
        ("", False),
        ("## 0.9.0\n\n### Upgrade steps\n\n- Replace `nextscale\n  status`.\n", True),
        ("## 0.10.0 (unreleased)\n### Upgrade steps\n```\nls\n```\n`nextscale status`\n## 0.9.0\n", True),
        ("## 0.9.0\n### Upgrade steps\nReplace nextscale status and `nextscale status --json`.\n", False),
        ("## 0.9.0\n### Upgrade steps\nNone.\n### Fixes\n`nextscale status`\n", False),
        ("## 0.9.0\n### Upgrade steps\nNone.\n## 0.8.0\n### Upgrade steps\n`nextscale status`\n", False),
    ],
)
def test_a_removed_command_needs_a_step_in_a_later_release(changelog, is_announced):
    changed = copy.copy(app)
    changed.registered_commands = [
        one for one in app.registered_commands if one.callback.__name__ != "status"
    ]
    lines = list_unannounced("commands", interface.describe_commands(changed), changelog)
    assert ("`nextscale status` was removed" not in lines) == is_announced


@pytest.mark.parametrize(
    ("part", "name", "parameter", "expected"),
    [
        ("commands", "nextscale status", "--home=", "nextscale status --home"),
        ("recipe keys", "recipe.vlm[openai]", "model", "vlm.model"),
        ("routes", "serve: POST /v1/images/edits", "mask=", "serve: POST /v1/images/edits mask"),
    ],
)
def test_a_removed_parameter_is_a_break(part, name, parameter, expected):
    current = RECORD[part] | {name: [one for one in RECORD[part][name] if one != parameter]}
    assert find_breaks(part, RECORD[part], current) == {expected: "was removed"}


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ({"device": (Literal["auto", "cpu"], "auto")}, {"device: cuda": "was removed"}),
        ({"replay": (None, None)}, {"replay": "was removed"}),
        ({"owner": (str, ...)}, {"owner": "is now required"}),
        ({"seed": (int, 1), "z_loss": (float, 0.0)}, {}),
    ],
)
def test_changes_of_recipe_keys_are_judged(field, expected):
    changed = interface.describe_recipe_keys(create_model("Changed", __base__=Recipe, **field))
    assert find_breaks("recipe keys", interface.describe_recipe_keys(), changed) == expected


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda model="builtin", size=1, *, seed=0, home=".": None, {}),
        (lambda model=None: None, {"nextscale.load(home)": "was removed"}),
        (lambda model, *, home=None: None, {"nextscale.load(model)": "is now required"}),
        (lambda home=None, model=None: None, {"nextscale.load(model)": "is no longer argument 1"}),
        (lambda *, model=None, home=None: None, {"nextscale.load(model)": "is no longer argument 1"}),
    ],
)
def test_changes_of_a_signature_are_judged(monkeypatch, function, expected):
    recorded = {"nextscale.load": ["model=", "*", "home="]}
    monkeypatch.setitem(vars(nextscale), "load", function)
    assert find_breaks("python", recorded, interface.describe_python(recorded)) == expected


def test_a_removed_method_and_a_removed_module_are_breaks(monkeypatch):
    before = interface.describe_python(RECORD["python"])
    monkeypatch.delattr(nextscale.Project, "compare")
    monkeypatch.delattr("nextscale.pipelines.definitions")
    monkeypatch.setitem(sys.modules, "nextscale.pipelines.definitions", None)
    breaks = find_breaks("python", before, interface.describe_python(before))
    assert breaks.keys() == {"nextscale.Project.compare", "nextscale.pipelines.definitions"}
