"""Which plug-ins count as named by the user."""

import shutil

from tests.unfitted import draft

from nextscale.infra.plugins.settings import Plugin
from nextscale.infra.plugins.trust import is_trusted, trust


def test_a_copy_is_trusted_unless_it_brings_modules_that_a_library_would_import(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "own").mkdir()
    (tmp_path / "own/mine.py").write_text("import fractions\ndef f(items): ...")
    trust(Plugin(target=f"{tmp_path}/own/mine.py:f"))

    def copy_with(file):
        folder = shutil.copytree(tmp_path / "own", tmp_path / file.replace("/", "-"))
        (folder / file).parent.mkdir(exist_ok=True)
        (folder / file).touch()
        return Plugin(target=f"{folder}/mine.py:f")

    assert is_trusted(copy_with("pictures/a.txt"))
    for file in ("decimal.py", "decimal/__init__.py", "decimal.pyc", "_decimal.abi3.so"):
        assert not is_trusted(copy_with(file))


def test_the_plug_in_of_the_shipped_recipes_is_trusted_but_no_other_function_of_the_package(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("scenes-edits", "scenes-v2"):
        assert is_trusted(draft(str(tmp_path / name), name).recipe.sources.understanding)
    assert not is_trusted(Plugin(target="nextscale.infra.files.storage:remove", version="1"))
