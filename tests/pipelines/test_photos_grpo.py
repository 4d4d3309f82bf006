"""GRPO on a folder of photos from the recipe alone: curated captions, published encoders, a second judge."""

import re
import sys
from pathlib import Path
from unittest.mock import patch

import dagster as dg
import pytest
from fastapi.testclient import TestClient
from tests.pretend_gpu_machine import pretend_gpu_machine, write_photos_inputs
from tiny_encoders import publish_encoder

import nextscale
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.reinforce.settings import COMPARISON, TRAINING, USED_IMAGES
from nextscale.pipelines.cli.formatting.summary import print_summary
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.integration

SHRUNK = {
    "levels.photo.schedule": [1, 2, 4],
    "curation.t2i.main_subject": None,
    "model.passes": 2,
    "tokenizer.sizes.codebook_size": 16,
    "tokenizer_evaluation.pictures": 2,
    "tokens.views.count": 2,
    "stages.pretrain.steps": 2,
    "stages.pretrain.packing.max_tokens": 256,
    "stages.pretrain.packing.held_out": 0.3,
    "evaluation.stages": [],
    "metrics": None,
}


def encoder(folder: Path) -> dict[str, str]:
    return {"kind": "transformers", "model": str(folder)}


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    """The folder of the photos and encoders, and the overrides that use them."""
    folder = tmp_path_factory.mktemp("grpo")
    overrides = write_photos_inputs(folder, 12, 64) | SHRUNK
    del overrides["curation.t2i.main_subject.encoder"]
    overrides["tokens.batch_size"] = 12
    for path in folder.glob("photos/*/*.png"):
        path.with_suffix(".txt").write_text(f"flower number {path.stem}")
    publish_encoder(folder / "siglip", "siglip")
    overrides["reinforcement"] = {
        "level": "photo",
        "prompts": {"captions": 64},
        "rewards": {
            "siglip": {"kind": "clip", "encoder": encoder(folder / "siglip")},
            "dinov2": {"kind": "likeness", "encoder": encoder(folder / "dino"), "weight": 0},
        },
        "compare": {"samples": 3},
        "steps": 1,
        "prompts_per_step": 2,
        "pictures_per_prompt": 2,
        "learning_rate": 0.01,
    }
    return folder, overrides


@pytest.fixture(scope="module")
def run(inputs):
    folder, overrides = inputs
    # The full sheet of images from before and after GRPO would take longer than both trainings.
    small_sheet = patch.multiple("nextscale.jobs.reinforce.run", SHOWN_PROMPTS=1, SHOWN_SEEDS=2)
    with pretend_gpu_machine() as jobs, small_sheet:
        return nextscale.Project("photos", folder / "home", overrides, fit=128).build(), jobs


@pytest.fixture
def command(run, monkeypatch, capfd):
    def call(*arguments: str) -> str:
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments, "--home", run[0].home])
        capfd.readouterr()
        assert main() == 0
        return capfd.readouterr().out

    return call


def folder_of(result, asset: str) -> str:
    return next(one.folder for one in result.outputs if one.asset == asset)


def test_the_run_reports_both_rewards_before_and_after(run, capsys):
    result, jobs = run
    result.require_whole()
    assert jobs[TRAINING].operators
    assert jobs[COMPARISON].operators
    assert not jobs[COMPARISON].reserved_after
    print_summary(result, 1)
    (line,) = (one for one in capsys.readouterr().out.splitlines() if "siglip" in one and "seeds" in one)
    assert line.startswith("GRPO, on 3 fresh seeds: ")
    print_summary(result, 1, verbose=True)
    summary = capsys.readouterr().out
    assert "on 3 fresh seeds:\n  reward siglip: " in summary
    assert "\n  judge dinov2 (not optimised): " in summary


def test_the_prompts_are_the_captions_of_the_images_that_were_not_held_out(run, command, inputs):
    result, _ = run
    used = set(read_table(f"{folder_of(result, TRAINING)}/{USED_IMAGES}")["sample_id"].to_pylist())
    packed = [
        row
        for path in Path(folder_of(result, "packs/pretrain")).glob("data/catalogue*")
        for row in read_table(str(path)).to_pylist()
        if row["source"].startswith("tokens/t2i/")
    ]
    held_out = {row["sample_id"] for row in packed if row["reason"] == "held_out"}
    assert held_out
    assert used == {row["sample_id"] for row in packed} - held_out
    trace = " ".join(command("trace", f"{min(used):016x}").split())
    assert "training/rl has its caption as a prompt" in trace
    assert "training/rl starts from training/pretrain" in trace  # through the image's description
    assert "training/rl" not in command("trace", f"{min(held_out):016x}")


def test_plan_export_and_the_web_ui_know_the_comparison(run, command, tmp_path):
    result, _ = run
    assert COMPARISON in command("plan", "--verbose", "--set", "reinforcement.compare.samples=5")
    command("export", "-o", str(tmp_path / "model"))
    assert "| rl |" in (tmp_path / "model/README.md").read_text()
    with dg.DagsterInstance.local_temp() as instance, open_site(result.home, instance) as site:
        client = TestClient(create_app(site))
        assert "dinov2 (not optimised): " in client.get("/training").text
        names = re.findall(r'data-model="(.*?)"', client.get("/training").text)
        compared = client.get("/variants/data", params={"first": names[-1], "second": names[0]}).text
        assert "learnt from rewards" in compared
        assert "Both models have the same curated documents" in compared
        for path in ("/", "/cards", f"/assets/{COMPARISON}", f"/assets/{TRAINING}"):
            assert client.get(path).is_success, path


def test_only_captions_add_an_input_and_compare_does_not_retrain(run):
    recipe = resume(run[0].home).recipe

    def assets_with(**changes):
        section = type(recipe.reinforcement)(**recipe.reinforcement.model_dump() | changes)
        changed = recipe.model_copy(update={"reinforcement": section})
        assets = {one.key: one for one in job_assets(changed)}
        return assets, (
            assets[TRAINING].fingerprint(changed, None, {}),
            assets[TRAINING].code_version(changed),
        )

    (usual, version), (without, same) = assets_with(), assets_with(compare=None)
    assert (usual.keys() - without.keys(), same) == ({COMPARISON}, version)
    assert assets_with(prompts={"captions": 3})[1] != version
    assert "t2i/captioned" in usual[TRAINING].inputs
    assert "tokenizer/semantic" not in usual
    listed, _ = assets_with(
        prompts=["a rose"], rewards={"own": {"kind": "clip", "encoder": {"kind": "semantic"}}}
    )
    assert listed[TRAINING].inputs[1:] == ("tokenizer/joint", "tokenizer/decoder", "tokenizer/semantic")
    assert "tokenizer/semantic" in listed


def test_an_encoder_without_a_text_tower_is_refused_before_any_work(inputs, tmp_path):
    folder, overrides = inputs
    overrides = overrides | {"reinforcement.rewards.siglip.encoder.model": str(folder / "dino")}
    with pytest.raises(UserError, match=r"rewards\.siglip\.encoder\.model: .* embeds no text"):
        nextscale.Project("photos", tmp_path, overrides, fit=128).build()
    assert not (tmp_path / "curated").exists()
