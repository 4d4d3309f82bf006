"""The recipe `unified` takes any subset of its sources, and derives the rest from them."""

import itertools
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.waiting import wait_for_thread

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.files.torch_weights import can_get_weights
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

FAMILIES = ("t2i", "edit", "subject", "video", "text", "understanding")


@pytest.fixture
def draft(tmp_path, monkeypatch):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "torch"))
    for family in FAMILIES:
        (tmp_path / family).mkdir()
    (tmp_path / "text/a.jsonl").write_text('{"text": "Some words."}\n')

    def load(families, *more, recipe="unified", **options):
        settings = [f"sources.{family}.uri={tmp_path / family}" for family in families]
        settings += ["sources.understanding.kind=llava_onevision"] * ("understanding" in families)
        return draft_with_fit(
            str(tmp_path / "home"), recipe, [*settings, *more], **{"has_gpu": False} | options
        )

    return load


@pytest.mark.parametrize(
    "families",
    [*itertools.combinations(FAMILIES, 1), ("edit", "video"), ("t2i", "text"), FAMILIES],
    ids="+".join,
)
def test_any_subset_is_trained_on_and_evaluated_without_other_settings(draft, families):
    recipe = draft(families).recipe
    assert set(recipe.sources.given()) == set(families)
    trained = {*families, *["understanding"] * ("t2i" in families)}
    stages = 1 if recipe.model.pretrained else 2  # Text alone trains a new model.
    assert [set(stage.portions) for stage in recipe.stages.values()] == [trained] * stages
    assets = job_assets(recipe)
    keys = {asset.key for asset in assets}
    assert {key for one in assets for key in one.inputs} - keys == {f"raw/{family}" for family in families}
    assert "evaluation/pretrain_large/families" in keys
    assert any(key.startswith("t2i/") for key in keys) == ("t2i" in families)
    assert bool(draft(families, has_gpu=True, gpus=1).recipe.reinforcement) == ("t2i" in families)


def test_the_stages_grow_in_resolution_and_use_deepspeed(draft):
    for has_gpu, sides in ((False, [64, 128]), (True, [128, 256])):
        recipe = draft(["edit"], "model.pretrained=null", has_gpu=has_gpu, gpus=2).recipe
        stages = recipe.stages.values()
        assert [recipe.levels[one.level].pixels for one in stages] == [side**2 for side in sides]
        assert {(one.workers, one.optimizer, one.packing.packer) for one in stages} == {
            (2, "sharded_muon", "balanced")
        }


@pytest.mark.parametrize(
    "more",
    [
        [],
        ["launcher=ray_jobs"],
        ["model.pretrained=unified-base", "model.experts=null", "levels.photo.cell=8"],
    ],
)
def test_a_cpu_continues_the_base_with_its_tokenizers_and_deepspeed(draft, more):
    workspace = draft(["t2i", "edit"], *more)
    recipe = workspace.recipe
    assert {recipe.model.pretrained, recipe.tokenizer.pretrained} == {"unified-base"}
    assert [(one.level, one.workers, one.optimizer) for one in recipe.stages.values()] == [
        ("large", 2, "sharded_muon")
    ]
    assets = {asset.key: asset for asset in job_assets(recipe)}
    assert ("training/rl" in assets) == recipe.runs_on_cluster
    assert not assets["tokenizer/joint"].inputs


def test_the_base_has_its_own_mixture_until_it_is_switched_off(draft):
    def read_mixture(workspace):
        return workspace.recipe.stages["pretrain_large"].mixture

    first = draft(["edit", "subject"])
    first.keep_recipe()
    assert read_mixture(first) == {"edit": 0.25, "subject": 0.05}
    assert read_mixture(draft(["video"], recipe=None)) == {"edit": 0.25, "subject": 0.05, "video": 0.02}
    assert read_mixture(draft([], "model.pretrained=null", recipe=None)) == {"edit": 0.25, "subject": 0.15}


def test_the_fit_says_how_to_train_from_scratch(draft):
    assert "To train from scratch: --set model.pretrained=null" in (draft(["edit"]).fit_note)


@pytest.mark.parametrize(
    "setting",
    [
        "model.pretrained=null",
        "model.sizes.layers=2",
        "model.input_features=residual",
        "levels.large.schedule=[1, 2, 4, 8]",
        "tokenizer.autoencoder=other/vae",
        "tokenizer.sizes.codebook_size=64",
        "tokenizer.drops=[t2i-0000]",
    ],
)
def test_a_setting_that_the_base_cannot_follow_trains_from_scratch_and_says_so(draft, setting):
    workspace = draft(["t2i"], setting)
    recipe = workspace.recipe
    assert (recipe.model.pretrained, recipe.tokenizer.pretrained) == (None, None)
    assert [(one.level, one.readings.max_steps) for one in recipe.stages.values()] == [
        ("small", 300),
        ("large", 1000),
    ]
    assert f"trained from scratch, since you changed {setting[:5]}" in workspace.fit_note


def test_text_alone_trains_from_scratch(draft):
    assert draft(["text"]).recipe.model.pretrained is None


def test_the_mixture_is_printed_and_follows_later_sources_and_weights(draft):
    first = draft(["edit", "video"], "model.pretrained=null", explains=True)
    assert first.notes[0].startswith("mixture: edit, video, in shares that also follow")
    assert "GRPO: left out" in first.notes[1]
    assert not any("derived: sources" in note for note in first.notes)
    first.keep_recipe()
    later = draft(["t2i"], "stages.pretrain_large.mixture.video=0", recipe=None, explains=True)
    assert later.notes[0].startswith("mixture: t2i, understanding, edit, in shares")
    fixed = draft(["t2i"], "stages.pretrain_large.readings.rebalance=false", recipe=None, explains=True)
    assert fixed.notes[0].startswith("mixture: 53% t2i, 6% understanding, 29% edit, 12% video.")
    assert later.recipe.reinforcement


def test_sources_get_their_defaults_only_if_their_kind_has_them(draft):
    sources = draft(["subject", "text"]).recipe.sources
    assert (sources.subject.one_subject_per_folder, sources.text.kind) == (True, "jsonl")
    assert draft(["subject"], "sources.subject.kind=omnicorpus").recipe.sources.subject.kind == "omnicorpus"


def test_a_cluster_runs_the_file_with_raft_and_an_unlimited_vlm(draft):
    curation = draft(["t2i", "video"], "launcher=ray_jobs").recipe.curation
    assert (curation.video.flow.kind, curation.video.max_asked, curation.t2i.captions.max_asked) == (
        "raft",
        None,
        None,
    )


def test_dis_replaces_raft_only_if_its_weights_are_missing(draft, tmp_path):
    offline = draft(["video"])
    assert offline.recipe.curation.video.flow.kind == "dis"
    assert sum("RAFT's weights cannot be downloaded" in line for line in offline.fit_note.splitlines()) == 1
    assert "RAFT" not in draft(["edit"]).fit_note
    offline.keep_recipe()
    with_file = draft([], "curation.video.flow.weights=raft.pth", recipe=None)
    assert with_file.recipe.curation.video.flow.kind == "raft"
    (cached := tmp_path / "torch/hub/checkpoints").mkdir(parents=True)
    (cached / "raft_small_C_T_V2-01064c6d.pth").touch()
    assert draft(["video"], asked="auto").recipe.curation.video.flow.kind == "raft"


def test_raft_is_available_if_its_server_has_the_file(tmp_path, monkeypatch):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "torch"))
    monkeypatch.setattr("huggingface_hub.is_offline_mode", lambda: False)
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)
    ) as server:
        url = f"http://127.0.0.1:{server.server_port}/r.pth"
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        answers = [can_get_weights(url)]
        (tmp_path / "r.pth").touch()
        answers.append(can_get_weights(url))
        server.shutdown()
        wait_for_thread(thread, "the server")
    assert answers == [False, True]


@pytest.mark.parametrize(
    ("families", "setting", "message"),
    [
        ([], "seed=1", "no source is set.*sources.t2i.uri"),
        (["edit"], "curation.edit.synthetic={}", "synthetic needs captioned images"),
        (["edit"], "reinforcement.steps=10", "captions needs captioned images"),
        (["subject"], "curation.subject.encoder=null", "encoder needs captioned images"),
        (["subject"], "sources.subject.kind=tar", r"--set: sources\.subject\.kind: 'tar' is not one of"),
        (["edit"], "sources.subject=t2i", "reuses the source t2i"),
        (["edit"], "stages.pretrain_large.zero_stage=3", "sharded_muon does not support zero_stage 3"),
    ],
)
def test_what_cannot_work_is_refused_by_name(draft, families, setting, message):
    with pytest.raises(UserError, match=message):
        draft(families, setting)


def test_videos_that_are_added_later_also_fall_back_to_dis(draft):
    draft(["edit"]).keep_recipe()
    later = draft(["video"], recipe=None)
    assert later.recipe.curation.video.flow.kind == "dis"
    assert "RAFT's weights cannot be downloaded" in later.fit_note


@pytest.mark.parametrize("change", ["autoencoder=other/vae", "pretrained=flowers-v2", "small_decoder=null"])
def test_grpo_is_shorter_if_the_small_decoder_may_not_apply(draft, change):
    changed, usual = (
        draft(["t2i"], "model.pretrained=null", *more).recipe.reinforcement
        for more in ([f"tokenizer.{change}"], [])
    )
    assert changed.steps < usual.steps


def test_without_grpo_the_last_stage_is_evaluated(draft):
    assert draft(["t2i"], "reinforcement=null").recipe.evaluation.stages == ["pretrain_large"]


@pytest.mark.parametrize(
    ("families", "optional"),
    [
        (["t2i"], ["understanding"]),
        (["t2i", "text"], ["text", "understanding"]),
        (["edit", "video"], ["edit", "video"]),
    ],
)
def test_only_a_family_that_another_source_can_replace_may_be_left_out(draft, families, optional):
    recipe = draft(families, "model.pretrained=null").recipe
    assert list(filter(recipe.may_leave_out, FAMILIES)) == optional


def test_only_a_run_asks_the_server_of_raft(draft, monkeypatch):
    asked = []
    monkeypatch.setattr("huggingface_hub.is_offline_mode", lambda: False)
    monkeypatch.setattr("nextscale.infra.files.torch_weights.can_get_weights", asked.append)
    assert draft(["video"], is_preview=True).recipe.curation.video.flow.kind == "raft"
    assert not asked
    assert draft(["video"]).recipe.curation.video.flow.kind == "dis"
    assert asked
