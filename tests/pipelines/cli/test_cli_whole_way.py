"""The whole way with the command: pictures in, pictures out; and again, which makes nothing anew."""

from __future__ import annotations

import io
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import dagster as dg
import pytest
from fastapi.testclient import TestClient
from PIL import Image
from tests.jobs.benchmarks import official_files
from tests.jobs.common.vlm.server import VlmServer
from tests.unfitted import begin
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line

from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.training.reporting.progress import shown_progress
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.pages.app import create_app, open_site

RECIPE = str(Path(__file__).with_name("tiny.yaml"))
RunIn = Callable[..., CompletedProcess[str]]
COMMAND = str(Path(sys.executable).with_name("nextscale"))
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
STAGES = (
    "t2i/scored",
    "t2i/filtered",
    "tokenizer/semantic",
    "t2i/topics",
    "t2i/balanced",
    "t2i/deduplicated",
    "t2i/captioned",
    "tokenizer/pixel",
    "tokenizer/joint",
    "tokenizer/decoder",
    "evaluation/tokenizer",
    "tokens/t2i",
    "packs/alignment",
    "training/alignment",
    "packs/pretrain_256",
    "training/pretrain_256",
    "evaluation/pretrain_256/fixed_prompts",
)


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A home in which the tiny recipe was run, beside the pictures that it is made from."""
    project = tmp_path_factory.mktemp("whole-way") / "project"
    for number in range(60):
        scene = make_sample(0, number, 32)
        picture = project / "pictures" / f"scenes-{number % 2}" / f"{number:02d}.png"
        picture.parent.mkdir(parents=True, exist_ok=True)
        picture.write_bytes(scene.png)
        picture.with_suffix(".txt").write_text(scene.caption)
    return project / "home"


@pytest.fixture(scope="module")
def first(ray_session: None, home: Path) -> CompletedProcess[str]:
    """The run that made it."""
    source = "sources.t2i={kind: folder, uri: pictures, shard_records: 30}"
    without = ("--set=metrics=null", "--set=data_cards=false")
    done = call_in(home, "run", "--recipe", RECIPE, "--set", source, *without, "--json")
    assert done.returncode == 0, done.stderr
    return done


def call_in(home: Path, *arguments: str) -> CompletedProcess[str]:
    """The command in this process, whose Ray is there already."""
    out, err = io.StringIO(), io.StringIO()
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(out), redirect_stderr(err):
        patch.setenv("NEXTSCALE_HOME", str(home))
        patch.delenv("DAGSTER_HOME", raising=False)
        patch.chdir(home.parent)
        patch.setattr(sys, "argv", ["nextscale", *arguments])
        code = main()
    return CompletedProcess(arguments, code, out.getvalue(), err.getvalue())


@pytest.fixture(scope="module")
def run_in(forked_python: str) -> RunIn:
    """The command in a process of its own, as people run it."""
    return partial(_run_in, forked_python)


def _run_in(python: str, home: Path, *arguments: str) -> CompletedProcess[str]:
    environment = os.environ | {"NEXTSCALE_HOME": str(home)}
    environment.pop("DAGSTER_HOME", None)
    done = subprocess.run(
        [python, COMMAND, *arguments], cwd=home.parent, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert not CONTROL.search(done.stdout + done.stderr)
    return done


def balanced(counts: dict[str, Any]) -> bool:
    return bool(counts["total"] == counts["kept"] + sum(counts["rejected"].values()) + counts["errored"])


def test_every_stage_is_made_and_accounted_for(first: CompletedProcess[str]) -> None:
    body = json.loads(first.stdout)
    assert tuple(row["asset"] for row in body["assets"]) == STAGES
    assert not any(row["reused"] for row in body["assets"])
    assert all(balanced(row["counts"]) for row in body["assets"])
    assert body["assets"][0]["counts"]["total"] == 60
    assert (body["conserved"], body["broken"]) == (True, [])
    figures = body["figures"]["evaluation/pretrain_256/fixed_prompts"]
    assert 0 <= figures["accuracy"]["single_object"] <= 1
    assert all(Path(uri).is_file() for uris in body["pictures"].values() for uri in uris)
    assert "tokenizer/joint: started" in first.stderr


def test_a_second_run_makes_nothing_anew(first: CompletedProcess[str], home: Path, run_in: RunIn) -> None:
    before = {path: path.stat().st_mtime_ns for path in home.rglob("data/*")}
    assert first.returncode == 0
    done = run_in(home, "run")
    assert done.stdout.startswith(f"nothing to do: everything already exists ({len(STAGES)} outputs")
    assert len(done.stdout.splitlines()) == 6
    assert "t2i/filtered" not in done.stderr
    said = dict(re.findall(r"^ *([\w ]+): +(.*)", done.stdout, re.MULTILINE))
    assert Image.open(home.parent / said["samples"]).width > 32
    program, *arguments = shlex.split(said["generate"])
    assert Path(shutil.which(program)).samefile(COMMAND)
    assert [call_in(home, *arguments).stdout for _ in range(2)] == ["out.png\n", "out-2.png\n"]
    assert {path: path.stat().st_mtime_ns for path in home.rglob("data/*")} == before


def test_the_listing_and_the_commands_suit_the_selection(first, home):
    assert first.returncode == 0
    said = call_in(home, "run", "--select", "training/alignment", "--verbose").stdout
    assert all(f"\n{stage} " in said for stage in ("t2i/scored", "tokenizer/joint", "training/alignment"))
    assert "\nmodel: alignment/" in said
    assert f"--stage alignment --home {shlex.quote(str(home))}\n" in said


def test_status_reads_the_same_counts(first: CompletedProcess[str], home: Path) -> None:
    body = json.loads(call_in(home, "status", "--json").stdout)
    made = {row["asset"]: row["counts"] for row in json.loads(first.stdout)["assets"]}
    assert {row["asset"]: row["counts"] for row in body["assets"]} == made
    assert {row["state"] for row in body["assets"]} == {"fresh"}
    for row in body["assets"]:
        sizes = [path.stat().st_size for path in Path(row["folder"]).rglob("*") if path.is_file()]
        assert 0 < row["bytes"] <= sum(sizes)
    table = call_in(home, "status").stdout
    assert all(stage in table for stage in STAGES)
    *_, latest = table.splitlines()
    assert list(Path(latest.removeprefix("the latest: ")).glob("*"))


def test_the_plan_is_shown_beside_what_the_run_took(
    first: CompletedProcess[str], home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nextscale.jobs.plan.estimate.networks.TIMED_SECONDS", 0)
    made = {one["asset"]: one for one in json.loads(first.stdout)["assets"]}
    other = call_in(home, "plan", "--set", "stages.pretrain_256.steps=99", "--json")
    rows = {one["asset"]: one for one in json.loads(other.stdout)["assets"]}
    assert tuple(rows) == STAGES
    assert [name for name, row in rows.items() if row["took_seconds"] is None] == list(STAGES[-2:])
    assert rows["t2i/scored"]["records"] == made["t2i/scored"]["counts"]["total"]
    for name, figure in {"tokens/t2i": "tokens", "training/alignment": "tokens_seen"}.items():
        real = read_manifest(made[name]["folder"]).metadata[figure]
        assert rows[name]["tokens"] == pytest.approx(real, rel=0.2)


def test_pictures_come_out(first: CompletedProcess[str], home: Path, run_in: RunIn) -> None:
    assert first.returncode == 0
    sheet = str(home.parent / "sheet.png")
    said = run_in(home, "generate", "a red circle", "two blue stars", "--n", "2", "-o", sheet)
    assert said.stdout == f"{sheet}\n"
    assert "scales" in said.stderr or "started" in said.stderr
    assert min(Image.open(sheet).size) > 64


def test_one_picture_has_the_size_of_its_level(first: CompletedProcess[str], home: Path) -> None:
    one = str(home.parent / "one.png")
    done = call_in(home, "generate", "a red circle", "--n", "1", "--seed", "1", "-o", one)
    assert (first.returncode, done.returncode, done.stdout) == (0, 0, f"{one}\n")
    assert Image.open(one).size == (32, 32)


@pytest.mark.parametrize("step", ["12", "12+12"])
def test_a_checkpoint_can_be_looked_at(first: CompletedProcess[str], home: Path, step: str) -> None:
    """The last one draws what the finished training does, and so does its mean with itself."""
    at, end = (str(home.parent / name) for name in ("at.png", "end.png"))
    arguments = ("generate", "a red circle", "--n", "1")
    done = [call_in(home, *arguments, "-o", end), call_in(home, *arguments, "--step", step, "-o", at)]
    assert [first.returncode, *(one.returncode for one in done)] == [0, 0, 0]
    assert Image.open(at).tobytes() == Image.open(end).tobytes()


def test_pictures_are_read_and_text_is_written(first: CompletedProcess[str], home: Path) -> None:
    assert first.returncode == 0
    red, edit, story = (str(home.parent / name) for name in ("red.png", "edit.png", "story.md"))
    Image.new("RGB", (48, 40), "red").save(red)
    done = call_in(home, "generate", "make it blue", "--image", red, "--n", "1", "-o", edit)
    assert done.returncode == 0
    assert json.loads(Image.open(edit).info["nextscale"])["images"]
    done = call_in(home, "generate", "a story", "--interleaved", "--max-images", "1", "-o", story)
    assert (done.returncode, done.stdout) == (0, f"{story}\n")
    assert Path(story).read_text(encoding="utf-8").startswith("## a story")
    done = call_in(home, "generate", "--text", "--image", red, "--max-text", "9")
    assert (done.returncode, done.stdout[-1]) == (0, "\n")


def test_an_exported_model_draws(first: CompletedProcess[str], home: Path) -> None:
    """Also once its home is gone."""
    model, one = home.parent / "model", str(home.parent / "exported.png")
    done = call_in(home, "export", "-o", str(model))
    assert (first.returncode, done.returncode, done.stdout) == (0, 0, f"{model}\n")
    files = {path: path.read_bytes() for path in model.rglob("*") if path.is_file()}
    (model / ".unfinished").mkdir()  # as if it had been killed before the last file was in its place
    (model / "generate.json").rename(model / ".unfinished/generate.json")
    assert call_in(home, "export", "-o", str(model)).returncode == 0
    assert {path: path.read_bytes() for path in model.rglob("*") if path.is_file()} == files
    assert "already exists" in call_in(home, "export", "-o", str(model)).stderr
    card = (model / "README.md").read_text()
    assert re.search(r"\| alignment \| 4 \| \d+ \| [\d,]+ \| \d", card)
    assert re.search(r"\| single object \| \d\.\d\d \| 0\.\d\d to \d\.\d\d \| 0\.200 \| 5 \|", card)
    elsewhere = home.parent / "elsewhere"
    arguments = ("generate", "a red circle", "--n", "1", "-o", one, "--model", str(model))
    assert call_in(elsewhere, *arguments).returncode == 0
    assert Image.open(one).size == (32, 32)


@pytest.mark.chaos
def test_other_trainings_continue_from_an_exported_model(first: CompletedProcess[str], home: Path) -> None:
    model, elsewhere = home.parent / "start", home.parent / "continuing"
    assert call_in(home, "export", "-o", str(model)).returncode == 0
    parts = {
        "tokenizer.semantic": "semantic",
        "tokenizer.pixel": "joint",
        "tokenizer.joint": "joint",
        "tokenizer.decoder": "decoder",
        "stages.alignment": "transformer",
    }
    starts = [f"--set={where}.start_from={model / part}" for where, part in parts.items()]
    done = call_in(elsewhere, "run", "--recipe", RECIPE, *starts, "--select", "training/alignment", "--json")
    assert done.returncode == 0, done.stderr
    begun = json.loads(done.stdout)["losses"]["training/alignment"]["first"]["loss"]
    assert begun < json.loads(first.stdout)["losses"]["training/alignment"]["first"]["loss"] - 1
    again = home.parent / "continued"
    assert call_in(elsewhere, "export", "-o", str(again)).returncode == 0
    trained = [
        re.findall(r"^\| (\w+) \| \d+ \| \d", (folder / "README.md").read_text(), re.MULTILINE)
        for folder in (model, again)
    ]
    assert trained[1] == [*trained[0], "alignment"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["a", "--level", "9"], "--level: no level '9'. Levels: tiny"),
        (["a", "--aspect", "wide"], "--aspect: no aspect ratio 'wide'. Write width:height, such as 16:9"),
        (["a", "--image", "no.png"], "no.png: cannot read the image (No such file or directory). Check "),
        (["a", "--image", __file__], "test_cli_whole_way.py: not a usable image: "),
        (["a", "--step", "5"], "there is no checkpoint of step 5. Checkpoints exist for steps "),
        (["a", "--step", "12+"], "--step: no step '12+'. Write a number, several (400+500), or best"),
        (
            ["a", "--model", "no-model"],
            "no-model: there is no such folder. Use a folder that",
        ),
        (
            ["a <image>"],
            "generate: more <image> placeholders (1) than images (0). Give one image for each placeholder",
        ),
    ],
)
def test_what_cannot_be_generated_is_one_line(
    first: CompletedProcess[str], home: Path, arguments: list[str], message: str
) -> None:
    done = call_in(home, "generate", *arguments, "-o", str(home.parent / "out.png"))
    assert (first.returncode, done.returncode) == (0, 1)
    assert message in done.stderr.splitlines()[-1]


def test_a_project_that_was_copied_elsewhere_is_what_it_was(first: CompletedProcess[str], home: Path) -> None:
    """With new times, as `cp -r` gives them, and nothing left at the old place."""
    assert first.returncode == 0
    there, away = home.parent.with_name("copy"), home.parent.with_name("away")
    shutil.copytree(home.parent, there, copy_function=shutil.copy)
    home.parent.rename(away)
    copy = there / "home"
    try:
        before = json.loads(call_in(copy, "status", "--json").stdout)["assets"]
        assert {row["state"] for row in before} == {"fresh"}
        assert call_in(copy, "generate", "a red circle", "--n", "1", "-o", "one.png").returncode == 0
        picture = "pictures/scenes-1/07.png"
        assert call_in(copy, "trace", picture).stdout.startswith(f"{there}/{picture}\n")
        done = call_in(copy, "run", "--json")
    finally:
        away.rename(home.parent)
    rows = json.loads(done.stdout)["assets"]
    assert done.returncode == 0
    assert [row["asset"] for row in rows if not row["reused"]] == ["t2i/scored"]  # for its new times, but
    (scored,) = (row for row in rows if row["asset"] == "t2i/scored")
    images = read_manifest(scored["folder"]).counts.total
    assert f"reused the earlier results of {images:,} unchanged" in done.stderr  # no image was scored anew


def test_a_changed_setting_makes_only_what_depends_on_it(first: CompletedProcess[str], home: Path) -> None:
    assert first.returncode == 0
    change = ["--set", "stages.pretrain_256.packing.max_tokens=192"]
    rows = json.loads(call_in(home, "run", *change, "--select", "packs/*", "--json").stdout)["assets"]
    assert [row["asset"] for row in rows if not row["reused"]] == ["packs/pretrain_256"]
    later = ("training/", "evaluation/", "tokenizer/decoder")
    assert {row["asset"] for row in rows} == {name for name in STAGES if not name.startswith(later)}
    body = json.loads(call_in(home, "status", "--json").stdout)
    states = {row["asset"]: row["state"] for row in body["assets"]}
    assert states["training/pretrain_256"] == "stale"
    assert states["training/alignment"] == "fresh"


def test_status_tells_where_a_training_stands(first: CompletedProcess[str], home: Path) -> None:
    assert first.returncode == 0
    change = ["--set", "stages.pretrain_256.packing.max_tokens=160"]
    assert call_in(home, "run", *change, "--select", "packs/*").returncode == 0
    rows = json.loads(call_in(home, "status", "--json").stdout)["assets"]
    assert not any(row["training"] for row in rows)
    (folder,) = (row["folder"] for row in rows if row["asset"] == "training/pretrain_256")
    with shown_progress(folder):
        assert "training/pretrain_256 is starting\n" in call_in(home, "status").stdout
    said = call_in(home, "status").stdout
    assert "training/pretrain_256 was interrupted; it continues from the start\n" in said


@pytest.mark.chaos
def test_ctrl_c_is_one_line_and_the_run_can_go_on(tmp_path: Path, run_in: RunIn) -> None:
    home = tmp_path / "home"
    curate = ["run", "--recipe", RECIPE, "--select", "t2i/scored", "--home", str(home)]
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    with child_process(
        [COMMAND, *curate], stop_signal=signal.SIGTERM, env=environment, stderr=subprocess.PIPE, text=True
    ) as process:
        assert "t2i/scored" in wait_for_line(process.stderr, "the first stage to start")
        process.send_signal(signal.SIGINT)
        said = process.communicate(timeout=DEADLINE_SECONDS)[1].splitlines()
        assert process.returncode == 130, said
    assert said[-1].startswith("interrupted: ")
    assert not any("Traceback" in row for row in said)
    assert json.loads(run_in(home, *curate, "--json").stdout)["conserved"]


def test_reinforcement_continues_the_last_stage(first: CompletedProcess[str], home: Path) -> None:
    assert first.returncode == 0
    section = (
        "reinforcement={level: tiny, prompts: 40, steps: 2, prompts_per_step: 1, pictures_per_prompt: 2,"
        " learning_rate: 1e-4}"
    )
    source = "sources.t2i={kind: folder, uri: pictures, shard_records: 30}"
    arguments = ("--recipe", RECIPE, "--set", source, "--set", section, "--select", "training/rl")
    done = call_in(home, "run", *arguments, "--json")
    assert done.returncode == 0, done.stderr
    picture, model = home.parent / "rewarded.png", home.parent / "rewarded"
    done = call_in(home, "generate", "a red circle", "--stage", "rl", "--n", "1", "-o", str(picture))
    assert done.returncode == 0, done.stderr
    assert picture.exists()
    assert call_in(home, "export", "--stage", "rl", "-o", str(model)).returncode == 0
    assert re.search(r"\| pretrain_256 \|.*\n\| rl \| 2 \| 4 \|", (model / "README.md").read_text())


def test_the_pages_follow_its_training_and_draw_with_it_also_when_it_is_stale(
    first: CompletedProcess[str], home: Path, tmp_path: Path
) -> None:
    workspace = begin(
        str(shutil.copytree(home, tmp_path / "home")), None, ["curation.t2i.filters.min_side=31"]
    )
    with workspace.open_instance() as instance, open_site(workspace.home, instance) as site:
        visitor = TestClient(create_app(site))
        picture = re.findall(r'src="(/file/[^"]*)"', visitor.get("/training").text)[0].replace("&amp;", "&")
        assert Image.open(io.BytesIO(visitor.get(picture).content)).size == (32, 32)
        offered = re.findall(r'<option[^>]* value="(\w+)">', visitor.get("/draw").text)
        # The home has the stage `rl` only after the test of GRPO.
        assert offered[offered[0] == "rl" :][:2] == ["pretrain_256", "alignment"]
        assert visitor.post("/v1/images/generations", json={"prompt": "a star"}).json()["size"] == "32x32"


def test_a_benchmark_follows_the_stages_and_warns_of_a_fall(
    first: CompletedProcess[str], home: Path, tmp_path: Path
) -> None:
    copy = shutil.copytree(home, tmp_path / "home")
    files = official_files.write("imgedit", tmp_path)
    marks = iter(["a: 5\nb: 5\nc: 4"] * 4 + ["a: 1\nb: 1\nc: 1"] * 3 + ["<b>no</b>"])
    with VlmServer(lambda _: next(marks)) as judge:
        scorer = judge.settings().model_dump()
        edits = {**files, "scorer": scorer, "stages": ["alignment", "pretrain_256"], "min_scored": 0.7}
        done = call_in(
            copy, "run", "--set", f"benchmarks.edits={json.dumps(edits)}", "--select", "group:benchmarks"
        )
    assert done.returncode == 0, done.stderr
    assert "warning: evaluation/pretrain_256/edits: since alignment, Overall changed by -3.67" in done.stdout
    assert re.search(
        r"\n  edits: Overall 1.00 .*; 1 of 4 images have no score; judge: .*; not comp", done.stdout
    )
    assert re.search(r"\nrecords kept: t2i \d+ of 60\b", done.stdout)
    assert "run the rest: " in done.stdout
    with begin(str(copy), None).open_instance() as instance, open_site(str(copy), instance) as site:
        check = dg.AssetCheckKey(dg.AssetKey(["evaluation", "pretrain_256", "edits"]), "no_regression")
        verdict = instance.get_latest_asset_check_evaluation_record(check).evaluation
        assert (verdict.passed, verdict.severity) == (False, dg.AssetCheckSeverity.WARN)
        assert site.home.look().stage("evaluation/pretrain_256/edits").state == "fresh"
        page = TestClient(create_app(site)).get("/benchmarks").text
    for words in (
        "<td>4.67 (",
        "NextFlow-RL (judge: GPT-4.1; not comparable)",
        "<td>4.49",
        "&lt;b&gt;no",
        "Lowest-scoring images",
        "curve-overall",
    ):
        assert words in page
