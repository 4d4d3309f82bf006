"""Plug-ins as their users meet them: the docs, the example package, edits, moves, kills, sliders."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
import uvicorn
from PIL import Image
from tests.examples_installed import PACKAGE, install
from tests.forked_workers import kill_group
from tests.infra.launching.test_launch import ray_jobs as ray_jobs
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import sees
from tests.pipelines.pages.test_pages import visit
from tests.ports import find_free_port
from tests.waiting import child_process, wait_until

from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.plugins import trust
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.workspace.home import resume

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("ray_session")]

PAGE = (PACKAGE.parents[1] / "docs/reference/extending.md").read_text()
FILTER_PAGE = (PACKAGE.parents[1] / "docs/guide/own-filter.md").read_text()
BLUE = "curation.t2i.scores.blue"

COUNTED = """

with open("calls", "a") as file:
    file.write(".")
"""


def blocks(heading, language):
    pages = f"{PAGE}\n## A filter\n{FILTER_PAGE}"
    section = pages.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.S)


def as_override(line):
    """`a: {b: {c: {...}}}` of the page, down to the plug-in, as `--set` takes it."""
    *keys, last = line.strip().partition("{target")[0].replace("{", "").split(": ")
    assert not last
    value = "{target" + line.strip().partition("{target")[2]
    return f"{'.'.join(keys)}={value[: 1 - len(keys)]}"


class Folder:
    """A user's folder, and the commands typed in it."""

    def __init__(self, path, monkeypatch, capfd):
        self.path, self._patch, self._capfd = path, monkeypatch, capfd

    def command(self, *arguments):
        self._patch.chdir(self.path)
        self._patch.setattr(sys, "argv", ["nextscale", *arguments])
        self._capfd.readouterr()
        code = main()
        return code, *self._capfd.readouterr()

    def run(self, *arguments):
        """The assets that were made."""
        code, out, err = self.command("run", "--json", *arguments)
        assert not code, err
        assert out.startswith("{"), out
        self.warnings = json.loads(out)["warnings"]
        return [one["asset"] for one in json.loads(out)["assets"] if not one["reused"]]

    def output(self, key):
        (place,) = (one for one in resume(str(self.path / ".nextscale")).places() if one.asset.key == key)
        return place.folder

    def rows(self, key):
        return pq.read_table(f"{self.output(key)}/data/catalogue.parquet").to_pylist()

    def write(self, text, mode="w"):
        with (self.path / "mine.py").open(mode) as file:
            file.write(text)


@pytest.fixture
def folder(tmp_path, monkeypatch, capfd):
    """With twelve images, a third of them mostly blue."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(trust, "_TRUSTED_MARKERS", set())
    monkeypatch.delenv("NEXTSCALE_HOME", raising=False)
    (pictures := tmp_path / "project" / "pictures").mkdir(parents=True)
    rng = np.random.default_rng(0)
    for n in range(12):
        color = ("red", "green", "blue")[n % 3]
        cells_hw3 = rng.integers(0, 120, (12, 12, 3), np.uint8)
        cells_hw3[:9, :, n % 3] += 130
        Image.fromarray(cells_hw3.repeat(8, 0).repeat(8, 1)).save(pictures / f"{color}_{n}.png")
        (pictures / f"{color}_{n}.txt").write_text(f"{color} squares")
    return Folder(pictures.parent, monkeypatch, capfd)


def follow_the_page(folder):
    folder.write(blocks("A filter", "python")[0])
    first, second = (shlex.split(command)[2:] for command in blocks("A filter", "sh"))
    assert as_override(blocks("A filter", "yaml")[0]) in first
    return folder.run(*first), second


def test_the_page_gives_a_filter_that_is_computed_once_and_noticed_when_edited(folder, tmp_path):
    made, second = follow_the_page(folder)
    assert "t2i/score_blue" in made
    rejected = {row["source"]: row["reason"] for row in folder.rows("t2i/captioned") if row["blue"] > 0.5}
    assert set(rejected.values()) == {"blue"}
    assert all(name.startswith("blue") for name in rejected)
    assert "t2i/score_blue" not in (made := folder.run(*second))
    assert made[0] == "t2i/filtered"
    assert {row["status"] for row in folder.rows("t2i/captioned")} == {"kept"}

    # A second function in the same file, without a limit: only its column, and decisions that stay the same.
    folder.write("\n\ndef wide(images):\n    return [image.width for image in images]\n", "a")
    select = ["--select", "t2i/captioned"]
    assert folder.run(*select, "--set", "curation.t2i.scores.wide.target=mine.py:wide") == [
        "t2i/score_wide",
        "t2i/filtered",
    ]
    assert re.search(
        r"by mine.py:blue, source [0-9a-f]{16}", folder.command("trace", "pictures/red_0.png")[1]
    )

    folder.path = Path(shutil.move(folder.path, tmp_path / "moved"))
    assert folder.run(*select) == []

    folder.write(COUNTED, "a")
    assert "its plug-in was edited" in " ".join(folder.command("status")[1].split())
    assert not (folder.path / "calls").exists(), "status imports nothing"
    assert folder.run(*select) == ["t2i/score_blue", "t2i/score_wide"], "their values are the same"
    assert (folder.path / "calls").exists()
    (folder.path / "mine.py").unlink()
    assert folder.run(*select) == [], "the home remembers the last source"


def test_the_pages_captioner_and_source(folder):
    folder.write("\n\n".join(blocks(heading, "python")[0] for heading in ("Captioners", "Sources")))
    lines = [as_override(blocks(heading, "yaml")[0]) for heading in ("Captioners", "Sources")]
    folder.run("--recipe", "folder", "--select", "t2i/captioned", "--set", lines[0], "--set", lines[1])
    texts = {row["source"]: row["text"] for row in folder.rows("t2i/captioned")}
    assert len(texts) == 12
    assert texts["red_0.png"] == "red 0, 96 pixels wide"


def test_a_home_from_elsewhere_runs_no_code_until_its_recipe_is_named(folder, tmp_path, monkeypatch):
    folder.write(blocks("A filter", "python")[0] + COUNTED)
    folder.run("--recipe", "finetune", "--select", "t2i/scored", "--set", f"{BLUE}.target=mine.py:blue")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another user"))
    monkeypatch.setattr(trust, "_TRUSTED_MARKERS", set())
    for more in ([], ["--set", f"{BLUE}.batch_size=2"]):
        code, _, err = folder.command("run", "--select", "t2i/filtered", *more)
        assert code
        assert "mine.py:blue, which you have not run here" in err
    assert not folder.command("status")[0]
    assert not (folder.path / "calls").exists()
    assert "t2i/score_blue" in folder.run(
        "--select", "t2i/filtered", "--recipe", ".nextscale/recipes/current.yaml"
    )


def test_failures_name_the_line_and_lose_nothing(folder):
    start = [
        "--recipe",
        "finetune",
        "--select",
        "t2i/captioned",
        "--set",
        f"{BLUE}={{target: 'mine.py:f', min: 0}}",
    ]
    for text, message in (
        ("\nimport not_installed\ndef f(images): ...", r"mine\.py:2: cannot load mine.py:f: ModuleNotFound"),
        ("def f(images):\n    return [1 / 0]", r"12 of 12 records errored, .* mine\.py:2: ZeroDivisionError"),
    ):
        folder.write(text)
        code, _, err = folder.command("run", *start)
        assert code
        assert re.search(message, err)
    code, _, err = folder.command("run", *start, "--set", f"{BLUE}.gpus=99")
    assert "asks for 99 GPUs" in err
    folder.write(
        "import os\ndef f(images, captions):\n    return [os.abort() if 'red' in c else 1 for c in captions]"
    )
    assert "t2i/scored" not in folder.run(*start)
    assert re.search(r"4 of 12 records errored, first red_0.png: mine.py:3: crashed its", folder.warnings[0])
    outcomes = {(row["source"][0], row["status"], row["reason"]) for row in folder.rows("t2i/captioned")}
    assert outcomes == {("r", "errored", "plugin_failed"), ("g", "kept", None), ("b", "kept", None)}


def test_a_kill_changes_no_byte(folder, forked_python, tmp_path):
    hold, reached = tmp_path / "hold", tmp_path / "reached"
    folder.write(
        "import os, random, time\ndef f(images, captions):\n"
        f"    while 'red squares' in captions and os.path.exists({str(hold)!r}):\n"
        f"        open({str(reached)!r}, 'w'); time.sleep(0.1)\n"
        "    return [random.random() for _ in images]"
    )
    start = ["--recipe", "finetune", "--select", "t2i/filtered", "--set", "sources.t2i.shard_records=4"]
    start += ["--set", f"{BLUE}={{target: 'mine.py:f', max: 0.5, batch_size: 3, workers: 1}}"]
    hold.touch()
    command = [forked_python, str(Path(sys.executable).with_name("nextscale")), "run", *start]
    with child_process(
        command,
        stop_signal=signal.SIGTERM,
        cwd=folder.path,
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    ) as first:
        wait_until(reached.exists, "the plug-in to reach the batch that it holds", process=first)
        kill_group(first)
    hold.unlink()
    assert len(list(folder.path.glob(".nextscale/curated/t2i/score_blue/*/*/units/*"))) == 2
    folder.run(*start)
    resumed = read_manifest(folder.output("t2i/filtered"))
    shutil.rmtree(folder.path / ".nextscale")
    folder.run(*start)
    assert read_manifest(folder.output("t2i/filtered")).hash == resumed.hash
    assert 0 < resumed.counts.rejected["blue"] < 12


def test_the_example_package_runs_on_a_cluster_that_lacks_it(folder, ray_jobs, tmp_path, monkeypatch):
    """Only this process has it on its path; Ray's workers get the home's copy."""
    monkeypatch.syspath_prepend(install(tmp_path / "site"))
    start = ["--recipe", shutil.copy(PACKAGE / "recipe.yaml", folder.path), "--select", "t2i/captioned"]
    folder.run(*start, "--set", "launcher=ray_jobs", "--set", f"ray_address={ray_jobs}")
    assert "my_plugins" not in sys.modules
    rows = folder.rows("t2i/captioned")
    assert {row["caption"] for row in rows if row["reason"] == "blue"} == {"blue dots"}
    assert {row["text"] for row in rows if row["status"] == "kept"} == {
        "red dots, mostly red",
        "green dots, mostly green",
    }
    assert folder.run(*start) == []
    with (tmp_path / "site/my_plugins/scores.py").open("a") as file:
        file.write("assert share\n")
    assert folder.run(*start) == ["t2i/score_blue", "t2i/described"]


def test_a_score_has_a_slider_that_runs_no_code(browser, folder):
    folder.write(blocks("A filter", "python")[0] + COUNTED)
    folder.run("--recipe", "finetune", "--select", "t2i/filtered", "--set", f"{BLUE}.target=mine.py:blue")
    (folder.path / "calls").unlink()
    home, port = folder.path / ".nextscale", find_free_port()
    with visit(home) as visitor:
        server = uvicorn.Server(uvicorn.Config(visitor.app, port=port, log_level="error"))
        (thread := threading.Thread(target=server.run, daemon=True)).start()
        try:
            wait_until(lambda: server.started, "the web server to start")
            browser.get(f"http://127.0.0.1:{port}/thresholds/t2i/filtered")
            sees(browser, ["blue.max", "0 would be newly rejected"])
            slider = browser.find_element("css selector", "[type=range][aria-label='blue.max']")
            slider.send_keys("\ue011", "\ue014" * 50)  # Home, then to the right
            sees(browser, ["4 would be newly rejected", "recounted", "scores:"])
        finally:
            server.should_exit = True
            wait_until(lambda: not thread.is_alive(), "the web server to stop")
        visitor.post("/thresholds/t2i/filtered", data={"max_score_blue": "0.25", "target": "other.py:f"})
    saved = resume(str(home)).recipe.curation.t2i.scores["blue"]
    assert (saved.target, saved.min, saved.max) == ("mine.py:blue", None, 0.25)
    assert folder.run("--select", "t2i/filtered") == ["t2i/filtered"]
    assert not (folder.path / "calls").exists()
