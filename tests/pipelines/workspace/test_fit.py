"""The recipe `folder` is fitted to a home's images and machine once, and keeps what worked without a fit."""

import pytest
import torch
from PIL import Image
from tests.published import replace_local_folder
from tests.unfitted import begin, draft

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.plan.preflight.tokenizer_checks import check_tokenizer
from nextscale.model import hub
from nextscale.pipelines.api.first_samples import split_samples_first
from nextscale.pipelines.api.project import _keep_semantic_if_selected
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.reading import read_recipe

SAMPLES = "evaluation/pretrain_256/fixed_prompts"


@pytest.fixture(autouse=True)
def _machine(monkeypatch):
    """No GPU, a hub that has every model, and homes without outputs to remember, which takes Dagster."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    replace_local_folder(monkeypatch, lambda name, weights: None)
    monkeypatch.setattr(Workspace, "remember_outputs", lambda self: None)


@pytest.fixture
def home(tmp_path):
    return str(tmp_path / "home")


@pytest.fixture
def images(tmp_path):
    """`images(size, ...)` fills a folder, and returns the override that names it."""

    def fill(*sizes):
        (tmp_path / "images").mkdir(exist_ok=True)
        for number, size in enumerate(sizes):
            Image.new("RGB", size).save(tmp_path / f"images/{number}.png")
            (tmp_path / f"images/{number}.txt").write_text("a bear")
        return f"sources.t2i.uri={tmp_path / 'images'}"

    return fill


def started(home, *overrides, recipe="folder", asked=None):
    workspace = draft_with_fit(home, recipe, overrides, asked)
    workspace.keep_recipe()
    return workspace


def side(workspace):
    return min(min(one.width, one.height) for one in workspace.recipe.levels["256"].schedules())


def keys(workspace):
    return {asset.key for asset in job_assets(workspace.recipe)}


@pytest.mark.parametrize(
    ("device", "sizes", "pixels"),
    [
        ("auto", [(400, 300)], 64),
        ("auto", [(28, 28)], 32),
        ("auto", [(40, 40)] * 10 + [(8, 8)], 64),
        ("auto", [(1024, 20), (300, 300)], 32),
        ("cuda", [(400, 300)], 256),
        ("cuda", [(100, 300)], 128),
        ("cuda", [(4, 4)], 32),
    ],
)
def test_the_size_is_the_largest_that_the_images_and_the_machine_can_bear(
    home, images, device, sizes, pixels
):
    workspace = draft_with_fit(home, "folder", [images(*sizes), f"device={device}"])
    assert side(workspace) == pixels
    assert f"image size: {pixels} pixels" in workspace.fit_note
    assert f"of {len(sizes)} sampled images" in workspace.fit_note
    check_tokenizer(workspace.recipe)


def test_files_that_are_no_images_do_not_count(home, images, tmp_path):
    source = images((400, 300), (8, 8), (8, 8))
    (tmp_path / "images/1.png").write_bytes(b"")
    (tmp_path / "images/2.png").write_bytes(b"\x89PNG cut off")
    assert (
        "64 pixels; a CPU is fast enough only up to 64 pixels, and 0 of 1 "
        in draft_with_fit(home, "folder", [source]).fit_note
    )


def test_only_many_large_images_get_the_papers_aspect_ratios(home):
    def shapes(count):
        recipe = draft_with_fit(home, "folder", [f"expected.t2i.count={count}", "device=cuda"]).recipe
        check_tokenizer(recipe)
        return len(recipe.levels["256"].schedules())

    assert (shapes(500), shapes(1_000_000)) == (1, 41)


@pytest.mark.integration
def test_the_choice_changes_only_when_asked(home, images, monkeypatch):
    first = started(home, images((28, 28))).recipe
    source = images((600, 600))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    started(home, recipe="demo")
    assert started(home, source).recipe == first
    assert draft_with_fit(home, None).recipe == first
    assert side(started(home, recipe=None, asked="auto")) == 256
    assert side(started(home, source)) == 256
    assert started(home, recipe=None, asked="32").recipe.tokens.device == "cuda"
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    assert started(home, recipe=None, asked="32").recipe == first
    assert started(home, recipe=None, asked="off").recipe == draft(home, "folder", [source]).recipe
    assert started(home, source).recipe == draft(home, "folder", [source]).recipe


@pytest.mark.parametrize("before", ["itself", "another recipe"])
def test_a_home_that_began_without_a_fit_gets_none(home, images, before):
    source = images((400, 300))
    begin(home, "folder", [source])
    if before.startswith("another"):
        begin(home, "demo")
    workspace = started(home, source)
    assert workspace.recipe == draft(home, "folder", [source]).recipe
    assert "began without a fit. To change it: --fit" in workspace.fit_note
    assert side(started(home, source, asked="auto")) == 64


def test_a_home_of_the_demo_is_new_to_the_recipe(home, images):
    begin(home, "demo")
    assert side(draft_with_fit(home, "folder", [images((400, 300))])) == 64


@pytest.mark.parametrize(
    "override",
    [
        "tokenizer.preset=nextflow",
        "tokenizer.semantic={pretrained: google/siglip2-so400m-patch16-naflex}",
        "tokenizer={pretrained: builtin}",
        "levels.256.scales=10",
    ],
)
def test_settings_for_the_written_tokenizer_mean_what_they_did(home, images, override):
    source = images((400, 300))
    meant = draft(home, "folder", [source, override]).recipe
    assert draft_with_fit(home, "folder", [source, override]).recipe == meant
    started(home, source)
    for recipe in ("folder", None):
        workspace = draft_with_fit(home, recipe, [source, override])
        assert workspace.recipe == meant
    assert "since you set" in draft_with_fit(home, "folder", [source, override]).fit_note
    with pytest.raises(UserError, match="cannot be combined with"):
        draft_with_fit(home, "folder", [source, override], "64")


@pytest.mark.parametrize(
    ("override", "section"),
    [
        ("tokenizer.decoder.steps=40", lambda recipe: recipe.tokenizer.decoder),
        ("tokenizer.pixel={steps: 5}", lambda recipe: recipe.tokenizer.pixel),
        ("stages.pretrain_256.steps=9", lambda recipe: recipe.stages["pretrain_256"].steps),
        ("stages.pretrain_256.workers=2", lambda recipe: recipe.stages["pretrain_256"].packs_per_step),
        ("tokenizer.joint.steps=40", lambda recipe: recipe.tokenizer.joint),
        ("model.pretrained=we/llama", lambda recipe: (recipe.model, recipe.stages["alignment"].steps)),
        ("stages.alignment.packing.held_out=0.05", lambda recipe: recipe.stages["alignment"].packing),
        ("stages.alignment.packing={max_tokens: 999}", lambda recipe: recipe.stages["alignment"].packing),
        ("curation.t2i.embedding={}", lambda recipe: recipe.curation.subject),
    ],
)
def test_other_settings_apply_at_the_chosen_size(home, images, override, section):
    source = images((400, 300))
    meant = read_recipe(str(SHIPPED / "folder.yaml"), [override])
    started(home, source)
    for recipe in ("folder", None):
        workspace = draft_with_fit(home, recipe, [source, override])
        assert (side(workspace), section(workspace.recipe)) == (64, section(meant))


def test_every_asset_of_the_written_recipe_can_be_selected(home, images):
    source = images((400, 300))
    workspace, written = draft_with_fit(home, "folder", [source]), keys(draft(home, "folder", [source]))
    assert written - keys(workspace) == {"tokenizer/semantic"}
    assert keys(_keep_semantic_if_selected(workspace, "tokenizer/semantic")) == written


@pytest.mark.parametrize("is_offline", [False, True])
def test_samples_come_before_all_that_they_do_not_need(home, images, monkeypatch, is_offline):
    def unreachable(name, weights):
        raise hub.UnreachableError("offline", "Connect")

    if is_offline:
        replace_local_folder(monkeypatch, unreachable)
    workspace = draft_with_fit(home, "folder", [images((400, 300)), "sources.subject=t2i"])
    assert (workspace.recipe.curation.subject.encoder is None) == is_offline
    parts = [part.split(",") for part in split_samples_first(job_assets(workspace.recipe), SAMPLES)]
    assert sorted(key for part in parts for key in part) == sorted(keys(workspace))
    assert parts[0][-1] == SAMPLES
    assert {key.partition("/")[0] for key in parts[-1]} - {"tokenizer"} == {
        "understanding",
        "edit",
        "subject",
        "cards",
    }
    assert ("tokenizer/semantic" in parts[-1]) == is_offline


@pytest.mark.parametrize(("recipe", "asked", "told"), [("folder", "100", "one of"), ("demo", "64", "only")])
def test_a_fit_that_cannot_be_had(home, recipe, asked, told):
    with pytest.raises(UserError, match=told):
        draft_with_fit(home, recipe, [], asked)


def test_a_new_fit_keeps_a_model_that_the_home_was_given_earlier(home, images):
    first = started(home, images((64, 64)), "model.preset=small").recipe
    refitted = started(home, recipe=None, asked="32")
    assert side(refitted) == 32
    assert (refitted.recipe.model, refitted.recipe.stages) == (first.model, first.stages)


@pytest.mark.parametrize(
    "override", ["stages.pretrain_256.start_from=alignment@50", "stages.alignment.min_workers=2"]
)
def test_settings_that_need_the_written_alignment_keep_it(home, images, override):
    assert (
        draft_with_fit(home, "folder", [images((64, 64)), override]).recipe.stages["alignment"].steps == 100
    )
