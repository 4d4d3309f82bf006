"""A run names a full disk or a changed image in one line, and the same command then finishes the work."""

import re
import shutil
import subprocess

import pytest
from tests.pipelines.cli.command_batch import run_commands
from tests.pipelines.test_image_sharing import write_photos
from tests.pipelines.test_unified import call
from tests.unified_inputs import as_options

pytestmark = [pytest.mark.core, pytest.mark.usefixtures("ray_session")]

TRAINING = {"steps": 2, "workers": 1, "packs_per_step": 2, "warmup_steps": 1}
TOKENIZER = {"pixel.steps": 2, "batch_size": 2, "min_psnr": 0.01, "min_codebook_use": 0.0001}


def start(home, photos, recipe, select, settings):
    write_photos(photos, range(6))
    options = as_options({"sources.t2i.uri": str(photos), **settings})
    done = call(home, "run", "--recipe", recipe, "--select", select, *options)
    assert done.returncode == 0, done.stderr


def resize(disk, size):
    subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


@pytest.mark.chaos
def test_a_training_without_room_for_its_weights_says_so_and_resumes(full_disk, tmp_path):
    resize(full_disk, "200m")
    settings = {f"stages.finetune.{key}": value for key, value in TRAINING.items()}
    settings |= {"replay": None, "evaluation.stages": []}
    start(home := full_disk / "home", tmp_path / "photos", "finetune", "packs/finetune", settings)
    run = ["run", "--select", "training/finetune", "--home", home]
    # The first room is too small for Dagster's history, and the second only for the weights.
    for room, place in ((400_000, home), (5_000_000, home / "checkpoints/finetune")):
        resize(full_disk, shutil.disk_usage(full_disk).used + room)
        (done,) = run_commands([run])
        assert done.code == 1
        assert re.match(f"error: {place}.*: the disk is full", done.errors.splitlines()[-1])
        assert "Traceback" not in done.errors
    resize(full_disk, "200m")
    assert call(home, "run", "--select", "training/finetune").returncode == 0


def test_the_tokenizers_training_names_changed_images_and_the_next_run_restores_them(tmp_path):
    settings = {f"tokenizer.{key}": value for key, value in TOKENIZER.items()} | {"sources.subject": None}
    start(home := tmp_path / "home", tmp_path / "photos", "folder", "t2i/captioned", settings)
    (tar,) = home.rglob("*.tar")
    intact = changed = tar.read_bytes()
    for photo in (tmp_path / "photos").glob("*.jpg"):
        changed = changed.replace(photo.read_bytes()[-99:], bytes(99))  # The photo still decodes.
    tar.write_bytes(changed)
    done = call(home, "run", "--select", "tokenizer/pixel")
    assert done.stderr.splitlines()[-1].startswith(f"error: {tar}: the tar is damaged")
    done = call(home, "run", "--select", "tokenizer/pixel")
    assert done.returncode == 0, done.stderr
    assert tar.read_bytes() == intact
