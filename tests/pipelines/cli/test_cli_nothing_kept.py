"""What `run` and Dagster say about stages that keep nothing, and about images that are too small."""

import re
import sys

import dagster as dg
import numpy as np
import pytest
from PIL import Image
from tests.unfitted import draft

from nextscale.assets.execution.build import asset_key
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.workspace.home import resume


@pytest.mark.chaos
def test_from_nothing_kept_to_a_warning(ray_session, tmp_path, monkeypatch, capsys):
    for number, side in enumerate((40, 8)):  # a drop each
        (tmp_path / "pictures").mkdir(exist_ok=True)
        noise = np.random.default_rng(number).integers(0, 255, (side, side, 3), np.uint8)
        Image.fromarray(noise).save(tmp_path / f"pictures/{number}.png")
        (tmp_path / f"pictures/{number}.txt").write_text("Noise.")
    home = str(tmp_path / "home")
    # The run's estimate would try out each of the recipe's networks.
    monkeypatch.setattr("nextscale.jobs.plan.estimate.networks.MOST_TIMED_FLOPS", 0)

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["nextscale", "run", *arguments, "--home", home])
        return main(), *capsys.readouterr()

    def shown(name):
        with resume(home).open_instance() as instance:
            key = dg.AssetCheckKey(asset_key("t2i/filtered"), name)
            history = instance.event_log_storage.get_asset_check_execution_history(key, limit=2)
        return [one.evaluation for one in history if not one.evaluation.passed]

    source = f"sources.t2i={{uri: {tmp_path / 'pictures'}, shard_records: 1, drop_shards: 1}}"
    command = ["--recipe", "folder", "--fit", "off", "--set", source]
    code, _, said = run(*command)
    line = said.splitlines()[-1]
    assert code == 1
    assert (
        "t2i/filtered [t2i-0001]: check keeps_records failed: kept none of its 2 records in 2 drops" in line
    )
    assert said.splitlines()[-3].startswith("stopped after 7 new outputs, up to t2i/captioned;")
    (failed,) = shown("keeps_records")
    assert failed.severity == dg.AssetCheckSeverity.ERROR
    assert failed.description in line
    code, _, said = run(*command)
    assert (code, said.splitlines()[-1]) == (1, line)

    (fix,) = re.findall(r"Set (\S+)", line)
    code, printed, said = run("--set", fix, "--select", "t2i/filtered")
    assert code == 0
    assert "warning: t2i/filtered [t2i-0001]: kept nothing of its only record: small 1" in printed
    assert re.search(
        r"\nt2i +2 +1 +1 +0 +images +t2i/filtered *\nrejected t2i images: small 1", printed
    )  # over both drops
    assert "generate" not in printed
    assert printed.endswith(f"  run the rest:   nextscale run --home {home}\n")
    (small,) = shown("large_enough")
    assert small.severity == dg.AssetCheckSeverity.WARN
    assert f"warning: t2i/filtered [t2i-0000]: {small.description}" in said

    # Pairs are optional, until they are asked for or mixed in.
    def make_pairs(*overrides):
        workspace = draft(home, None, list(overrides))
        with workspace.open_instance() as instance:
            return list(materialize_stale(workspace.project(), instance, "+subject/grouped"))

    assert not any(result.counts.kept for result in make_pairs() if result.asset == "subject/grouped")
    code, _, said = run("--select", "subject/grouped")
    assert code == 1
    with pytest.raises(UserError, match=r"subject\.filters\.min_side=") as caught:
        make_pairs("stages.alignment.mixture={subject: 1}")
    assert said.splitlines()[-1] == f"error: {caught.value}"
