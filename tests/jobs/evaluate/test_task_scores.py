"""The scores of every task before and after training."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import _entries, commit
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.evaluate.tasks.run import VERDICTS, run
from nextscale.jobs.evaluate.tasks.settings import TaskEvaluationSettings
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.project import load_recipe

KEY = "evaluation/rl/tasks"


def find_asset(*overrides):
    recipe = load_recipe(ALL_FAMILIES, ["task_evaluation={}", *overrides])
    return next(asset for asset in job_assets(recipe) if asset.key == KEY), recipe


def build_spec(folder, *overrides):
    """Build the job that compares `builtin`, as the initial model, with `scenes-v2`."""
    asset, recipe = find_asset("model.context_mode=final", "evaluation.sampling.temperature=0.3", *overrides)
    parts = {"training/rl": "transformer", "tokenizer/decoder": "decoder"}
    inputs = {key: [str(find_weights(f"scenes-v2/{part}"))] for key, part in parts.items()}
    shutil.copytree(find_weights("scenes-v2/joint"), folder / "joint/data")
    inputs["tokenizer/joint"] = [commit(folder / "joint", "tokenizer/joint", _entries(folder / "joint"))]
    return JobSpec[TaskEvaluationSettings](
        asset=KEY,
        fingerprint="f",
        seed=0,
        inputs=inputs | {"packs/alignment": [str(folder)]},
        output=str(folder / "scores"),
        settings=asset.settings(recipe, None),
    )


class Killed(SilentReporter):
    def progress(self, done, total, unit):
        if done == 3:
            raise KeyboardInterrupt


@pytest.mark.integration
def test_the_shipped_model_solves_subjects_and_stories_which_builtin_cannot_and_a_killed_job_resumes(
    tmp_path,
):
    spec = build_spec(tmp_path, "task_evaluation={examples: 4, edits: [lighting]}")
    with pytest.raises(KeyboardInterrupt):
        run(spec, Killed())
    scores = {one["task"]: one for one in run(spec, SilentReporter()).metadata["tasks"]}
    assert len(read_table(f"{spec.output}/{VERDICTS}")) == 4 * len(scores) == 32
    assert scores["generate"]["before"] >= 0.75, "the initial model keeps its chat format"
    assert scores["subject"]["before"] == scores["lighting"]["after"] == 0
    assert min(scores[name]["after"] for name in ("generate", "subject", "story", "count")) >= 0.75


@pytest.mark.parametrize(("after", "passes"), [(1.0, True), (0.84, True), (0.5, False)])
def test_the_check_warns_only_of_a_clear_fall(after, passes):
    (check,) = find_asset()[0].checks
    score = {"task": "add", "family": "edit", "before": 0.9, "after": after, "examples": 32}
    output = SimpleNamespace(manifest=SimpleNamespace(metadata={"tasks": [score]}))
    assert check.run(output).passed is passes


@pytest.mark.integration
def test_the_tasks_of_one_shape_have_a_control_and_an_image_that_survive_a_kill(tmp_path):
    settings = ["sources.t2i.one_shape=true", "task_evaluation={examples: 4}"]
    whole, killed = (build_spec(tmp_path / name, *settings) for name in ("whole", "killed"))
    with pytest.raises(KeyboardInterrupt):
        run(killed, Killed())
    manifests = [run(spec, SilentReporter()) for spec in (whole, killed)]
    assert manifests[0].files == manifests[1].files
    images = [Path(Output(spec.output).pictures()["tasks"]).read_bytes() for spec in (whole, killed)]
    assert images[0] == images[1]
    scores = {one["task"]: one for one in manifests[0].metadata["tasks"]}
    assert list(scores) == ["generate", "describe", "recolour", "replace", "subject", "next frame"]
    assert scores["generate"]["after"] >= 0.75
    assert scores["generate"]["control"] == 0 < scores["generate"]["chance"] < 0.01
