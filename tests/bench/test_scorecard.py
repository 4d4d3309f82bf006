"""The scorecard counts decisions correctly, and the manual shows the stored results."""

import copy
import json
from pathlib import Path
from types import SimpleNamespace

from bench.scorecard.scoring import count_decisions
from bench.scorecard.table import format_table
from bench.scorecard.texts import count_checks, read_bad_texts
from bench.scorecard.videos import count_shots

ROOT = Path(__file__).parents[2]
PARTS = json.loads((ROOT / "bench/results/scorecard-cpu.json").read_text())["figures"]


def test_the_manual_has_the_table_of_the_results():
    table = format_table(PARTS)
    assert table in (ROOT / "docs/results/curation.md").read_text(), (
        f"put this table into docs/results/curation.md:\n{table}"
    )


def test_a_goal_that_is_not_reached_is_marked():
    worse = copy.deepcopy(PARTS)
    for entry in worse["subjects"]["decisions"]:
        entry["precision"] = 0.9
    before, after = (format_table(parts, with_goals=True).count("missed") for parts in (PARTS, worse))
    assert after == before + 1


def test_precision_and_recall():
    entry = count_decisions(
        "", "", [(True, True)] * 3 + [(True, False)] * 3 + [(False, True), (False, False)]
    )
    assert (entry["precision"], entry["recall"], entry["true_negatives"]) == (0.75, 0.5, 1)


def test_a_detection_far_from_a_transition_is_a_false_positive():
    truth = {"cut--0": [(2, 2), (6, 7)], "single shot--0": [], "single shot--1": []}
    found = {"cut--0": [(2.1, 2.1), (4, 4.5)], "single shot--0": [], "single shot--1": [(1, 1)]}
    entries = {entry["decision"]: entry for entry in count_shots("", found, truth, 0)}
    assert (entries["a transition is found"]["precision"], entries["a transition is found"]["recall"]) == (
        0.5,
        0.5,
    )
    assert entries["a shot stays whole: single shot"]["recall"] == 0.5


def check_by_keyword(text, by_model):
    """Reject `error`, clean `chatter`, and doubt `odd` unless a model wrote it."""
    if text == "error" or (text == "odd" and by_model):
        return SimpleNamespace(text=None, reason="bad", doubt=None)
    reason, doubt = "cut" if text == "chatter" else None, "odd" if text == "odd" else None
    return SimpleNamespace(text=text, reason=reason, doubt=doubt)


def test_texts_are_counted_by_writer_and_by_group():
    real = {"en": ["a cat", "odd", "odd"], "de": ["eine Katze", "chatter"]}
    entries = count_checks(check_by_keyword, real, {"one": ["error", "chatter"], "two": ["odd", "a cat"]})
    recalls = {entry["decision"]: entry["recall"] for entry in entries}
    assert [recall for decision, recall in recalls.items() if ":" not in decision] == [
        0.8,
        0.6,
        0.75,
        0.5,
        0.75,
    ]
    assert recalls["a person's text is kept unchanged: de"] == 0.5
    assert recalls["a user's bad text is caught: two"] == 0
    assert len(format_table({"texts": {"decisions": entries}}).splitlines()) == 2 + 5


def test_a_goal_is_not_reached_by_rounding():
    for changed, is_missed in ((10, False), (11, True)):
        real = {"en": ["chatter"] * changed + ["a cat"] * (5000 - changed)}
        entries = count_checks(check_by_keyword, real, {"one": ["error"]})
        assert ("missed" in format_table({"texts": {"decisions": entries}}, with_goals=True)) == is_missed


def test_the_kinds_of_bad_texts_weigh_the_same():
    assert [len(set(texts)) for texts in read_bad_texts().values()] == [28] * 7
