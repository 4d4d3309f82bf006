"""The recipe `nextflow` with a tiny random language model: from four families to GRPO, and its variations."""

import json
import shutil
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from tests.nextflow_inputs import STAGES, write_nextflow_inputs
from tests.pipelines.test_unified import call
from tests.pretend_gpu_machine import pretend_gpu_machine
from tests.unified_inputs import as_options, name_sources
from transformers import AutoModelForCausalLM

import nextscale
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.train.held_out import prose as prose_loss
from nextscale.model.text import list_marker_ids, load_text_tokenizer

pytestmark = pytest.mark.usefixtures("ray_session")


def run(home, overrides, *options):
    done = call(home, "run", "--recipe", "nextflow", *as_options(overrides), *options)
    assert done.returncode == 0, done.stderr
    return done


def metadata_of(home, key):
    (folder,) = nextscale.Project(home=home).folders(key)
    return read_manifest(folder).metadata


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("nextflow")
    return folder, write_nextflow_inputs(folder)


@pytest.fixture(scope="module")
def whole(inputs, ray_session):
    """The home and the output of a run on images, edits, subjects and videos."""
    folder, overrides = inputs
    return folder / "home", run(folder / "home", overrides | name_sources(folder))


@pytest.fixture
def copy(whole, tmp_path):
    return shutil.copytree(whole[0], tmp_path / "home", symlinks=True)


@pytest.mark.core
def test_the_model_has_the_papers_architecture_and_went_through_every_stage(whole):
    home, done = whole
    config = nextscale.load(home=home).transformer.config
    assert (config.input_features, config.separate_heads, config.passes) == ("residual", False, 1)
    assert not config.extra_inputs
    assert config.dialogue
    assert config.prefix_scales == 2
    assert [metadata_of(home, f"training/{stage}")["steps"] for stage in STAGES] == [4] * 5
    assert "warning: nextflow needs a GPU and about 100,000 records, but you have about" in done.stderr
    assert "use --recipe unified" in done.stderr


def test_every_stage_after_the_alignment_has_the_models_own_texts(whole):
    home, done = whole
    mixtures = {stage: metadata_of(home, f"packs/{stage}")["mixture"] for stage in STAGES}
    assert set(mixtures.pop("alignment")) == {"t2i", "understanding"}
    for mixture in mixtures.values():
        assert set(mixture) == {"t2i", "understanding", "edit", "subject", "video", "text"}
        assert mixture["text"] == pytest.approx(0.2, abs=0.03)
    assert "text" in metadata_of(home, "evaluation/sft/families")["families"]
    assert "loss of text rose" not in done.stderr
    assert "20% of the tokens are texts that the language model writes itself" in done.stderr


def test_only_the_stage_with_the_chat_format_reads_the_dialogues(whole):
    project = nextscale.Project(home=whole[0])
    texts = project.catalogue("text/replay").to_pylist()
    dialogues = {one["sample_id"] for one in texts if "/dialogues/" in one["source"]}
    assert (len(texts), len(dialogues)) == (16, 4)
    for stage, is_read in (("pretrain_large", False), ("sft", True)):
        rows = project.catalogue(f"packs/{stage}").to_pylist()
        assert any(one["sample_id"] in dialogues and one["reason"] is None for one in rows) == is_read


def test_continued_training_has_the_better_half_of_the_images(whole):
    project = nextscale.Project(home=whole[0])
    rows = project.catalogue("t2i/captioned").to_pylist()
    scores = {one["sample_id"]: one["aesthetic"] for one in rows if one["status"] == "kept"}
    packed = project.catalogue("packs/continued").to_pylist()
    left_out = {one["sample_id"] for one in packed if one["reason"] == "not_selected"} & scores.keys()
    assert len(left_out) == len(scores) // 2
    assert max(scores[one] for one in left_out) < min(scores[one] for one in scores.keys() - left_out)


def test_the_loss_on_prose_starts_at_the_language_models_and_follows_the_stages(inputs, whole):
    losses = [metadata_of(whole[0], f"training/{stage}")["prose_loss"] for stage in (*STAGES, "rl")]
    name = inputs[1]["model.pretrained"]
    model, text, total, count = AutoModelForCausalLM.from_pretrained(name), load_text_tokenizer(name), 0, 0
    for paragraph in prose_loss.read_paragraphs():
        ids = torch.tensor([text.encode(paragraph)])
        total += model(ids, labels=ids).loss.item() * (ids.shape[1] - 1)
        count += ids.shape[1] - 1
    # The 18 rows for images take a little of a random model's probability.
    assert losses[0]["start"] == pytest.approx(total / count, abs=0.05)
    assert {one["reference"] for one in losses} == {losses[0]["start"]}
    assert [one["start"] for one in losses[1:]] == pytest.approx([one["end"] for one in losses[:-1]])
    assert losses[-2]["end"] != losses[0]["start"]
    assert "forgetting its language" not in whole[1].stderr


def test_workers_with_sharded_weights_measure_the_same_loss_on_prose(copy):
    alone = metadata_of(copy, "training/sft")["prose_loss"]
    options = {"stages.sft.workers": 2, "stages.sft.packs_per_step": 2, "stages.sft.zero_stage": 3}
    assert call(copy, "run", "--select", "training/sft", *as_options(options)).returncode == 0
    sharded = metadata_of(copy, "training/sft")["prose_loss"]
    assert (sharded["reference"], sharded["start"]) == pytest.approx((alone["reference"], alone["start"]))
    assert sharded["end"] != alone["end"]


def test_the_plan_estimates_the_bytes_of_the_trainings(whole):
    planned = {one["asset"]: one for one in json.loads(call(whole[0], "plan", "--json").stdout)["assets"]}
    keys, project = [f"training/{name}" for name in (*STAGES, "rl")], nextscale.Project(home=whole[0])
    stored = (path for key in keys for path in Path(project.folders(key)[0]).rglob("*.safetensors"))
    estimate = sum(planned[key]["bytes"] for key in keys)
    assert estimate == pytest.approx(sum(path.stat().st_size for path in stored), rel=0.2)


def test_of_the_text_embeddings_only_the_rows_of_the_chat_markers_learn(inputs, whole):
    name = inputs[1]["model.pretrained"]
    before, after = (
        load_file(f"{name}/model.safetensors"),
        nextscale.load(home=whole[0]).transformer.state_dict(),
    )
    assert not [key for key, weight in before.items() if torch.equal(weight, after[key])]
    is_changed = (before["model.embed_tokens.weight"] != after["model.embed_tokens.weight"]).any(dim=1)
    assert is_changed.nonzero().flatten().tolist() == list_marker_ids(load_text_tokenizer(name))


def test_a_rate_for_random_weights_warns_before_the_run_and_when_the_language_is_lost(copy):
    options = {"stages.sft.learning_rate": 0.07, "stages.sft.embedding_learning_rate": 0.07}
    done = call(copy, "run", "--select", "training/sft", *as_options(options))
    assert done.returncode == 0, done.stderr
    before, _, during = done.stderr.partition("training/sft: started")
    assert "stages.sft.learning_rate: a learning rate of 0.07 is meant for random weights" in before
    assert "warning: the model is forgetting its language" in during
    assert "Lower stages.sft.learning_rate" in during
    assert "warning: training/sft: the model is forgetting its language" in during  # The check fails too.


def test_a_stage_warns_if_it_would_memorise_the_models_texts(whole, copy):
    done = call(
        copy,
        "run",
        "--select",
        "training/sft",
        "--set",
        "stages.sft.steps=12",
        "--set=stages.sft.packs_per_step=24",
    )
    assert "each of the model's own texts is read" in done.stderr
    assert "own texts is read" not in whole[1].stderr


def test_a_text_of_the_model_is_traced_to_the_checkpoints_that_read_it(whole):
    rows = nextscale.Project(home=whole[0]).catalogue("packs/sft").to_pylist()
    names = {
        one["sample_id"]: one["source"]
        for one in nextscale.Project(home=whole[0]).catalogue("text/replay").to_pylist()
    }
    name = next(names[one["sample_id"]] for one in rows if one["sample_id"] in names and not one["reason"])
    done = call(whole[0], "trace", name)
    assert done.returncode == 0, done.stderr
    assert "text/replay" in done.stdout
    assert "sft" in done.stdout


def test_the_export_answers_and_generates(whole, tmp_path):
    assert call(whole[0], "export", "-o", str(tmp_path / "model")).returncode == 0
    model = nextscale.load(tmp_path / "model")
    assert model.generate("a rose")[0].size == (32, 32)
    assert json.loads((tmp_path / "model/transformer/config.json").read_text())["dialogue"]
    assert model.write("Hello?", mode="text", max_text=4, text_temperature=1).written[0][0][0]


def test_the_users_own_text_replaces_the_models(inputs, tmp_path):
    folder, overrides = inputs
    own = {key: one for key, one in overrides.items() if not key.startswith("reinforcement.")}
    done = run(tmp_path / "home", own | name_sources(folder, "edit", "text") | {"family_evaluation": None})
    assert "text/replay" not in done.stderr
    mixtures = [set(metadata_of(tmp_path / "home", f"packs/{stage}")["mixture"]) for stage in STAGES]
    assert mixtures == [{"edit"}, *[{"edit", "text"}] * 4]


def test_one_setting_trains_the_dual_codebook_tokenizer(inputs, tmp_path):
    folder, overrides = inputs
    own = {"tokenizer.autoencoder": None, "tokenizer.batch_size": 2, "tokenizer.min_codebook_use": 1e-6}
    own |= {f"tokenizer.{stage}.steps": 1 for stage in ("pixel", "joint", "decoder")}
    own |= {
        "tokenizer.semantic.pretrained": str(folder / "dino"),
        "reinforcement": None,
        "family_evaluation": None,
    }
    own = {key: one for key, one in overrides.items() if not key.startswith("reinforcement.")} | own
    run(
        tmp_path / "home",
        own | name_sources(folder, "t2i"),
        "--select",
        "training/alignment,tokenizer/decoder",
    )
    config = nextscale.load(home=tmp_path / "home", stage="alignment").tokenizer.config
    assert config.semantic_width
    assert not config.autoencoder


@pytest.mark.chaos
def test_the_fit_for_a_gpu_writes_and_trains_there_and_leaves_no_memory(inputs, tmp_path):
    folder, overrides = inputs
    own = {f"stages.{stage}.steps": 1 for stage in STAGES} | {"tokens.batch_size": 4}
    own |= {"reinforcement.steps": 1, "reinforcement.compare": None, "family_evaluation.examples": 1}
    own = overrides | name_sources(folder, "t2i", "edit") | own | {"evaluation.prompts": ["roses photo"]}
    with pretend_gpu_machine() as jobs:
        project = nextscale.Project("nextflow", tmp_path / "home", own, fit=64)
        project.build().require_whole()
    on_gpu = {key for key, counts in jobs.items() if counts.operators}
    assert on_gpu >= {"text/replay", "tokens/t2i", *(f"training/{stage}" for stage in (*STAGES, "rl"))}
    assert {key: counts.reserved_after for key, counts in jobs.items() if counts.reserved_after} == {}
    assert metadata_of(tmp_path / "home", "training/rl")["prose_loss"]["end"] > 0
