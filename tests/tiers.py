"""A pytest plugin that sorts the tests into tiers and parts. CONTRIBUTING.md describes both.

A test without the marker of a tier is marked `integration` if it uses one of `SLOW_FIXTURES`, directly or
through another fixture, and `quick` otherwise. A quick test fails if it starts Ray or a browser, which
`startup/sitecustomize.py` detects in every Python process.
"""

import os
import tempfile
from pathlib import Path

import pytest

TESTS = Path(__file__).parent

EXPLICIT_TIERS = ("cluster", "deploy", "chaos", "integration")
"""If a test has several of these markers, for example one from its module, the first one counts."""

SLOW_FIXTURES = {"ray_session", "browser", "published"}
"""The fixtures that start Ray, start a browser, or download a model."""

PARTS = {
    "fine-tuning": ("docs/test_tutorial_fine_tune",),
    "guide": ("docs/test_guide",),
    "tutorials": ("docs/",),
    "web-ui": ("pipelines/test_ui", "pipelines/pages/"),
    "api": ("pipelines/api/", "pipelines/cli/test_cli_plugins", "pipelines/cli/test_cli_own_judges"),
    "commands": ("pipelines/cli/", "releases/"),
    "scheduling": ("pipelines/test_scheduling", "pipelines/test_changing_sources"),
    "deleting": ("pipelines/deleting/", "pipelines/test_last_copies", "pipelines/test_purges"),
    "workflows": ("pipelines/",),
    "assets": ("assets/", "examples/"),
    "workers": tuple(f"jobs/train/test_train_{name}" for name in ("elastic", "harness", "kill")),
    "training": ("jobs/train/",),
    "reinforcement": ("jobs/reinforce/", "jobs/tokenize/diffusion/"),
    "benchmarks": ("jobs/benchmarks/",),
    "curation": ("jobs/curate/", "jobs/ingest/", "jobs/common/vlm/"),
    "tokens": (
        "jobs/tokenize/tokenizer/",
        "jobs/tokenize/semantic/",
        "jobs/tokenize/extract/",
        "jobs/pack/",
        "jobs/test_",
    ),
    "model": ("model/", "bench/"),
    "rest": ("",),
}
"""A test belongs to the first part that has a prefix of its path below `tests/`. Slow parts come first.
Split a part if its chaos tests take more than 15 minutes on two idle cores."""

REFUSALS_VARIABLE = "TESTS_REFUSALS"
"""Set while a quick test runs. It names the file in which any process records a refused program."""


def find_part(file):
    """Return the part of a test file."""
    path = Path(os.path.relpath(file, TESTS)).as_posix()
    return next(part for part, prefixes in PARTS.items() if path.startswith(prefixes))


def find_tier(item):
    """Return the tier of a collected test."""
    for tier in EXPLICIT_TIERS:
        if item.get_closest_marker(tier):
            return tier
    return "integration" if SLOW_FIXTURES.intersection(item.fixturenames) else "quick"


def pytest_addoption(parser):
    parser.addoption(
        "--part", choices=["core", *PARTS], action="append", default=[], help="run only these parts"
    )


def pytest_ignore_collect(collection_path, config):
    """Skip the files of other parts, because importing them can take longer than running a small part."""
    if not collection_path.match("test_*.py"):
        return None
    parts = PARTS.keys() & config.option.part
    if parts and find_part(collection_path) not in parts:
        return True
    if "core" in config.option.part and b"mark.core" not in collection_path.read_bytes():
        return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Mark each test with its tier before `-m` is applied, and select the tests of `--part`."""
    for item in items:
        item.add_marker(find_tier(item))
    if config.option.markexpr in EXPLICIT_TIERS:  # `-m` alone would run a test with two markers in both tiers
        items[:] = [item for item in items if find_tier(item) == config.option.markexpr]
    if "core" in config.option.part:
        items[:] = [item for item in items if item.get_closest_marker("core")]
    # The slowest tests start first, so that all test processes finish at about the same time.
    order = {file: list(PARTS).index(find_part(file)) for file in {item.path for item in items}}
    items.sort(key=lambda item: (not item.get_closest_marker("smoke"), order[item.path]))


@pytest.hookimpl(wrapper=True)
def refuse_slow_programs(item):
    """Fail a quick test that tries to start Ray or a browser, even if the code under test hides the error."""
    if find_tier(item) != "quick" or item.get_closest_marker("smoke"):
        return (yield)
    refusals = Path(tempfile.gettempdir(), f"nextscale-test-refusals-{os.getpid()}")
    os.environ[REFUSALS_VARIABLE] = str(refusals)
    try:
        return (yield)
    finally:
        os.environ.pop(REFUSALS_VARIABLE, None)
        if refusals.exists():
            message = refusals.read_text().splitlines()[0]
            refusals.unlink()
            pytest.fail(message, pytrace=False)


pytest_runtest_setup = pytest_runtest_call = refuse_slow_programs
