"""`run(limit=...)` tries the first records in a home of its own."""

import sys
from unittest.mock import patch

import pytest
import traced_home

import nextscale
from nextscale.pipelines.cli.main import main

pytestmark = pytest.mark.integration


def call(*arguments):
    with patch.object(sys, "argv", ["nextscale", *map(str, arguments)]):
        assert main() == 0


def outputs_of(home):
    files = (one for area in ("recipes", "raw", "curated") for one in (home / area).rglob("*"))
    return {one: one.read_bytes() for one in files if one.is_file()}


def test_a_trial_honours_takedowns_and_leaves_the_home_alone(ray_session, tmp_path_factory, tmp_path):
    home = traced_home.copied(traced_home.build(tmp_path_factory), tmp_path)
    rows = nextscale.Project(home=home).catalogue("t2i/filtered", ["source", "status"]).to_pylist()
    first, second, *_ = sorted(row["source"] for row in rows if row["status"] == "kept")
    call("forget", first, "--yes", "--home", home)
    before = outputs_of(home)

    call("run", "--limit", 9, "--select", "t2i/captioned", "--home", home)

    assert outputs_of(home) == before
    trial = nextscale.Project(home=home / "trial")
    assert trial.catalogue("t2i/scored").num_rows == 9 < len(rows)
    rows = trial.catalogue("t2i/captioned", ["source", "status"]).to_pylist()
    kept = {row["source"] for row in rows if row["status"] == "kept"}
    assert kept
    assert first not in kept

    call("forget", second, "--purge", "--yes", "--home", home)
    assert not (home / "trial").exists()
