"""Programs written against the last release keep working: its interface may only grow."""

from __future__ import annotations

import copy
import inspect
from typing import Literal

import pytest
from pydantic import create_model
from tests.releases import interface
from tests.releases.interface import breaks

from nextscale.infra.job import JobSpec, load_job, spec_type
from nextscale.jobs.common.recipe import Recipe
from nextscale.pipelines.cli.main import app

RELEASE = interface.read_record()


def require_kept(part, now):
    if found := breaks(RELEASE[part], now):
        pytest.fail("\n".join(["This breaks programs of the last release:", *found]), pytrace=False)


def test_python_names_and_signatures(tmp_path):
    now = interface.python_names(interface.copy_source(tmp_path), RELEASE["python"])
    require_kept("python", now)
    del now["nextscale.Project.compare"]  # of 0.2.0
    with pytest.raises(pytest.fail.Exception, match=r"nextscale\.Project\.compare was removed"):
        require_kept("python", now)


def test_commands_and_flags():
    require_kept("commands", interface.commands())


def test_recipe_keys():
    require_kept("recipe", interface.recipe_keys())


def test_assets_checks_jobs_sensors_and_schedules(tmp_path):
    require_kept("dagster", interface.dagster_names(tmp_path))


def test_routes(tmp_path):
    require_kept("routes", interface.routes(tmp_path))


def test_every_job_name_resolves():
    assert "nextscale.jobs._cards.run:run" in RELEASE["jobs"]  # its module has been renamed since
    for name in RELEASE["jobs"]:
        assert issubclass(spec_type(load_job(name)), JobSpec), name
    with pytest.raises(ModuleNotFoundError):
        load_job("nextscale.jobs._cards.missing:run")


SOURCE = """
from dataclasses import dataclass
from pydantic import BaseModel, Field

SIZE = 64

def draw(prompt, size=SIZE, *, seed=0): ...

@dataclass
class Request:
    prompt: str
    steps: int = 4

class Options(BaseModel):
    guidance: float = Field(default=3.0, ge=0)
    def describe(self, _style): ...
"""


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("def draw", "def paint", ["shop.draw was removed"]),
        ("def describe", "def _describe", ["shop.Options.describe was removed"]),
        ("seed=0", "seed=1", ["shop.draw: the default of seed changed from 0 to 1"]),
        ("seed=0", "seed", ["shop.draw: the default of seed changed from 0 to no default"]),
        ("SIZE = 64", "SEED, SIZE = 0, 64", []),
        ("SIZE = 64", "SIZE = 32", ["shop.draw: the default of size changed from 64 to 32"]),
        (", *, seed=0", "", ["shop.draw: seed was removed"]),
        ("size=SIZE, *", "*, size=SIZE", ["shop.draw: size is no longer argument 2"]),
        ("seed=0", "seed=0, device", ["shop.draw: device is new and required"]),
        ("    steps", "    seed: int = 0\n    steps", ["shop.Request: steps is no longer argument 2"]),
        ("default=3.0", "2.0", ["shop.Options: the default of guidance changed from 3.0 to 2.0"]),
        (", _style", "", ["shop.Options.describe: _style was removed"]),
        ("_style", "style", []),
        ("default=3.0, ge=0", "3.0, le=9", []),
        ("size=SIZE, *, seed=0", "size=64, seed=0, device=None", []),
        ("    guidance", "    top_k: int = 0\n    guidance", []),
        ("def draw(prompt, size=SIZE, *, seed=0): ...", "from shop._moved import draw", []),
    ],
)
def test_changes_of_source_are_judged(tmp_path, before, after, expected):
    package = tmp_path / "shop"
    package.mkdir()
    (package / "_moved.py").write_text(SOURCE)
    (package / "__init__.py").write_text(SOURCE)
    old = interface.python_names(package)
    assert before in SOURCE
    (package / "__init__.py").write_text(SOURCE.replace(before, after))
    assert breaks(old, interface.python_names(package, old)) == expected


def test_a_new_name_enters_the_record_only_if_the_api_reference_has_it(tmp_path):
    package = tmp_path / "shop"
    package.mkdir()
    (package / "__init__.py").write_text("from shop.art import Options\n__all__ = ['Options']")
    (package / "art.py").write_text(SOURCE)
    recorded = interface.python_names(package)
    (package / "brushes.py").write_text("def clean(): ...")
    (package / "art.py").write_text(
        SOURCE.replace("seed=0", "seed=0, device=None") + "    def reset(self): ..."
    )
    assert interface.offered_names(package, recorded) == recorded | {"shop.Options.reset": []}


def with_status(change):
    """The command line, after `change` has edited the parameters of `nextscale status`."""
    changed = copy.deepcopy(app)
    (command,) = [one for one in changed.registered_commands if one.callback.__name__ == "status"]
    signature = inspect.signature(command.callback, eval_str=True)

    def status(**_): ...

    status.__signature__ = signature.replace(parameters=change(signature.parameters.values()))
    command.callback = status
    return interface.commands(changed)


def test_a_removed_flag_fails():
    now = with_status(lambda parameters: [one for one in parameters if one.name != "home"])
    assert breaks(RELEASE["commands"], now) == ["nextscale status: --home was removed"]


def test_a_changed_default_of_a_flag_fails():
    now = with_status(
        lambda every: [one.replace(default=".") if one.name == "home" else one for one in every]
    )
    with pytest.raises(pytest.fail.Exception, match="status: the default of --home changed from None"):
        require_kept("commands", now)


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ({"seed": (int, 1)}, ["recipe: the default of seed changed from 0 to 1"]),
        ({"device": (Literal["auto", "cpu"], "auto")}, ["recipe.device: cuda was removed"]),
        ({"owner": (str, ...)}, ["recipe: owner is new and required"]),
        ({"z_loss": (float, 0.0)}, []),
    ],
)
def test_changes_of_recipe_keys_are_judged(field, expected):
    changed = create_model("Changed", __base__=Recipe, **field)
    assert breaks(RELEASE["recipe"], interface.recipe_keys(changed)) == expected
