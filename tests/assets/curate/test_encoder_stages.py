"""Which encoder each stage gets, and the warning about thresholds."""

import pytest
from tests.releases.old_homes import remove_layers
from tests.unfitted import begin, draft

from nextscale.assets.checks import Published
from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

SIGLIP = "siglip/768x12/16/224/32000"
BY_PICTURE = "curation.t2i.topics.by=picture"


def named(model, where="t2i.embedding"):
    return f"curation.{where}.encoder={{kind: transformers, model: {model}}}"


def folder_recipe(*overrides):
    recipe = read_recipe(str(SHIPPED / "folder.yaml"), ["sources.subject=t2i", *overrides])
    return recipe, {asset.key: asset for asset in job_assets(recipe)}


def test_an_encoder_for_curation_serves_subjects_too_but_teaches_no_tokenizer():
    recipe, assets = folder_recipe(named("a/b"), BY_PICTURE)
    for family in ("t2i", "subject"):
        asset = assets[f"{family}/embedded"]
        assert asset.inputs == (f"{family}/scored",)
        assert asset.settings(recipe, None).embedding.encoder.model == "a/b"
        assert asset.resources.gpus is None
    assert "tokenizer/semantic" in assets["tokenizer/joint"].inputs
    recipe, assets = folder_recipe(named("a/b"), named("c/d", "subject"))
    assert assets["subject/embedded"].settings(recipe, None).embedding.encoder.model == "c/d"


@pytest.mark.parametrize(("name", "corrected"), [("a/b", True), ("builtin/semantic", False), ("null", False)])
def test_only_embeddings_of_published_encoders_are_outdated(name, corrected):
    _, assets = folder_recipe(f"tokenizer.semantic.pretrained={name}", BY_PICTURE)
    assert [bool(assets[f"{one}/embedded"].corrections) for one in ("t2i", "subject")] == [corrected] * 2


def test_a_home_keeps_the_threshold_that_it_began_with(tmp_path):
    assert draft(str(tmp_path), "folder").recipe.curation.subject.min_similarity == "auto"
    begin(str(tmp_path), "folder", ["curation.subject.min_similarity=0.3"])
    remove_layers(tmp_path)
    assert draft(str(tmp_path), "folder").recipe.curation.subject.min_similarity == 0.3


@pytest.mark.parametrize(
    ("encoder", "value", "warning"),
    [
        (SIGLIP, "auto", None),
        (SIGLIP, "0.8", None),
        (SIGLIP, "-1", None),
        (SIGLIP, "0.6", "Set curation.subject.min_similarity=auto, which is 0.85"),
        ("clip/768x12/32/224/49408", "auto", "was not measured for this encoder"),
        ("clip/768x12/32/224/49408", "0.8", None),
    ],
)
def test_a_threshold_that_may_not_suit_the_encoder_is_a_warning(encoder, value, warning):
    recipe, assets = folder_recipe(named("a/b"), f"curation.subject.min_similarity={value}")
    asset = assets["subject/candidates"]
    (check,) = (one for one in asset.checks if one.name == "threshold_fits")
    manifest = Manifest(
        asset="", partition=None, fingerprint="", files=(), counts=Counts(), metadata={"encoder": encoder}
    )
    verdict = check.run(Published("", manifest, {}, asset.settings(recipe, None)))
    assert not check.blocks
    assert verdict.passed if warning is None else not verdict.passed and warning in verdict.why
