"""A run with a small decoder: what uses the decoder, what does not, and what a change of it rebuilds."""

import shutil
from pathlib import Path

import pytest
from PIL import Image
from tests.autoencoders import save_autoencoder
from tests.pipelines.test_photos_grpo import SHRUNK, encoder, folder_of
from tests.pretend_gpu_machine import write_photos_inputs

import nextscale
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.jobs.reinforce.settings import COMPARISON, TRAINING
from nextscale.pipelines.cli.formatting.summary_rewards import reward_lines

pytestmark = pytest.mark.usefixtures("ray_session")


@pytest.fixture
def overrides(tmp_path):
    overrides = write_photos_inputs(tmp_path, 12, 64) | SHRUNK
    del overrides["curation.t2i.main_subject.encoder"]
    # The small decoder is the autoencoder's own, a little brighter. The first bias prevents black images.
    tiny = save_autoencoder(tmp_path / "autoencoder", "tiny")
    last = tiny.decoder.layers[-1]
    last.bias += last.bias.new_tensor([0.3, 0.5, 0.7])
    tiny.save_pretrained(tmp_path / "autoencoder")
    last.bias += 0.01
    tiny.save_pretrained(tmp_path / "small")
    dino = {"kind": "likeness", "encoder": encoder(tmp_path / "dino")}
    overrides["reinforcement"] = {
        "level": "photo",
        "prompts": {"captions": 2},
        "rewards": {
            "class": dino | {"by": "class", "contrast": 0.5, "variety": 0.3, "side": 42},
            "colours": {"kind": "colours"},
            "judge": dino | {"weight": 0},
        },
        "judge_rollouts": False,
        "reliability_groups": 1,
        "compare": {"samples": 2, "samples_per_prompt": 2},
        "steps": 2,
        "checkpoint_every": 1,
        "prompts_per_step": 1,
        "pictures_per_prompt": 3,
        "learning_rate": 0.01,
    }
    return overrides | {"tokenizer.small_decoder": str(tmp_path / "small"), "evaluation.stages": ["pretrain"]}


def read_pixels(result, asset, pattern):
    paths = sorted(Path(folder_of(result, asset)).glob(pattern))
    assert paths
    return [Image.open(path).tobytes() for path in paths]


def test_only_rollouts_and_previews_use_the_small_decoder(overrides, tmp_path):
    def run(changes, select=COMPARISON):
        return nextscale.Project("photos", tmp_path / "home", overrides | changes, fit=128).run(select)

    small, plain = run({}), run(without := {"tokenizer.small_decoder": None})
    assert {one.asset for one in small.outputs if one.folder != folder_of(plain, one.asset)} == {
        TRAINING,
        COMPARISON,
    }
    one, other = (
        read_table(f"{folder_of(each, TRAINING)}/rollouts/00000000-00000.parquet") for each in (small, plain)
    )
    assert one["codes"] == other["codes"]
    assert one["reward/colours"] != other["reward/colours"]
    assert "reward/judge" not in one.column_names
    assert read_pixels(small, COMPARISON, "data/before/*") == read_pixels(plain, COMPARISON, "data/before/*")
    summary = "\n".join(reward_lines(small, "a rose"))
    assert "judge judge (not optimised)" in summary
    assert "variety by colours: " in summary

    previews = read_pixels(small, "training/pretrain", "samples/**/*.png")
    weights = read_manifest(folder_of(small, "training/pretrain")).files
    shutil.rmtree(tmp_path / "home/checkpoints/pretrain")
    again = run(without, "training/pretrain")
    assert read_pixels(again, "training/pretrain", "samples/**/*.png") != previews
    assert read_manifest(folder_of(again, "training/pretrain")).files == weights


def test_a_decoder_of_other_latents_is_refused_before_any_work(overrides, tmp_path):
    save_autoencoder(tmp_path / "small", "tiny", seed=1)
    with pytest.raises(UserError, match=r"tokenizer\.small_decoder: .*another latent space"):
        nextscale.Project("photos", tmp_path / "home", overrides, fit=128).build()
    assert not (tmp_path / "home/curated").exists()
