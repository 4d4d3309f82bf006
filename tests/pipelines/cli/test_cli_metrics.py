"""Metrics through the command line: a judge that is missing, and then there."""

import json
from pathlib import Path

import dagster as dg
import pytest
from fastapi.testclient import TestClient
from tiny_encoders import publish_encoder

from nextscale.assets.home.locate import latest
from nextscale.pipelines.cli.run import run
from nextscale.pipelines.cli.status import status
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume

KEY = "evaluation/pretrain_256/metrics"
SETTINGS = [
    "evaluation.prompts=[a red circle]",
    "stages.alignment.packing.held_out=0.2",
    "stages.pretrain_256.packing.held_out=0.2",
    "metrics={samples: 4, searched: 9, encoder: null, text_encoder: some/clip, threads: 1}",
]
GAP = "Missing: CLIP score and retrieval accuracy. metrics.text_encoder: some/clip"


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_missing_judge_is_named_everywhere_until_the_same_command_finds_it(hub, tmp_path, capsys):
    home = str(tmp_path / "home")

    def made():
        run(str(Path(__file__).with_name("tiny.yaml")), SETTINGS, home=home, as_json=True)
        body = json.loads(capsys.readouterr().out.splitlines()[-1])  # libraries log to a captured stdout
        return [one["asset"] for one in body["assets"] if not one["reused"]], body

    def shown():
        status(home)
        with resume(home).open_instance() as instance, open_site(home, instance) as site:
            metadata = latest(instance, dg.AssetKey(KEY.split("/"))).metadata["figure: missing"]
            return capsys.readouterr().out, TestClient(create_app(site)).get("/training").text, str(metadata)

    assets, body = made()
    assert {"training/pretrain_256", KEY} <= set(assets)
    assert any(GAP in line for line in body["warnings"])
    assert all(GAP in text for text in shown())

    publish_encoder(tmp_path / "clip", "clip")
    hub.push("some/clip", tmp_path / "clip")
    assets, body = made()
    assert assets == [KEY]
    assert "cosine" in body["figures"][KEY]["scores"]["own"]
    terminal, page, metadata = shown()
    assert GAP not in terminal + page + metadata
    assert all("CLIP score" in text for text in (terminal, page))
    assert made()[0] == []
