"""The fingerprints of releases, recorded with their own code for the drop `drop` and the hash `input`."""

import json
import tarfile
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest
import yaml
from pydantic import create_model
from tests.releases.fingerprints import of_asset, of_sources, record
from tests.releases.old_homes import RELEASES
from tests.shipped_recipes import list_required_settings

from nextscale.assets.compat.first_release.fingerprints import BEFORE_IT, LATER_STAGE, OldHome
from nextscale.assets.compat.first_release.settings import settings_of, version_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.recipes import replace_current
from nextscale.assets.partitions import partition_keys
from nextscale.infra.config.section import Section
from nextscale.infra.outputs.manifest import fingerprint
from nextscale.jobs.common.fingerprints.new_settings import FINGERPRINTED
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.recipe import read_recipe
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.compat.shipped_recipes import _WATERMARKED
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, draft

HERE = Path(__file__).parent
RECORDED = {release: json.loads(record(release).read_text()) for release in RELEASES}
FIRST, SECOND = RECORDED.pop("0.1.0"), RECORDED["0.1.1"]
KEPT = [
    (one, name) for one in RECORDED for name in RECORDED[one] if one >= "0.3.0" or name not in _WATERMARKED
]


def store_without_layers(home, path, settings):
    """Store a recipe as releases before 0.5.0 did."""
    recipe = draft(str(home), str(path), ["format=2", *settings]).recipe
    replace_current(str(home), recipe)
    return recipe


def changed(recipe, recorded):
    """The assets whose recorded fingerprints no version of their job gives."""
    found = {key: [one] for key, one in of_sources(recipe).items()}
    for asset in job_assets(recipe):
        versions = [replace(asset, version=one) for one in (asset.version, *asset.earlier_versions)]
        found[asset.key] = (of_asset(one, recipe) for one in versions)
    return [key for key, value in recorded.items() if value not in found.get(key, ())]


@pytest.mark.parametrize(("release", "name"), [one for one in KEPT if one[0] < "0.5.0"])
def test_shipped_recipes_keep_the_fingerprints_of_a_release(release, name):
    # A recipe that has changed for new homes keeps its released file in `format-2/`.
    folder = SHIPPED / "format-2" if (SHIPPED / "format-2" / f"{name}.yaml").exists() else SHIPPED
    assert changed(read_recipe(str(folder / f"{name}.yaml"), ["format=2"]), RECORDED[release][name]) == []


@pytest.mark.parametrize(("release", "name"), [one for one in KEPT if one[0] >= "0.5.0"])
def test_the_recipes_that_a_home_has_stored_keep_their_fingerprints(tmp_path, release, name):
    """Since 0.5.0, a home stores the text of a shipped recipe, so the shipped file is free to change."""
    with tarfile.open(HERE / f"shipped-{release}.tar.xz") as archive:
        for member in archive:  # A recipe may choose between others.
            (tmp_path / member.name).write_bytes(archive.extractfile(member).read())
    path, required = str(tmp_path / f"{name}.yaml"), list_required_settings(name)
    assert changed(read_recipe(path, required), RECORDED[release][name]) == []


@pytest.mark.parametrize("name", _WATERMARKED)
def test_a_home_keeps_its_watermark_limit(tmp_path, name):
    path, recorded = str(SHIPPED / f"{name}.yaml"), RECORDED["0.2.0"][name]
    assert "t2i/filtered" in changed(read_recipe(path), recorded)
    then = [f"curation.{family}.scores.watermark.max=0.5" for family in _WATERMARKED[name]]
    store_without_layers(tmp_path, path, then)
    assert changed(draft(str(tmp_path), name).recipe, recorded) == []


def test_a_home_that_began_with_the_papers_recipe_keeps_its_fingerprints(tmp_path):
    """Only a new home searches for copies across drops, encodes only what it uses, and mixes every family."""
    new = changed(draft(str(tmp_path), "paper-7b").recipe, SECOND["paper-7b"])
    assert {"t2i/deduplicated", "raw/text", "packs/sft"} <= set(new)
    then = (
        "curation.t2i.across_drops=false",
        "curation.t2i.similar_across_drops=false",
        "tokens.only_used=false",
    )
    old = str(SHIPPED / "0.1.1" / "paper-7b.yaml")
    before = store_without_layers(tmp_path, old, [*then, "curation.t2i.selection={min_aesthetic: 5}"])
    assert draft(str(tmp_path), "paper-7b").recipe == before
    assert changed(draft(str(tmp_path), "paper-7b").recipe, SECOND["paper-7b"]) == []


@pytest.mark.parametrize("own", ["across_drops=true", "selection.min_similarity=0.9"])
def test_so_does_one_that_changed_a_key_which_the_recipe_has_changed_too(tmp_path, own):
    off = ("across_drops=false", "similar_across_drops=false", "selection.min_similarity=null", own)
    settings = ["tokens.only_used=false", *(f"curation.t2i.{x}" for x in off)]
    before = store_without_layers(tmp_path, SHIPPED / "format-2" / "paper-7b.yaml", settings)
    assert draft(str(tmp_path), "paper-7b", [f"curation.t2i.{own}"]).recipe == before


def test_a_new_setting_changes_no_fingerprint_until_it_is_set(monkeypatch):
    later = create_model("Stage", __base__=Stage, z_loss=(float, 0.0))
    settings = import_module("nextscale.assets.train.training").TrainSettings
    with_later = create_model("TrainSettings", __base__=settings, stage=(later, ...))
    monkeypatch.setattr("nextscale.assets.train.training.TrainSettings", with_later)
    recipe = read_recipe(str(SHIPPED / "format-2" / "folder.yaml"))

    def with_z_loss(value):
        stages = {name: later(**dict(stage), z_loss=value) for name, stage in recipe.stages.items()}
        return recipe.model_copy(update={"stages": stages})

    assert changed(with_z_loss(0.0), SECOND["folder"]) == []
    assert changed(with_z_loss(1e-4), SECOND["folder"]) == ["training/alignment", "training/pretrain_256"]


def test_new_settings_are_left_out_at_any_depth():
    class Inner(Section):
        needed: int
        new: list[int] = [1]  # noqa: RUF012

    class Outer(Section):
        by_step: dict[int, Inner]
        several: tuple[Inner, ...]
        whole: Inner = Inner(needed=0)

    settings = Outer(by_step={5: Inner(needed=1)}, several=(Inner(needed=2), Inner(needed=3, new=[])))
    assert as_compared(settings) == {
        "by_step": {"5": {"needed": 1}},
        "several": [{"needed": 2}, {"needed": 3, "new": []}],
    }


def test_each_name_whose_defaults_are_hashed_belongs_to_one_class():
    root = HERE.parents[1]
    modules = [
        ".".join(file.relative_to(root).with_suffix("").parts) for file in root.glob("jobs/**/*settings.py")
    ]
    values = [one for module in modules for one in vars(import_module(f"nextscale.{module}")).values()]
    sections = {one for one in values if isinstance(one, type) and hasattr(one, "model_fields")}
    for name, fields in FINGERPRINTED.items():
        hashed = set(fields.split())
        (section,) = [one for one in sections if one.__name__ == name and hashed & one.model_fields.keys()]
        assert hashed <= section.model_fields.keys(), name


@pytest.mark.parametrize(("name", "is_same"), [("Packing", True), ("Renamed", False)])
def test_a_fingerprint_depends_on_the_name_of_a_settings_class_and_not_on_its_module(name, is_same):
    fields = {key: (field.annotation, field) for key, field in Packing.model_fields.items()}
    moved = create_model(name, __base__=Section, __module__="elsewhere", **fields)
    assert (as_compared(moved(max_tokens=999)) == as_compared(Packing(max_tokens=999))) == is_same


@pytest.mark.parametrize("name", FIRST)
def test_the_fingerprints_of_the_first_release_follow_from_its_stored_recipe(name):
    values = yaml.safe_load((HERE / "recipes-0.1.0" / f"{name}.yaml").read_text())
    found = {}
    for key, asset in OldHome("nowhere", values).assets.items():
        inputs = {BEFORE_IT if one == LATER_STAGE else one: ["input"] for one in asset.inputs}
        if key != LATER_STAGE:
            found[key] = " ".join(
                fingerprint(key, version_of(key), settings_of(values, key, partition), inputs)
                for partition in partition_keys(asset.partitioning, asset.levels, ["drop"])
            )
    assert found == FIRST[name]


def test_a_new_home_of_the_papers_recipe_keeps_its_safety_filters(tmp_path):
    draft(
        str(tmp_path), "paper-7b", ["sources.text={kind: scene_texts, count: 9}", "curation.t2i.topics={}"]
    ).keep_recipe()
    assert "unsafe" in draft(str(tmp_path), "paper-7b").recipe.curation.t2i.scores
