"""What the recipe `nextflow` resolves to for each machine and set of sources, and what it refuses at once."""

import itertools
import warnings

import pytest
from tests.nextflow_inputs import STAGES, write_language_model
from tests.pipelines.test_unified import call

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS
from nextscale.jobs.plan.estimate.gpu_cards import Hardware, parse_card
from nextscale.jobs.plan.preflight.language_model import require_main_memory, warn_of_high_rates
from nextscale.jobs.plan.preflight.memory import check_memory, fit_job
from nextscale.jobs.recipe.includes import SHIPPED
from nextscale.model.scales import nearest
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

SOURCES = {
    "t2i": "{kind: scenes, count: 50}",
    "edit": "{kind: scene_edits, count: 50}",
    "subject": "{kind: scene_albums, count: 50}",
    "video": "{kind: scene_videos, count: 5}",
    "text": "{kind: scene_texts, count: 50}",
}
IMAGES = f"sources.t2i={SOURCES['t2i']}"


def fit(tmp_path, *settings, gpus=0, recipe="nextflow"):
    settings = [*settings, "curation.video.flow={kind: dis}"]
    return draft_with_fit(str(tmp_path / "home"), recipe, settings, has_gpu=bool(gpus), gpus=gpus or None)


@pytest.mark.parametrize(
    "families", [one for size in (1, 2, 5) for one in itertools.combinations(SOURCES, size)], ids="+".join
)
def test_any_sources_give_every_stage_and_text_after_the_alignment(tmp_path, families):
    recipe = fit(tmp_path, *(f"sources.{one}={SOURCES[one]}" for one in families)).recipe
    keys = {asset.key for asset in job_assets(recipe)}
    assert tuple(recipe.stages) == STAGES
    assert ("text/replay" in keys) == ("text" not in families)
    assert bool(recipe.stages["continued"].select) == ("t2i" in families)
    first, *later = (
        {one.family for one in stage.portions.values()} for stage in recipe.packed_stages.values()
    )
    assert ("text" in first) == (families == ("text",))
    assert all(own >= {*families, "text"} for own in later)


@pytest.mark.parametrize(
    ("gpus", "records", "model", "pixels", "captioner"),
    [
        (0, 1e6, "135M", 64, "256M"),
        (1, 1e6, "0.5B", 256, "500M"),
        (3, 2e7, "0.5B", 256, "500M"),
        (8, 2e7, "1.5B", 256, "2.2B"),
        (64, 1e6, "1.5B", 512, "2.2B"),
        (16, 2e7, "VL-7B", 512, "2.2B"),
        (128, 2e7, "VL-7B", 1024, "2.2B"),
    ],
)
def test_the_hardware_and_the_data_choose_the_models_and_the_resolution(
    tmp_path, gpus, records, model, pixels, captioner
):
    recipe = fit(tmp_path, IMAGES, f"expected.t2i.count={records}", gpus=gpus).recipe
    assert model in recipe.model.pretrained
    assert recipe.model.text_tokenizer == recipe.model.pretrained
    assert captioner in recipe.vlm.model
    levels = [recipe.levels[stage.level] for stage in recipe.stages.values()]
    sides = [nearest(level.schedules(), 1, 1).width for level in levels]
    assert sides == ([256, 256, 512, 1024, 1024] if pixels == 1024 else [pixels // 2] * 2 + [pixels] * 3)
    assert {len(level.schedules()) for level in levels} == {41 if pixels >= 512 else 1}
    assert (recipe.curation.t2i.main_subject is None) == bool(gpus)
    assert {stage.workers for stage in recipe.stages.values()} == {max(1, gpus)}


@pytest.mark.parametrize("pixels", ["512", "1024"])
def test_the_longest_edit_and_clip_fit_into_a_pack_and_into_the_model(tmp_path, pixels):
    recipe = draft_with_fit(str(tmp_path), "nextflow", [IMAGES], pixels, has_gpu=True, gpus=16).recipe
    for stage in recipe.stages.values():
        level = recipe.levels[stage.level]
        longest = level.max_frames * max(one.tokens for one in level.schedules()) + 1024
        assert longest <= min(stage.packing.max_tokens, recipe.model.max_positions or 32_768)
        assert level.scales <= (recipe.model.max_scales or 18)


def test_a_rule_for_every_stage_loses_to_a_value_that_the_user_edits_in_a_copy(tmp_path):
    text = (SHIPPED / "nextflow.yaml").read_text()
    edited = text.replace("    dialogue: true\n", "    dialogue: true\n    packs_per_step: 3\n")
    (copy := tmp_path / "mine.yaml").write_text(edited)
    recipe = fit(tmp_path, IMAGES, "expected.t2i.count=1e6", gpus=1, recipe=str(copy)).recipe
    assert [stage.packs_per_step for stage in recipe.stages.values()] == [8, 8, 8, 8, 3]


@pytest.mark.parametrize(
    ("gpus", "records", "lacks"),
    [
        (0, 500, "about 500 records and no GPU"),
        (1, 500, "about 500 records"),
        (0, 1e6, "no GPU"),
        (1, 1e6, ""),
    ],
)
def test_too_little_data_or_compute_is_said_plainly(tmp_path, gpus, records, lacks):
    note = fit(tmp_path, IMAGES, f"expected.t2i.count={records}", gpus=gpus).fit_note
    assert (f"but you have {lacks}." in note) == ("use --recipe unified" in note) == bool(lacks)


def test_a_share_of_0_writes_no_texts_and_a_shipped_model_replays_no_images(tmp_path):
    for settings, keys in (
        (["replay.texts.share=0"], set()),
        (["model.pretrained=builtin"], {"text/replay"}),
    ):
        recipe = fit(tmp_path, IMAGES, *settings).recipe
        assert {one.key for one in job_assets(recipe) if one.group == "replay"} == keys


def test_the_curation_is_that_of_unified_with_aesthetic_scores_and_whole_photos(tmp_path):
    sources = [f"sources.{name}={source}" for name, source in SOURCES.items()]
    own, other = (
        fit(tmp_path, *sources, gpus=1, recipe=name).recipe for name in ("nextflow", "unified-scratch")
    )
    t2i = own.curation.t2i.model_copy(
        update={"embedding": None, "main_subject": other.curation.t2i.main_subject}
    )
    assert own.curation.model_copy(update={"t2i": t2i}).model_dump(
        exclude={"web"}
    ) == other.curation.model_dump(exclude={"web"})
    assert own.curation.t2i.embedding


@pytest.mark.parametrize("records", [500, 1e6])
def test_the_dual_codebook_tokenizer_has_the_papers_codebook_on_a_gpu(tmp_path, records):
    settings = IMAGES, f"expected.t2i.count={records}"
    assert fit(tmp_path, *settings, gpus=1).recipe.tokenizer.codebook_size in (512, 4096)
    tokenizer = fit(tmp_path, *settings, "tokenizer.autoencoder=null", gpus=1).recipe.tokenizer
    assert (tokenizer.preset, tokenizer.codebook_size) == ("nextflow", None)
    assert tokenizer.trainings == ["pixel", "joint", "decoder"]


def test_unified_warns_of_its_rates_only_if_it_is_given_a_language_model(tmp_path):
    model = f"model.pretrained={LANGUAGE_MODELS[0]}"
    with warnings.catch_warnings():
        warnings.simplefilter("error", Notice)
        for recipe, settings in (("unified", []), ("unified-scratch", []), ("nextflow", [model])):
            warn_of_high_rates(fit(tmp_path, IMAGES, *settings, recipe=recipe).recipe)
    with pytest.warns(Notice) as notices:
        warn_of_high_rates(fit(tmp_path, IMAGES, model, recipe="unified").recipe)
    (message,) = (str(one.message) for one in notices)
    assert "a learning rate of 0.01 is meant for random weights" in message
    assert "--recipe nextflow, or add --set stages.pretrain_small.learning_rate=1e-4" in message


def test_a_model_that_main_memory_cannot_hold_is_refused_with_those_that_fit(tmp_path):
    recipe = fit(
        tmp_path, IMAGES, "tokenizer={pretrained: builtin}", f"model.pretrained={LANGUAGE_MODELS[2]}"
    ).recipe
    require_main_memory(recipe, 16)
    with pytest.raises(UserError, match=r"needs over 12 GiB, but the machine has 8 GiB") as refusal:
        require_main_memory(recipe, 8)
    assert f"fits: {LANGUAGE_MODELS[0]}, {LANGUAGE_MODELS[1]}. To try" in str(refusal.value)


def test_a_model_that_the_gpu_cannot_hold_is_refused_with_those_that_fit(tmp_path):
    settings = IMAGES, "tokenizer={pretrained: builtin}", f"model.pretrained={LANGUAGE_MODELS[3]}"
    recipe = fit(tmp_path, *settings, gpus=1).recipe
    jobs = {one.key: one.settings(recipe, None) for one in job_assets(recipe) if one.key == "training/sft"}
    with pytest.raises(UserError, match=f"fits: {LANGUAGE_MODELS[0]}, {LANGUAGE_MODELS[1]}"):
        check_memory(recipe, jobs, Hardware(parse_card("T4", "card"), 1, 1, 64))


@pytest.mark.parametrize(
    ("card", "gpus", "offloads"),
    [("T4", 1, False), ("11.5", 1, True), ("RTX-4090", 1, False), ("H100", 8, False)],
)
def test_the_trainings_fit_the_card_and_offload_only_if_they_must(tmp_path, card, gpus, offloads):
    recipe = fit(
        tmp_path, IMAGES, "expected.t2i.count=1e6", "tokenizer={pretrained: builtin}", gpus=gpus
    ).recipe
    (asset,) = (one for one in job_assets(recipe) if one.key == "training/pretrain_large")
    hardware = Hardware(parse_card(card, "card"), gpus, gpus, 512)
    settings, _, cautions = fit_job(recipe, asset.key, asset.settings(recipe, None), hardware)
    assert (bool(settings.stage.offload_optimizer), cautions) == (offloads, [])


@pytest.mark.parametrize("fault", ["missing", "unsupported", "too large"])
def test_an_unusable_language_model_is_refused_before_any_curation(tmp_path, fault):
    model = tmp_path / "model"
    if fault != "missing":
        sizes = {"hidden_size": 2**14, "num_attention_heads": 128, "num_hidden_layers": 200}
        write_language_model(model, **sizes)
    if fault == "unsupported":
        (model / "config.json").write_text('{"model_type": "gpt2"}')
    settings = [IMAGES, f"model.pretrained={model}", "tokenizer={pretrained: builtin}", "vlm={kind: source}"]
    settings += ["curation.t2i={embedding: {}}", "reinforcement=null", "family_evaluation=null"]
    done = call(tmp_path / "home", "run", "--recipe", "nextflow", *(f"--set={one}" for one in settings))
    assert done.returncode == 1
    assert "model.pretrained" in done.stderr.splitlines()[-1]
    assert LANGUAGE_MODELS[0] in done.stderr.splitlines()[-1]
    assert not (tmp_path / "home/curated").exists()
