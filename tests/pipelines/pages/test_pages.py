"""The pages over real homes, without a browser; `test_ui.py` has one."""

from __future__ import annotations

import html
import io
import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pyarrow.parquet as pq
import pytest
import traced_home
from fastapi.testclient import TestClient
from PIL import Image
from small_project import small_recipe
from tests.unfitted import begin
from tests.waiting import wait_until

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.files import storage
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.pages.common import running_command
from nextscale.pipelines.pages.data.catalogues import Search
from nextscale.pipelines.pages.data.thresholds import limits_of
from nextscale.pipelines.pages.site import Site
from nextscale.pipelines.workspace.home import Workspace, resume

FILTERED = "/thresholds/t2i/filtered"


class Visitor(TestClient):
    def __init__(self, site: Site) -> None:
        super().__init__(create_app(site))
        self.site = site

    def read(self, path: str, **query: object) -> str:
        answer = self.get(path, params=query or None)
        assert answer.is_success, (path, answer.text[-600:])
        return answer.text

    def sources(self, path: str, **query: object) -> list[str]:
        return [
            parse_qs(urlsplit(one).query)["source"][0]
            for one in addresses(self.read(path, **query), "/record/")
        ]


@contextmanager
def visit(home: Path | str, read_only: bool = False) -> Iterator[Visitor]:
    with (
        resume(str(home)).open_instance() as instance,
        open_site(str(home), instance) as site,
        Visitor(replace(site, read_only=read_only)) as visitor,
    ):
        yield visitor


def addresses(page: str, start: str = "/", attribute: str = "href") -> list[str]:
    return [html.unescape(one) for one in re.findall(rf'{attribute}="({start}[^"]*)"', page)]


def counts(page: str) -> list[tuple[str, int]]:
    """The column `preview` of a page's tables."""
    rows = re.findall(r'data-count="(\w+)">.*?<td>[\d,]+</td><td>([\d,]+)', page)
    return [(name, int(number.replace(",", ""))) for name, number in rows]


@pytest.fixture(scope="module")
def built(ray_session: None, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return traced_home.build(tmp_path_factory)


@pytest.fixture(scope="module")
def visitor(built: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Visitor]:
    odd = tmp_path_factory.mktemp("pages") / "it's [a]=b*"  # what SQL and patterns would misread
    with visit(traced_home.copied(built, odd)) as visitor:
        yield visitor


def look_at_everything(visitor: Visitor) -> None:
    """Every stage's wall has pictures, and leads to records that have."""
    for key, stage in visitor.site.home.look().stages.items():
        pages = [visitor.read(f"/assets/{key}")]
        if stage.has_records:
            wall = visitor.read(f"/data/{key}", status="kept")
            pages += [wall, visitor.read(addresses(wall, "/record/")[0])]
            assert all(addresses(page, "/(?!static)", "src") for page in pages[1:]) == (
                stage.family != "text"
            ), key
        if limits_of(stage):
            visitor.read(f"/thresholds/{key}")
            assert "0 would be newly rejected, 0 would newly pass" in (
                outcome := visitor.read(f"/thresholds/{key}/outcome")
            )
            assert all(stage.counts.rejected.get(reason, 0) == number for reason, number in counts(outcome))
        for picture in (one for page in pages for one in addresses(page, "/(?!static)", "src")[:2]):
            Image.open(io.BytesIO(visitor.get(picture).raise_for_status().content)).load()


def test_every_stage_shows_its_records(visitor: Visitor) -> None:
    look_at_everything(visitor)


def test_each_share_of_the_composition_leads_to_its_records(visitor: Visitor) -> None:
    rows = re.findall(r'href="(/data/[^"]*)">.*?<td>(\d+)</td>', visitor.read("/composition"), re.S)
    assert {address.partition("?")[0] for address, _ in rows} == {"/data/t2i/balanced", "/data/edit/mixed"}
    for address, number in (rows[0], rows[-1]):
        assert f">{number} record" in visitor.read(html.unescape(address))


def test_each_loss_on_the_overview_leads_to_its_records(visitor: Visitor) -> None:
    losses = re.findall(r'href="(/data/[^"]*)">−(\d+)', visitor.read("/"))
    assert len(losses) > 3
    for address, number in losses:
        assert f">{number} record" in visitor.read(html.unescape(address))
    assert visitor.get(addresses(visitor.read("/"), attribute="hx-get")[0]).status_code == 204


def test_searches_find_what_the_catalogues_have(visitor: Visitor) -> None:
    outputs = visitor.site.home.look().stage("t2i/captioned").chosen("")
    rows = [
        row
        for made in outputs
        for row in pq.ParquetFile(f"{made.folder}/data/catalogue.parquet").read().to_pylist()
    ]
    for query, wanted in [
        ({"status": "rejected"}, lambda row: row["status"] == "rejected"),
        ({"reason": "not_an_image"}, lambda row: row["source"] == traced_home.BAD),
        ({"words": "STAR and"}, lambda row: all(word in (row["caption"] or "") for word in ("star", "and"))),
        ({"source": "P1", "topic": "album-00000002"}, lambda row: "2/p1" in row["source"] and row["topic"]),
    ]:
        expected = sorted(row["source"] for row in rows if wanted(row))
        assert 0 < len(expected) < len(rows)
        for stage in ("captioned", "deduplicated"):
            assert sorted(visitor.sources(f"/data/t2i/{stage}", **query)) == expected
    for hostile in ("%", "_", "' OR 1=1 --", "\0", "(["):
        assert visitor.sources("/data/t2i/captioned", words=hostile) == []
        assert visitor.sources("/data/t2i/captioned", reason=hostile) == []
    pages = (visitor.site.catalogues.search(outputs, Search(), {}, start, 7) for start in range(0, 50, 7))
    assert [one.row["source"] for page in pages for one in page.records] == [row["source"] for row in rows]


@pytest.mark.parametrize("stage", ["t2i/captioned", "subject/grouped"], ids=["colours", "embeddings"])
def test_a_copy_looks_most_like_its_original(visitor: Visitor, stage: str) -> None:
    nearest = visitor.sources(f"/data/{stage}", like="copy.png")[:2]
    assert sorted(Path(name).name for name in nearest) == ["copy.png", "p00.png"]


def test_a_record_leads_to_its_packs_and_checkpoints(visitor: Visitor) -> None:
    (record,) = addresses(visitor.read("/data/t2i/captioned", source="p05.png"), "/record/")
    way = visitor.read(addresses(visitor.read(record), "/way/", "hx-get")[0])
    boxes = {
        re.sub("/<wbr>[0-9a-f]{8}|<.*?>", "", title): (html.unescape(key), json.loads(inputs))
        for key, inputs, title in re.findall(r"data-key=\"(.*?)\" data-inputs='(.*?)'>\s*<h4>(.*?)</h4>", way)
    }
    path = ["p05.png", "t2i", "packs/first", "first", "second"]
    assert all(boxes[start][0] in boxes[end][1] for start, end in pairwise(path))
    assert boxes["first"][0] not in boxes["packs/first"][1]


def test_a_rejected_record_leads_to_its_rule_and_no_further(visitor: Visitor) -> None:
    (record,) = addresses(visitor.read("/data/t2i/scored", reason="not_an_image"), "/record/")
    way = visitor.read(addresses(visitor.read(record), "/way/", "hx-get")[0])
    assert "<span>not_an_image</span>" in way
    assert re.findall("<h3>(.*?)</h3>", way) == ["Source", "Curation"]


def test_records_are_sorted_and_filtered_by_any_score(visitor: Visitor) -> None:
    outputs = visitor.site.home.look().stage("t2i/scored").chosen("")
    rows = [
        row for made in outputs for row in pq.read_table(f"{made.folder}/data/catalogue.parquet").to_pylist()
    ]
    scores = visitor.site.catalogues.list_scores(outputs)
    assert {"sharpness", "bytes"} <= set(scores)
    assert len(outputs) > 1
    for name in scores:
        values = {row["source"]: row[name] for row in rows}
        known = sorted(value for value in values.values() if value is not None)
        for order, wanted in ((name, known), (f"-{name}", known[::-1])):
            found = [values[one] for one in visitor.sources("/data/t2i/scored", sort=order)]
            assert found == wanted + [None] * (len(rows) - len(known))
    sharpness = sorted((row["sharpness"], row["source"]) for row in rows if row["sharpness"])[5:20]
    limits = {"score": "sharpness", "low": sharpness[0][0], "high": sharpness[-1][0]}
    assert sorted(visitor.sources("/data/t2i/scored", **limits)) == sorted(name for _, name in sharpness)
    pages = (
        visitor.site.catalogues.search(outputs, Search(order="-width"), {}, n, 7) for n in range(0, 50, 7)
    )
    assert sorted(one.row["source"] for page in pages for one in page.records) == sorted(values)
    for wrong in (
        {"sort": 'bytes"; DROP TABLE x; --'},
        {"score": "source"},
        {"score": "bytes", "low": "nan"},
    ):
        assert visitor.get("/data/t2i/scored", params=wrong).status_code == 400


def test_no_address_leads_out_of_the_outputs(visitor: Visitor) -> None:
    for path in ("../../../../../../pictures/copy.png", "/etc/passwd", "manifest.parquet"):
        for route in ("file", "member", "cover", "thumbnail", "original"):
            query = {"drop": "t2i-0000", "path": path, "name": path}
            assert visitor.get(f"/{route}/t2i/scored", params=query).status_code == 404
    assert visitor.post("/run", data={"select": "--help"}).status_code == 404
    assert visitor.post("/forget", data={"sample": "--help"}).status_code == 400


@pytest.mark.parametrize("limit", [{"min_side": "0"}, {"min_side": ""}, {"max_border": "nan"}])
def test_a_limit_that_the_recipe_refuses_is_named(visitor: Visitor, limit: dict[str, str]) -> None:
    for answer in (visitor.get(f"{FILTERED}/outcome", params=limit), visitor.post(FILTERED, data=limit)):
        assert answer.status_code == 400
        assert f"curation.t2i.filters.{next(iter(limit))}" in answer.text


def test_a_home_that_changes_shows_its_last_results_until_there_are_new_ones(
    built: Path, tmp_path: Path
) -> None:
    home = traced_home.copied(built, tmp_path)
    with visit(home) as visitor:
        kept = visitor.sources("/data/t2i/filtered", status="kept")
        visitor.post(FILTERED, data={"min_side": "65"})
        visitor.post(
            FILTERED, data={"min_side": "64", "was_min_side": "64", "max_aspect": "3"}
        )  # an older tab
        limits = resume(str(home)).recipe.curation.t2i.filters
        assert (limits.min_side, limits.max_aspect) == (65, 3)
        begun = visitor.site.home.look().stage("t2i/filtered").statuses[0].folder
        storage.publish_bytes(f"{begun}/data/catalogue.parquet", b"without a manifest")
        assert "not up to date" in visitor.read("/data/t2i/filtered")
        assert visitor.sources("/data/t2i/filtered", status="kept") == kept
        assert "setting filters.min_side: " in visitor.read("/assets/t2i/filtered")
        shutil.rmtree(home / "curated/t2i/filtered")
        assert "no such file" in visitor.get("/data/t2i/filtered").text
        assert "nextscale run --select t2i/filtered" in visitor.read("/data/t2i/filtered")


@pytest.mark.parametrize("damage", [slice(0), slice(999), slice(None, None, -1)])
def test_a_damaged_catalogue_is_named(visitor: Visitor, damage: slice) -> None:
    file = next(Path(visitor.site.home.uri).glob("curated/t2i/filtered/*/*/data/catalogue.parquet"))
    visitor.read("/data/t2i/filtered")
    whole = file.read_bytes()
    try:
        file.write_bytes(whole[damage])
        assert str(file) in html.unescape(visitor.get("/data/t2i/filtered").text)
    finally:
        file.write_bytes(whole)
    visitor.read("/data/t2i/filtered")


@pytest.mark.integration
def test_an_empty_home_says_what_to_do(tmp_path: Path) -> None:
    with visit(begin(str(tmp_path), "demo").home) as visitor:
        for path in (
            "/",
            "/data",
            "/thresholds",
            "/training",
            "/benchmarks",
            "/cards",
            "/assets/t2i/scored",
            "/assets/raw/t2i",
        ):
            assert "<code>nextscale run" in visitor.read(path)
        assert "<option>scenes" in visitor.read("/draw")


def test_shared_pages_change_nothing(visitor: Visitor) -> None:
    guest = Visitor(replace(visitor.site, read_only=True))
    for path in ("/run", "/stop", "/forget", "/curves", "/schedules/nightly", FILTERED):
        assert guest.post(path).status_code == 403
    for path in ("launch", "label", "continue", "export", "stop", "queue/cancel"):
        assert guest.post(f"/training/{path}").status_code == 404
    assert 'method="post"' in visitor.read("/")
    assert 'method="post"' not in guest.read("/")
    assert guest.post("/v1/images/generations", json={"prompt": "a"}).status_code == 404
    assert ">Save<" in visitor.read(f"{FILTERED}/outcome", min_side=65)
    assert ">Save<" not in guest.read(f"{FILTERED}/outcome", min_side=65)


@pytest.mark.chaos
def test_a_home_in_a_bucket(
    visitor: Visitor, built: Path, s3_root: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for folder in ("recipes", "raw/t2i", "curated/t2i/scored", "curated/t2i/filtered"):
        for file in storage.list_files(f"{built}/{folder}"):
            storage.publish_bytes(file.uri.replace(str(built), s3_root), storage.read_bytes(file.uri))
    with visit(s3_root) as remote:
        assert remote.sources("/data") == visitor.sources("/data/t2i/filtered")
        picture = addresses(remote.read("/data"), "/thumbnail", "src")[0]
        assert remote.get(picture).raise_for_status().content == visitor.get(picture).content
        assert counts(remote.read(f"{FILTERED}/outcome", min_side=65))[0] == ("small", 31)


@pytest.mark.chaos
def test_a_record_is_forgotten_and_tensorboard_opens(
    built: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The command waits for this file, so that it is still running when a second command is requested.
    release = tmp_path / "release"
    hold = f"import os, time\nwhile not os.path.exists({str(release)!r}): time.sleep(0.05)\n"
    monkeypatch.setattr(running_command, "_MAIN", hold + running_command._MAIN)
    home = traced_home.copied(built, tmp_path)
    with visit(home) as visitor:
        (record,) = addresses(visitor.read("/data/t2i/captioned", source="p04.png"), "/record/")
        (sample,) = re.findall(r'"/forget".*? name="sample" value="(\w+)"', visitor.read(record))
        pages = (record, record.replace("captioned", "scored"), "/data/t2i/captioned?source=p04.png")
        pictures = [one for page in pages for one in addresses(visitor.read(page), "/(?!static)", "src")]
        visitor.post("/forget", data={"sample": sample})
        assert "is still running" in visitor.post(FILTERED, data={"min_side": "65"}).text
        assert "1 waiting" in visitor.post("/run").text
        visitor.post("/training/queue/cancel", data={"request": visitor.site.commands.queue.read()[1].id})
        release.touch()
        wait_until(
            lambda: "is running." not in visitor.read("/"),
            "`nextscale forget` to end",
            interval=0.3,
            details=lambda: visitor.read("/"),
        )
        assert "has finished." in visitor.read("/")
        assert [visitor.get(picture).status_code for picture in pictures] == [404] * len(pages)
        assert sample in read_forgotten(str(home))
        assert addresses(visitor.read(record), "/(?!static)", "src") == []
        assert (
            visitor.post("/curves", follow_redirects=False)
            .headers["location"]
            .startswith("http://127.0.0.1:")
        )


@pytest.mark.chaos
def test_the_counts_of_every_family_are_those_of_a_run(ray_session: None, tmp_path: Path) -> None:
    sizes = [
        "sources.edit.count=60",
        "sources.subject.count=60",
        "sources.video.count=12",
        "sources.text.count=90",
    ]
    workspace = Workspace(
        str(tmp_path), small_recipe(*sizes, "curation.t2i.embedding={}", "tokenizer.semantic.steps=1")
    )
    workspace.keep_recipe()
    with visit(tmp_path) as visitor:

        def run(selection: str) -> None:
            list(materialize_stale(resume(str(tmp_path)).project(), visitor.site.home.instance, selection))

        run("+t2i/*,+edit/*,+subject/*,+video/*,+text/*,+thinking/*,+understanding/*")
        look_at_everything(visitor)
        for key, limit in {
            "t2i/selected": {"min_aesthetic": "4.5"},
            "edit/size_matched": {"min_changed": "0.1"},
            "subject/candidates": {"min_similarity": "0.5"},
            "subject/grouped": {"min_sharpness": "200"},
            "video/selected": {"min_change": "0"},
            "video/filtered": {"min_seconds": "5"},
            "text/filtered": {"min_characters": "700"},
        }.items():
            before = visitor.site.home.look().stage(key).counts
            exact = counts(visitor.read(f"/thresholds/{key}/outcome", **limit))
            ask = partial(visitor.read, f"/thresholds/{key}/recount", **limit)
            page = wait_until(
                lambda ask=ask: "counting" not in (page := ask()) and page,
                f"the recount of {key}",
                interval=0.3,
                details=ask,
            )
            tables = dict(re.findall(r'data-stage="(.*?)"(.*?)</table>', page, re.DOTALL))
            assert key in tables, page
            visitor.post(f"/thresholds/{key}", data=limit)
            run(",".join(tables))
            assert visitor.site.home.look().stage(key).counts != before
            for stage, table in tables.items():
                real = visitor.site.home.look().stage(stage).counts
                shown = {name: n for name, n in counts(table) + (exact if stage == key else []) if n}
                assert shown == {**real.rejected, "kept": real.kept}
