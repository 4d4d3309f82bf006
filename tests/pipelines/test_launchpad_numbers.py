"""Every number in a launchpad may have an exponent, although Dagster's YAML reader makes that a string."""

import dagster as dg
import pytest
from dagster_shared.yaml_utils import load_run_config_yaml

from nextscale.assets.execution.at_launch import read_config, read_hyperparameters
from nextscale.assets.home.project import Project
from nextscale.pipelines.api.launchpad import prepare_step
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.project import load_recipe

JOBS = {"training__sft": "train_sft", "training__rl": "train_rl", "simulate": "compare_packers"}


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    recipe = load_recipe()
    return Project(recipe, str(tmp_path_factory.mktemp("home")), prepare_step=prepare_step)


@pytest.fixture(scope="module")
def launch(project):
    """`launch(step, line)` returns the configuration that a step gets for a line of the launchpad."""
    definitions = build_definitions(lambda: project)
    jobs = {step: definitions.resolve_job_def(name) for step, name in JOBS.items()}
    return lambda step, line: dg.validate_run_config(jobs[step], typed(step, line))["ops"][step]["config"]


def typed(step, line):
    return load_run_config_yaml(f"ops: {{{step}: {{config: {{{line}}}}}}}")


@pytest.mark.parametrize(
    ("step", "key", "text", "expected"),
    [
        ("training__sft", "learning_rate", "1e-4", 1e-4),
        ("training__sft", "learning_rate", "0.0001", 1e-4),
        ("training__sft", "learning_rate", "1", 1.0),
        ("training__sft", "steps", "1e3", 1000),
        ("training__sft", "steps", "1.5e+3", 1500),
        ("training__sft", "mixture", "{t2i: 1, text: 5e-2}", {"t2i": 1.0, "text": 0.05}),
        ("training__sft", "keep_every", "1E2", 100),
        ("training__sft", "keep_every", "null", None),
        ("training__rl", "checkpoint_every", "1e1", 10),
        ("simulate", "fill", "5e-1", 0.5),
        ("simulate", "max_tokens", "4e3", 4000),
        ("simulate", "ranks", "{env: RANKS}", 8),
    ],
)
def test_a_step_gets_a_number(launch, monkeypatch, step, key, text, expected):
    monkeypatch.setenv("RANKS", "8")
    assert repr(launch(step, f"{key}: {text}")[key]) == repr(expected)


@pytest.mark.parametrize("text", ["abc", "nan", ".nan", "inf", "1e999", "true", "null", "[1]", "''"])
@pytest.mark.parametrize("key", ["learning_rate", "steps"])
def test_anything_else_is_refused_before_the_run_starts(launch, key, text):
    with pytest.raises(dg.DagsterInvalidConfigError, match=rf"(?s){key}.*is not a finite number"):
        launch("training__sft", f"{key}: {text}")


def test_a_fraction_is_not_rounded(launch):
    with pytest.raises(dg.DagsterInvalidConfigError, match="'1e-3' is not a whole number"):
        launch("training__sft", "steps: 1e-3")


def test_the_recipe_gets_numbers(project):
    run_config = typed("training__sft", "learning_rate: 1e-4, steps: 1e3, mixture: {t2i: 1e0}")
    given = read_hyperparameters(read_config(project, run_config, "sft"))
    assert repr(given) == repr({"learning_rate": 1e-4, "steps": 1000, "mixture": {"t2i": 1.0}})
