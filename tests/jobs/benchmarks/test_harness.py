"""The jobs of a benchmark, with the builtin model and a judge on a real server."""

from __future__ import annotations

import io
import json
import math
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.forked_workers import descendants
from tests.jobs.benchmarks import official_files
from tests.jobs.common.vlm.server import Body, Message, Reset, Seen, Stall, Status, VlmServer
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, wait_for_process, wait_until

from nextscale.assets.checks import Published
from nextscale.assets.evaluate.benchmarks import SCORED
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks import draw, lmms, prompts, score
from nextscale.jobs.benchmarks.settings import DrawSettings, LmmsSettings, PromptSettings, ScoreSettings
from nextscale.jobs.benchmarks.summary import Summary, read_summary, tabulate
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.resolve import find_exported

pytestmark = pytest.mark.usefixtures("ray_session")

BUILTIN = find_exported("builtin")
MODELS = {"training/sft": [f"{BUILTIN}/transformer"], "tokenizer/decoder": [f"{BUILTIN}/decoder"]}
OWN_PYTHON = {"kind": "official", "python": sys.executable}


@dataclass
class Harness:
    """Runs the jobs of one benchmark into a folder."""

    folder: Path

    def spec(self, asset: str, settings: Any, inputs: dict[str, list[str]], name: str = "") -> JobSpec[Any]:
        places = {"output": str(self.folder / (name or asset)), "cache": str(self.folder / "cache")}
        return JobSpec(
            asset=asset,
            fingerprint="",
            settings=settings,
            inputs=inputs,
            resources=Resources(workers=1),
            **places,
        )

    def read(self, **settings: Any) -> None:
        prompts.run(self.spec("prompts/b", PromptSettings(**settings), {}), SilentReporter())

    def drawing(self, level: str = "small", **settings: Any) -> JobSpec[Any]:
        model = read_exported(BUILTIN)
        own = DrawSettings(
            level=model.levels[level], text_tokenizer="builtin", sampling=model.sampling, **settings
        )
        return self.spec("pictures/sft/b", own, MODELS | {"prompts/b": [str(self.folder / "prompts/b")]})

    def prepare(self, kind: str, **settings: Any) -> None:
        self.read(**official_files.write(kind, self.folder), **settings)
        draw.run(self.drawing(), SilentReporter())

    def scoring(self, scorer: Any, name: str = "scores") -> JobSpec[Any]:
        settings = ScoreSettings(scorer=scorer, repository=str(self.folder / "repository"), min_scored=0.9)
        inputs = {key: [str(self.folder / key)] for key in ("prompts/b", "pictures/sft/b")}
        return self.spec("evaluation/sft/b", settings, inputs, name)

    def score(self, scorer: Any, name: str = "scores") -> Summary:
        score.run(spec := self.scoring(scorer, name), SilentReporter())
        return read_summary(spec.output)


@pytest.fixture
def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


def of(server: VlmServer, **changes: Any) -> dict[str, Any]:
    return server.settings(**changes).model_dump()


def test_the_drawn_world_is_judged_against_the_original_prompts(tmp_path: Path) -> None:
    found = []
    with VlmServer(lambda _: "<think>Hm.</think> four pink crosses") as rewriter:
        for number, settings in enumerate(({}, {"rewriter": of(rewriter)})):
            harness = Harness(tmp_path / str(number))
            harness.read(kind="scenes", limit=1, **settings)
            draw.run(harness.drawing("demo", samples=2), SilentReporter())
            found.append(harness.score({"kind": "verifier"}))
    assert found[0].scores["Overall"].value > 0.7 > 0.3 > found[1].scores["Overall"].value
    assert Output(str(tmp_path / "1/scores")).pictures().keys() == {"worst", "curve-overall"}
    table = tabulate(found)
    assert table.head[1:] == ["sft†"]
    assert "Left out: sft, which differs in prompts, rewriter." in table.notes
    assert ["rewriter" in tabulate([one]).markdown() for one in found] == [False, True]


@pytest.mark.parametrize(
    ("kind", "answer", "overall", "requests", "text", "sides"),
    [
        ("wise", "2\n1\n0", 0.8, 6, "a sun, so " + 400 * "!", [32]),
        (
            "omnicontext",
            '{"score": 4}',
            4,
            6,
            "Rate.in_context_generation_rule_SC_Scene Remove it.",
            [64, 64, 32],
        ),
        ("gedit", '{"score": [9, 4]}', 4, 6, "Rate.\nPQ", [72]),
    ],
    ids=lambda value: str(value)[:11],
)
def test_judges_get_the_official_rubrics(
    harness: Harness, kind: str, answer: str, overall: float, requests: int, text: str, sides: list[int]
) -> None:
    harness.prepare(kind)
    with VlmServer(lambda _: answer) as judge:
        summary = harness.score(of(judge))
    assert summary.scores["Overall"].value == pytest.approx(overall)
    assert "another scorer, judge" in summary.not_comparable
    assert len(judge.seen) == requests
    seen = next(seen for seen in judge.seen if seen.text == text)
    assert [Image.open(io.BytesIO(picture)).width for picture in seen.pictures] == sides
    assert "response_format" not in seen.body


@pytest.mark.parametrize(("kind", "overall"), [("geneval", 0.5), ("dpg", 100 * 2 / 3)])
@pytest.mark.chaos
def test_an_official_script_runs_in_a_process_of_its_own(harness: Harness, kind: str, overall: float) -> None:
    harness.prepare(kind)
    summary = harness.score(OWN_PYTHON)
    assert summary.scores["Overall"].value == pytest.approx(overall)
    assert any("another scorer" in why for why in summary.not_comparable), "it is not the real script"
    for script in harness.folder.rglob("*.py"):
        script.write_text("import mmdet")
    with pytest.raises(UserError, match="No module named 'mmdet'"):
        harness.score(OWN_PYTHON, "broken")


def test_a_judge_that_fails_stalls_talks_nonsense_and_changes(harness: Harness) -> None:
    harness.prepare("prism")
    newer = Body(json.dumps({"model": "judge-2", "choices": [{"message": {"content": "0"}}]}).encode())
    scripts = {
        "1 {} a {star} of affection": [Status(500), Status(502), Reset()],
        "2 {} a {star} of composition": ["Lovely!"],
        "3 {} a {star} of entity": ['{"score": 85}'],
        "4 {} a {star} of imagination": [Message(None), Message("1", finish_reason="length")],
        "5 {} a {star} of style": [Status(400, "Use 'max_completion_tokens' instead.")],
        "7 {} a {star} of long_text": [*[Status(503)] * 4, newer],
    }
    with VlmServer(lambda _: Stall()) as judge, pytest.raises(UserError, match="14 of 14 questions were not"):
        harness.score(of(judge, timeout=0.1, attempts=1))
    with VlmServer(lambda seen: (scripts.get(seen.text) or ["7"]).pop(0)) as judge:
        with pytest.raises(UserError, match="1 of 14 questions were not answered"):
            harness.score(of(judge))
        judge.seen.clear()
        with pytest.raises(UserError, match="changed from judge to judge-2"):
            harness.score(of(judge))
        summary = harness.score(of(judge))
        assert harness.score(of(judge), "again") == summary
        assert [seen.text for seen in judge.seen] == ["7 {} a {star} of long_text"] * 2
    assert summary.scores["Overall"].value == 70
    assert summary.counts == Counts(total=7, kept=5, rejected={"out_of_range": 1, "unreadable": 1})
    spec = harness.scoring(of(judge))
    verdict = SCORED.run(Published(spec.output, read_manifest(spec.output), {}, spec.settings))
    assert not verdict.passed
    assert "entity/0 (out_of_range), composition/0 (unreadable)" in verdict.why


@pytest.mark.chaos
def test_a_missing_picture_is_named_and_alone_drawn_again(harness: Harness) -> None:
    harness.prepare("geneval")
    lost, other = (harness.folder / f"pictures/sft/b/data/0000{number}/2.png" for number in (0, 1))
    content, written = lost.read_bytes(), other.stat().st_mtime_ns
    lost.unlink()
    with pytest.raises(UserError, match=r"missing or damaged: data/00000/2\.png"):
        harness.score(OWN_PYTHON)
    draw.run(harness.drawing(), SilentReporter())
    assert (lost.read_bytes(), other.stat().st_mtime_ns) == (content, written)


@pytest.mark.parametrize(
    ("kind", "path", "content", "words"),
    [
        ("wise", "unused", "", "6 prompts instead of the official 1,000"),
        (
            "geneval",
            "repository/prompts/evaluation_metadata.jsonl",
            '{"tag": "a", "prompt": "a"}\n' * 553,
            "another version",
        ),
        ("geneval", "repository/prompts/evaluation_metadata.jsonl", '{"vqa_list": []}', "KeyError: 'tag'"),
        ("gedit", "repository/GEdit-Bench/viescore/vie_prompts.py", "", "_context_no_delimit"),
        ("omnicontext", "dataset/train.parquet", "version https://git-lfs", "cannot be read as omnicontext"),
        ("imgedit", "dataset/0.png", "", "an image of 0 cannot be used"),
        (
            "imgedit",
            "repository/Benchmark/Basic/basic_edit.json",
            '{"1": {"id": "../x", "prompt": "", "edit_type": "add"}}',
            "leaves its folder",
        ),
    ],
    ids=lambda value: value[:20],
)
def test_other_files_are_refused(harness: Harness, kind: str, path: str, content: str, words: str) -> None:
    settings = official_files.write(kind, harness.folder)
    (harness.folder / path).write_text(content)
    with pytest.raises(UserError, match=words):
        harness.read(**settings | {"official": True})


FILES_BEFORE_KILLS = (4, 4, 1)
"""How many more files each run of `run_with_kills` writes before it is killed."""


def run_with_kills(
    job: str,
    spec: JobSpec[Any],
    watched: Path,
    pattern: str,
    may_kill: Callable[[int], bool] = lambda _: True,
) -> int:
    """Kill a job whenever some more files are there, until it ends by itself; none may be written again.

    `may_kill` gets the number of kills so far, and can delay the next one. Returns the number of kills.
    """
    file, written = watched.with_suffix(".json"), dict[Path, int]()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(spec.model_dump_json())
    command = [sys.executable, "-m", "nextscale.jobs.main", "--job", f"nextscale.jobs.benchmarks.{job}:run"]

    def is_due(process: psutil.Popen, goal: float, kills: int) -> bool:
        return process.poll() is not None or (len(list(watched.glob(pattern))) >= goal and may_kill(kills))

    for kills, more in enumerate((*FILES_BEFORE_KILLS, math.inf)):
        process = psutil.Popen([*command, "--spec", str(file)], stdout=subprocess.DEVNULL)
        what = f"run {kills + 1} of {job} to end or to write {more} more files"
        wait_until(partial(is_due, process, len(written) + more, kills), what, seconds=JOB_DEADLINE_SECONDS)
        if not (ended := process.poll() is not None):
            for one in (process, *descendants(process.pid)):
                with suppress(psutil.NoSuchProcess):
                    one.kill()
        assert wait_for_process(process, f"the job {job}") == 0 or not ended
        before, written = written, {path: path.stat().st_mtime_ns for path in watched.glob(pattern)}
        assert before.items() <= written.items()
        if ended:
            break
    return kills


@pytest.mark.chaos
def test_killed_at_any_moment_nothing_is_drawn_or_asked_twice(tmp_path: Path) -> None:
    stalled: list[int] = []

    def answer(seen: Seen) -> str | Stall:
        return Stall() if len(judge.seen) in stalled else str(sum(seen.pictures[0]) % 11)

    calm, killed = Harness(tmp_path / "calm"), Harness(tmp_path / "killed")
    for harness in (calm, killed):
        harness.read(**official_files.write("prism", harness.folder))
    draw.run(calm.drawing("demo", samples=4), SilentReporter())
    assert run_with_kills(
        "draw", killed.drawing("demo", samples=4), killed.folder / "pictures/sft/b", "units/*.json"
    )
    with VlmServer(answer) as judge:
        calm.score(of(judge))
        once, judge.seen = len(judge.seen), []
        # Each run is killed during a request that gets no answer, so that it cannot finish first.
        stalled.extend(accumulate(more + 1 for more in FILES_BEFORE_KILLS))
        kills = run_with_kills(
            "score",
            killed.scoring(of(judge, concurrency=1, timeout=DEADLINE_SECONDS)),
            killed.folder / "cache",
            "*/*/*/*.json",
            may_kill=lambda kills: len(judge.seen) >= stalled[kills],
        )
    assert kills == 3
    assert once <= len(judge.seen) <= once + kills, "but for the request that was under way"
    for output in ("pictures/sft/b", "scores"):
        assert read_manifest(str(killed.folder / output)) == read_manifest(str(calm.folder / output))


TASK = """task: {name}
dataset_path: parquet
dataset_kwargs: {{data_files: {{test: {folder}/scenes.parquet}}}}
test_split: test
"""
DESCRIBE = """output_type: generate_until
doc_to_visual: !function scenes.picture
doc_to_text: !function scenes.question
doc_to_target: kind
process_results: !function scenes.judge
generation_kwargs: {max_new_tokens: 30, temperature: 0}
metric_list:
  - {metric: right, aggregation: mean, higher_is_better: true}
  - {metric: control, aggregation: mean, higher_is_better: true}
"""
FUNCTIONS = """picture = lambda row: [row["image"]]
question = lambda row: ""
judge = lambda row, said: {"right": float(row["kind"] in said[0]), "control": float(row["other"] in said[0])}
"""


@pytest.mark.chaos
def test_lmms_eval_drives_the_server(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a new environment, or in that of $LMMS_EVAL_PYTHON."""
    if not (python := os.environ.get("LMMS_EVAL_PYTHON")):
        subprocess.run(["uv", "venv", "--python", sys.executable, tmp_path / "lmms"], check=True)
        python = str(tmp_path / "lmms/bin/python")
        subprocess.run(
            [
                "uv",
                "pip",
                "install",
                "--link-mode=symlink",
                "--python",
                python,
                "lmms-eval==0.7.3",
                "filelock<3.21",
            ],
            check=True,
        )
    (tasks := tmp_path / "tasks").mkdir()
    scenes = [make_sample(77, number, 64) for number in range(20)]
    kinds = [json.loads(scene.truth)["include"][0]["class"] for scene in scenes]
    columns = {
        "image": [{"bytes": scene.png, "path": ""} for scene in scenes],
        "kind": kinds,
        "other": kinds[::-1],
    }
    columns |= {"prompt": ["Change the background to black."] * 20, "edit_type": ["background"] * 20}
    features = {"huggingface": json.dumps({"info": {"features": {"image": {"_type": "Image"}}}})}
    pq.write_table(pa.table(columns, metadata=features), tasks / "scenes.parquet")
    (imgedit,) = Path(python).parents[1].glob("lib/*/site-packages/lmms_eval/tasks/imgedit/imgedit.yaml")
    (tasks / "scenes.py").write_text(FUNCTIONS)
    for name, rest in (("describe", DESCRIBE), ("edit", f"include: {imgedit}")):
        (tasks / f"{name}.yaml").write_text(TASK.format(name=name, folder=tasks) + rest)
    trained = harness.spec("training/sft", harness.drawing().settings, {})
    files = [
        Output(trained.output).publish(f"data/{one.name}", one.read_bytes())
        for one in Path(BUILTIN, "transformer").iterdir()
    ]
    commit(trained, files, Counts(), {})

    def measure(task: str, **more: Any) -> Summary:
        benchmark = {
            "kind": "lmms_eval",
            "python": python,
            "tasks": [task],
            "include_path": str(tasks),
            **more,
        }
        settings = LmmsSettings(benchmark=benchmark, drawing=harness.drawing("demo").settings)
        lmms.run(
            harness.spec("evaluation/sft/b", settings, MODELS | {"training/sft": [trained.output]}, task),
            SilentReporter(),
        )
        return read_summary(str(tmp_path / task))

    monkeypatch.setenv("HF_DATASETS_CACHE", str(tmp_path / "datasets"))
    monkeypatch.setenv("LOCAL_RANK", "0")  # as after a training with DeepSpeed in the same process
    scores = measure("describe").scores
    assert scores["describe/right"].value > scores["describe/control"].interval[1]
    own_report = json.loads((tmp_path / "describe/lmms-eval/describe.json").read_text())
    assert own_report["results"]["describe"]["right,none"] == scores["describe/right"].value
    with VlmServer(lambda _: "Prompt Compliance: 5\nVisual Naturalness: 4\nDetail: 3") as judge:
        for name, value in {"API_KEY": "unused", "BASE_URL": judge.url, "MODEL_NAME": "judge"}.items():
            monkeypatch.setenv(f"IMGEDIT_{name}", value)
        edited = measure("edit", draws=True, limit=4)
    assert edited.scores["edit/imgedit_avg_score"].value == 4
    assert edited.identity.items() >= {"lmms-eval": "0.7.3", "IMGEDIT_MODEL_NAME": "judge"}.items()
    assert [Image.open(io.BytesIO(seen.pictures[1])).getpixel((1, 1))[1] < 60 for seen in judge.seen].count(
        True
    ) >= 2
    with pytest.raises(UserError, match="wrote no report for misspelt"):
        measure("misspelt")
