"""Tests are sorted into tiers by their fixtures, and a quick test cannot start Ray or a browser."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.tiers import PARTS, REFUSALS_VARIABLE, find_part

ROOT = Path(__file__).parents[1]

SAMPLE_TESTS = """
import contextlib, subprocess, sys
import pytest

@pytest.fixture
def ray_session(): ...
@pytest.fixture
def browser(): ...
@pytest.fixture
def published(): ...
@pytest.fixture
def home(ray_session): ...
@pytest.fixture(scope="module")
def unmarked_cluster(): subprocess.run(["./raylet"])

def test_plain(): subprocess.run(["true"])
def test_ray_through_another_fixture(home): subprocess.run(["./raylet"])
def test_browser(browser): subprocess.run(["./chromedriver"])
def test_download(published): ...
@pytest.mark.chaos
def test_kill(ray_session): ...
@pytest.mark.integration
@pytest.mark.parametrize("size", [pytest.param("huge", marks=pytest.mark.chaos)])
def test_two_markers(size): ...
@pytest.mark.smoke
def test_smoke(): subprocess.run(["./raylet"])

def test_unmarked_browser(): subprocess.run(["./chromedriver"])
def test_unmarked_fixture(unmarked_cluster): ...
def test_unmarked_in_a_child():
    subprocess.run([sys.executable, "-c", "import subprocess; subprocess.run(['./raylet'])"])
def test_unmarked_and_hidden():
    with contextlib.suppress(RuntimeError):
        subprocess.run(["./raylet"])
"""


@pytest.fixture
def run_tier(tmp_path):
    """Run one tier of the sample tests, and return the outcome of each by its name."""
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    for program in ("raylet", "chromedriver"):
        (tmp_path / program).symlink_to(shutil.which("true"))
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": os.pathsep.join([str(ROOT / "tests"), str(ROOT / "tests/startup")]),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }

    def run(tier):
        command = [sys.executable, "-m", "pytest", "-p", "tiers", "-m", tier, "-rA"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        outcomes = re.findall(
            r"^(PASSED|FAILED|ERROR) test_sample\.py::test_(\w+)", done.stdout, re.MULTILINE
        )
        return {name: outcome for outcome, name in outcomes}, done.stdout

    return run


def test_fixtures_decide_the_tier_unless_a_marker_does(run_tier):
    outcomes, _ = run_tier("integration")
    assert outcomes == dict.fromkeys(["ray_through_another_fixture", "browser", "download"], "PASSED")
    outcomes, _ = run_tier("chaos")
    assert outcomes == {"kill": "PASSED", "two_markers": "PASSED"}


def test_a_quick_test_that_starts_ray_or_a_browser_fails(run_tier):
    outcomes, output = run_tier("quick")
    assert outcomes == {
        "plain": "PASSED",
        "smoke": "PASSED",
        "unmarked_browser": "FAILED",
        "unmarked_fixture": "ERROR",
        "unmarked_in_a_child": "FAILED",
        "unmarked_and_hidden": "FAILED",
    }
    assert "must not start Ray. Request the fixture `ray_session`" in output
    assert "must not start a browser. Request the fixture `browser`" in output


def test_the_real_ray_is_refused(forked_python, tmp_path):
    """This notices if a new version of Ray starts its processes in another way."""
    code = "from nextscale.infra.launching.local_ray import ensure_ray; ensure_ray()"
    environment = os.environ | {REFUSALS_VARIABLE: str(tmp_path / "refusals")}
    done = subprocess.run([forked_python, "-c", code], env=environment, capture_output=True, text=True)
    assert done.returncode == 1
    assert "must not start Ray" in (tmp_path / "refusals").read_text()


def test_every_prefix_of_a_part_has_tests():
    files = list((ROOT / "tests").rglob("test_*.py"))
    for part, prefixes in PARTS.items():
        paths = [file.relative_to(ROOT / "tests").as_posix() for file in files if find_part(file) == part]
        assert [prefix for prefix in prefixes if not any(path.startswith(prefix) for path in paths)] == []


@pytest.mark.parametrize("failing", ["", "test"])
def test_ci_prints_the_share_of_each_step_also_if_one_fails(tmp_path, failing):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for program, script in ((".ci/install", "true"), ("make", f'test "$1" != "{failing}"')):
        (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / program).chmod(0o755)
    environment = {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run([tmp_path / ".ci/run"], env=environment, capture_output=True, text=True)
    steps = ["setup", "lint", "quick", *(() if failing else ("core", "kill"))]
    assert re.findall(r"(?m)^(\w+) +\d+ +\d+%$", done.stdout) == steps
    assert "of the budget of 45 minutes" in done.stdout
    assert (done.returncode, done.stderr) == ((1, "The step quick failed.\n") if failing else (0, ""))


def test_every_push_to_main_runs_every_part_of_chaos():
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
    assert workflow["jobs"]["chaos"]["if"] == "github.event_name != 'pull_request'"
    assert workflow["jobs"]["chaos"]["strategy"]["matrix"]["part"] == list(PARTS)


def test_the_workflow_runs_every_part_of_the_integration_tests_once():
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
    jobs = workflow["jobs"]["ci"]["strategy"]["matrix"]["include"]
    parts = [part for job in jobs if job["step"] == "integration" for part in job["parts"].split()]
    assert sorted(parts) == sorted(PARTS)
