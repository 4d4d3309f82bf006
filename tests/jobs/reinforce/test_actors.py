"""Real rollout and reward actors: they draw what the trainer scores, and may die at any time."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from threading import Timer
from typing import Any

import numpy as np
import psutil
import pytest
import torch
from tests.forked_workers import descendants
from tests.jobs.reinforce.reward_server import Listener
from tests.model.pretend_cuda import pretend_cuda
from tests.waiting import wait_for_exit

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Manifest, read_table
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.reinforce.actors import Actors, publish
from nextscale.jobs.reinforce.groups import Group, draw, order_of
from nextscale.jobs.reinforce.policy import checksums, snapshot, start_generator, trained, with_weights
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rollouts import Rollouts
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings
from nextscale.jobs.sample_data.scenes.prompts import fixed_prompts
from nextscale.model.inference.generator import Generator, of_images
from nextscale.model.levels import Level
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.sequence import layout

pytestmark = pytest.mark.usefixtures("ray_session")

SECTION = Reinforcement(
    level="demo",
    start_from="builtin/transformer",
    steps=1,
    learning_rate=1,
    scales=4,
    pictures_per_prompt=4,
    rollout_actors=1,
    # Rounding grows with the logits: at a temperature of 1, it is near 1e-5 and depends on the processor.
    sampling={"guidance": 1.3, "temperature": 3, "final_temperature": 2},
)
SETTINGS = ReinforceSettings(
    reinforcement=SECTION, level=Level(schedule=[1, 2, 3, 4, 6, 8], cell=8), model=Model(preset="tiny")
)
TASK = Task("", 0, {"tokenizer/decoder": ["builtin/decoder"]}, SETTINGS, "")
PROMPT = Prompt(fixed_prompts()[-1].text, fixed_prompts()[-1].truth)
ONE = "model.layers.2.self_attn.k_proj.up_OR"


def task_with(**changes: Any) -> Task[ReinforceSettings]:
    section = Reinforcement(**SECTION.model_dump() | changes)
    return replace(TASK, settings=SETTINGS.model_copy(update={"reinforcement": section}))


def learnt(dtype: torch.dtype = torch.float32) -> Generator:
    """The trainer's model, with an adapter that no actor starts with."""
    generator, random = start_generator(TASK), torch.Generator().manual_seed(0)
    for weight in trained(generator.transformer).values():
        weight.add_(torch.randn(weight.shape, generator=random), alpha=0.003)
    generator.transformer.to(dtype)
    return generator


def rolled_out(actors: Actors, generator: Generator) -> Group:
    return actors.group(order_of(generator, PROMPT, 0), publish(snapshot(generator.transformer), 1))


@torch.no_grad()
def log_ratios(generator: Generator, group: Group, **changes: Any) -> np.ndarray:
    """How far the trainer's log-probabilities are from those that the actor sampled with."""
    codes_GN, order = group.drawn.codes_GCN[:, 0], group.order
    sampling = replace(of_images(SECTION.sampling), **changes)
    with adapted(generator.transformer):
        new_GPV = code_log_probabilities(
            generator.transformer, [order.context] * 4, codes_GN, order.schedule, sampling, 4
        )
    return np.abs(
        np.take_along_axis(new_GPV.numpy(), codes_GN[:, :30, None], -1)[..., 0] - group.drawn.old_GP
    )


def processes(role: str) -> list[psutil.Process]:
    """This test's own processes with a role."""
    found = []
    for process in descendants():
        with suppress(psutil.Error):
            if " ".join(process.cmdline()).startswith(f"ray::{role}"):
                found.append(process)
    return found


def test_the_ratio_is_1_unless_something_differs(monkeypatch: pytest.MonkeyPatch) -> None:
    generator = learnt()
    weights = snapshot(generator.transformer)
    stale = weights | {ONE: weights[ONE] * 0}
    with closing(Actors(TASK, "cpu", torch.float32)) as actors:
        group = rolled_out(actors, generator)
        of_stale = actors.group(group.order, publish(stale, 2))
        with pytest.raises(UserError, match=f"{ONE} differs between a rollout actor and the trainer"):
            actors.group(group.order, replace(publish(weights, 3), buckets=[]))  # a sync that binds nothing
    assert log_ratios(generator, group).max() < 1e-5
    assert log_ratios(generator, of_stale).max() > 1e-3
    assert log_ratios(generator, group, guidance=1.0).max() > 1e-3
    positions = layout.grid_positions
    monkeypatch.setattr(layout, "_image_layout", layout._image_layout.__wrapped__)  # without its cache
    monkeypatch.setattr(layout, "grid_positions", lambda *given: positions(*given) + np.float32([1, 0, 0]))
    assert log_ratios(generator, group).max() > 1e-3


@pytest.mark.chaos
def test_in_bf16_the_ratio_stays_within_a_band() -> None:
    """Sampled as the builtin model is: low temperatures magnify rounding."""
    generator, usual = learnt(torch.bfloat16), {"temperature": 0.8, "final_temperature": 0.1}
    with closing(Actors(task_with(sampling={"guidance": 1.3, **usual}), "cpu", torch.bfloat16)) as actors:
        group = rolled_out(actors, generator)
    found, wrong = log_ratios(generator, group, **usual), log_ratios(generator, group, guidance=1.0, **usual)
    assert found.mean() < 0.04 < wrong.mean()
    assert found.max() < 0.5


def test_rollouts_may_skip_scales_but_none_that_are_learnt() -> None:
    generator = start_generator(TASK)
    order, sampling = order_of(generator, PROMPT, 0), SECTION.sampling.model_dump()
    whole, _ = draw(generator, SECTION, order)
    draft, _ = draw(
        generator, task_with(sampling=sampling | {"skipped_scales": 2}).settings.reinforcement, order
    )
    assert np.array_equal(draft.old_GP, whole.old_GP)
    assert not draft.codes_GCN[..., draft.old_GP.shape[1] :].any()
    task = task_with(sampling=sampling | {"skipped_scales": 3}, rollout_actors=0)
    with (
        closing(Rollouts(ALONE, task, generator)) as rollouts,
        pytest.raises(UserError, match="Give at most 2"),
    ):
        rollouts.prepare()


def test_an_actor_that_takes_several_groups_at_once_gives_the_same_groups(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    generator, shared, draw_together = learnt(), list[int](), Actors.draw_together

    def note(actors: Actors, orders: list[Any], weights: Any) -> Any:
        shared.append(len(orders))
        return draw_together(actors, orders, weights)

    def roll_out(name: str, actors: int, prompts: int) -> list[Group]:
        task = task_with(rollout_actors=actors, prompts_per_step=prompts, pictures_per_prompt=2)
        with closing(Rollouts(ALONE, replace(task, output=str(tmp_path / name)), generator)) as rollouts:
            rollouts.prompts = [PROMPT]
            return rollouts.groups(0)

    # Only a GPU takes several groups, and an actor cannot have the pretend GPU.
    monkeypatch.setattr(Actors, "count_groups_at_once", lambda *_: 2)
    monkeypatch.setattr(Actors, "draw_together", note)
    roll_out("actors", 0, 1)  # This stores the first group.
    found, expected = roll_out("actors", 1, 4), roll_out("alone", 0, 4)
    assert shared == [2, 1]
    assert [bool(group.seconds) for group in found] == [False, True, True, True]
    for group, right in zip(found, expected, strict=True):
        assert np.array_equal(group.drawn.codes_GCN, right.drawn.codes_GCN)
        np.testing.assert_equal(group.rewards_GC, right.rewards_GC)
    assert len({group.drawn.codes_GCN.tobytes() for group in found}) == 4


def test_a_pretended_gpu_draws_the_same_group() -> None:
    generator, section = learnt(), SECTION.model_copy(update={"completions": 2, "pictures_per_prompt": 2})
    order, weights = order_of(generator, PROMPT, 0), snapshot(generator.transformer)
    expected, _ = draw(generator, section, order)
    generator = start_generator(TASK)
    with pretend_cuda():
        generator.tokenizer.to("cuda")
        with with_weights(generator.transformer.to("cuda"), weights):
            assert checksums(trained(generator.transformer)) == checksums(weights)
            found, _ = draw(generator, section, order)
    np.testing.assert_allclose(found.old_GP, expected.old_GP, atol=1e-4)


@pytest.mark.chaos
def test_actors_give_the_bytes_of_a_worker_alone(reinforce: Callable[..., Manifest], tmp_path: Path) -> None:
    assert reinforce("a/apart", rollout_actors=2, lag=1).hash == reinforce("b/colocated", lag=1).hash
    first, *later = read_table(str(tmp_path / "a/apart/data/metrics.parquet"))["max_log_ratio"].to_pylist()
    assert first < 1e-5 < min(later)


@pytest.mark.chaos
def test_a_reward_actor_that_hangs_is_replaced_and_its_scores_are_missing() -> None:
    task, generator = task_with(rewards={"claims": {"kind": "scenes"}}), learnt()
    rewards = task.settings.reinforcement.rewards
    with closing(Actors(task, "cpu", torch.float32)) as actors:
        before = rolled_out(actors, generator)
        stopped = max(processes("RewardActor"), key=psutil.Process.create_time)
        stopped.suspend()
        with pytest.MonkeyPatch.context() as patch:  # only the suspended actor gets a short limit
            patch.setitem(rewards, "claims", rewards["claims"].model_copy(update={"timeout": 1}))
            during = rolled_out(actors, generator)
        after = rolled_out(actors, generator)
        with suppress(psutil.NoSuchProcess):
            stopped.kill()
    assert np.isnan(during.rewards_GC["claims"]).all()
    assert "the reward actor of claims timed out" in during.problems[-1]
    assert (after.rewards_GC["claims"] == before.rewards_GC["claims"]).all()


class Killer(Listener):
    """Kills a process of each role, in random order, a random while after every sixth step."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random = random.Random(seed)
        roles = ["RolloutActor", "RolloutActor", "RewardActor", "RayTrainWorker"]
        self.due = dict(zip(range(3, 27, 6), self.random.sample(roles, 4), strict=True))

    def figures(self, step: int, values: dict[str, float]) -> None:
        if role := self.due.pop(step, None):
            Timer(self.random.random() / 5, self.random.choice(processes(role)).kill).start()


@pytest.mark.chaos
def test_actors_and_trainers_that_are_killed_change_no_byte(
    reinforce: Callable[..., Manifest], tmp_path: Path
) -> None:
    section = {"steps": 32, "workers": 2, "prompts_per_step": 3, "lag": 1, "checkpoint_every": 4}
    whole, seed = reinforce("a/whole", **section), random.randrange(1000)
    print("seed", seed)
    found = reinforce("b/killed", killer := Killer(seed), rollout_actors=2, **section)
    for words in ("a rollout actor died", "a reward actor of bright died", "from its last checkpoint"):
        assert any(words in line for line in killer.lines), killer.lines
    assert (found.hash, found.counts.total) == (whole.hash, 32 * 3 * 4)
    first, second = (
        {file.name: file.read_bytes() for file in tmp_path.glob(f"{name}/*/rollouts/*.parquet")}
        for name in "ab"
    )
    assert first == second
    wait_for_exit(
        [one.pid for role in ("RolloutActor", "RewardActor") for one in processes(role)], "the actors"
    )


@pytest.mark.chaos
def test_workers_and_batches_do_not_change_the_gradient(
    reinforce: Callable[..., Manifest], tmp_path: Path
) -> None:
    section = {"steps": 2, "prompts_per_step": 1, "kl_weight": 0.1, "learning_rate": 1e-5}
    reinforce("a/one", **section)
    reinforce("b/two", workers=2, pictures_per_batch=3, gradient_checkpointing=True, **section)
    one, two = (read_table(str(file)) for file in tmp_path.glob("*/*/data/metrics.parquet"))
    assert one["gradient_norm"].to_pylist() == pytest.approx(two["gradient_norm"].to_pylist(), rel=1e-3)
