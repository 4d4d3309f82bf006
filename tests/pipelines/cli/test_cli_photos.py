"""The recipe `photos` at a small size, and what is said about photographs that a model cannot use."""

import json
import os
import shutil
import signal
import subprocess
import sys

import numpy as np
import pyarrow.parquet as pq
import pytest
import torch
from PIL import Image
from tests.autoencoders import save_autoencoder
from tests.pipelines.cli.conftest import COMMAND
from tests.published import SD_VAE
from tests.waiting import JOB_DEADLINE_SECONDS, child_process, wait_until

import nextscale
from nextscale.infra.notices import Notice
from nextscale.jobs.common.formats.schemas import read_format
from nextscale.jobs.plan.estimate.rates import Rates
from nextscale.model.hub import commit_of
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import find_model
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.work_estimate import recipe_work

SMALL = [
    "sources.t2i.uri=photos",
    "levels.photo.schedule=[1, 2, 4]",
    "curation.t2i.main_subject=null",
    "tokenizer.autoencoder=we/vae",
    "tokenizer.sizes.codebook_size=32",
    "tokens={views: {count: 4, crop: 0.8}, min_psnr: 0, self_correction: {top_k: 4}}",
    "model.sizes={hidden: 16, layers: 1, heads: 1, kv_heads: 1, intermediate: 16}",
    "stages.pretrain.steps=2",
    "stages.pretrain.packing.max_tokens=512",
    "stages.pretrain.packing.held_out=0.25",
    "metrics=null",
    "evaluation.samples_per_prompt=1",
    "tokenizer_evaluation.pictures=2",
]


def sets(*more):
    return [part for setting in (*SMALL, *more) for part in ("--set", setting)]


@pytest.fixture
def photos(tmp_path):
    rng = np.random.default_rng(0)
    for number in range(16):
        path = tmp_path / "photos" / ("red_roses" if number % 2 else "") / f"{number}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(rng.integers(256, size=(16, 20, 3), dtype=np.uint8)).resize((80, 64)).save(path)
    (tmp_path / "photos/0.txt").write_text("its own caption")
    return tmp_path / "photos"


@pytest.fixture
def commit(hub, tmp_path):
    save_autoencoder(tmp_path / "vae")
    return hub.push("we/vae", tmp_path / "vae")


@pytest.mark.usefixtures("ray_session")
def test_a_home_recovers_from_a_commit_that_a_mirror_only_names(hub, commit, in_process, photos, tmp_path):
    unserved = hub.name_unserved_commit("we/vae")
    pin = tmp_path / "home/recipes/models/we%2Fvae"
    pin.parent.mkdir(parents=True)
    pin.write_text(unserved)
    options = ["--recipe", "photos", "--home", str(tmp_path / "home"), *sets()]

    planned = in_process("plan", *options)
    assert planned.returncode != 0
    assert "`nextscale run` replaces it" in planned.stderr
    assert pin.read_text() == unserved

    done = in_process("run", *options, "--select", "tokenizer/joint")
    assert done.returncode == 0, done.stderr
    assert f"we/vae is now pinned to commit {commit}" in done.stderr
    assert pin.read_text() == commit

    # Now an output was built with the pin, so it stays even if the hub and the cache lose that commit.
    hub.unserved.clear()
    hub.push("we/vae", hub.commits.pop(commit))
    shutil.rmtree(tmp_path / "hub-cache")
    refused = in_process("run", *options, "--select", "tokens/t2i")
    assert refused.returncode != 0
    assert f"we/vae is pinned to commit {commit}" in refused.stderr
    assert pin.read_text() == commit


def test_from_a_folder_without_captions_to_an_export(published, in_process, photos, tmp_path):
    revision = f"{published(SD_VAE)}@{commit_of(SD_VAE)}"
    done = in_process("run", "--recipe", "photos", *sets(f"tokenizer.autoencoder={SD_VAE}"))
    assert done.returncode == 0, done.stderr
    start = done.stderr.partition("started")[0]
    assert "data: about 16 images; the model will memorise them" in start
    assert "estimate: first samples in about" in start
    (scores,) = (tmp_path / "home/evals/pretrain").rglob("scores.parquet")
    assert set(pq.read_table(scores)["prompt"].to_pylist()) == {"red roses photo", "photo", "its own caption"}

    # A record is one document, whose views are all trained on, held out or forgotten.
    project = nextscale.Project()
    packs, held_out = project.packs("pretrain"), project.packs("pretrain", held_out=True)
    trained, unseen = (
        {d.sample_id: d for pack in some for d in pack.documents} for some in (packs, held_out)
    )
    assert {one.views for one in (trained | unseen).values()} == {4}
    assert sum(one.family == "t2i" for one in (trained | unseen).values()) == len(trained | unseen) / 2 == 16
    assert unseen
    assert not trained.keys() & unseen.keys()
    assert {
        read_format(pq.read_schema(file)) for file in (tmp_path / "home/packs").rglob("packs-*.parquet")
    } == {5}
    seen = []
    for packs.epoch in range(5):
        seen.append(tuple(packs[0].batch.targets_T.tolist()))
    assert len(set(seen)) == 4
    assert seen[4] == seen[0]
    gone = next(id_ for id_, one in trained.items() if one.family == "t2i")
    assert "packs/pretrain" in in_process("trace", f"{gone:016x}").stdout

    assert in_process("export", "-o", "mine").returncode == 0
    assert json.loads((tmp_path / "mine/joint/config.json").read_text())["autoencoder_weights"] == revision
    assert (tmp_path / "mine/joint/model.safetensors").stat().st_size < 1000
    assert revision in (tmp_path / "mine/README.md").read_text()
    model = nextscale.load(tmp_path / "mine")
    (image,) = model.generate("photo", seed=0)
    assert image.size == (32, 32)
    with pytest.warns(Notice, match="not trained to edit"):
        model.edit(image, "Make it blue.")

    assert in_process("forget", f"{gone:016x}", "--yes").returncode == 0
    assert in_process("run", "--select", "packs/pretrain").returncode == 0
    left = {one.sample_id for pack in nextscale.Project().packs("pretrain") for one in pack.documents}
    assert gone not in left
    assert len(left) == len(trained) - 2  # with the document that describes it


@pytest.mark.chaos
def test_kills_during_the_fit_and_the_views_change_no_byte(photos, tmp_path):
    save_autoencoder(tmp_path / "vae")

    def run(home, killed_at=None):
        options = ["--recipe", "photos", "--select", "packs/pretrain", *sets("tokenizer.autoencoder=./vae")]
        command = [sys.executable, COMMAND, "run", "--home", home, *options]
        with child_process(
            command,
            stop_signal=signal.SIGTERM,
            cwd=tmp_path,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        ) as job:
            if killed_at:
                wait_until(
                    lambda: len(list((tmp_path / home).glob("cache/latents-1/*/[!.]*"))) >= killed_at,
                    f"{killed_at} files of cached latents",
                    seconds=JOB_DEADLINE_SECONDS,
                    interval=0.005,
                    process=job,
                )
                os.killpg(job.pid, signal.SIGKILL)
            return job.wait(JOB_DEADLINE_SECONDS)

    def files(home):
        found = (
            one
            for area in ("checkpoints", "tokens", "packs")
            for one in (tmp_path / home / area).rglob("*.*")
        )
        return {
            one.relative_to(tmp_path / home): one.read_bytes() for one in found if "attempts" not in one.parts
        }

    assert [run("whole"), run("killed", 3), run("killed", 20), run("killed")] == [0, -9, -9, 0]
    assert files("killed") == files("whole")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("tokenizer.autoencoder=we/bert", "tokenizer.autoencoder: it is no model of diffusers"),
        ("tokenizer.autoencoder=we/unet", "it is a UNet2DModel"),
        ("tokenizer.autoencoder=we/video", "it is a AutoencoderKLWan"),
        ("tokenizer.autoencoder=./vae/diffusion_pytorch_model.safetensors", "Name an AutoencoderKL"),
        ("tokenizer.autoencoder=we/pipeline", "that of a pipeline is in NAME/vae"),
        ("tokenizer.autoencoder=we/pickled", "has no diffusion_pytorch_model.safetensors"),
        ("tokenizer.autoencoder=we/cut", "not readable as safetensors"),
        ("tokenizer.autoencoder=we/nothing", "neither a path nor a model"),
        ("levels.photo.cell=7", "levels.photo.cell: 7 pixels, but the tokenizer has a stride of 8"),
        ("levels.photo.margin=3", "stride of 8 pixels does not divide"),
        ("tokenizer.sizes.codebook_size=1024", "1,024 codes need at least 294 images, but there are 16"),
        ("seed=0", "Hugging Face cannot be reached"),
    ],
)
def test_bad_input_is_one_line_before_any_work(in_process, photos, commit, hub, tmp_path, setting, message):
    files = hub.commits[commit]
    hub.push("we/bert", {"config.json": b'{"model_type": "bert"}'})
    hub.push("we/unet", {"config.json": b'{"_class_name": "UNet2DModel"}'})
    hub.push("we/video", {"config.json": b'{"_class_name": "AutoencoderKLWan"}'})
    hub.push("we/pipeline", {f"vae/{name}": data for name, data in files.items()})
    hub.push("we/pickled", {"config.json": files["config.json"], "diffusion_pytorch_model.bin": b"pickle"})
    hub.push("we/cut", {name: data[:2000] for name, data in files.items()})
    if "reached" in message:
        hub.shutdown()
        hub.server_close()
    done = in_process("run", "--recipe", "photos", *sets(setting))
    assert done.returncode != 0
    assert done.stderr.splitlines()[-1].startswith("error: ")
    assert message in done.stderr.splitlines()[-1]
    assert not (tmp_path / "home/curated").exists()


@pytest.mark.parametrize(
    ("has_gpu", "side", "pixels"), [(False, 400, 128), (True, 400, 256), (True, 100, 128)]
)
def test_the_size_follows_the_machine_and_the_photos(monkeypatch, tmp_path, has_gpu, side, pixels):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: has_gpu)
    monkeypatch.setattr(Workspace, "remember_outputs", lambda self: None)
    (tmp_path / "photos").mkdir()
    Image.new("RGB", (side, side)).save(tmp_path / "photos/0.png")
    home, source = str(tmp_path / "home"), [f"sources.t2i.uri={tmp_path / 'photos'}"]
    workspace = draft_with_fit(home, "photos", source)
    workspace.keep_recipe()
    assert workspace.recipe.levels["photo"].pixels == pixels**2
    assert workspace.recipe.tokens.device == ("cuda" if has_gpu else "cpu")
    # The fit of `folder` is another one, and leaves this one alone.
    other = draft_with_fit(home, "folder", source, "32")
    other.keep_recipe()
    assert "--recipe photos" in other.fit_note
    monkeypatch.setattr(torch.cuda, "is_available", lambda: not has_gpu)
    assert draft_with_fit(home, "photos", source).recipe == workspace.recipe
    assert draft_with_fit(home, "photos", source, "256").recipe.levels["photo"].pixels == 256**2


@pytest.mark.parametrize(
    ("settings", "asked", "passes", "max_images"),
    [([], None, 16, 400), (["launcher=ray_jobs"], None, 16, None), (["model.passes=1"], "128", 1, 400)],
)
def test_a_new_home_gets_passes_and_crops(photos, tmp_path, settings, asked, passes, max_images):
    recipe = draft_with_fit(
        str(tmp_path / "home"), "photos", ["sources.t2i.uri=photos", *settings], asked, has_gpu=False
    ).recipe
    assert recipe.model.passes == passes
    assert recipe.curation.t2i.main_subject.crop
    assert recipe.curation.t2i.main_subject.max_images == max_images


def test_crops_can_be_switched_off(photos, tmp_path):
    home, source = str(tmp_path / "home"), "sources.t2i.uri=photos"
    assert not draft_with_fit(
        home, "photos", [source, "curation.t2i.main_subject=null"]
    ).recipe.curation.t2i.main_subject
    draft_with_fit(home, "photos", [source]).keep_recipe()
    as_written = draft_with_fit(str(tmp_path / "other"), "photos", [source], "off").recipe
    assert as_written.curation.t2i.main_subject.max_images is None
    assert draft_with_fit(home, None, [], "off").recipe == as_written


def test_flowers_is_fine_tuned_with_settings_of_its_own_which_yield_to_the_users(tmp_path):
    def recipe(*settings):
        return draft_with_fit(str(tmp_path / "home"), "finetune", settings).recipe

    own, plain = recipe("model.pretrained=flowers"), recipe()
    assert (own.stages["finetune"].optimizer, own.tokens.views.count, own.replay.is_on) == ("muon", 64, False)
    assert own.levels["photo"].schedules() == find_model("flowers").trained.levels["photo"].schedules()
    assert (plain.stages["finetune"].optimizer, plain.tokens.views) == ("adamw", None)
    changed = recipe("model.pretrained=flowers", "stages.finetune.steps=5", "stages.finetune.lora={rank: 2}")
    assert (changed.stages["finetune"].steps, changed.stages["finetune"].optimizer) == (5, "adamw")
    assert recipe("model.pretrained=flowers", "replay.prompts=[a rose]").replay.is_on


def test_flowers_without_its_autoencoder_says_how_to_download_it(in_process, hub, monkeypatch):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    done = in_process("generate", "a rose", "--model", "flowers")
    assert done.returncode == 1
    assert done.stderr.strip().endswith("with network access")
    assert "Run `hf download stabilityai/sd-vae-ft-mse --revision " in done.stderr


def test_generate_saves_what_the_model_sees_of_a_photo(in_process, photos, tmp_path):
    done = in_process(
        "generate", "Make it blue.", "-i", "photos/0.png", "-o", "blue.png", "--model", "scenes"
    )
    assert done.returncode == 0
    (line,) = (line for line in done.stderr.splitlines() if "cannot reconstruct the input image" in line)
    assert line.endswith(str(tmp_path / "blue-reconstruction.png"))
    assert Image.open(tmp_path / "blue-reconstruction.png").size == (128, 64)


@pytest.mark.integration
def test_fine_tuning_says_before_it_trains_that_the_tokenizer_garbles_the_photos(in_process, photos):
    settings = ["sources.t2i.uri=photos", "curation.t2i.captions.fallback=noise", "replay=null"]
    settings += ["stages.finetune.steps=1", "stages.finetune.workers=1", "stages.finetune.packs_per_step=1"]
    settings += ["stages.finetune.packing.max_tokens=300", "data_cards=false"]
    arguments = [part for setting in settings for part in ("--set", setting)]
    done = in_process(
        "run", "--recipe", "finetune", *arguments, "--set", "metrics=null", "--set", "evaluation.stages=[]"
    )
    before, started, _ = done.stderr.partition("training/finetune: started")
    assert started, done.stderr
    assert "the tokenizer cannot reconstruct 8 of 8 images" in before
    assert "reconstructions-demo.webp" in before
    assert "model.pretrained=flowers-v2" in before


@pytest.mark.parametrize(("count", "flips", "held_out"), [(200, True, 0.04), (201, False, 0.1)])
def test_a_cpu_mirrors_only_a_small_folder(tmp_path, count, flips, held_out):
    recipe = draft_with_fit(str(tmp_path / "home"), "photos", [f"expected.t2i.count={count}"]).recipe
    assert (recipe.tokens.views.flip, recipe.stages["pretrain"].packing.held_out) == (flips, held_out)


@pytest.mark.parametrize("name", ["photos", "folder"])
@pytest.mark.parametrize("has_gpu", [True, False])
def test_a_fit_for_other_hardware_is_the_fit_on_that_hardware(monkeypatch, tmp_path, name, has_gpu):
    def fit(**hardware):
        return draft_with_fit(str(tmp_path / "home"), name, ["expected.t2i.count=5000"], **hardware).recipe

    monkeypatch.setattr(torch.cuda, "is_available", lambda: has_gpu)
    there = fit()
    monkeypatch.setattr(torch.cuda, "is_available", lambda: not has_gpu)
    assert fit(has_gpu=has_gpu) == there
    assert fit() != there


@pytest.mark.integration
def test_a_plan_for_a_card_has_the_size_and_steps_of_a_run_on_that_card(in_process, tmp_path):
    save_autoencoder(tmp_path / "vae")
    settings = ["tokenizer.autoencoder=./vae", "expected.t2i.count=5000", "metrics=null"]
    settings += ["curation.t2i.main_subject=null"]
    options = ["plan", "--recipe", "photos", *(f"--set={one}" for one in settings), "--card", "A100-80"]

    def plan():
        done = in_process(*options, "--json")
        assert done.returncode == 0, done.stderr
        found = json.loads(done.stdout)
        (training,) = (row for row in found["assets"] if row["asset"] == "training/pretrain")
        return training["tokens"], " ".join(found["warnings"])

    tokens, warnings = plan()
    # Each photo is read 16 times in each of two families, and curation keeps most photos.
    assert 0.7 < tokens / (5000 * 2 * 16 * 1410) < 1
    assert "--fit auto" not in warnings

    draft_with_fit(str(tmp_path / "home"), "photos", settings).keep_recipe()
    tokens, warnings = plan()
    assert tokens == pytest.approx(4000 * 3264, rel=0.1)
    assert "add --fit auto" in warnings
    assert "cannot be combined with --gpus 0" in in_process(*options, "--gpus", "0").stderr


@pytest.mark.integration
def test_a_gpu_is_planned_to_encode_each_photo_again_only_in_a_bucket(tmp_path):
    save_autoencoder(tmp_path / "vae")
    settings = [f"tokenizer.autoencoder={tmp_path / 'vae'}", "expected.t2i.count=5000", "metrics=null"]
    settings += ["curation.t2i.main_subject=null", "share_images=true"]  # The bucket is then never read.
    recipe = draft_with_fit(str(tmp_path / "home"), "photos", settings, has_gpu=True).recipe

    def count_second_encodings(home):
        (work,) = (
            one for one in recipe_work(recipe, Rates(), home) if one.step.key == "tokens/understanding"
        )
        (encodings, _), _previews = work.passes
        return encodings

    assert count_second_encodings("/data/home") == 0
    assert count_second_encodings("s3://bucket/home") > 5000
