"""EditCanvas: Table 11 from its parts, samples from a folder, and the rubrics of both paradigms."""

import io
import json
import math
import re
import shutil
from collections import Counter
from pathlib import Path
from typing import get_args

import pyarrow.parquet as pq
import pytest
import yaml
from PIL import Image, ImageOps
from pydantic import TypeAdapter, ValidationError
from tests.jobs.benchmarks import canvas_files
from tests.jobs.benchmarks.canvas_files import photo, writer
from tests.jobs.benchmarks.test_harness import Harness, of
from tests.jobs.common.vlm.server import Message, VlmServer

from nextscale.assets.evaluate.benchmarks import _prompt_settings
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks import draw, prompts
from nextscale.jobs.benchmarks.editcanvas import make
from nextscale.jobs.benchmarks.editcanvas.images import choose
from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES, PARADIGMS, TASKS, Balancer
from nextscale.jobs.benchmarks.score import aggregate
from nextscale.jobs.benchmarks.settings import Benchmarks, CanvasSamples, EditCanvas, _Category
from nextscale.jobs.benchmarks.suite import Case, Question, load_suite
from nextscale.jobs.benchmarks.summary import paper_table, tabulate

NO_MODEL = {"kind": "transformers", "model": "unused"}
SAMPLE = {"image": "a.png", "category": "local", "instruction": "Remove it."}


def columns(samples):
    """Of samples with a category and two answers."""
    cases = [Case(id="", group=group, prompt="", questions=[Question(text="")]) for group, _ in samples]
    found = aggregate(load_suite("editcanvas"), cases, [answers for _, answers in samples])
    return {name: values[0] for name, values in found.items()}


@pytest.mark.parametrize("row", paper_table(11), ids=lambda row: row["Model"])
def test_the_nine_categories_give_the_overall_columns_of_table_11(row, monkeypatch):
    monkeypatch.setattr("nextscale.jobs.benchmarks.score.RESAMPLINGS", 1)
    samples = [
        (name, [(float(row[one.column]),)] * 2)
        for name, one in CATEGORIES.items()
        for _ in range(round(one.share * (100 if one.paradigm == "Edit" else 20)))
    ]
    found = columns(samples)
    assert list(found) == list(row)[1:-1]
    for name in ("Edit Overall", "Subject Overall", "Overall"):
        assert found[name] == pytest.approx(float(row[name]), abs=0.015)
    pooled = sum(answers[0][0] for _, answers in samples) / len(samples)
    assert abs(pooled - float(row["Overall"])) > 0.3, "the mean of all samples is another score"


def test_a_sample_scores_the_geometric_mean_of_its_lower_marks():
    edits = [("local", [(9, 4), (10, 9)]), ("local", [(0, 10), (8, 8)]), ("text", [(1, 1), None])]
    found = columns([*edits, ("subject_human", [(2,), (8,)])])
    assert [found[name] for name in ("Edit PF", "Edit PQ", "Local", "Hum.", "Overall")] == [2, 8.5, 3, 4, 3.5]
    assert math.isnan(found["Text"])
    assert math.isnan(columns(edits)["Overall"])


def test_tasks_follow_the_papers_shares_as_far_as_images_allow():
    assert Counter(CATEGORIES[task.category].paradigm for task in TASKS) == {"Edit": 40, "Subject": 16}
    assert tuple(CATEGORIES) == get_args(_Category)
    balancer = Balancer(CATEGORIES)
    tasks = [balancer.assign(["text", "person"]) for _ in range(280)]
    assert {task.category for task in tasks[:9]} == CATEGORIES.keys()
    assert set(tasks) == set(TASKS)
    for name, number in Counter(task.category for task in tasks).items():
        assert number == pytest.approx(
            280 * CATEGORIES[name].share * PARADIGMS[CATEGORIES[name].paradigm], abs=2
        )
    assert {balancer.assign([]).needs for _ in range(60)} == {None}
    assert Balancer(["subject_human"]).assign(["text"]) is None


def test_every_file_is_accounted_for(tmp_path):
    planted = {
        "photo.jpg": photo(0),
        "small.png": photo(1, (64, 31)),
        "white.jpg": ImageOps.expand(photo(2), 24, "white"),
        "blue.png": ImageOps.expand(photo(3), 4, "blue"),
        "cut-out.png": ImageOps.expand(photo(4).convert("RGBA"), 4, (9, 9, 9, 0)),
        "sky.png": ImageOps.expand(photo(5), (0, 8, 0, 0), "white"),
    }
    for name, image in planted.items():
        image.save(tmp_path / name)
    (tmp_path / "caption.txt").write_text("a dog")
    (tmp_path / "cut.png").write_bytes((tmp_path / "sky.png").read_bytes()[:900])
    shutil.copy(tmp_path / "sky.png", tmp_path / "sky-again.png")

    def reasons(**settings):
        settings = CanvasSamples(images=str(tmp_path), vlm=NO_MODEL, min_side=32, **settings)
        return {row["source"]: row.get("reason") for row, _ in choose(settings, 0)}

    found = reasons()
    assert {found.pop("sky.png"), found.pop("sky-again.png")} == {None, "exact_duplicate"}
    assert found == dict.fromkeys(("white.jpg", "blue.png", "cut-out.png"), "plain_background") | {
        "photo.jpg": None,
        "small.png": "too_small",
        "caption.txt": "not_an_image",
        "cut.png": "truncated",
    }
    assert Counter(reasons(max_plain=1).values())[None] == 5
    few = Counter(reasons(max_plain=1, size=2).values())
    assert (few[None], few.total()) == (2, 9)
    assert few["not_chosen"] >= 3


def read_dataset(folder, lines):
    with VlmServer(writer) as server:
        section = canvas_files.benchmark(folder, server, 0) | {
            "make": None,
            "dataset": str(folder / "images"),
        }
    if lines is not None:
        photo(0).save(folder / "images/a.png")
        (folder / "images/samples.jsonl").write_text("\n".join(map(json.dumps, lines)))
    spec = Harness(folder).spec("prompts/b", _prompt_settings(EditCanvas(**section)), {})
    return prompts.run(spec, SilentReporter())


def test_a_dataset_is_read_without_its_copies(tmp_path):
    counts = read_dataset(
        tmp_path, [SAMPLE, SAMPLE | {"note": 1}, SAMPLE | {"instruction": "Add one."}]
    ).counts
    assert (counts.kept, counts.rejected) == (2, {"exact_duplicate": 1})


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        (None, "not been built yet"),
        ([], "no sample is left"),
        ([SAMPLE, SAMPLE | {"category": "lokal"}], "line 2: category"),
        ([SAMPLE | {"instruction": " "}], "line 1: instruction"),
        ([SAMPLE | {"image": "../a.png"}], "below the folder"),
        ([SAMPLE | {"image": "b.png"}], "b.png"),
        ([SAMPLE | {"image": "samples.jsonl"}], "cannot be used"),
        ([[]], "line 1"),
    ],
)
def test_a_bad_dataset_gives_one_line(tmp_path, lines, error):
    with pytest.raises(UserError, match=error):
        read_dataset(tmp_path, lines)


def test_a_folder_without_a_usable_image_says_what_to_change(tmp_path):
    with VlmServer(writer) as server:
        settings = EditCanvas(**canvas_files.benchmark(tmp_path, server, 2, min_side=33)).make
    with pytest.raises(UserError, match=r"too_small 2\).*48x32.*Lower `min_side`"):
        make.run(Harness(tmp_path).spec("samples/b", settings, {}), SilentReporter())


def test_the_example_in_the_docs_is_valid_and_needs_its_samples():
    page = (
        (Path(__file__).parents[3] / "docs/reference/benchmarks.md").read_text().split("\n## EditCanvas")[1]
    )
    example = yaml.safe_load(re.findall(r"```yaml(.*?)```", page, re.DOTALL)[0])["benchmarks"]
    assert TypeAdapter(Benchmarks).validate_python(example)["canvas"].make.size == 560
    with pytest.raises(ValidationError, match="not published"):
        EditCanvas(**example["canvas"] | {"make": None})


@pytest.mark.chaos
@pytest.mark.parametrize(("protocol", "size"), [("original", (48, 32)), ("area_512", (627, 418))])
def test_samples_are_made_generated_and_judged(tmp_path, protocol, size):
    harness = Harness(tmp_path)

    def refuses_a_style(seen):
        return Message(refusal="No.") if "image's style" in seen.text else writer(seen)

    with VlmServer(refuses_a_style) as server:
        benchmark = EditCanvas(**canvas_files.benchmark(tmp_path, server, 9), protocol=protocol)
        made = make.run(harness.spec("samples/b", benchmark.make, {}), SilentReporter())
        server.seen.clear()
        again = make.run(harness.spec("samples/b", benchmark.make, {}, "again"), SilentReporter())
        assert all("image's style" in seen.text for seen in server.seen), "the others are cached"
    assert (made.counts.kept, made.counts.rejected) == (8, {"vlm_refused": 1})
    assert again.hash == made.hash
    inputs = {"samples/b": [str(tmp_path / "samples/b")]}
    prompts.run(harness.spec("prompts/b", _prompt_settings(benchmark), inputs), SilentReporter())
    draw.run(harness.drawing("demo"), SilentReporter())
    marks = {"tie_rule": [9, 4], "PQ": [9, 9], "rule_PF": 2, "rule_SC_Single": 8}
    with VlmServer(lambda seen: {"score": next(marks[key] for key in marks if key in seen.text)}) as judge:
        summary = harness.score(of(judge))
    scores = {name: one.value for name, one in summary.scores.items()}
    assert [scores[name] for name in ("Edit Overall", "Text: remove_text", "Subject Overall")] == [6, 6, 4]
    assert scores["Overall"] == 5

    def shown(rubric):
        own = (seen for seen in judge.seen if rubric in seen.text)
        return [[Image.open(io.BytesIO(one)).size for one in seen.pictures] for seen in own]

    assert [first for first, _ in shown("tie_rule")] == [size] * 5
    assert [len(images) for images in shown("PQ")] == [1] * 5
    assert shown("rule_SC_Single") == [[(48, 32), (64, 64)]] * 3
    assert "samples of your own" in summary.not_comparable[0]
    assert summary.identity.get("protocol", "original") == protocol
    assert tabulate([summary]).head[1:3] == [
        "sft (judge: judge)",
        "paper: NextFlow (judge: GPT-4.1; not comparable)",
    ]
    assert read_manifest(str(tmp_path / "scores")).metadata["judge"] == "judge"
    assert set(pq.read_table(tmp_path / "scores/data/scores.parquet")["judge"].to_pylist()) == {"judge"}
