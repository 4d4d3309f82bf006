"""The import names of earlier releases and the examples of 0.1.0 work; a user's own modules go first."""

from __future__ import annotations

import importlib
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from documents import SMALL, image, make_model, text
from tests.jobs.support import commit
from tokenflow_weights import SMALL_CLIPB, random_weights

from nextscale._old_names import resolve_current_name
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.fingerprints.places import content_of, find_weights
from nextscale.jobs.common.formats.schemas import (
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.model.tokenizer.tokenflow import convert

pytestmark = pytest.mark.filterwarnings("ignore:.* use nextscale:DeprecationWarning")

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src"
LIBRARIES = f"import sys; sys.path += {[str(SOURCE), sysconfig.get_path('purelib')]!r}"
LAYERS = ("assets", "infra", "jobs", "model", "pipelines")
MOVED = json.loads((SOURCE / "nextscale/moved.json").read_text())
EXAMPLES = dict(
    re.findall(
        r"## (\w+)\n\n```python\n(.*?)```", Path(__file__).with_name("examples-0.1.0.md").read_text(), re.S
    )
)


@pytest.fixture
def installed(monkeypatch):
    """This process with the finder of an install, and away from the checkout; old names go afterwards."""
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    monkeypatch.setattr(sys, "path", [one for one in sys.path if Path(one).resolve() != ROOT.resolve()])
    monkeypatch.setattr(os, "environ", os.environ.copy())
    runpy.run_path(str(SOURCE / "_nextscale_finder.py"))
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] in LAYERS]:
        vars(sys.modules.pop(name)).pop("__getattr__", None)


def run_example(name, folder=None, **given):
    """Its variables afterwards. `folder` stands in for the made-up one that it names."""
    code = re.sub(r'"/data/[^"]*"', repr(folder), EXAMPLES[name])
    with pytest.warns(DeprecationWarning, match=r"is deprecated: use nextscale\."):
        exec(code, given)
    return given


def python(code, folder, *arguments, setup=f"import site; site.addsitedir({str(SOURCE)!r})"):
    """Run a program in a folder, with nothing installed but nextscale."""
    command = [sys.executable, "-ES", "-c", f"{setup}\n{code}", *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize("folder", ["/", ROOT])
def test_an_old_name_is_the_same_module_and_warns_at_the_line_of_the_import(folder):
    code = "from infra.errors import UserError; import infra.errors, nextscale.infra.errors as new"
    done = python(f"{code}\nassert infra.errors is new and UserError is new.UserError", folder)
    assert done.stderr.splitlines() == [
        "<string>:2: DeprecationWarning: infra is deprecated: use nextscale.infra",
        "<string>:2: DeprecationWarning: infra.errors is deprecated: use nextscale.infra.errors",
    ]


@pytest.mark.parametrize("layer", LAYERS)
def test_an_editable_install_of_0_1_0_follows_its_checkout(layer):
    """It knows only the top-level folders; the processes that it starts need `nextscale`, too."""
    code = f"""import {layer}, nextscale.{layer}, subprocess, sys
assert {layer} is nextscale.{layer}
subprocess.run([sys.executable, "-S", "-c", "import nextscale.{layer}"], check=True)"""
    setup = f"import os, sys; os.environ.pop('PYTHONPATH', None); sys.path.append({str(ROOT)!r})"
    assert f"use nextscale.{layer}" in python(code, "/", setup=setup).stderr


@pytest.mark.parametrize("own", ["model.py", "model/__init__.py", "model/scales.py"])
def test_a_users_own_module_wins(tmp_path, own):
    (tmp_path / own).parent.mkdir(exist_ok=True)
    (tmp_path / own).write_text("print('mine')")
    name = own.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    done = python(
        f"import infra.errors, nextscale.model, {name}; assert model is not nextscale.model", tmp_path
    )
    assert done.stdout == "mine\n"
    assert "model" not in done.stderr


def test_a_finder_that_is_installed_later_wins(tmp_path):
    (tmp_path / "jobs.py").write_text("print('mine')")
    code = f"""import sys, types
from importlib.machinery import PathFinder
find = lambda name, *_: PathFinder.find_spec(name, [{str(tmp_path)!r}])
sys.meta_path.append(types.SimpleNamespace(find_spec=find))
import jobs"""
    assert python(code, "/").stdout == "mine\n"


def test_other_programs_get_one_small_module_and_nothing_else():
    setup = f"""import importlib.util, os, site, sys
site.addsitedir("/nowhere"); modules, environment = set(sys.modules), dict(os.environ)
site.addsitedir({str(SOURCE)!r})"""
    code = """importlib.util.find_spec("model"); assert importlib.util.find_spec("models") is None
assert environment == dict(os.environ)
print(*(one for one in set(sys.modules) - modules if "nextscale" in one))"""
    assert python(code, "/", setup=setup).stdout == "_nextscale_finder\n"


def test_every_name_that_moved_is_found(installed):
    for old, homes in MOVED.items():
        for home, names in homes.items():
            for name in names if names != "*" else ():
                new = getattr(importlib.import_module(f"nextscale.{home}"), name)
                assert getattr(importlib.import_module(old), name) is new


def test_a_star_import_gives_the_names_that_left_and_those_that_stayed(installed):
    names = {}
    exec("from jobs.curate.catalogue import *", names)
    assert {"commit", "read_catalogue"} <= names.keys()


def test_every_module_that_moved_is_the_same_under_both_old_names(installed):
    modules = {old: new for old, homes in MOVED.items() for new, names in homes.items() if names == "*"}
    assert modules["jobs.readers"] == "jobs.formats.token_readers"
    for old, new in modules.items():
        module = importlib.import_module(f"nextscale.{new}")
        assert importlib.import_module(old) is importlib.import_module(f"nextscale.{old}") is module
        assert module.__spec__.name == resolve_current_name(new)


def test_forwards_follow_chains_of_moves_and_cover_whole_packages(tmp_path):
    package = tmp_path / "nextscale"
    shutil.copytree(SOURCE / "nextscale", package)
    (package / "jobs/third/deep").mkdir(parents=True)
    for name in ("__init__", "third/__init__", "third/deep/__init__", "third/stayed"):
        (package / f"jobs/{name}.py").touch()
    (package / "jobs/third/deep/tool.py").write_text("VALUE = object()")
    moves = {
        "jobs.loose": {"jobs.first.tool": "*"},
        "jobs.first.tool": {"jobs.first.deep.tool": "*"},
        "jobs.first.stayed": {"jobs.first.tool": ["VALUE"]},
        "jobs.first": {"jobs.second": "*"},
        "jobs.second": {"jobs.third": "*"},
    }
    (package / "moved.json").write_text(json.dumps(moves))
    code = """from nextscale.jobs.first import tool
from nextscale.jobs.second.stayed import VALUE
import importlib.util, nextscale.jobs.loose as loose, nextscale.jobs.first.deep.tool as deep
assert tool is loose is deep and VALUE is tool.VALUE
print(tool.__name__, importlib.util.find_spec("nextscale.jobs.first.nothing"))"""
    assert python(code, tmp_path, setup="").stdout == "nextscale.jobs.third.deep.tool None\n"


def test_no_module_has_a_name_that_is_forwarded():
    files = [file.relative_to(ROOT) for layer in LAYERS for file in (ROOT / layer).rglob("*.py")]
    names = [".".join(["nextscale", *file.with_suffix("").parts]) for file in files]
    assert [name for name in names if resolve_current_name(name) != name] == []


@pytest.mark.parametrize(
    "line",
    [
        "from nextscale.jobs import words",
        "import nextscale.jobs.words as words",
        "import nextscale.jobs.words; words = nextscale.jobs.words",
        "import nextscale.jobs; words = nextscale.jobs.words",
    ],
)
def test_a_module_that_moved_warns_once_at_the_line_of_the_import(line):
    done = python(
        f"{line}\nimport nextscale.jobs.common.media.words as new; assert words is new", "/", setup=LIBRARIES
    )
    assert done.stderr.splitlines() == [
        "<string>:2: DeprecationWarning: nextscale.jobs.words is deprecated: "
        "use nextscale.jobs.common.media.words"
    ]


def test_a_module_that_moved_is_run_and_unpickled_by_its_old_name():
    code = """import pickle, runpy
assert "letters" in runpy.run_module("nextscale.jobs.words", run_name="__main__")
print(pickle.loads(b"cnextscale.jobs.words\\nletters\\n.").__module__)"""
    assert python(code, "/", setup=LIBRARIES).stdout == "nextscale.jobs.common.media.words\n"


def test_a_name_that_moved_warns_with_its_new_place(installed):
    with pytest.warns(
        DeprecationWarning, match="use nextscale.jobs.common.vlm.settings.SourceText"
    ) as warned:
        from jobs.recipe.vlm import SourceText as Old
    assert Old is SourceText
    assert {one.filename for one in warned} == {__file__}


@pytest.mark.integration
def test_a_name_that_left_its_module_is_found_there_without_being_loaded_before():
    code = """import nextscale.jobs.models.exported as old
assert "torch" not in sys.modules and not hasattr(old, "write_nothing")
from nextscale.pipelines.cli.workspace import draft
print(old.find_exported.__module__, draft.__module__)"""
    done = python(code, "/", setup=LIBRARIES)
    assert done.stdout.split() == [
        "nextscale.jobs.common.models.resolve",
        "nextscale.pipelines.workspace.recipes.drafting",
    ]
    assert "exported.find_exported is deprecated: use nextscale.jobs.common.models.resolve" in done.stderr


def test_a_module_that_is_gone_does_not_replace_the_function_of_its_name(installed):
    from jobs.pack.packers.balanced import balanced

    from nextscale.jobs.pack import packers

    assert packers.balanced is balanced


def test_what_never_existed_is_not_found(installed):
    with pytest.raises(ModuleNotFoundError, match=r"jobs\.nothing"):
        importlib.import_module("jobs.nothing")
    with pytest.raises(ImportError, match="nothing"):
        from jobs.vlm import nothing  # noqa: F401


@pytest.mark.filterwarnings("ignore:.*found in sys.modules")
def test_a_module_runs_under_its_old_name(installed, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["", "--help"])
    with pytest.raises(SystemExit, match="0"):
        runpy.run_module("jobs.main", run_name="__main__")
    assert "--spec" in capsys.readouterr().out


def test_the_old_workspace_and_console_script_load(installed):
    from dagster._core.workspace.autodiscovery import loadable_targets_from_python_module
    from pipelines.cli.main import main

    from nextscale.pipelines import definitions
    from nextscale.pipelines.cli import main as command

    (target,) = loadable_targets_from_python_module("pipelines.definitions", None)
    assert target.target_definition is definitions.defs
    assert main is command.main


def test_the_example_of_the_readers(installed, tmp_path, capsys):
    document = DocumentTokens(1, "text", (SegmentTokens("text", True, np.array([7, 8], np.uint32)),))
    pack = {"pack": 0, "documents": [to_row(document, 2, 1) | {"repeat": 0}], "tokens": 2, "cost": 1.0}
    table = pa.Table.from_pylist([pack], schema=with_metadata(PACKS_SCHEMA, [SMALL], {}))
    file = Output(str(tmp_path)).publish_table("data/packs-00000.parquet", table)
    run_example("formats", commit(tmp_path, "packs/first", [file]))
    assert capsys.readouterr().out == f"1 { ({SMALL.name: SMALL}) }\ntext text [7 8] [] []\n"


@pytest.mark.integration
def test_the_example_of_the_tokenizer(installed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    size = replace(SMALL_CLIPB, width=192, hidden=16, codes=16, teacher=8, decoder_blocks=1, decoder_layers=1)
    (folder := tmp_path / "tokenflow").mkdir()
    convert(random_weights(size)).save(folder)
    found = run_example("tokenizer")
    assert found["indices"].shape == (1, 817)
    assert found["pictures"].shape == (1, 3, 256, 256)


@pytest.mark.integration
def test_the_example_of_the_transformer(installed):
    given = {"model": make_model(), "ids": text(3).ids, "codes": image(SMALL).targets, "schedule": SMALL}
    picture, edit, _story = run_example("transformer", **given)["documents"]
    assert picture[-1].schedule == edit[-1].schedule == SMALL


def test_the_example_of_questions(installed, capsys):
    run_example("vlm", settings=SourceText(), png=b"")
    assert capsys.readouterr().out == "no_answer\n"


@pytest.mark.parametrize("part", ["", "/joint"])
def test_the_earlier_path_of_a_shipped_model_gives_the_same_files_and_fingerprint(part):
    now = ROOT / f"model/weights/flowers-v2{part}"
    for earlier in (f"./jobs/models/flowers-v2{part}", f"{ROOT}/jobs/models/flowers-v2{part}"):
        assert find_weights(earlier) == now
        assert content_of(earlier) == content_of(str(now))
    assert find_export("./jobs/models/flowers-v2").settings == find_export("flowers-v2").settings
    assert not find_weights("./jobs/models/other").exists()


def test_a_moved_recipe_is_read_at_its_earlier_path(tmp_path):
    from nextscale.jobs.common.recipe import read_recipe
    from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, draft

    earlier = str(SHIPPED / "scenes.yaml")
    assert read_recipe(earlier).name == draft(str(tmp_path), earlier).recipe.name == "scenes"
    with pytest.raises(Exception, match="cannot read the file"):
        read_recipe(str(tmp_path / "scenes.yaml"))
