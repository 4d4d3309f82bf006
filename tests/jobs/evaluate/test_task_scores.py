"""The scores of every task before and after training, and the verdicts on the overview's results."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support import _entries, commit

from nextscale.assets.graph import job_assets
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.fingerprints.places import find_weights
from nextscale.jobs.evaluate.overview.verdicts import judge_result
from nextscale.jobs.evaluate.tasks.run import VERDICTS, run
from nextscale.jobs.evaluate.tasks.settings import TaskEvaluationSettings
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.world import SIZES, Scene, Shape
from nextscale.pipelines.project import DEMO_RECIPE, load_recipe

KEY = "evaluation/rl/tasks"
STAR = Shape("star", "red", "medium", 0.5, 0.5, SIZES["medium"])
STAR_ABOVE, CROSS = replace(STAR, y=0.25), replace(STAR, kind="cross", y=0.25)


def find_asset(*overrides):
    recipe = load_recipe(DEMO_RECIPE, list(overrides))
    return next(asset for asset in job_assets(recipe) if asset.key == KEY), recipe


@pytest.mark.integration
def test_the_shipped_model_solves_subjects_and_stories_which_builtin_cannot_and_a_killed_job_resumes(
    tmp_path,
):
    asset, recipe = find_asset(
        "stages.alignment.start_from=builtin/transformer", "task_evaluation={examples: 4, edits: [lighting]}"
    )
    parts = {"training/rl": "transformer", "tokenizer/decoder": "decoder"}
    inputs = {key: [str(find_weights(f"scenes-v2/{part}"))] for key, part in parts.items()}
    shutil.copytree(find_weights("scenes-v2/joint"), tmp_path / "joint/data")
    inputs["tokenizer/joint"] = [commit(tmp_path / "joint", "tokenizer/joint", _entries(tmp_path / "joint"))]
    spec = JobSpec[TaskEvaluationSettings](
        asset=KEY,
        fingerprint="f",
        seed=0,
        inputs=inputs | {"packs/alignment": [str(tmp_path)]},
        output=str(tmp_path / "scores"),
        settings=asset.settings(recipe, None),
    )

    class Killed(SilentReporter):
        def progress(self, done, total, unit):
            if done == 3:
                raise KeyboardInterrupt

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


def show(shape, background="white"):
    return draw(Scene((shape,), background), 64)


def judge(prompt, target, result, source="scenes:0/64#000000001", **metadata):
    segments = (TextSegment(text="unused"),)
    document = Document(
        sample_id=1, family="text", segments=segments, metadata={"source": source, **metadata}
    )
    return judge_result(document, prompt, target, result)


RIDDLE = "Blood is red, a shape with five points is a star: a red star on a white background."
SUBJECT = "Show the same shape again: a shape at the top on a black background."
EDITED = {"after": {"tag": "replace", "include": [{"class": "cross"}]}}
FADE, FADED = "Fade everything halfway to white.", show(STAR, "black").point(lambda value: (value + 255) / 2)
LIT = {"after": {"tag": "lighting", "include": [{"class": "star"}], "background": "gray"}}


@pytest.mark.parametrize(
    ("prompt", "target", "right", "wrong", "metadata"),
    [
        (["a red star"], [show(STAR)], [show(STAR_ABOVE, "black")], [show(CROSS)], {}),
        ([show(STAR)], ["a star"], ["a medium red star"], ["a blue star"], {}),
        ([show(STAR), "What colour is the star?"], ["Red."], ["Red."], ["Blue."], {}),
        ([show(STAR), "Make it a cross"], [show(CROSS)], [show(CROSS)], [show(STAR)], {"truth": EDITED}),
        ([show(STAR, "black"), FADE], [FADED], [FADED], [show(STAR, "gray")], {"truth": LIT}),
        (
            [show(STAR), SUBJECT],
            [show(STAR_ABOVE, "black")],
            [show(STAR_ABOVE, "black")],
            [show(CROSS, "black")],
            {"subject": "a shape"},
        ),
        ([show(STAR), "The red star moves up."], [show(STAR_ABOVE)], [show(STAR_ABOVE)], [show(STAR)], {}),
        (["It shows a star. That makes"], ["one shape."], [" one in all"], [" two shapes"], {}),
        (["It shows a red star. That makes"], ["one."], [" one."], [" one. There is nothing red in it."], {}),
        (["Draw a riddle."], [RIDDLE, show(STAR)], [RIDDLE, show(STAR_ABOVE)], [RIDDLE, show(CROSS)], {}),
        (["Draw a riddle."], [RIDDLE, show(STAR)], [RIDDLE, show(STAR)], ["?", show(STAR)], {}),
    ],
    ids=[
        "t2i",
        "description",
        "question",
        "edit",
        "light",
        "subject",
        "video",
        "text",
        "claim",
        "riddle",
        "steps",
    ],
)
def test_a_result_is_judged_by_its_prompt_but_only_for_synthetic_scenes(
    prompt, target, right, wrong, metadata
):
    assert judge(prompt, target, right, **metadata) is True
    assert judge(prompt, target, wrong, **metadata) is False
    assert judge(prompt, target, right, source="holiday/scenes.jpg", **metadata) is None
