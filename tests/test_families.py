"""Every family of `infra/families.py` is wired into the recipe, the graph, the safety stages and takedowns.

These tests cover what cannot be derived from a family's spec. A failure says what to add.
"""

from __future__ import annotations

import json
from pathlib import Path

import dagster as dg
import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

from nextscale.assets.graph import job_assets
from nextscale.assets.home import forgotten_images
from nextscale.assets.home.forgotten import Forgotten, add_forgotten
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.families import FAMILIES, FAMILY_SPECS, SOURCE_SPECS, TEXT_ONLY, import_family_module
from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.behaviour import Behaviour, load_behaviour
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.jobs.recipe import Curation
from nextscale.pipelines.project import load_recipe
from tests.shipped_recipes import ALL_FAMILIES
from tests.unfitted import begin

PLUGIN = """\
from pathlib import Path

def records(keys, files, text):
    for file in files:
        values = {"image": file, "images": [file], "before": file, "after": "result.png"}
        values["turns"] = [text, "Yes."]
        values["parts"] = [text, Path(file)]
        yield {"name": file} | {key: values.get(key, text) for key in keys}
"""

KEYS = {
    family: [*source.required_keys, *(key for key in source.optional_keys if key in ("images", "group"))]
    for family, source in SOURCE_SPECS.items()
}
# These lists follow from the keys, so that a wrong `record_kind` cannot exempt a family from the tests.
WITH_ONE_IMAGE = [family for family, keys in KEYS.items() if "image" in keys]
WITH_IMAGES = [family for family, keys in KEYS.items() if {"image", "images", "before", "parts"} & set(keys)]


def enable_all_families(root, files=lambda _family: [], text="A text."):
    """Return overrides that turn every family on, with the plug-in as its source."""
    (root / "mine.py").write_text(PLUGIN)
    overrides = [
        f"{spec.enabled_by}={{}}" for spec in FAMILY_SPECS if spec.enabled_by.startswith("curation.")
    ]
    for family, keys in KEYS.items():
        options = {"keys": keys, "files": files(family), "text": text}
        source = {"target": f"{root}/mine.py:records", "options": options}
        overrides.append(f"sources.{family}={json.dumps(source)}")
    return overrides


@pytest.fixture(scope="module")
def recipe(tmp_path_factory):
    overrides = enable_all_families(tmp_path_factory.mktemp("plugin"))
    return load_recipe(ALL_FAMILIES, [*overrides, "curation.edit.synthetic={}"])


@pytest.fixture(scope="module")
def assets(recipe):
    return {asset.key: asset for asset in job_assets(recipe)}


def publishers(assets, family):
    return [asset for asset in assets.values() if asset.tokens and asset.key.startswith(f"{family}/")]


def test_released_families_keep_their_positions():
    released = ("t2i", "understanding", "edit", "subject", "video", "text", "thinking", "in_context")
    assert FAMILIES[: len(released)] == released, "packing stores positions: add new families at the end"


def test_the_recipe_has_a_source_and_a_section_for_each_family():
    assert list(Sources.model_fields) == list(SOURCE_SPECS)
    assert SOURCE_SPECS.keys() <= Curation.model_fields.keys()


@pytest.mark.parametrize("family", FAMILIES)
def test_a_family_has_the_modules_that_load_lazily(family):
    assert isinstance(load_behaviour(family), Behaviour)
    assert {"COLUMNS", "HINTS"} <= vars(import_family_module(family, "glossary")).keys()


@pytest.mark.parametrize("family", FAMILIES)
def test_a_family_publishes_documents_that_a_stage_can_mix(recipe, assets, family):
    assert family in recipe._curated_families(), "correct `enabled_by` in its spec.py"
    found = publishers(assets, family)
    assert found, "set `tokens` in its last stage"
    assert {asset.has_images for asset in found} == {family not in TEXT_ONLY}, (
        "`has_images` and `images` differ"
    )


@pytest.mark.parametrize("spec", FAMILY_SPECS, ids=FAMILIES)
def test_a_record_names_existing_assets_and_recipe_keys(recipe, assets, spec):
    source = SOURCE_SPECS.get(spec.name)
    stages = [source.measuring_stage, source.preview_stage] if source else []
    assert {*stages, *spec.min_side_settings} <= assets.keys(), "correct its spec.py"
    for key in (spec.enabled_by, *spec.min_side_settings.values()):
        value = recipe
        for name in key.split("."):
            assert hasattr(value, name), f"the recipe has no {key}: correct its spec.py"
            value = getattr(value, name)


def applies(kind, asset, assets, recipe):
    """Whether an asset, or an earlier stage of its own family, has settings of this kind."""
    family = asset.key.partition("/")[0]
    earlier = (assets[key] for key in asset.inputs if key.startswith(f"{family}/"))
    return isinstance(asset.settings(recipe, None), kind) or any(
        applies(kind, one, assets, recipe) for one in earlier
    )


@pytest.mark.parametrize("family", SOURCE_SPECS)
def test_documents_of_a_source_can_be_redacted_and_blurred(recipe, assets, family):
    # Documents that are written about curated `t2i` images come before those of the family's own source.
    last = publishers(assets, family)[-1]
    for kind in (Redacting,) if family in TEXT_ONLY else (Redacting, Blurring):
        assert applies(kind, last, assets, recipe), f"derive the settings of {last.key} from {kind.__name__}"
        assert not applies(kind, assets[SOURCE_SPECS[family].measuring_stage], assets, recipe)


def forgotten_file(family):
    """Only a record that is one image gives a signature, so the other families get the image of `t2i`."""
    return f"{family if family in WITH_ONE_IMAGE else 't2i'}.png"


@pytest.fixture(scope="module")
def takedown(ray_session, tmp_path_factory):
    """Forget an image in each family, then deliver it again with another text, next to an unrelated image.

    Returns the home, the forgotten id of each family, and its reasons for rejection by file.
    """
    root, rng = tmp_path_factory.mktemp("takedown"), np.random.default_rng(0)
    home = str(root / "home")
    for name in (*WITH_ONE_IMAGE, "unrelated", "result"):
        noise = Image.fromarray(rng.integers(0, 256, (8, 8, 3), np.uint8))
        noise.resize((128, 128), Image.Resampling.NEAREST).save(root / f"{name}.png")

    def measure(families, files, text):
        overrides = ["replay=null", "metrics=null", *enable_all_families(root, files, text)]
        keys = {SOURCE_SPECS[family].measuring_stage: family for family in families}
        project = begin(home, "finetune", overrides).project()
        results = materialize_stale(project, instance, ",".join(f"+{key}" for key in keys))
        return {
            keys[one.asset]: pq.read_table(Path(one.folder, "data/catalogue.parquet")).to_pylist()
            for one in results
            if one.asset in keys
        }

    with pytest.MonkeyPatch.context() as patch, dg.DagsterInstance.ephemeral() as instance:
        patch.setenv("XDG_STATE_HOME", str(root / "state"))
        first = measure(WITH_ONE_IMAGE, lambda family: [forgotten_file(family)], "The first text.")
        ids = {family: row["sample_id"] for family, (row,) in first.items()}
        add_forgotten(home, [Forgotten(sample_id=format_id(ids[one]), family=one, records=()) for one in ids])
        again = measure(
            WITH_IMAGES, lambda family: [forgotten_file(family), "unrelated.png"], "Another text."
        )
    reasons = {family: {row["source"]: row["reason"] for row in rows} for family, rows in again.items()}
    return home, ids, reasons


@pytest.mark.parametrize("family", WITH_IMAGES)
def test_a_forgotten_image_is_rejected_when_it_arrives_again(takedown, family):
    *_, reasons = takedown
    assert reasons[family] == {forgotten_file(family): "forgotten", "unrelated.png": None}, (
        "check `record_kind` and `measuring_stage` in its spec.py; that stage must call `measure`"
    )


@pytest.mark.parametrize("family", WITH_ONE_IMAGE)
def test_a_family_that_takedowns_omit_would_give_no_signature(takedown, family, monkeypatch):
    home, ids, _ = takedown
    assert len(forgotten_images.signatures_of(home, {ids[family]})) == 1
    others = [key for key in forgotten_images.SCORED if not key.startswith(f"{family}/")]
    monkeypatch.setattr(forgotten_images, "SCORED", others)
    assert len(forgotten_images.signatures_of(home, {ids[family]})) == 0
