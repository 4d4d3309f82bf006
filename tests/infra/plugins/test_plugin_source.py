"""What identifies a plug-in, found without importing it."""

from __future__ import annotations

import shutil
import sys

import pytest

from nextscale.infra.config.safe_yaml import dump
from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.common.fingerprints.places import as_compared

MINE = """\
import math
from helper import scale

LIMIT = 3


def _inner(x):
    return math.sqrt(x) * LIMIT


def blue(items):
    return [scale(_inner(x)) for x in items]
"""


@pytest.fixture
def folder(tmp_path):
    files = {
        "mine.py": MINE,
        "helper.py": "def scale(x):\n    from tools.deep import TWO\n    return x * TWO\n",
        "tools/__init__.py": "",
        "tools/deep.py": "from .deeper import TWO\n",
        "tools/deeper.py": "TWO = 2\n",
        "other.py": "raise SystemExit\n",
    }
    for name, text in files.items():
        (tmp_path / "a" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "a" / name).write_text(text)
    return tmp_path / "a"


def read(folder, text="target: mine.py:blue", overrides=None):
    (folder / "r.yaml").write_text(text)
    return load_yaml_model(Plugin, str(folder / "r.yaml"), overrides)


def edit(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1) if old else text + new)


@pytest.mark.parametrize(
    ("file", "old", "new"),
    [
        ("mine.py", "scale(_inner(x))", "scale(x)"),
        ("mine.py", "sqrt", "exp"),
        ("mine.py", "LIMIT = 3", "LIMIT = 4"),
        ("mine.py", "LIMIT = 3", "UNUSED = 1; LIMIT = 4"),
        ("mine.py", "", "LIMIT += 1\n"),
        ("mine.py", "", "# a remark\n"),
        ("mine.py", "", "math.pi = 3\n"),
        ("mine.py", "", "import other\n"),
        ("mine.py", "", "@register\ndef red(items): ...\n"),
        ("mine.py", "", "class Red(metaclass=Registry): ...\n"),
        ("mine.py", "", "class Red:\n    math.pi = 3\n"),
        ("mine.py", "", "def _inner(x): return 0\n"),
        ("mine.py", "", "def broken(:\n"),
        ("helper.py", "x * TWO", "x + TWO"),
        ("tools/deeper.py", "2", "3"),
        ("tools/__init__.py", "", "import os\n"),
    ],
)
def test_an_edit_is_noticed_unless_a_version_is_declared(folder, file, old, new):
    texts = ("target: mine.py:blue", "{target: 'mine.py:blue', version: 1}")
    plain, declared = (as_compared(read(folder, text)) for text in texts)
    edit(folder / file, old, new)
    assert as_compared(read(folder, texts[0])) != plain
    assert as_compared(read(folder, texts[1])) == declared
    assert as_compared(read(folder, texts[1], ["version=2"])) != declared


def test_what_a_target_does_not_use_leaves_it_the_same(folder):
    before = as_compared(read(folder))
    edit(folder / "mine.py", "import math\n", "import math\nimport other\n")
    edit(folder / "mine.py", "", "\n\nRED = 2\n\n# Red.\ndef red(items):\n    return other.f(RED)\n")
    (folder / "helper.py").write_bytes((folder / "helper.py").read_bytes().replace(b"\n", b"\r\n"))
    moved = shutil.move(folder, folder.with_name("b"))
    assert as_compared(read(moved, overrides=["gpus=1", "timeout=5"])) == before
    assert as_compared(read(moved, overrides=["options.k=1"])) != before


@pytest.mark.parametrize(
    ("code", "counts"),
    [
        ("globals()['k_' + x]()", True),
        ("eval(x)", True),
        ("getattr(sys.modules[__name__], x)", True),
        ("x.eval().modules(), getattr(x, 'eval')", False),
    ],
)
def test_a_definition_counts_if_it_may_be_looked_up_by_its_name(folder, code, counts):
    (folder / "mine.py").write_text(f"def k_a(): return 1\ndef blue(x): return {code}\n")
    before = read(folder).code
    edit(folder / "mine.py", "return 1", "return 2")
    assert (read(folder).code != before) == counts


@pytest.mark.parametrize(
    ("target", "files"),
    [
        ("p:f", {"p/__init__.py": "K = 1\nfrom .a import f", "p/a.py": "from . import K\nf = lambda: K"}),
        ("p:f", {"p/__init__.py": "K = 1\nfrom .a import f", "p/a.py": "import p\nf = lambda: p.K"}),
        ("m.py:f", {"m.py": "K = 1\ndef f(): import a", "a.py": "from m import *\nprint(K)"}),
        ("m.py:f", {"m.py": "K = 1\ndef f(x): import m; getattr(m, x)"}),
        ("p.b:f", {"p/a.py": "K = 1", "p/b.py": "def f(): import_module('.a', __package__)"}),
        ("m.py:f", {"p/a.py": "K = 1", "p/__init__.py": "__all__ = ['a']", "m.py": "from p import *"}),
    ],
)
def test_what_is_reached_by_a_detour_counts(tmp_path, target, files):
    (tmp_path / "p").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    before = read(tmp_path, f"target: {target}").code
    edit(tmp_path / next(iter(files)), "K = 1", "K = 2")
    assert read(tmp_path, f"target: {target}").code != before


def test_an_installed_package_is_read_but_not_imported(folder, tmp_path, monkeypatch):
    (folder / "tools/__init__.py").write_text("raise SystemExit")
    monkeypatch.syspath_prepend(folder)
    before = read(tmp_path, "target: tools.deep:TWO")
    edit(folder / "tools/deeper.py", "2", "3")
    assert before.code.folder is None
    assert read(tmp_path, "target: tools.deep:TWO").code != before.code
    assert "tools" not in sys.modules


def test_a_file_is_next_to_its_recipe_and_an_override_in_the_current_folder(folder, tmp_path, monkeypatch):
    (tmp_path / "mine.py").write_text("def blue(items): ...\ndef red(items): ...\n")
    monkeypatch.chdir(tmp_path)
    assert read(folder).code.folder == str(folder)
    assert read(folder, overrides=["target=mine.py:red"]).code.folder == str(tmp_path)
    stored = dump(read(folder).model_dump(mode="json"), allow_unicode=True)
    assert read(folder, stored, ["gpus=1"]).code.folder == str(folder)
    assert read(folder, stored, ["target=mine.py:blue"]).code.folder == str(tmp_path), "a file of one name"
    with pytest.raises(UserError, match=r"no file helper\.py in the current folder"):
        read(folder, overrides=["target=helper.py:scale"])


def test_a_stored_recipe_opens_without_the_files_and_notices_edits(folder, tmp_path):
    first = read(
        folder, "{target: 'mine.py:blue', options: {a: 3, b: '3', c: [1e-5, '1e5', true, off, 007]}}"
    )
    assert first.options == {"a": 3, "b": "3", "c": [1e-5, "1e5", True, "off", "007"]}
    stored = dump(first.model_dump(mode="json"), allow_unicode=True)
    assert read(tmp_path, stored) == first
    edit(folder / "mine.py", "sqrt", "exp")
    assert read(tmp_path, stored).code != first.code
    shutil.rmtree(folder)
    assert read(tmp_path, stored) == first


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("mine.py", "is not of the form"),
        ("mine.py:", "is not of the form"),
        ("https://example.org/mine.py:blue", "is not of the form"),
        ("gone.py:blue", "there is no file gone.py"),
        ("gone.module:blue", "there is no module gone.module"),
    ],
)
def test_a_target_that_is_not_there_is_refused_with_the_line(folder, target, message):
    with pytest.raises(UserError, match=rf"r\.yaml:1: .*{message}"):
        read(folder, f"target: '{target}'")
