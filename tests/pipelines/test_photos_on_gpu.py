"""The recipe `photos`, with its fit for a GPU, from a folder to samples on the pretend GPU."""

import sys

import pytest
from tests.pretend_gpu_machine import pretend_gpu_machine, write_photos_inputs

import nextscale
from nextscale.pipelines.cli.main import main

pytestmark = pytest.mark.integration

PHOTOS = 16
SHRUNK = {
    "levels.photo.schedule": [1, 2, 8],
    "model.passes": 2,
    "tokenizer.sizes.codebook_size": 32,
    "tokenizer_evaluation.pictures": 2,
    "tokens.batch_size": 6,
    "tokens.views.count": 3,
    "stages.pretrain.packing.max_tokens": 512,
    "stages.pretrain.packing.held_out": 0.2,
}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("photos")
    overrides = write_photos_inputs(folder, PHOTOS, 128) | SHRUNK
    project = nextscale.Project("photos", folder / "home", overrides, fit=128)
    with pretend_gpu_machine() as jobs:
        result = project.build()
    return result, jobs, folder / "home"


def test_the_fit_for_a_gpu_runs_from_a_folder_to_samples(run):
    result, jobs, home = run
    result.require_whole()
    recipe = result.recipe
    assert (recipe.tokens.device, recipe.model.passes, recipe.stages["pretrain"].optimizer) == (
        "cuda",
        2,
        "muon",
    )
    on_gpu = {key for key, counts in jobs.items() if counts.operators}
    evaluations = {"evaluation/tokenizer", "evaluation/pretrain/fixed_prompts", "evaluation/pretrain/metrics"}
    assert on_gpu >= {"t2i/located", "tokenizer/joint", "tokens/t2i", "training/pretrain", *evaluations}
    assert len(jobs["training/pretrain"].waits_by_step) == 6
    assert list((home / "evals/pretrain/fixed_prompts").rglob("*.png"))


def test_each_photo_and_its_mirror_image_are_encoded_once_for_both_families(run):
    result, jobs, _ = run
    kept = {one.asset: one.counts.kept for one in result.outputs}
    assert kept["tokens/t2i"] == kept["tokens/understanding"] == PHOTOS
    inputs = jobs["tokens/t2i"].encoder_inputs + jobs["tokens/understanding"].encoder_inputs
    assert inputs == {"images": PHOTOS, "mirror_images": PHOTOS, "padding": 2 * 2}


def test_no_job_leaves_memory_on_the_gpu(run):
    _, jobs, _ = run
    assert {key: counts.reserved_after for key, counts in jobs.items() if counts.reserved_after} == {}


def test_clean_removes_the_latents_of_the_gpu_and_keeps_those_of_a_cpu(run, monkeypatch):
    *_, home = run
    (of_cpu := home / "cache/latents-1/00/entry").parent.mkdir()
    of_cpu.touch()
    for option, entries in (("--dry-run", True), ("--yes", False)):
        monkeypatch.setattr(sys, "argv", ["nextscale", "clean", option, "--home", str(home)])
        assert main() == 0
        assert (home / "cache/latents-1/gpu").exists() == entries
    assert of_cpu.exists()
    assert {one.state for one in nextscale.Project(home=home).status()} == {"fresh"}
