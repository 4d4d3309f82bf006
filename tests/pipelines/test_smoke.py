"""One tiny run from a folder of images to a trained model, with the real command, Ray and Dagster."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from PIL import Image
from tests.autoencoders import save_autoencoder

import nextscale
from nextscale.pipelines.workspace.home import resume

COMMAND = str(Path(sys.executable).with_name("nextscale"))

SETTINGS = (
    "sources.t2i={kind: folder, uri: ./photos, shard_records: 8}",
    "stages.pretrain.workers=2",  # a single worker would not need Ray
    "stages.pretrain.packs_per_step=2",
    "levels.photo.schedule=[1, 2, 4]",
    "curation.t2i.main_subject=null",
    "tokenizer.autoencoder=./autoencoder",
    "tokenizer.sizes.codebook_size=32",
    "tokens={views: {count: 2}, min_psnr: 0, self_correction: {top_k: 4}}",
    "model.sizes={hidden: 16, layers: 1, heads: 1, kv_heads: 1, intermediate: 16}",
    "stages.pretrain.steps=4",
    "stages.pretrain.packing={max_tokens: 512, held_out: 0.25}",
    "metrics=null",
)


@pytest.mark.smoke
def test_a_folder_of_images_becomes_a_model_that_generates(forked_python, tmp_path):
    rng = random.Random(0)
    (folder := tmp_path / "photos/roses").mkdir(parents=True)
    for number in range(12):
        noise = Image.frombytes("RGB", (20, 16), rng.randbytes(20 * 16 * 3))
        noise.resize((80, 64)).save(folder / f"{number}.png")
    noise.save(folder / "too-small.png")
    save_autoencoder(tmp_path / "autoencoder")

    options = ["--recipe=photos", "--home=home", "--select=training/pretrain", "--json"]
    command = [forked_python, COMMAND, "run", *options, *(f"--set={setting}" for setting in SETTINGS)]
    with TemporaryDirectory() as ray_folder:  # `tmp_path` can be too long for the names of Ray's sockets
        environment = os.environ | {"RAY_TMPDIR": ray_folder}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        assert list(Path(ray_folder).glob("ray/session_*"))

    home = str(tmp_path / "home")
    built = {output["asset"] for output in json.loads(done.stdout)["assets"]}
    assert {"t2i/captioned", "tokens/t2i", "packs/pretrain", "training/pretrain"} <= built
    with resume(home).open_instance() as instance:
        assert built <= {key.to_user_string() for key in instance.get_asset_keys()}
    statuses = nextscale.Project(home=home).catalogue("t2i/captioned")["status"].to_pylist()
    assert sorted(statuses) == ["kept"] * 12 + ["rejected"]
    (image,) = nextscale.load(home, device="cpu").generate("roses photo", seed=0)
    assert image.size == (32, 32)
