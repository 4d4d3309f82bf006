"""Names, notes and pins of trainings, on folders that only look like finished trainings."""

import json

import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.pipelines.workspace.models.labels import FILE, Label, change_label, find_named_run, read_labels
from nextscale.pipelines.workspace.models.resolve import expand_name, find_model

ONE, OTHER = "sft/0123456789abcdef", "sft/fedcba9876543210"


@pytest.fixture
def home(tmp_path):
    for run in (ONE, OTHER):
        (tmp_path / "checkpoints" / run).mkdir(parents=True)
        (tmp_path / "checkpoints" / run / "manifest.parquet").touch()
    return tmp_path


def change(home, run, **values):
    return change_label(str(home), f"{home}/checkpoints/{run}", ["pretrain"], **values)


@pytest.mark.parametrize("name", ["low rate", "3e-4", "<script>alert(1)</script>", "[red]x", "猫", 'a"b'])
def test_a_name_leads_to_its_training_and_checkpoints(home, name):
    change(home, ONE, name=f" {name} ")
    assert expand_name(str(home), f"{name}@best") == f"{ONE}@best"
    assert expand_name(str(home), f"{name}2") == f"{name}2"


def test_each_field_changes_alone_and_an_empty_label_is_dropped(home):
    change(home, ONE, name="a", note="first\r\nsecond")
    assert change(home, ONE, pinned=True) == Label(name="a", note="first\nsecond", pinned=True)
    change(home, ONE, name="", note="", pinned=False)
    assert read_labels(str(home)) == {}


@pytest.mark.parametrize(
    "name",
    [
        "a@5",
        "a,b",
        "owner/model",
        "./a",
        "~a",
        "--help",
        "s3://a",
        "a\nb",
        "\x1b[0m",
        "a" * 81,
        "builtin",
        "sft",
        "pretrain",
    ],
)
def test_a_name_that_could_mean_something_else_is_refused(home, name):
    with pytest.raises(UserError, match=r"^name: .*Choose another name$"):
        change(home, ONE, name=name)
    assert not (home / FILE).exists()


def test_a_name_is_taken_only_while_its_model_exists(home):
    change(home, ONE, name="a", note="kept")
    assert change(home, ONE, name="a").name == "a"
    with pytest.raises(UserError, match="'a' is already the name of sft/01234567"):
        change(home, OTHER, name="a")
    (home / "checkpoints" / ONE / "manifest.parquet").unlink()
    change(home, OTHER, name="a")
    assert find_named_run(str(home), "a") == OTHER
    assert read_labels(str(home))[ONE] == Label(note="kept")


def test_a_damaged_or_newer_file_is_refused_but_shipped_models_still_load(home, monkeypatch):
    change(home, ONE, pinned=True)
    (home / FILE).write_text("{")
    with pytest.raises(UserError, match="Restore the file"):
        read_labels(str(home))
    monkeypatch.setenv("NEXTSCALE_HOME", str(home))
    assert find_model("builtin").name == "builtin"
    (home / FILE).write_text('{"format": 2}')
    with pytest.raises(NewerFormatError):
        change(home, ONE, name="a")


def test_a_stored_label_cannot_lead_out_of_the_home(home):
    change(home, ONE, name="a")
    (home / FILE).write_text(json.dumps({"trainings": {f"../../{ONE}": {"name": "a"}}}))
    assert find_named_run(str(home), "a") is None
