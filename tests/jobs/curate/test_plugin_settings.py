"""What a line with a plug-in adds to a recipe's graph, and what it leaves alone. Nothing runs here."""

from __future__ import annotations

import math
from contextlib import suppress
from importlib import import_module

import pyarrow as pa
import pytest
from small_project import small_recipe

from nextscale.assets import columns
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.jobs.curate.pictures.settings import Filters
from nextscale.jobs.curate.rules import Rule, judge
from nextscale.jobs.curate.scores.settings import Bounds, Score, _check_scores
from nextscale.jobs.curate.t2i.glossary import _MAIN_SUBJECT
from nextscale.jobs.ingest.sources.readers.plugin_records import BadValueError, as_record

BLUE = "curation.t2i.scores.blue={target: 'mine.py:blue', max: 0.5}"


@pytest.fixture(autouse=True)
def mine(tmp_path, monkeypatch):
    (tmp_path / "mine.py").write_text("raise SystemExit('imported')\ndef blue(images): ...\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def changed(before, after):
    recipes = [small_recipe(*overrides) for overrides in (before, after)]
    old, new = ({one.key: one.code_version(recipe) for one in job_assets(recipe)} for recipe in recipes)
    return {key for key in new if old.get(key) != new[key]}


def test_a_score_is_one_asset_and_its_limit_belongs_to_the_filter():
    assert changed([], [BLUE]) == {"t2i/score_blue", "t2i/filtered"}
    assert changed([BLUE], [BLUE, "curation.t2i.scores.blue.max=0.7"]) == {"t2i/filtered"}
    assert changed([BLUE], [BLUE, "curation.t2i.scores.blue.options.k=1"]) == {"t2i/score_blue"}
    assert changed([BLUE], [BLUE, "curation.t2i.scores.red.target=mine.py:blue"]) == {"t2i/score_red"}


def test_a_gpu_is_reserved_and_changes_no_result():
    more = ["curation.t2i.scores.blue.gpus=0.5", "curation.t2i.scores.blue.workers=3"]
    (asset,) = (one for one in job_assets(small_recipe(BLUE, *more)) if one.key == "t2i/score_blue")
    assert (asset.resources.gpus, asset.resources.workers) == (0.5, 3)
    assert changed([BLUE], [BLUE, *more]) == set()


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("curation.t2i.scores.width.target=mine.py:blue", "'width' is taken"),
        ("curation.t2i.scores.Blue.target=mine.py:blue", "should match"),
        ("curation.t2i.scores.blue.min=0.6", "min is above max"),
        ("curation.t2i.scores.blue.maxx=1", "Did you mean 'max'"),
        ("curation.text.scores.a={target: 'mine.py:blue', of: image}", "texts have no images"),
        ("stages.sft.select.t2i.scores.red.min=0", "names 'red'; add it to curation.t2i.scores"),
        ("sources.t2i={target: 'gone.py:f'}", "there is no file gone.py"),
    ],
)
def test_a_mistake_in_the_line_is_named(override, message):
    with pytest.raises(UserError, match=message):
        small_recipe(BLUE, override)


@pytest.mark.parametrize("family", SOURCE_SPECS)
def test_no_score_can_take_the_name_of_a_column_or_a_reason(family):
    names = {name for keys, glossary in columns._GLOSSARIES if keys == f"{family}/*" for name in glossary}
    rules = vars(import_module(f"nextscale.jobs.curate.{family}.rules")).get("RULES", ())
    names -= _MAIN_SUBJECT.keys()  # These are refused only beside `main_subject`.
    names |= columns._RECORDS.keys() - {"split"}  # This name is refused only for a source with splits.
    free = []
    for name in sorted(names | {rule.reason for rule in rules}):
        with suppress(ValueError):
            free += _check_scores(family, {name: Score.model_construct()})
    assert not free, "add them to `reserved_names` in the family's spec.py"


def test_built_in_rules_come_first_then_limits_then_failures():
    records = pa.table(
        {
            "entropy": [0, 5, 5, 5, 5, 5],
            "a": [9, 9, None, None, 1, None],
            "b": [9, 9, -1, 0, 0, 0],
            "reason": [None, None, "plugin_failed", "plugin_failed", None, None],
            "detail": [None, None, "x", "mine.py:3", None, None],
        }
    )
    bounds = {"b": Bounds(min=0, max=1), "a": Bounds(max=1)}
    reasons, details = judge(records, [Rule("solid", "min_entropy", "entropy", "")], Filters(), bounds)
    assert reasons == ["solid", "a", "b", "plugin_failed", None, None]
    assert details[1:4] == ["9, the limit is 1", "-1, the limit is 0", "mine.py:3"]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ((b"x", "a caption"), "not a dictionary"),
        ({"caption": "a"}, "without 'image'"),
        ({"image": b"x", "text": "a"}, "the key 'text'; keys are image, name, caption"),
        ({"image": 3}, "not bytes, a path or a PIL image"),
        ({"image": "/no/such.png"}, r"^'such.png', which cannot be read \(No such file"),
        ({"image": b"x", "caption": "\ud800"}, "lone surrogates"),
        ({"image": b"x", "metadata": {"a": math.nan}}, "not JSON"),
    ],
)
def test_an_unusable_record_of_a_source_says_why(value, message):
    with pytest.raises(BadValueError, match=message):
        as_record("t2i", value)


def test_a_record_of_a_source_may_name_its_split():
    splits = [as_record("text", {"text": "a", "split": name}).split for name in ("train", "dev", "test")]
    assert splits == [None, "validation", "test"]
    with pytest.raises(BadValueError, match="not train, validation or test"):
        as_record("text", {"text": "a", "split": "extra"})
