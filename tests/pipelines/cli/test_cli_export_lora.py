"""From a LoRA and GRPO to an export, and from that export, on the hub, to the next training."""

from __future__ import annotations

import json
import re
import sys

import pytest
from PIL import Image

from nextscale.pipelines.cli.main import main

pytestmark = pytest.mark.chaos  # two whole runs

FINETUNE = [
    "replay=null",
    "sources.t2i={kind: scenes, count: 24, size: 64}",
    "stages.finetune.steps=4",
    "stages.finetune.workers=1",
    "stages.finetune.keep_every=2",
    "evaluation.prompts=2",
    "evaluation.samples_per_prompt=1",
]
GRPO = (
    "reinforcement={level: demo, steps: 2, prompts_per_step: 2, scales: 4, learning_rate: 1e-2, "
    "sampling: {guidance: 1, temperature: 2}, rewards: {claims: {kind: scenes}}}"
)


def test_a_lora_is_exported_alone_and_fine_tuned_further(nextscale, hub, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)

    def call(*arguments, code=0):
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments])
        assert main() == code, capsys.readouterr().err

    def finetune(home, *settings):
        overrides = (f"--set={one}" for one in (*FINETUNE, *settings))
        done = nextscale("run", "--recipe=finetune", f"--home={home}", *overrides)
        assert done.returncode == 0, done.stderr

    def image(*model):
        call("generate", "a red circle", "--n=8", "-o", "out.png", *model)
        return Image.open(tmp_path / "out.png").tobytes()

    finetune("first", "stages.finetune.lora={rank: 2}", "stages.finetune.learning_rate=1e-2", GRPO)
    call("export", "--home=first", "-o", "merged")
    call("export", "--home=first", "--lora", "-o", "lora")
    assert [path.name for path in (tmp_path / "lora").rglob("*.safetensors")] == ["adapter_model.safetensors"]
    assert "It needs the base model `builtin`" in (tmp_path / "lora/README.md").read_text()
    for name in ("merged", "lora"):
        (snippet,) = re.findall(r"```python\n(.*?)```", (tmp_path / name / "README.md").read_text(), re.S)
        exec(snippet, {})
        (tmp_path / "image.png").rename(tmp_path / f"{name}.png")
    assert Image.open(tmp_path / "merged.png").tobytes() == Image.open(tmp_path / "lora.png").tobytes()
    commit = hub.push("team/lora", tmp_path / "lora")
    wanted = image("--model=merged")
    assert image("--model=team/lora") == wanted != image("--model=builtin")

    finetune("second", "model.pretrained=team/lora", "stages.finetune.learning_rate=0")
    assert image("--home=second") == wanted
    call("export", "--home=second", "--lora", "-o", "no", code=1)
    assert "was trained without a LoRA" in capsys.readouterr().err
    call("export", "--home=second", "-o", "again")
    before, after = (
        json.loads((tmp_path / one / "generate.json").read_text()) for one in ("merged", "again")
    )
    assert [one["stage"] for one in after.pop("trainings")][-4:] == ["stories", "finetune", "rl", "finetune"]
    assert "story" in after["words"]
    assert after.items() <= before.items()
    assert f"initialised from `team/lora@{commit}`" in (tmp_path / "again/README.md").read_text()
