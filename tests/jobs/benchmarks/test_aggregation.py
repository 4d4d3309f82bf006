"""Scores against the official scripts' and by hand; intervals against the textbook's; the paper's tables."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from pydantic import TypeAdapter
from scipy.stats import beta
from tests.jobs.benchmarks import official_files

from nextscale.jobs.benchmarks.lmms import read_scores
from nextscale.jobs.benchmarks.score import aggregate, compare, pictures_needed
from nextscale.jobs.benchmarks.settings import Benchmarks
from nextscale.jobs.benchmarks.suite import Case, UnusableError, load_suite
from nextscale.jobs.benchmarks.summary import Score, paper_table

OFFICIAL = json.loads(Path(__file__).with_name("official.json").read_text())
GENEVAL = load_suite("geneval")


def parsed(kind: Any, answer: str) -> tuple[float, ...] | str:
    try:
        return load_suite(kind).parse(answer)
    except UnusableError as error:
        return str(error)


def cases(groups: Any) -> list[Case]:
    return [Case(id=str(number), group=group, prompt="", questions=[]) for number, group in enumerate(groups)]


def ours(kind: Any, rows: list[Any], folder: Path) -> dict[str, float]:
    suite, known = load_suite(kind), cases(group for group, _ in rows)
    if kind == "dpg":
        known = [case for case, _ in suite.read(Path(official_files.write(kind, folder)["repository"]), "")]
    read = [[parsed(kind, answer) for answer in answers] for _, pictures in rows for answers in pictures]
    usable = [[None if isinstance(one, str) else one for one in answers] for answers in read]
    return {name: values[0] for name, values in aggregate(suite, known, usable).items()}


@pytest.mark.parametrize("kind", OFFICIAL)
def test_the_official_script_agrees_to_its_last_digit(kind: Any, tmp_path: Path) -> None:
    rows, official = OFFICIAL[kind]
    found = ours(kind, rows, tmp_path)
    for name, printed in official.items():
        assert found[name] == pytest.approx(
            float(printed), abs=0.501 * 10 ** -len(printed.partition(".")[2])
        ), name
    assert len(found.keys() & paper_table(load_suite(kind).table)[0].keys()) >= 3


def test_the_quirks_of_dpg_are_kept_and_mended(tmp_path: Path) -> None:
    found = ours("dpg", OFFICIAL["dpg"][0], tmp_path)
    # The first prompt is dropped, and in `chain` one yes survives the no of its grandparent.
    assert found["Overall"] == pytest.approx(100 * (7 / 12 + 6 / 12) / 2)
    assert found["Overall (mended)"] == pytest.approx(100 * (1 / 8 + 6 / 12 + 6 / 12) / 3)
    assert (found["Other"], found["Other (mended)"]) == (0, 75), "only the last picture, or all four"


def test_prism_pools_its_answers_and_is_mended(tmp_path: Path) -> None:
    found = ours(
        "prism",
        [
            ("style", [["9", "9"]]),
            ("style", [["9", "9"]]),
            ("entity", [["1", "3"]]),
            ("entity", [["?", "?"]]),
        ],
        tmp_path,
    )
    assert (found["Overall"], found["Overall (mended)"]) == pytest.approx((400 / 6, 55))


def test_without_a_group_there_is_no_overall_score(tmp_path: Path) -> None:
    found = ours("imgedit", [("add", [["a: 5\nb: 5\nc: 4"]]), ("style", [["sorry"]])], tmp_path)
    assert found["Add"] == 4.67
    assert math.isnan(found["Overall"])


@pytest.mark.parametrize(
    ("kind", "answer", "expected"),
    [
        ("dpg", "**Yes**, it is.", (100,)),
        ("dpg", "nothing", "unreadable"),
        ("wise", "**Consistency:** 2\nRealism: 0\nAesthetic quality: 1", (2, 0, 1)),
        ("wise", "2\n1\n0", (2, 1, 0)),
        ("wise", "Consistency: 10\nRealism: 1\nAesthetic Quality: 1", "out_of_range"),
        ("wise", "Consistency: 2\nRealism: 1", "unreadable"),
        ("imgedit", "A: 5\r\n**B:** 4.\r\nC: 3/5", (5, 4, 3)),
        ("imgedit", "A: 5\nB: 4", "unreadable"),
        ("imgedit", "A: 5\nB: 4\nC: 0", "out_of_range"),
        ("prism", '```json\n{"justification": "a "fine" score: 3", "score": 7.5,}```', (7.5,)),
        ("prism", '{"score": NaN}', "unreadable"),
        ("prism", '{"score": true}', "unreadable"),
        ("prism", '{"score": 1', "unreadable"),
        ("prism", '{"score": 1} or {"score": 9}', "unreadable"),
        ("omnicontext", '{"score": -1}', "out_of_range"),
        ("gedit", '{\n"score" : [0, 10],\n"reasoning": "..."}', (0, 10)),
        ("gedit", "[6, 0]", (6, 0)),
        ("gedit", '{"score": [0]}', (0,)),
        ("gedit", "Scores: [7, 8]", (7, 8)),
        ("gedit", "[1, 2, 3]", "unreadable"),
        ("imgedit", "A: 4\nB: 3\nC: 2 (blurry)\nAverage: 3", "unreadable"),
        ("gedit", "", "unreadable"),
    ],
)
def test_answers_are_read_and_never_guessed(kind: str, answer: str, expected: Any) -> None:
    assert parsed(kind, answer) == expected


def right(first: int, of: int = 100, copies: int = 1) -> list[Any]:
    return [[(float(number < first),)] for number in range(of) for _ in range(copies)]


@pytest.mark.parametrize(("good", "copies"), [(70, 1), (70, 4), (100, 1), (3, 1)])
def test_the_interval_of_a_share_is_jeffreys_over_prompts(good: int, copies: int) -> None:
    score = Score.between_quantiles(aggregate(GENEVAL, cases("a" * 100), right(good, 100, copies))["Overall"])
    assert score.value == good / 100
    assert score.interval == pytest.approx(beta.ppf([0.025, 0.975], good + 0.5, 100.5 - good), abs=0.006)


@pytest.mark.parametrize("good", [48, 47, 0])
def test_many_small_groups_do_not_pull_the_interval_to_the_middle(good: int) -> None:
    score = Score.between_quantiles(aggregate(GENEVAL, cases("abcdef" * 8), right(good, 48))["Overall"])
    assert score.interval == pytest.approx(beta.ppf([0.025, 0.975], good + 0.5, 48.5 - good), abs=0.015)


@pytest.mark.parametrize(("lost", "is_clear"), [(0, False), (2, False), (8, True)])
def test_stages_are_compared_in_pairs(lost: int, is_clear: bool) -> None:
    change = compare(GENEVAL, cases("a" * 100), right(60), right(60 - lost))["Overall"]
    share = lost / 100
    assert change.interval[1] == pytest.approx(
        -share + 1.96 * math.sqrt(share * (1 - share) / 100), abs=0.003
    )
    assert (change.interval[1] < 0) == is_clear


def test_a_judge_that_fails_on_good_pictures_is_no_regression() -> None:
    assert compare(GENEVAL, cases("a" * 100), right(60), [[None]] * 30 + right(60)[30:])["Overall"].value == 0


def test_so_many_pictures_show_a_difference_four_times_in_five() -> None:
    needed = pictures_needed(math.sqrt(0.25 / 100), 100, (0, 1))["0.05"]
    one, other = np.random.default_rng(0).binomial(needed, [[0.525], [0.475]], (2, 5000)) / needed
    assert np.mean(one - other > 1.96 * math.sqrt(0.5 / needed)) == pytest.approx(0.8, abs=0.03)


@pytest.mark.parametrize("number", [5, 7, 8])
def test_each_row_of_the_paper_that_does_not_add_up_is_marked(number: int) -> None:
    for _, *parts, overall, slip in (row.values() for row in paper_table(number)):
        if all(parts):
            is_off = abs(np.mean(list(map(float, parts))) - float(overall)) > 1.001 * 10 ** -len(
                overall.partition(".")[2]
            )
            assert is_off == ("its parts give" in slip)


def test_the_example_in_the_docs_is_valid() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/benchmarks.md").read_text()
    example = yaml.safe_load(page.split("```yaml")[1].split("```")[0])["benchmarks"]
    assert {one.kind for one in TypeAdapter(Benchmarks).validate_python(example).values()} > OFFICIAL.keys()


def test_the_scores_of_lmms_eval_come_in_the_papers_units_with_intervals() -> None:
    results = {
        "ocrbench": {"ocrbench_accuracy,none": 0.01},
        "mmbench_en_dev_static": {"gpt_eval_score,none": 40.0, "submission,none": None},
        "mmmu_val": {"mmmu_acc,none": 0.0, "mmmu_acc_stderr,none": "N/A"},
    }
    answers = [
        ("perception", "a", 1),
        ("perception", "a", 1),
        ("perception", "b", 1),
        ("perception", "b", 0),
        *[("cognition", "a", 1)] * 2,
    ]
    samples = [
        {f"mme_{kind}_score": {"category": kind, "question_id": name, "score": n}}
        for kind, name, n in answers
    ]
    scores = read_scores(results, [{}] * 20) | read_scores({"mme": {}}, samples)
    assert {name: one.value for name, one in scores.items()} == {
        "OCRBench": 50,
        "MMB": 40,
        "MMMU": 0,
        "MME-P": 125,
        "MME": 325,
    }
    assert all(one.interval[0] < one.interval[1] for one in scores.values())
