"""After an edit of the model's code, a run says so, and one option trains again beside the earlier model."""

import re
import shutil
from itertools import count
from pathlib import Path

import pytest
from tests.pipelines.cli.test_cli_training_life import S
from tests.pipelines.pages.test_sweeps import home as home
from tests.pipelines.pages.test_sweeps import trained as trained
from tests.shipped_recipes import ALL_FAMILIES

import nextscale
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history import code_edits
from nextscale.jobs.train.trainer import StageTrainer
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.comparison import compare
from nextscale.pipelines.workspace.recipes.reading import read_recipe

LOSS, EDIT = "model/transformer/loss.py", "\nSMOOTHING = 0.1\n"
CHECKOUT = code_edits.ROOT


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """`edit(path, text)` makes the pipeline read a copy of the checkout, with a text appended to one file."""
    numbers = count()

    def append(path, text, is_checkout=True):
        root = tmp_path / f"code-{next(numbers)}"
        shutil.copytree(CHECKOUT / "model", root / "model", ignore=shutil.ignore_patterns("weights"))
        (root / path).write_text((root / path).read_text() + text)
        if is_checkout:
            (root / "pyproject.toml").touch()
        # Neither an editor's lock file nor other line endings are an edit.
        (root / "model/transformer/.#loss.py").symlink_to("someone@host.123")
        (root / "model/scales.py").write_text((root / "model/scales.py").read_text(), newline="\r\n")
        monkeypatch.setattr(code_edits, "ROOT", root)

    return append


def build(home, *settings, **options):
    return nextscale.Project(None, home, list(settings)).build(**options)


def list_edit_warnings(result):
    return [line for line in result.warnings if "code_revisions" in line]


def test_an_edit_is_reported_and_its_option_trains_from_step_1(home, edit, monkeypatch):
    edit(LOSS, EDIT)
    reused = build(home)
    (warning,) = list_edit_warnings(reused)
    assert warning.startswith(f"training/finetune was trained before the edit of {LOSS}.")
    assert all(one.reused for one in reused.outputs)

    steps, step = [], StageTrainer.step
    monkeypatch.setattr(StageTrainer, "step", lambda own, at, *rest: steps.append(at) or step(own, at, *rest))
    again = build(home, option := re.search(r"--set (\S+)", warning)[1], name="edited")
    assert not list_edit_warnings(again)
    assert [one.asset for one in again.outputs if not one.reused] == ["training/finetune", "training/later"]
    assert steps[:3] == [0, 1, 2]
    assert all(Path(one.folder, "manifest.parquet").exists() for one in reused.outputs)
    key, label = option.split("=")
    assert compare(resume(home), ["last", "edited"]).variants["edited"].changes == {key: (None, label)}


def test_a_longer_training_from_a_checkpoint_of_the_earlier_code_is_reported(home, edit):
    constant = [S + "final_learning_rate=1", S + "warmup_steps=0"]
    build(home, *constant, select="training/finetune")
    edit(LOSS, EDIT)
    assert list_edit_warnings(build(home, S + "steps=5", select="training/finetune"))
    assert list_edit_warnings(build(home, select="training/finetune"))
    assert not list_edit_warnings(build(home, S + "learning_rate=1e-4", select="training/finetune"))


@pytest.mark.parametrize(
    ("path", "text", "is_checkout"),
    [
        (LOSS, '\n# A comment.\n"""A docstring."""\n', True),
        ("model/transformer/generation/sampling.py", EDIT, True),
        (LOSS, EDIT, False),
    ],
    ids=["comments", "generation", "installed"],
)
def test_what_cannot_be_an_edit_of_the_training_gives_no_warning(home, edit, path, text, is_checkout):
    edit(path, text, is_checkout)
    assert not list_edit_warnings(build(home))


@pytest.mark.parametrize("has_record", [True, False])
def test_an_upgrade_gives_no_warning_but_a_later_edit_does(home, edit, monkeypatch, has_record):
    if not has_record:
        shutil.rmtree(Path(home, "recipes/code"))
    monkeypatch.setattr(code_edits, "__version__", "99.0.0")
    edit(LOSS, EDIT)
    assert not list_edit_warnings(build(home))
    edit(LOSS, EDIT * 2)
    assert list_edit_warnings(build(home))


@pytest.mark.parametrize("part", code_edits.SOURCE_FILES)
def test_each_label_changes_the_settings_of_only_its_own_trainings(part):
    assert all(any(CHECKOUT.glob(pattern)) for pattern in code_edits.SOURCE_FILES[part])
    diffusion = "diffusion={level: demo, base: {steps: 1}}"
    plain, labelled = (
        read_recipe(ALL_FAMILIES, [diffusion, *more]) for more in ([], [f"code_revisions.{part}=2"])
    )
    assets = [one for one in job_assets(plain) if one.partitioning == "none"]
    changed = [
        one for one in assets if one.fingerprint(plain, None, {}) != one.fingerprint(labelled, None, {})
    ]
    assert changed
    assert changed == [one for one in assets if one.is_training and one.code_part == part]
    assert all(one.code_part for one in assets if one.is_training)
