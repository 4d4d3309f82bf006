"""Benchmarks by `target`: the settings of their assets, and their jobs with the builtin model."""

from pathlib import Path

import pyarrow.parquet as pq
import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.evaluate import benchmarks
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources, load_job, spec_type
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks.summary import read_summary, tabulate
from nextscale.model.exports.resolve import find_exported
from nextscale.pipelines.project import load_recipe

pytestmark = pytest.mark.usefixtures("ray_session")

MINE = """\
from PIL import Image
class Corners:
    def __init__(self, scale=1, rows=None):
        self.scale, self.rows = scale, rows
    def prompts(self):
        yield from self.rows or [
            {"prompt": "a red circle on a black background", "group": "new", "light": False},
            {"prompt": "a red circle on a white background", "group": "new", "light": True},
            {"prompt": "Add a star.", "group": "edit", "light": True, "images": Image.new("1", (9, 9), 1)},
        ]
    def __call__(self, images, prompts, metadata, conditions):
        assert [len(one) for one in conditions] == [row["group"] == "edit" for row in metadata]
        return [self.scale * ((one.getpixel((0, 0))[1] > 128) == metadata[0]["light"]) for one in images]
def no_black(images, prompts):
    if "black" in prompts[0]: raise ValueError("too dark")
    return [0.25] * len(images)
def one(images, prompts):
    return [1]
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("own")


@pytest.fixture
def make(folder, monkeypatch, tmp_path):
    """Runs the jobs of a benchmark as a cluster would, from JSON. The same prompts share their pictures."""
    monkeypatch.chdir(folder)
    Path("mine.py").write_text(MINE)
    builtin = find_exported("builtin")

    def run(line, last="evaluation"):
        recipe = load_recipe(ALL_FAMILIES, [f"benchmarks.mine={{samples: 2, stages: [sft], {line}}}"])
        made = {"training/sft": f"{builtin}/transformer", "tokenizer/decoder": f"{builtin}/decoder"}
        manifest = None
        for asset in (*benchmarks.prompt_assets(recipe), *benchmarks.assets(recipe, "sft")):
            if not asset.key.endswith("/mine"):
                continue
            is_drawn = asset.key.startswith("pictures")
            made[asset.key] = str((folder / manifest.hash if is_drawn else tmp_path) / asset.key)
            inputs = {key: [made[key]] for key in asset.inputs if key in made}
            if not is_drawn:
                inputs.pop("training/sft", None)  # a shipped model has no manifest
            spec = JobSpec(
                asset=asset.key,
                fingerprint="",
                settings=asset.settings(recipe, None),
                inputs=inputs,
                output=made[asset.key],
                resources=Resources(workers=1),
            )
            job = load_job(asset.job)
            manifest = job(spec_type(job).model_validate_json(spec.model_dump_json()), SilentReporter())
            if asset.key.startswith(last):
                break
        return manifest, made[asset.key]

    return run


LISTED = "prompts: [a red circle on a black background, a red circle on a white background, a star]"


def test_a_class_has_the_prompts_and_scores_their_pictures(make):
    manifest, output = make("target: 'mine.py:Corners', options: {scale: 10}, bounds: [0, 10]")
    summary = read_summary(output)
    assert {name: one.value for name, one in summary.scores.items()} == {"new": 10, "edit": 10, "Overall": 10}
    assert 0 < summary.scores["Overall"].interval[0] < 10
    assert (manifest.counts.total, manifest.counts.kept) == (6, 6)
    assert "plug-in mine.py:Corners, source " in tabulate([summary]).markdown()


def test_pictures_that_a_function_fails_on_are_errored(make):
    manifest, output = make(f"target: 'mine.py:no_black', {LISTED}")
    assert (manifest.counts.kept, manifest.counts.errored) == (4, 2)
    assert read_summary(output).scores["Overall"].value == 0.25
    reasons = pq.read_table(f"{output}/data/scores.parquet")["reason"].to_pylist()
    assert reasons == ["mine.py:15: ValueError: too dark"] * 2 + [None] * 4


def test_an_edited_scorer_keeps_the_pictures(make):
    first, _ = make("target: 'mine.py:Corners'", "prompts")
    Path("mine.py").write_text(MINE.replace("128", "100"))
    assert make("target: 'mine.py:Corners'", "prompts")[0].hash == first.hash
    Path("mine.py").write_text(MINE.replace("a star", "a cross"))
    assert make("target: 'mine.py:Corners'", "prompts")[0].hash != first.hash


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (f"target: 'mine.py:one', {LISTED}", r"mine\.py:17: returned 1 values for 2 inputs"),
        ("target: 'mine.py:Corners', options: {scale: 10}", "returned 10, outside its `bounds`"),
        ("target: 'mine.py:one'", "has no method `prompts`"),
        ("target: 'mine.py:Corners', options: {rows: [{text: a}]}", r"mine\.py:6: .* a dict with a `prompt`"),
        ("target: 'mine.py:Corners', bounds: [1, 1]", "the lowest score, then the highest"),
        ("target: 'mine.py:Corners', sampels: 1", "samples"),
    ],
)
def test_a_broken_benchmark_is_told_where(make, line, words):
    with pytest.raises(UserError, match=words):
        make(line)
