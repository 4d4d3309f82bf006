"""Reinforcement with a real reward server: the brighter a picture, the better."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tests.jobs.reinforce.reward_server import Judge, Listener, brightness, hang, scores
from tests.jobs.support import TINY_MODEL, KillAt, KilledError
from tests.waiting import wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Manifest, read_table
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.checkpoints.reading import continued_runs
from nextscale.jobs.common.training.divergence import SPIKE, largest_norm
from nextscale.jobs.reinforce.rewards import TRIED, ServedJudge
from nextscale.jobs.reinforce.settings import ServedReward
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.model.inference.settings import Sampling

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("models", [TINY_MODEL], ids=["tiny"], indirect=True)
def test_a_model_learns_what_a_server_rewards(reinforce: Callable[..., Manifest], tmp_path: Path) -> None:
    found = reinforce(
        steps=30,
        pictures_per_prompt=8,
        updates=2,
        learning_rate=1e-2,
        checkpoint_every=100,
        scales=4,
        adapter_rank=0,
    )
    first, last = (found.metadata[when]["reward/bright"] for when in ("first", "last"))
    assert last > first + 0.003  # its pictures are all alike, so this is far more than chance
    rows = read_table(str(tmp_path / "out/data/metrics.parquet"))
    assert {"clipped", "pictures_learnt", "gradient_norm", "diversity", "entropy"} <= set(rows.column_names)
    assert {path.stem for path in (tmp_path / "out/pictures").iterdir()} == {"rewards", "before-and-after"}
    assert found.counts.total == 30 // 2 * 2 * 8


def test_an_adapter_learns_alone(
    reinforce: Callable[..., Manifest], models: tuple[str, str], tmp_path: Path
) -> None:
    section = {"scales": 2, "adapter_rank": 4, "kl_weight": 0.01, "learning_rate": 1e-2}
    found = reinforce("a/one", steps=2, **section)
    kl = read_table(str(tmp_path / "a/one/data/metrics.parquet"))["kl"].to_pylist()
    assert abs(kl[0]) < 1e-7 < kl[-1]
    before, after = (load_transformer(name).state_dict() for name in (models[0], str(tmp_path / "a/one")))
    assert all(before[name].equal(after[name]) for name in before)
    learnt = [after[name] for name in after if name.endswith("up_OR")]
    assert all(weight.any() for weight in learnt)
    assert found.metadata["trained_parameters"] < found.metadata["parameters"] / 10


@pytest.mark.parametrize(
    "section",
    [{"lag": 2}, pytest.param({"updates": 2, "adapter_rank": 0, "kl_weight": 0.1}, marks=pytest.mark.chaos)],
    ids=str,
)
def test_a_killed_run_ends_with_the_same_weights_and_asks_nothing_twice(
    reinforce: Callable[..., Manifest], judge: Judge, section: dict[str, Any]
) -> None:
    """Also not what the judge failed to answer, which it does for some pictures."""
    judge.answer = lambda pictures: (
        b"" if len(pictures) == 4 and sum(pictures[0].tobytes()) % 3 == 0 else scores(brightness(pictures))
    )
    whole, asked = reinforce("a/whole", **section), judge.asked
    with pytest.raises(KilledError):
        reinforce("b/killed", KillAt(3), **section)
    assert reinforce("b/killed", **section).hash == whole.hash
    assert judge.asked == 2 * asked + TRIED


def test_a_round_is_drawn_with_the_weights_of_a_fixed_lag(
    reinforce: Callable[..., Manifest], tmp_path: Path
) -> None:
    """The first two rounds are those of a model that learns nothing, the third is not."""
    section = {"steps": 3, "prompts": ["a cat"], "prompts_per_step": 1}
    reinforce("a/lags", lag=1, **section)
    reinforce("b/still", learning_rate=1e-30, **section)
    lags, still = (
        [read_table(str(file)) for file in sorted(tmp_path.glob(f"{name}/*/rollouts/*"))] for name in "ab"
    )
    same = [a["log_probabilities"].equals(b["log_probabilities"]) for a, b in zip(lags, still, strict=True)]
    assert same == [True, True, False]
    assert [table["weights_of_step"][0].as_py() for table in lags] == [0, 0, 1]


@pytest.mark.chaos
def test_a_judge_that_goes_away_ends_it_and_the_same_command_goes_on(
    reinforce: Callable[..., Manifest], judge: Judge
) -> None:
    there, report = judge.answer, Listener()
    judge.answer = lambda pictures: there(pictures) if judge.asked <= TRIED + 1 else b""
    section = {"steps": 7, "prompts_per_step": 1, "checkpoint_every": 100}
    with pytest.raises(UserError, match=r"rewards\.bright: no image got a score in 5 rounds"):
        reinforce(report=report, **section)
    assert "reward bright: no score for 4 images of 'a " in report.lines[-1]
    with pytest.raises(UserError, match=r"rewards\.bright: no score for any image"):
        reinforce(**section)
    judge.answer = there
    counts = reinforce(**section).counts
    assert (counts.kept, counts.errored) == (2 * 4, 5 * 4)  # what was missing stays missing


@pytest.mark.chaos
def test_a_judge_that_hangs_is_not_waited_for_by_every_group(
    reinforce: Callable[..., Manifest], judge: Judge, monkeypatch: pytest.MonkeyPatch
) -> None:
    there = judge.answer
    judge.answer = lambda pictures: there(pictures) if len(pictures) == 3 else hang(pictures)
    # The trial before the training sends three images at a time, and gets the default time limit.
    patient, call = ServedJudge(ServedReward(url=judge.url)), ServedJudge.__call__
    monkeypatch.setattr(
        ServedJudge,
        "__call__",
        lambda self, prompt, images: call(patient if len(images) == 3 else self, prompt, images),
    )
    found = reinforce(steps=1, prompts_per_step=5, rewards={"bright": ServedReward(url=judge.url, timeout=1)})
    wait_until(lambda: judge.asked >= TRIED + 2, "the server to count the requests that timed out")
    assert (found.counts.errored, judge.asked) == (20, TRIED + 2)


@pytest.mark.chaos
def test_a_damaged_record_is_drawn_again(reinforce: Callable[..., Manifest], tmp_path: Path) -> None:
    with pytest.raises(KilledError):
        reinforce(report=KillAt(1), steps=1)
    file = tmp_path / "out/rollouts/00000000-00000.parquet"
    file.write_bytes((whole := file.read_bytes())[:-9])
    reinforce(steps=1)
    assert file.read_bytes() == whole


def test_spikes_are_found_although_most_steps_learn_nothing() -> None:
    assert largest_norm([{"gradient_norm": float(step % 3 == 0)} for step in range(400)]) == SPIKE


def test_edits_with_completions_and_regions(
    reinforce: Callable[..., Manifest], judge: Judge, tmp_path: Path
) -> None:
    folder = tmp_path / "prompts"
    folder.mkdir()
    (folder / "a.png").write_bytes(make_sample(0, 0, 96).png)
    (folder / "prompts.jsonl").write_text('{"prompt": "make it blue", "images": ["a.png"], "id": 7}')
    judge.answer = lambda pictures: json.dumps(
        {"scores": brightness(pictures), "boxes": [[[0, 0, 0.4, 0.3]]] * len(pictures)}
    ).encode()
    section = {"completions": 2, "regions": True, "pictures_per_batch": 3, "prompts_per_step": 1}
    found = reinforce(prompts={"path": str(folder)}, steps=1, sampling={"image_guidance": 1.5}, **section)
    assert found.counts.kept == 8
    assert (len(judge.last["conditions"]), judge.last["metadata"][0]["id"]) == (1, 7)
    for row in read_table(str(tmp_path / "out/rollouts/00000000-00000.parquet")).to_pylist():
        first, second = row["codes"]
        assert first[:14] == second[:14]
        assert first[14:] != second[14:]
        assert np.flatnonzero(row["mask"]).tolist() == [0, 1, 5, 6]
    (measured,) = read_table(str(tmp_path / "out/data/metrics.parquet")).to_pylist()
    assert measured["max_log_ratio"] < 1e-5


def test_prompts_that_no_judge_knows_are_named_and_left_out(
    reinforce: Callable[..., Manifest], tmp_path: Path
) -> None:
    rows = [{"prompt": f"a {kind}", "include": [{"class": kind}]} for kind in ("star", "zebra")]
    file, report, rewards = tmp_path / "p.jsonl", Listener(), {"claims": {"kind": "scenes"}}
    file.write_text("\n".join(map(json.dumps, [*rows, {"prompt": "joy"}])))
    reinforce(report=report, prompts={"path": str(file)}, rewards=rewards, steps=1)
    assert "reward claims: cannot score 2 of 3 prompts, such as 'a zebra'" in report.lines
    assert {read_table(str(one))["prompt"][0].as_py() for one in tmp_path.glob("out/rollouts/*")} == {
        "a star"
    }
    with pytest.raises(UserError, match="cannot score any of the prompts, such as 'a cat'"):
        reinforce("other", rewards=rewards)


def test_a_model_of_other_tokenizers_is_refused(
    reinforce: Callable[..., Manifest], models: tuple[str, str]
) -> None:
    for name in ("builtin/transformer", models[0]):  # other sizes; the same sizes, but other codes
        with pytest.raises(UserError, match=r"does not match tokenizers|a different image tokenizer"):
            reinforce(start_from=name)


def test_one_prompt_is_drawn_differently_each_time(
    reinforce: Callable[..., Manifest], tmp_path: Path
) -> None:
    reinforce(prompts=["a cat"], prompts_per_step=3, steps=1)
    tables = [read_table(str(path)) for path in sorted((tmp_path / "out/rollouts").iterdir())]
    drawn = {tuple(codes) for table in tables for (codes,) in table["codes"].to_pylist()}
    assert (len(tables), len(drawn)) == (3, 12)


def test_more_steps_continue_a_finished_training(
    reinforce: Callable[..., Manifest], judge: Judge, tmp_path: Path
) -> None:
    whole = reinforce("a/whole", steps=6)
    reinforce("b/short", steps=4)
    asked = judge.asked
    assert reinforce("b/long", steps=6).hash == whole.hash
    assert judge.asked == asked + TRIED + 2 * 2
    reinforce("b/other", steps=2, learning_rate=1e-4)
    assert {Path(run).name for run in continued_runs(str(tmp_path / "b/long"))} == {"short", "long"}


def test_a_prompt_that_is_too_long_is_named_before_the_first_step(reinforce: Callable[..., Manifest]) -> None:
    with pytest.raises(UserError, match=r"prompts, 'cat cat .* exceed the model's 32768"):
        reinforce(prompts=["a dog", "cat " * 40_000])


@pytest.mark.chaos
def test_a_judge_that_is_only_measured_may_go_away(reinforce: Callable[..., Manifest], judge: Judge) -> None:
    there = judge.answer
    rewards = {"bright": ServedReward(url=judge.url), "other": ServedReward(url=judge.url, weight=0)}
    judge.answer = lambda pictures: there(pictures) if len(pictures) == 3 or judge.asked % 2 else b""
    assert reinforce(rewards=rewards, prompts_per_step=1, steps=8).metadata["steps"] == 8


def test_missing_scores_leave_out_their_pictures_alone(
    reinforce: Callable[..., Manifest], judge: Judge
) -> None:
    judge.answer = lambda pictures: scores([*brightness(pictures)[:2], None, -1.8e308][: len(pictures)])
    found = reinforce(steps=2)
    assert (found.counts.total, found.counts.kept, found.counts.errored) == (16, 8, 8)


def test_equal_rewards_change_nothing(
    reinforce: Callable[..., Manifest], judge: Judge, models: tuple[str, str], tmp_path: Path
) -> None:
    judge.answer = lambda pictures: scores([0.1] * len(pictures))
    found = reinforce(report=(report := Listener()), steps=2, adapter_rank=0, weight_decay=0.1)
    assert found.counts.rejected == {"no_advantage": 16}
    assert "step 1 updates no weights: within each group, all rewards are equal" in report.lines
    before, after = (load_transformer(name).state_dict() for name in (models[0], str(tmp_path / "out")))
    assert all(before[name].equal(after[name]) for name in before)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"updates": 3}, "steps must be a multiple of updates"),
        ({"rewards": {"bright": {"kind": "http", "url": "http://a", "weight": 0}}}, "no reward has a weight"),
        ({"sampling": Sampling(top_k=5)}, "must keep all codes"),
        ({"sampling": Sampling(temperature=0)}, "must keep all codes"),
    ],
    ids=str,
)
def test_settings_that_cannot_work_are_refused(
    reinforce: Callable[..., Manifest], changes: dict[str, Any], message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        reinforce(**changes)
