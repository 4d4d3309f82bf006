"""The recipe `unified`, with its fit for a GPU, from four folders to a GRPO model on the pretend GPU."""

import pytest
from tests.pretend_gpu_machine import pretend_gpu_machine
from tests.published import SD_VAE
from tests.unified_inputs import STAGES, name_sources, shrink_captioned_steps, write_unified_inputs

import nextscale
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.jobs.train.held_out.by_family import read_family_losses

pytestmark = pytest.mark.chaos


def test_the_fit_for_a_gpu_runs_every_network_there_and_leaves_no_memory(tmp_path):
    overrides = write_unified_inputs(tmp_path) | shrink_captioned_steps(tmp_path) | name_sources(tmp_path)
    overrides |= {f"stages.{stage}.steps": 2 for stage in STAGES} | {"metrics": None, "model.passes": 1}
    overrides |= {
        "reinforcement.steps": 1,
        "reinforcement.compare.samples": 2,
        "family_evaluation.examples": 1,
    }
    overrides |= {"tokens.batch_size": 4, "evaluation.prompts": ["roses photo"]}
    with pretend_gpu_machine() as jobs:
        result = nextscale.Project("unified", tmp_path / "home", overrides, fit=128).build()
    result.require_whole()
    on_gpu = {key for key, counts in jobs.items() if counts.operators}
    assert on_gpu >= {
        *(f"tokens/{family}" for family in ("t2i", "edit", "subject", "video")),
        *(f"training/{stage}" for stage in (*STAGES, "rl")),
        *(
            "subject/embedded",
            "tokenizer/joint",
            "evaluation/pretrain_large/families",
            "evaluation/rl/rewards",
        ),
    }
    assert {key: counts.reserved_after for key, counts in jobs.items() if counts.reserved_after} == {}


def test_a_small_dataset_continues_the_base_on_a_gpu(published, tmp_path):
    published(SD_VAE)
    shrunken = write_unified_inputs(tmp_path) | shrink_captioned_steps(tmp_path)
    # The base model, its tokenizer and its levels stay as the recipe has them.
    kept = ("curation.", "vlm", "reinforcement.")
    overrides = {key: value for key, value in shrunken.items() if key.startswith(kept)}
    overrides |= name_sources(tmp_path, "t2i", "edit") | {"metrics": None, "evaluation.stages": []}
    overrides |= {"tokens.views.count": 2, "tokens.batch_size": 4, "tokenizer_evaluation.pictures": 2}
    overrides |= {"tokenizer.min_psnr": 0.01, "tokens.min_psnr": 0, "reinforcement.steps": 1}
    overrides |= {f"stages.{stage}.steps": 3 for stage in STAGES} | {"family_evaluation": None}
    # A T4 computes in fp16. The real autoencoder would take many minutes in a CPU's emulated bf16.
    with pretend_gpu_machine(name="Tesla T4", capability=(7, 5), memory=15 << 30) as jobs:
        project = nextscale.Project("unified", tmp_path / "home", overrides, fit=128)
        project.build().require_whole()
    on_gpu = {key for key, counts in jobs.items() if counts.operators}
    assert on_gpu >= {"tokens/t2i", "tokens/edit", *(f"training/{stage}" for stage in (*STAGES, "rl"))}
    assert {key: counts.reserved_after for key, counts in jobs.items() if counts.reserved_after} == {}
    for stage in (*STAGES, "rl"):
        metrics = measurements(project.folders(f"training/{stage}")[0])
        assert metrics["gradient_scale"].null_count == 0
    (first,) = project.folders("training/pretrain_small")
    photos = read_family_losses(first, 10**6)["t2i"]
    assert photos.start.source.base.startswith("unified-base")
    assert photos.latest.loss < photos.start.loss
