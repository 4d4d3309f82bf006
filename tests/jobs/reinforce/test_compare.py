"""The comparison of rewards before and after GRPO, and the lines that a run's summary makes of it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image
from scipy import stats
from small_project import small_recipe
from tests.jobs.generate.batches import generated_batches, max_difference
from tests.jobs.reinforce.reward_server import Judge, brightness, scores
from tests.jobs.support import LEVEL, KilledError
from tests.model.pretend_gpu import pretend_gpu

from nextscale.assets.checks import Published
from nextscale.assets.stage_result import StageResult
from nextscale.assets.train.reinforcement import NOT_WORSE
from nextscale.assets.train.reward_changes import describe_variety
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import UNAVAILABLE, Counts, Manifest, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.reinforce.compare import SCORES, measure_change, run
from nextscale.jobs.reinforce.settings import COMPARISON, CompareSettings, Reinforcement, ReinforceSettings
from nextscale.model.inference.generator import sample_seeds
from nextscale.pipelines.api.build import RunResult
from nextscale.pipelines.cli.formatting.summary_rewards import reward_lines

pytestmark = pytest.mark.integration

SAMPLES = 10
TRAINED = {"steps": 1, "learning_rate": 0.5, "scales": 4, "adapter_rank": 0}
"""One step that changes every image."""


def section_of(judge: Judge, **changes: Any) -> Reinforcement:
    rewards = {"bright": {"kind": "http", "url": judge.url}}
    usual = {"level": "tiny", "prompts": ["a cat", "a dog"], "rewards": rewards, **TRAINED}
    return Reinforcement(**usual | changes)


@pytest.fixture
def compare(models: tuple[str, str], judge: Judge, tmp_path: Path) -> Callable[..., Manifest]:
    def call(
        name: str, after: object, report: SilentReporter | None = None, gpus: int = 0, **changes: Any
    ) -> Manifest:
        section = section_of(judge, **changes)
        training = ReinforceSettings(reinforcement=section, level=LEVEL, model=Model(preset="tiny"))
        before, decoder = models
        spec = JobSpec[CompareSettings](
            asset=COMPARISON,
            fingerprint="f",
            inputs={
                "training/rl": [str(after)],
                "training/pretrain": [before],
                "tokenizer/decoder": [decoder],
            },
            output=str(tmp_path / name),
            settings=CompareSettings(
                training=training, training_seed=0, samples=SAMPLES, sampling=section.sampling
            ),
            resources=Resources(gpus=gpus),
        )
        return run(spec, report or SilentReporter())

    return call


def read_images(folder: Path, side: str) -> list[bytes]:
    return [Image.open(path).convert("RGB").tobytes() for path in sorted(folder.glob(f"data/{side}/*.png"))]


def test_the_interval_is_that_of_a_paired_t_test_without_the_incomplete_pairs() -> None:
    before, after = np.random.default_rng(0).normal(size=(2, 9))
    found = measure_change(np.append(before, [np.nan, 1]), np.append(after, [1, np.nan]))
    assert (found["low"], found["high"]) == pytest.approx(
        stats.ttest_rel(after, before).confidence_interval()
    )
    assert (found["pairs"], found["before"]) == (9, pytest.approx(before.mean()))
    assert measure_change(before[:1], after[:1]) == {"pairs": 1}


@pytest.mark.parametrize(
    ("before", "expected"),
    [(0.4, "0.400 → 0.200, 0.50 times as much"), (0.0, "0.000 → 0.200"), (6e-8, "0.000 → 0.200")],
)
def test_variety_has_a_ratio_only_if_the_earlier_images_differed(before, expected):
    metadata = {"variety": {"colours": {"before": before, "after": 0.2}}}
    manifest = Manifest(
        asset=COMPARISON,
        partition=None,
        fingerprint="0",
        files=(),
        counts=Counts(total=0, kept=0),
        metadata=metadata,
    )
    assert describe_variety(manifest) == [f"variety by colours: {expected}"]


def test_both_models_get_the_same_seeds_and_no_rollout_had_them(
    compare: Callable[..., Manifest],
    reinforce: Callable[..., Manifest],
    models: tuple[str, str],
    judge: Judge,
    tmp_path: Path,
) -> None:
    rollouts: list[bytes] = []

    def remember(images: list[Image.Image]) -> bytes:
        rollouts.extend(image.convert("RGB").tobytes() for image in images)
        return scores(brightness(images))

    judge.answer = remember
    reinforce("rl", **TRAINED)
    seen = set(rollouts)
    change = compare("same", models[0]).metadata["rewards"]["bright"]
    assert (change["pairs"], change["low"], change["high"]) == (SAMPLES, 0, 0)
    before = read_images(tmp_path / "same", "before")
    assert before == read_images(tmp_path / "same", "after")
    assert len(set(before)) == SAMPLES
    # The first round came from the same weights and sampling, so a reused seed would repeat its image.
    assert seen.isdisjoint(before)
    rows = read_table(str(tmp_path / "same" / SCORES)).to_pylist()
    assert sorted(row["prompt"] for row in rows) == ["a cat"] * SAMPLES + ["a dog"] * SAMPLES

    # The negative control: with the seeds of the first round, the comparison does repeat rollouts.
    def used_seeds(_seed: str, prompt: str, count: int, first: int) -> list[int]:
        return sample_seeds("0/00000000-00000", prompt, count, first % 4)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("nextscale.jobs.reinforce.compare.sample_seeds", used_seeds)
        compare("reused", models[0])
    assert not seen.isdisjoint(read_images(tmp_path / "reused", "before"))


class KillDuring(SilentReporter):
    def __init__(self, phase: str) -> None:
        self.phase = phase

    def progress(self, done: int, total: int, unit: str = "") -> None:
        if self.phase in unit:
            raise KilledError


def test_a_killed_comparison_resumes_to_the_same_bytes(
    compare: Callable[..., Manifest], reinforce: Callable[..., Manifest], judge: Judge, tmp_path: Path
) -> None:
    reinforce("rl", **TRAINED)
    start = judge.asked
    whole = compare("whole", tmp_path / "rl")
    asked = judge.asked - start
    for phase in ("before", "after", "scored"):
        with pytest.raises(KilledError):
            compare("killed", tmp_path / "rl", KillDuring(phase))
    assert compare("killed", tmp_path / "rl") == whole
    assert judge.asked - start == 2 * asked


def test_a_reward_that_fails_on_every_image_is_tried_again(
    compare: Callable[..., Manifest], models: tuple[str, str], judge: Judge, tmp_path: Path
) -> None:
    working, judge.answer = judge.answer, lambda _: b""
    failed = compare("out", models[0])
    assert failed.metadata[UNAVAILABLE] == ["reinforcement.rewards.bright"]
    assert NOT_WORSE.run(Published("", failed, {}, None)).why == "bright: too few images have a score"
    judge.answer = working
    (tmp_path / "out/manifest.parquet").unlink()
    assert compare("out", models[0]).metadata["rewards"]["bright"]["pairs"] == SAMPLES


def test_the_summary_names_the_earlier_model_only_if_the_judge_got_clearly_worse(
    compare: Callable[..., Manifest], reinforce: Callable[..., Manifest], judge: Judge, tmp_path: Path
) -> None:
    reinforce("rl", **TRAINED)
    compare("first", tmp_path / "rl")
    earlier = set(read_images(tmp_path / "first", "before"))
    # The optimised reward cannot score these prompts, which leaves the server as the only judge.
    rewards = {"claims": {"kind": "scenes"}, "taste": {"kind": "http", "url": judge.url, "weight": 0}}
    section = section_of(judge, rewards=rewards, compare={"samples": SAMPLES})
    recipe = small_recipe().model_copy(update={"reinforcement": section})
    stage, brief = list(recipe.stages)[-1], {}

    def summarise(name: str, bonus: float) -> tuple[str, str]:
        """Compare with a noisy judge that adds `bonus` to the earlier model's images."""
        judge.answer = lambda images: scores(
            [
                sum(data) % 7 + bonus * (data in earlier)
                for data in (i.convert("RGB").tobytes() for i in images)
            ]
        )
        manifest = compare(name, tmp_path / "rl", rewards=rewards)
        folders = {
            f"training/{stage}": f"/home/checkpoints/{stage}/0123456789abcdef",
            COMPARISON: tmp_path / name,
        }
        outputs = [
            StageResult(key, None, manifest.counts, 0, False, str(one)) for key, one in folders.items()
        ]
        made = RunResult("/home", recipe, outputs, [], [])
        brief[name] = list(reward_lines(made, "a cat", verbose=False))
        return "\n".join(reward_lines(made, "a cat")), NOT_WORSE.run(Published("", manifest, {}, None)).why

    summary, verdict = summarise("worse", 20)
    assert "The judge taste got clearly worse" in summary
    assert f"The model before GRPO is {stage}/01234567" in summary
    assert f"generate 'a cat' --stage {stage} --home" in summary
    assert verdict.startswith("taste got clearly worse")
    for name, bonus in (("level", 0.1), ("better", -20)):
        summary, verdict = summarise(name, bonus)
        assert "judge taste (not optimised): " in summary
        assert "worse" not in summary + verdict
        assert "--stage" not in summary
        assert len(brief[name]) == 1
    assert "taste fell, " in brief["worse"][0]
    assert f"--stage {stage} --home" in brief["worse"][-1]
    assert "taste rose, " in brief["better"][0]
    assert "taste" in brief["level"][0].partition("no clear change in ")[2]


def test_a_gpu_generates_each_side_in_one_batch(
    compare: Callable[..., Manifest], models: tuple[str, str], tmp_path: Path
) -> None:
    with generated_batches() as on_cpu:
        compare("cpu", models[0])
    with pretend_gpu(capability=(6, 1)), generated_batches() as on_gpu:  # This card computes in fp32.
        compare("gpu", models[0], gpus=1)
    assert (on_cpu, on_gpu) == ([8, 2, 8, 2], [SAMPLES, SAMPLES])
    assert max_difference(tmp_path / "cpu/data", tmp_path / "gpu/data") <= 1
