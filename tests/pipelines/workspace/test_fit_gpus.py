"""A new home splits its trainings among all GPUs, and a run names the settings that waste some."""

import shlex

import pytest
import torch
from tests.published import replace_local_folder

import nextscale
from nextscale.assets.graph import job_assets
from nextscale.jobs.plan.preflight.gpu_use import describe_gpu_use
from nextscale.jobs.train.loader import PackOrder
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

RECIPES = ("unified", "photos", "folder", "finetune")


@pytest.fixture
def fit(tmp_path, monkeypatch):
    """`fit(recipe, gpus, setting, ...)` reads a recipe on a machine on which torch finds that many GPUs."""
    replace_local_folder(monkeypatch, lambda name, weights: None)
    monkeypatch.setattr(Workspace, "remember_outputs", lambda self: None)

    def read(recipe, gpus, *settings, **options):
        monkeypatch.setattr(torch.cuda, "is_available", lambda: gpus > 0)
        monkeypatch.setattr(torch.cuda, "device_count", lambda: gpus)
        source = [f"sources.t2i.uri={tmp_path}", "expected.t2i.count=20000"] if recipe else []
        return draft_with_fit(str(tmp_path / "home"), recipe, [*source, *settings], **options)

    return read


def warn(recipe, gpus):
    return describe_gpu_use(recipe, {asset.key for asset in job_assets(recipe)}, gpus)


@pytest.mark.parametrize("gpus", [1, 3, 8, 32])
@pytest.mark.parametrize("name", RECIPES)
def test_every_gpu_gets_the_same_work(fit, name, gpus):
    recipe = fit(name, gpus).recipe
    for stage in recipe.stages.values():
        order = PackOrder(1000, stage.packs_per_step, gpus, seed=0)
        assert stage.workers == gpus
        assert not any(slot.is_spare for rank in range(gpus) for slot in order.slots(0, rank))
    if rl := recipe.reinforcement:
        assert (rl.workers, rl.prompts_per_step % gpus) == (gpus, 0)
    if name == "folder":
        batch = {1: 16, 3: 18, 8: 16, 32: 32}[gpus]
        assert (recipe.tokenizer.workers, recipe.tokenizer.batch_size) == (gpus, batch)
    assert (recipe.tokens.device, recipe.tokens.workers, recipe.device) == ("cuda", None, "auto")
    assert warn(recipe, gpus) == []


@pytest.mark.parametrize(
    ("gpus", "packs", "length", "growth"),
    [(1, 2, 16384, ""), (3, 3, 10923, ""), (4, 4, 8192, ""), (8, 8, 8192, "2x"), (32, 32, 8192, "8x")],
)
def test_a_batch_grows_only_when_its_packs_cannot_be_shorter(fit, gpus, packs, length, growth):
    workspace = fit("unified", gpus)
    stage = workspace.recipe.stages["pretrain_large"]
    assert (stage.packs_per_step, stage.packing.max_tokens, stage.readings.mean) == (packs, length, 14)
    assert ("stages.pretrain_large" in workspace.fit_note) == bool(growth)
    assert not growth or f"stages.pretrain_large {growth}" in workspace.fit_note


def test_a_shortened_pack_has_room_for_the_longest_clip(fit):
    recipe = fit("photos", 32, "levels.photo.max_frames=10").recipe
    assert (
        10 * recipe.levels["photo"].schedules()[0].tokens
        < recipe.stages["pretrain"].packing.max_tokens
        < 32768
    )


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("workers=2", (2, 2, 16384)),
        ("packs_per_step=2", (2, 2, 32768)),
        ("packs_per_step=12", (6, 12, 32768)),
        ("packs_per_step=64", (8, 64, 32768)),
        ("packing.max_tokens=20000", (8, 8, 20000)),
        ("min_workers=4", (8, 8, 8192)),
    ],
)
def test_the_split_follows_the_users_settings(fit, setting, expected):
    stage = fit("photos", 8, f"stages.pretrain.{setting}").recipe.stages["pretrain"]
    assert (stage.workers, stage.packs_per_step, stage.packing.max_tokens) == expected


def test_the_tokenizers_batch_divides_at_every_level_or_keeps_the_users_size(fit):
    own = fit("folder", 3, "tokenizer.batch_size=20").recipe.tokenizer
    assert (own.workers, own.batch_size) == (2, 20)
    larger = ["levels.512={schedule: [1, 2, 4, 8, 16, 32], cell: 16}", "tokenizer.level=['256', '512']"]
    recipe = fit("folder", 3, "fit.assumes=[]", *larger).recipe
    assert recipe.tokenizer.batch_sizes([recipe.levels["256"], recipe.levels["512"]]) == [24, 6]


def test_grpo_leaves_gpus_to_its_actors(fit):
    recipe = fit("unified", 8, "reinforcement.rollout_actors=3").recipe
    assert (recipe.reinforcement.workers, recipe.reinforcement.prompts_per_step) == (5, 5)
    assert warn(recipe, 8) == []


@pytest.mark.parametrize("setting", ["reinforcement=null", "sources={edit: {uri: edits}}"])
def test_a_training_that_is_switched_off_stays_off(fit, setting):
    assert fit("unified", 8, setting).recipe.reinforcement is None


@pytest.mark.parametrize("name", RECIPES)
def test_a_home_keeps_its_split_until_it_is_fitted_again(fit, name):
    (first := fit(name, 2)).keep_recipe()
    assert fit(name, 8).recipe == fit(None, 8, "seed=0").recipe == first.recipe
    assert any("uses 2 of 8 GPUs" in line for line in warn(first.recipe, 8))
    assert warn(fit(None, 8, asked="auto").recipe, 8) == []


def test_a_home_of_finetune_that_began_on_a_cpu_keeps_extracting_there(fit):
    (first := fit("finetune", 0)).keep_recipe()
    assert (first.fit_note, fit("finetune", 8).recipe) == ("", first.recipe)
    assert first.recipe.tokens.device == "cpu"


def test_fewer_workers_later_keep_the_batch_and_so_the_model(fit):
    (first := fit("photos", 8)).keep_recipe()
    later = fit(None, 8, "stages.pretrain.workers=4").recipe
    for asset in (one for one in job_assets(later) if one.key.endswith("/pretrain")):
        assert asset.compared_settings(later, None) == asset.compared_settings(first.recipe, None)
    assert (later.stages["pretrain"].workers, later.stages["pretrain"].packs_per_step) == (4, 8)


@pytest.mark.parametrize(
    ("name", "settings", "message"),
    [
        ("photos", ["stages.pretrain.workers=2"], "stages.pretrain uses 2 of 8 GPUs"),
        ("photos", ["stages.pretrain.workers=9"], "stages.pretrain uses 3 of 8 GPUs"),
        ("photos", ["stages.pretrain.packs_per_step=3"], "gives 5 of its 8 workers only filler packs"),
        ("photos", ["device=cuda", "stages.pretrain.workers=9"], "cannot start before there are 9 GPUs"),
        ("photos", ["device=cpu"], "no training uses a GPU"),
        ("photos", ["tokens.device=cpu"], "token extraction uses no GPU"),
        ("photos", ["inference.workers=2"], "token extraction uses 2 of 8 GPUs"),
        ("unified", ["reinforcement.prompts_per_step=2"], "gives 6 of its 8 workers only filler batches"),
        ("unified", ["reinforcement.workers=1"], "reinforcement uses 1 of 8 GPUs"),
        ("folder", ["tokenizer.workers=4"], "tokenizer uses 4 of 8 GPUs"),
    ],
)
def test_a_warning_names_the_waste_and_a_remedy_that_ends_it(fit, name, settings, message):
    fit(name, 8).keep_recipe()
    line, *_ = warn(fit(None, 8, *settings).recipe, 8)
    assert message in line
    words = shlex.split(line[line.index("--set") :].partition(", which")[0])
    assert warn(fit(None, 8, *settings, *words[1::2]).recipe, 8) == []


def test_nothing_is_said_about_finished_assets_or_a_machine_without_gpus(fit):
    recipe = fit("unified", 0).recipe
    assert warn(recipe, 8)
    assert describe_gpu_use(recipe, {"tokens/text"}, 8) == warn(recipe, 0) == []


@pytest.mark.parametrize(
    ("recipe", "stage"),
    [
        ("finetune", "finetune"),
        ("unified", "pretrain_large"),
        ("photos", "pretrain"),
        ("folder", "pretrain_256"),
    ],
)
def test_a_project_accepts_settings_that_need_the_fits_workers(fit, tmp_path, recipe, stage):
    setting = f"stages.{stage}.min_workers=4"
    assert fit(recipe, 8, setting).recipe.stages[stage].workers == 8
    nextscale.Project(recipe, tmp_path / "home", [setting])
    with pytest.raises(nextscale.UserError, match="min_workers"):
        fit(recipe, 0, setting)
