"""The fingerprints of releases, recorded with their own code for the drop `drop` and the hash `input`."""

import json
import tarfile
from dataclasses import replace
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest
import yaml
from pydantic import create_model
from tests.releases.fingerprints import of_asset, of_sources, record
from tests.releases.old_homes import RELEASES
from tests.releases.resolved_recipes import read_record
from tests.shipped_recipes import list_required_settings

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.layers import Layers, RecipeFile
from nextscale.assets.home.home_file import HomeFile
from nextscale.assets.partitions import partition_keys
from nextscale.infra.config.section import Section
from nextscale.infra.outputs.manifest import fingerprint
from nextscale.jobs.common.fingerprints.baseline import FINGERPRINTED
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.recipe.merge import Setting
from nextscale.pipelines.migrate.first_release import BEFORE_IT, LATER_STAGE
from nextscale.pipelines.migrate.first_settings import settings_of, version_of
from nextscale.pipelines.migrate.stored_recipes import _LAST_DEFAULTS
from nextscale.pipelines.workspace.recipes.base_models import read_base_models
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import validate

HERE = Path(__file__).parent
RECORDED = {release: json.loads(record(release).read_text()) for release in RELEASES}
FIRST = RECORDED.pop("0.1.0")


def changed(recipe, recorded):
    """The assets whose recorded fingerprints no version of their job gives."""
    found = {key: [one] for key, one in of_sources(recipe).items()}
    for asset in job_assets(recipe):
        versions = [replace(asset, version=str(one)) for one in range(int(asset.version), 0, -1)]
        found[asset.key] = (of_asset(one, recipe) for one in versions)
    return [key for key, value in recorded.items() if value not in found.get(key, ())]


def load_released(folder, release, name, *settings):
    with tarfile.open(HERE / f"shipped-{release}.tar.xz") as archive:
        for member in archive:  # A recipe may choose between others.
            (folder / member.name).write_bytes(archive.extractfile(member).read())
    choice = (yaml.safe_load((folder / f"{name}.yaml").read_text()).get("fit") or {}).get("choose")
    path = str(folder / f"{choice['scratch'] if choice else name}.yaml")
    if release < "0.5.0":
        return load_as_then(path, ["format=2", *settings])
    return load_as_then(path, [*list_required_settings(name), *settings], read_defaults(release))


@cache
def read_defaults(release):
    """Return the defaults that a release's homes keep. Since 0.9.0, a home stores them."""
    if release in RELEASES[: RELEASES.index("0.9.0")]:
        return _LAST_DEFAULTS
    case = next(iter(read_record(release).values()))
    return HomeFile.model_validate_json(case["after"]["home.json"]).defaults


def load_as_then(path, settings, defaults=_LAST_DEFAULTS):
    """Load a recipe with the defaults that a home keeps, by default one of release 0.8.0 or earlier."""
    released = {one.stem: one.read_text() for one in Path(path).parent.glob("*.yaml")}
    layers = Layers(file=RecipeFile(path=path, text=Path(path).read_text(), included=released))
    draft = Draft("", layers, [*map(Setting.parse, settings)], home_file=HomeFile(defaults=defaults))
    return validate(draft, Facts(read_base_models(draft.merged, None))).recipe


@pytest.mark.parametrize(("release", "name"), [(one, name) for one in RECORDED for name in RECORDED[one]])
def test_the_recipes_of_a_release_keep_their_fingerprints(tmp_path, release, name):
    assert changed(load_released(tmp_path, release, name), RECORDED[release][name]) == []


def test_a_changed_setting_is_noticed(tmp_path):
    recipe = load_released(tmp_path, "0.4.0", "folder", "stages.alignment.optimizer=muon")
    assert changed(recipe, RECORDED["0.4.0"]["folder"]) == ["training/alignment"]


def test_each_name_whose_defaults_are_hashed_belongs_to_one_class():
    root = HERE.parents[1]
    files = [*root.glob("jobs/**/*settings.py"), *root.glob("model/**/settings.py"), root / "model/levels.py"]
    modules = [".".join(file.relative_to(root).with_suffix("").parts) for file in files]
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
    file = HERE / "recipes-0.1.0" / f"{name}.yaml"
    values, found = yaml.safe_load(file.read_text()), {}
    for key, asset in ((one.key, one) for one in job_assets(load_as_then(str(file), ["format=1"]))):
        inputs = {BEFORE_IT if one == LATER_STAGE else one: ["input"] for one in asset.inputs}
        inputs = asset.omit_added(inputs, "0")
        if key != LATER_STAGE:
            found[key] = " ".join(
                fingerprint(key, version_of(key), settings_of(values, key, partition), inputs)
                for partition in partition_keys(asset.partitioning, asset.levels, ["drop"])
            )
    assert found == FIRST[name]
