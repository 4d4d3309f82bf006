"""The scorecard counts decisions correctly, and the manual shows the stored results."""

import copy
import json
from pathlib import Path

from bench.scorecard.scoring import count_decisions
from bench.scorecard.table import format_table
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
