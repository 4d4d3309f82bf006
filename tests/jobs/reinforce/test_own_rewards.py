"""Rewards by `target`, and what identifies a judge."""

import math
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.clocks import REPORT_HANG, skip_time_when_plugins_hang
from tests.jobs.reinforce.reward_server import Listener
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.judges import describe_judges
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rewards import open_judge, score, try_judge
from nextscale.jobs.reinforce.settings import PluginReward, ServedReward
from nextscale.pipelines.project import load_recipe

MINE = f"""\
import os, time
def bright(images, prompts):
    return [sum(image.tobytes()) / len(image.tobytes()) / 255 for image in images]
def moody(images, prompts):
    for image in images:
        if image.width == 2: raise ValueError("too narrow")
        if image.width == 3: os._exit(3)
        if image.width == 4: {REPORT_HANG} and time.sleep(999)
    return [float("nan") if image.width == 5 else 1 for image in images]
def one(images, prompts):
    return [1]
def informed(images, prompts, conditions, metadata, more=0):
    return [metadata[0]["n"] + conditions[0][0].width + len(prompts[0]) + more]
def no_dogs(images, prompts):
    if "a dog" in prompts: raise KeyError("dog")
    return bright(images, prompts)
def tires(images, prompts):
    if images[0].width != 256: raise OSError("gone")
    return bright(images, prompts)
"""


@pytest.fixture(autouse=True)
def mine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(MINE)


def opened(name, **more):
    return open_judge("mine", PluginReward(target=f"mine.py:{name}", **more), SourceText())


def weights(folder):
    return [path.read_bytes() for path in sorted(Path(folder).glob("**/model*.safetensors"))]


def recipe(*rewards):
    """The demo with a reward `mine`, and what its training's fingerprint is made of."""
    found = load_recipe(ALL_FAMILIES, [f"reinforcement.rewards.mine={one}" for one in rewards])
    asset = next(one for one in job_assets(found) if one.key == "training/rl")
    return found, asset.compared_settings(found, None)


@pytest.mark.integration
def test_a_function_teaches_what_a_server_with_its_scores_teaches(reinforce, judge, tmp_path):
    reinforce("served", steps=2)
    reinforce("own", log := Listener(), steps=2, rewards={"bright": {"target": "mine.py:bright"}})
    served, own = (
        pq.read_table(tmp_path / one / "rollouts/00000001-00000.parquet") for one in ("served", "own")
    )
    assert own["codes"] == served["codes"]
    assert own["reward/bright"].to_pylist() == [
        pytest.approx(row) for row in served["reward/bright"].to_pylist()
    ]
    assert any(line.startswith("reward bright is mine.py:bright, source ") for line in log.lines)

    def said(url):
        asked, _ = recipe()
        section = asked.reinforcement.model_copy(update={"rewards": {"bright": url}})
        project = Project(asked.model_copy(update={"reinforcement": section}), str(tmp_path / "home"))
        return list(describe_judges(project, str(tmp_path / "served")))

    (line,) = said(ServedReward(url=judge.url))
    assert line == f"reward bright: a server, known by the reward's name alone, at {judge.url}"
    _, warning = said(ServedReward(url=judge.url.replace("//", "//me:secret@") + "2"))
    assert f"learnt from {judge.url}, since" in warning
    assert f"If {judge.url}2 is a new one, set reinforcement.rewards.bright.version" in warning


def test_a_version_or_a_source_identifies_a_judge_and_an_address_does_not():
    served = "{{kind: http, url: 'http://127.0.0.1:{}'{}}}".format
    plain = recipe(served(1, ""))[1]
    assert plain["reinforcement"]["rewards"]["mine"] == {"kind": "http", "weight": 1}, "as in release 0.1.1"
    assert recipe(served(2, ""))[1] == plain != recipe(served(1, ", version: 2"))[1]
    before = recipe("{target: 'mine.py:bright'}")[1]
    assert recipe("{target: 'mine.py:bright', timeout: 5, gpus: 1}")[1] == before
    Path("mine.py").write_text(MINE.replace("255", "256"))
    assert recipe("{target: 'mine.py:bright'}")[1] != before


@pytest.mark.integration
def test_a_bad_image_loses_only_its_own_score(monkeypatch, tmp_path_factory):
    skip_time_when_plugins_hang(monkeypatch, tmp_path_factory.mktemp("clock"))
    images = [Image.new("RGB", (width, 1)) for width in range(1, 6)]
    good, *bad = score(opened("moody", timeout=300), Prompt("a cat"), images)
    assert good.value == 1
    assert all(math.isnan(one.value) for one in bad)
    assert [one.problem for one in bad] == [
        "mine.py:6: ValueError: too narrow",
        "mine.py:7: crashed its process (exit status 3)",
        "mine.py:8: no answer within 300 s",
        "mine.py:4: returned nan, not a finite number",
    ]


def test_it_gets_what_it_has_parameters_for(tmp_path):
    Image.new("RGB", (20, 20)).save(tmp_path / "before.png")
    prompt = Prompt("abc", images=(tmp_path / "before.png",), metadata={"n": 100})
    (found,) = score(opened("informed", options={"more": 4000}), prompt, [Image.new("RGB", (1, 1))])
    assert found.value == 4123


def test_a_broken_reward_is_refused_before_the_first_step():
    with pytest.raises(UserError, match=r"mine\.py:10: returned 1 values for 3 inputs"):
        try_judge(opened("one"), "mine", [Prompt("a cat")])
    Path("mine.py").write_text(f"{MINE}import nothing_like_this\n")
    with pytest.raises(UserError, match=r"mine\.py:20: cannot load mine\.py:bright: ModuleNotFoundError"):
        opened("bright")


def write_kite_reward(otherwise, widths="range(999)"):
    """Write a reward that scores only the prompts about kites, and gives `otherwise` for the others."""
    own = f"'kite' in prompts[0] and images[0].width in {widths}"
    code = f"def kites(images, prompts):\n    return bright(images, prompts) if {own} else {otherwise}\n"
    Path("mine.py").write_text(MINE + code)


NAN = "[float('nan')] * len(images)"


@pytest.mark.parametrize(("otherwise", "others"), [(NAN, 100), ("[None] * len(images)", 100), ("1 / 0", 8)])
def test_a_reward_for_one_task_is_refused_only_without_a_prompt_of_that_task(otherwise, others):
    write_kite_reward(otherwise)
    judge, boats = opened("kites"), [Prompt(f"boat {number}") for number in range(others)]
    assert all(try_judge(judge, "mine", [*boats, Prompt("a kite")])[0])
    with pytest.raises(
        UserError, match=rf"no score for any image \(mine\.py.* {others} of the {others} prompts"
    ):
        try_judge(judge, "mine", boats)


@pytest.mark.integration
def test_many_prompts_of_another_task_in_a_row_do_not_end_the_training(reinforce):
    section = {
        "prompts_per_step": 1,
        "pictures_per_prompt": 2,
        "rewards": {"mine": {"target": "mine.py:kites"}},
    }
    write_kite_reward(NAN)
    prompts = [*(f"boat {number}" for number in range(10)), "a kite"]  # Five boats must follow each other.
    counts = reinforce(steps=11, prompts=prompts, **section).counts
    assert (counts.kept, counts.errored) == (2, 20)
    write_kite_reward(NAN, widths=[256])  # Only the test before the training gets a score.
    with pytest.raises(UserError, match=r"no image got a score in 5 rounds; .*returned nan"):
        reinforce("never", steps=6, prompts=prompts[-2:], **section)


def test_a_gpu_that_is_not_there_is_refused(reinforce):
    with pytest.raises(UserError, match=r"rewards\.mine: asks for a GPU"):
        reinforce(rewards={"mine": {"target": "mine.py:bright", "gpus": 1}})


@pytest.mark.chaos
def test_failed_groups_are_errored_and_actors_give_the_same_weights(reinforce, ray_session, tmp_path):
    rewards = {"mine": {"target": "mine.py:no_dogs"}}
    counts = reinforce("alone", log := Listener(), steps=2, rewards=rewards).counts
    assert (counts.total, counts.kept, counts.errored) == (16, 8, 8)
    assert any("mine.py:15: KeyError: 'dog'" in line for line in log.lines)
    reinforce("apart", steps=2, rewards=rewards, rollout_actors=1)
    assert weights(tmp_path / "apart") == weights(tmp_path / "alone") != []
    with pytest.raises(UserError, match=r"ask for 0\.5 GPUs, and there are 0"):
        reinforce("gpu", rewards={"mine": rewards["mine"] | {"gpus": 0.5}}, rollout_actors=1)


@pytest.mark.chaos
def test_a_reward_that_stops_answering_ends_the_training_with_its_line(reinforce):
    with pytest.raises(UserError, match=r"in 5 rounds; .*mine\.py:18: OSError: gone"):
        reinforce(steps=6, prompts_per_step=1, rewards={"mine": {"target": "mine.py:tires"}})


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("x.target=nope.py:f", r"rewards\.x: there is no file nope\.py"),
        ("claims.target=mine.py:bright", "Known keys: kind, strict"),
    ],
)
def test_errors_name_the_keys_as_they_were_written(setting, words):
    with pytest.raises(UserError, match=words):
        load_recipe(ALL_FAMILIES, [f"reinforcement.rewards.{setting}"])
