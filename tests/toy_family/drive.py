"""Use the toy family as a user does. `test_toy_family.py` runs this file with its copy of the package."""

import html
import io
import json
import re
from pathlib import Path

import pyarrow.parquet as pq
from fastapi.testclient import TestClient
from PIL import Image
from typer.testing import CliRunner

import nextscale
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume

PLUGINS, HOME = Path(__file__).with_name("plugins.py"), str(Path("home").resolve())
COMICS = {
    "plain": [1, 2],
    "long": [3, 4, 5],
    "typo": [6, 7],
    "dull": [8, 9],
    "short": [10],
    "black": [11, 0],
    "stolen": [12, 13],
    "resized": [14, 13],
}


def call(*arguments):
    result = CliRunner().invoke(app, [*arguments, "--home", HOME], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def name_source(comics):
    return {"sources.comic": {"target": f"{PLUGINS}:records", "options": {"comics": comics}}}


def read_rejections(project, key):
    return {row["source"]: row["reason"] for row in project.catalogue(key).to_pylist() if row["reason"]}


def curate():
    settings = name_source(COMICS) | {
        "sources.t2i": None,
        "replay": None,
        "expected.comic.count": len(COMICS),
        "curation.comic.filters.min_panels": 2,
        "curation.comic.scores.dark": {"target": f"{PLUGINS}:has_black_panel", "max": 0},
        "curation.redact": {},
        "levels.demo.max_frames": 2,
    }
    project = nextscale.Project("finetune", HOME, settings)
    project.run("comic/strips")
    assert read_rejections(project, "comic/strips") == {"short": "few_panels", "black": "dark"}
    return project


def correct_forget_and_pack(project):
    rows = [{"record": "dull", "action": "reject"}, {"record": "short", "action": "keep"}]
    project.correct([*rows, {"record": "typo", "segment": "1", "text": " <b>Fixed</b> "}], "comic")
    assert "stolen" in call("trace", "stolen-1.png")
    call("forget", "stolen-1.png", "--yes")
    project.run("packs/finetune")
    names = {row["sample_id"]: row["source"] for row in project.catalogue("comic/measured").to_pylist()}
    packed = [row for row in project.catalogue("packs/finetune").to_pylist() if row["status"] == "kept"]
    tokens = {names[row["sample_id"]]: row["tokens"] for row in packed}
    assert tokens.keys() == {"plain", "long", "typo", "short"}, tokens
    assert abs(tokens["long"] - tokens["plain"]) < tokens["short"] / 2, "the level allows two panels"


def export():
    call("export-dataset", "--family", "comic", "--format", "parquet", "-o", "exported")
    rows = {row["source"]: row for row in pq.read_table("exported/data").to_pylist()}
    assert rows.keys() == {"plain", "long", "typo", "short"}, rows.keys()
    assert rows["typo"]["texts"][1:] == [None, "<b>Fixed</b>", None]
    assert [one is None for one in rows["long"]["images"]] == [True, False] * 3
    assert "ann@" not in json.dumps([row["texts"] for row in rows.values()])


def browse(project):
    drop = next(one.partition for one in project.status() if one.asset == "comic/corrected")
    with resume(HOME).open_instance() as instance, open_site(HOME, instance) as site:
        client = TestClient(create_app(site))

        def get(path, **query):
            return client.get(path, params=query or None).raise_for_status()

        assert "comic" in get("/").text
        assert "min_panels" in get("/thresholds/comic/strips").text
        gallery = get("/data", family="comic").text
        assert "plain 0" in gallery
        assert "stolen 0" not in gallery
        page = get("/record/comic/corrected", source="typo", drop=drop).text
        assert "&lt;b&gt;Fixed" in page
        assert "The number of panels in the strip." in page
        images = {get(html.unescape(url)).content for url in re.findall(r'src="(/member/[^"]+)"', page)}
        assert [Image.open(io.BytesIO(one)).size for one in images] == [(64, 64)] * 2


def deliver_again():
    call("forget", "stolen-1.png", "--yes", "--purge")
    project = nextscale.Project(None, HOME, name_source({"resized-again": [20, 13], "innocent": [21, 12]}))
    project.run("comic/measured")
    rejections = read_rejections(project, "comic/measured")
    assert (rejections["resized-again"], rejections.get("innocent")) == ("forgotten", None)


def mix_by_default():
    project = nextscale.Project("unified", "other", name_source(COMICS), fit=128)
    weights = [one for one in project.recipe("stages") if ".mixture" in one["key"]]
    assert weights
    assert all("comic" in json.dumps(one) for one in weights), weights


if __name__ == "__main__":
    comics = curate()
    correct_forget_and_pack(comics)
    export()
    browse(comics)
    assert "tokens/comic" in call("plan", "--json")
    deliver_again()
    mix_by_default()
