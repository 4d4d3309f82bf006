"""The diffusion decoder from the command line: trained, evaluated, drawn with and exported."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from PIL import Image
from tests.jobs.tokenize.diffusion.published_backbones import tiny_flux

from nextscale.infra.outputs.manifest import read_manifest

Run = Callable[..., CompletedProcess[str]]

TINY = str(Path(__file__).with_name("tiny.yaml"))


def options(*settings: str) -> list[str]:
    return ["--recipe", TINY, *(part for setting in settings for part in ("--set", setting))]


def test_a_missing_backbone_ends_a_run_before_anything_is_built(nextscale: Run, tmp_path: Path) -> None:
    section = "diffusion={level: tiny, base: {steps: 1}, backbone: {kind: flux, pretrained: ./nowhere}}"
    done = nextscale("run", *options(section))
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert "diffusion.backbone.pretrained: ./nowhere: no such file or folder" in line
    assert not (tmp_path / "home/curated").exists()


@pytest.mark.chaos
def test_the_whole_way_with_a_published_backbone_and_experts(nextscale: Run, tmp_path: Path) -> None:
    tiny_flux().save_pretrained(tmp_path / "flux")
    settings = options(
        "sources.t2i.size=64",
        "model={preset: tiny, experts: 4, active_experts: 2}",
        "diffusion={level: tiny, base: {steps: 2}, upsampling: {steps: 2}, sampling: {steps: 2}}",
        "diffusion.backbone={kind: flux, pretrained: ./flux, lora_rank: 2}",
        "tokenizer_evaluation.pictures=2",
        "evaluation={stages: [pretrain_256], prompts: 2, samples_per_prompt: 1, refine: true}",
        "benchmarks={plain: {kind: scenes, limit: 1}, refined: {kind: scenes, limit: 1, refine: true}}",
    )
    planned = nextscale("plan", *settings, "--json")
    assert planned.returncode == 0, planned.stderr
    assert all(one["flops"] for one in json.loads(planned.stdout)["assets"] if "diffusion" in one["asset"])

    assert nextscale("run", *settings, "--select", "training/*").returncode == 0
    assert "has no trained diffusion decoder" in nextscale("generate", "a star", "--refine").stderr
    done = nextscale("run", "--json")
    assert done.returncode == 0, done.stderr
    folders = {one["asset"]: one["folder"] for one in json.loads(done.stdout)["assets"]}

    def sides(asset: str) -> set[int]:
        return {Image.open(file).width for file in Path(folders[asset], "data").rglob("*.png")}

    assert sides("pictures/pretrain_256/plain") == {32}
    assert sides("pictures/pretrain_256/refined") == sides("evaluation/pretrain_256/fixed_prompts") == {64}
    plain, refined = (
        read_manifest(folders[f"pictures/pretrain_256/{name}"]) for name in ("plain", "refined")
    )
    assert refined.metadata.keys() - plain.metadata.keys() == {"refined by"}

    assert nextscale("export", "-o", "model").returncode == 0
    assert json.loads((tmp_path / "model/transformer/config.json").read_text())["experts"] == 4
    assert "It needs `flux`" in (tmp_path / "model/README.md").read_text()
    for name, source in {"home.png": (), "exported.png": ("--model", "model")}.items():
        done = nextscale("generate", "a star", "--refine", "-o", name, *source)
        assert done.returncode == 0, done.stderr
        assert Image.open(tmp_path / name).size == (64, 64)
