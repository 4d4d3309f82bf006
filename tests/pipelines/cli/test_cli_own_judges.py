"""Rewards and benchmarks as users meet them: the example package on a cluster, and the docs."""

import json
import re
import shutil
import sys
from pathlib import Path

import pytest
import yaml
from tests.examples_installed import PACKAGE, install
from tests.infra.launching.test_launch import ray_jobs as ray_jobs
from tests.jobs.reinforce.conftest import judge as judge

from nextscale.infra.outputs.manifest import read_manifest
from nextscale.pipelines.cli.main import main

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("ray_session")]

SHORT = [
    "sources.t2i.options.count=12",
    "stages.finetune.steps=1",
    "stages.finetune.workers=1",
    "reinforcement.steps=2",
    "reinforcement.pictures_per_prompt=3",
    "benchmarks.colors.samples=2",
    "benchmarks.colors.stages=[rl]",
]
SCORES = ["--select", "group:benchmarks"]


@pytest.fixture
def command(tmp_path, monkeypatch, capfd):
    """Runs a command that must succeed, with `--set` for what has an equals sign; returns both outputs."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("NEXTSCALE_HOME", raising=False)

    def call(*words):
        monkeypatch.setattr(sys, "argv", ["nextscale", *(f"--set={w}" if "=" in w else w for w in words)])
        code, said = main(), capfd.readouterr()
        assert not code, said.err
        return said

    return call


def made(said):
    return {one["asset"]: one["folder"] for one in json.loads(said.out)["assets"] if not one["reused"]}


def shown(heading, language):
    section = (
        (PACKAGE.parents[1] / "docs/reference/extending.md").read_text().partition(f"\n## {heading}\n")[2]
    )
    return re.search(rf"```{language}\n(.*?)```", section, re.S)[1]


def test_the_examples_reward_and_benchmark_then_those_of_the_page(
    command, ray_jobs, judge, tmp_path, monkeypatch
):
    monkeypatch.syspath_prepend(install(tmp_path / "site"))  # which the cluster does not have
    command(
        "run", "--recipe", shutil.copy(PACKAGE / "recipe.yaml", "."), "--select", "training/finetune", *SHORT
    )
    folders = made(command("run", "--json", *SCORES, "launcher=ray_jobs", f"ray_address={ray_jobs}"))
    assert read_manifest(folders["training/rl"]).metadata["last"]["reward/color"] > 0.02
    assert read_manifest(folders["evaluation/rl/colors"]).metadata["Overall"] > 0.8
    assert "my_plugins" not in sys.modules
    assert "reward color: my_plugins.judges:more_color, source " in command("status").out

    code = tmp_path / "site/my_plugins/judges.py"
    code.write_text(code.read_text().replace("all(share", "any(share"))
    assert [*made(command("run", "--json", *SCORES, "launcher=in_process"))] == [
        "prompts/colors",
        "evaluation/rl/colors",
    ], "neither the reward nor the prompts have changed"

    Path("mine.py").write_text(
        "import numpy as np\n" + shown("Rewards", "python") + shown("Benchmarks", "python")
    )
    rewards = yaml.safe_load(shown("Rewards", "yaml"))["reinforcement"]["rewards"]
    benchmarks = yaml.safe_load(shown("Benchmarks", "yaml"))["benchmarks"]
    settings = [f"reinforcement.rewards.{name}={json.dumps(one)}" for name, one in rewards.items()]
    settings += [f"benchmarks.{name}={json.dumps(one)}" for name, one in benchmarks.items()]
    served = f"reinforcement.rewards.served={{kind: http, url: '{judge.url}'}}"
    folders = made(command("run", "--json", *SCORES, *settings, served))
    assert read_manifest(folders["training/rl"]).metadata["last"].keys() >= {"reward/bright", "reward/served"}
    assert read_manifest(folders["evaluation/rl/backgrounds"]).metadata["Overall"] == 1
    assert read_manifest(folders["evaluation/rl/bright"]).counts.kept == 8
    assert "warning" not in command("status").out

    moved = command("run", "--json", *SCORES, f"reinforcement.rewards.served.url={judge.url}/other")
    warning = f"warning: training/rl keeps what it learnt from {judge.url},"
    assert (made(moved), warning in moved.err) == ({}, True)
    Path(folders["training/rl"], "judges.json").unlink()  # as in a home of release 0.1.1
    assert warning in command("status").out
    assert "training/rl" in made(
        command("run", "--json", "--select", "training/rl", "reinforcement.rewards.served.version=2")
    )
