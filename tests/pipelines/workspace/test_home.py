"""A home stores its resolved recipe and reads it back, also after the home has moved."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.assets.ingest.test_sources_travel import build_section
from tests.unfitted import begin, draft

from nextscale.assets.home.locate import current_drops
from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import list_files, publish_bytes, read_bytes
from nextscale.jobs.common.models.exporting import write_exported
from nextscale.jobs.discovery.discover import discover
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    OneEdit,
    OneSubject,
    OneT2I,
    OneText,
    OneThinking,
    OneUnderstanding,
    Sources,
)
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import content_of
from nextscale.model.exports.resolve import find_exported
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

KINDS = {
    "t2i": get_args(OneT2I),
    "edit": get_args(OneEdit),
    "subject": get_args(OneSubject),
    "understanding": get_args(OneUnderstanding),
    "text": get_args(OneText),
    "thinking": get_args(OneThinking),
}


@pytest.fixture(params=["local", "s3"])
def home(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return (
        str(tmp_path / "home") if request.param == "local" else request.getfixturevalue("s3_root") + "/home"
    )


def test_a_home_remembers_its_recipe(home: str) -> None:
    begun = begin(home, "demo", ["sources.t2i.count=7"])
    resumed = resume(home)
    assert resumed == begun
    assert resumed.recipe.sources.t2i.model_dump()["count"] == 7
    assert load_yaml_model(Recipe, resumed.recipe_path) == begun.recipe


@pytest.mark.parametrize("name", ["my%20pictures", "my pictures #1?"])
def test_a_home_may_have_any_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with begin(str(tmp_path / name), "demo").open_instance() as instance:
        assert instance.get_runs_count() == 0


@pytest.mark.integration
def test_settings_change_the_recipe_that_a_home_remembers(home: str) -> None:
    begin(home, "demo", ["seed=3"])
    changed = begin(home, None, ["name=mine"])
    assert (changed.recipe.seed, changed.recipe.name) == (3, "mine")
    assert resume(home) == changed


def test_a_relative_source_means_the_same_from_everywhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    source = begin("home", "folder", ["sources.t2i.uri=./mine"]).recipe.sources.t2i
    assert isinstance(source, FolderSource)
    assert source.uri == str(tmp_path / "mine")
    again = begin("home", "folder", ["sources.t2i.uri=s3://bucket/mine"]).recipe.sources.t2i
    assert isinstance(again, FolderSource)
    assert again.uri == "s3://bucket/mine"


def test_a_folder_named_builtin_hides_nothing_of_ours(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    names = ("builtin", "builtin/transformer")
    recipe, contents = draft("home", "demo", []).recipe, [content_of(name) for name in names]
    Path("builtin/transformer").mkdir(parents=True)
    Path("builtin/transformer/config.json").write_text("{}")
    assert draft("home", "demo", []).recipe == recipe
    assert [content_of(name) for name in names] == contents
    assert content_of("./builtin") not in contents
    write_exported(Path("builtin"), read_exported(find_exported("builtin")), "a card", {})
    assert read_exported("builtin").text_tokenizer == "builtin"


@pytest.mark.parametrize("name", ["a\x85b", "a\u2028b", "a\u2029b", "a\r\nb", "\ufeffa"])
def test_line_breaks_in_names_are_kept(tmp_path: Path, name: str) -> None:
    begun = begin(str(tmp_path), "folder", ["sources.t2i.uri=pictures"])
    kept = replace(begun, recipe=begun.recipe.model_copy(update={"name": name}))
    kept.keep_recipe()
    assert resume(str(tmp_path)).recipe.name == name


@pytest.mark.integration
@settings(max_examples=15)
@given(data=st.data(), uri=st.text(st.characters(exclude_categories=["Cs"]), min_size=1))
def test_whatever_is_kept_loads_again_as_it_was(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject, uri: str
) -> None:
    recipe = load_yaml_model(Recipe, str(SHIPPED / "folder.yaml"))
    sources: dict[str, object] = {}
    for family, kinds in KINDS.items():
        fields = data.draw(st.sampled_from(kinds)).model_fields
        one = {"kind": fields["kind"].default} | ({"uri": uri} if "uri" in fields else {"count": 7})
        if "columns" in fields:
            one["columns"] = build_section(fields["columns"].annotation)
        sources[family] = data.draw(st.sampled_from([one, {"kind": "mix", "parts": {uri: one}}]))
    sources["subject"] = data.draw(st.sampled_from(["t2i", sources["subject"]]))
    changed = recipe.model_copy(update={"name": uri, "sources": Sources.model_validate(sources)})
    workspace = Workspace(str(tmp_path_factory.mktemp("kept")), changed)
    workspace.keep_recipe()
    assert resume(workspace.home) == workspace


@pytest.mark.parametrize("kind", [kind.model_fields["kind"].default for kind in get_args(OneT2I)])
def test_any_kind_of_source_can_be_set_and_kept(tmp_path: Path, kind: str) -> None:
    settings = ["sources.t2i.count=3"] if kind == "scenes" else ["sources.t2i.uri=2024-01-05"]
    settings += ["sources.t2i.columns.image=photo"] if kind == "table" else []
    begun = begin(str(tmp_path), "folder", [f"sources.t2i.kind={kind}", "sources.subject=t2i", *settings])
    assert begun.recipe.sources.t2i.kind == kind
    assert resume(str(tmp_path)) == begun


def test_a_recipe_goes_before_a_file_of_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "demo").write_text("of the user")
    monkeypatch.chdir(tmp_path)
    assert draft("home", "demo").recipe.name == "demo"


def test_a_home_without_a_recipe_says_how_to_begin(home: str) -> None:
    with pytest.raises(UserError, match=r"nothing has been run in this home yet\. Run: nextscale demo"):
        resume(home)


def test_what_lay_beside_a_moved_home_moved_with_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = tmp_path / "project", tmp_path / "elsewhere/renamed"
    for folder in (old / "pictures", old / "weights", tmp_path / "shared", tmp_path / "elsewhere/shared"):
        folder.mkdir(parents=True)
    monkeypatch.chdir(old)
    parts = {"mine": "pictures", "ours": "../shared", "bucket": "s3://bucket/mine"}
    source = ", ".join(f"{name}: {{kind: folder, uri: '{uri}'}}" for name, uri in parts.items())
    settings = [f"sources.t2i={{kind: mix, parts: {{{source}}}}}", "tokenizer.vgg16=weights"]
    begin(".nextscale", "folder", settings)
    monkeypatch.chdir(tmp_path)
    old.rename(new)
    recipe = resume(str(new / ".nextscale")).recipe
    uris = {name: part["uri"] for name, part in recipe.sources.t2i.model_dump()["parts"].items()}
    assert uris == {
        "mine": str(new / "pictures"),
        "ours": str(tmp_path / "shared"),
        "bucket": "s3://bucket/mine",
    }
    assert recipe.tokenizer.vgg16 == str(new / "weights")
    (new / ".nextscale").rename(tmp_path / "home")  # and the home alone, away from the pictures
    assert resume(str(tmp_path / "home")).recipe == recipe


def test_a_home_that_is_spelt_otherwise_has_not_moved(tmp_path: Path) -> None:
    begin(str(tmp_path / "home"), "folder", ["sources.t2i.uri=/pictures"])
    recipe = resume(str(tmp_path / "home")).recipe
    assert resume(f"/{tmp_path}/home").recipe == recipe  # `$ROOT/home`, where ROOT is `/`


@pytest.mark.integration
def test_a_copied_prefix_of_a_bucket_has_its_own_pictures(
    s3_root: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    publish_bytes(f"{s3_root}/one/pictures/a.png", b"x")
    one = begin(f"{s3_root}/one/home", "folder", [f"sources.t2i.uri={s3_root}/one/pictures"])
    discover(one.recipe, one.home)
    for file in list_files(f"{s3_root}/one"):
        publish_bytes(file.uri.replace("/one/", "/two/"), read_bytes(file.uri))
    two = resume(f"{s3_root}/two/home")
    source = two.recipe.sources.t2i
    assert isinstance(source, FolderSource)
    assert source.uri == f"{s3_root}/two/pictures"
    with two.open_instance() as instance:  # whose history is not in the bucket
        assert current_drops(instance)["t2i"] == ["t2i-0000"]
