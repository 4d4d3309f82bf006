"""Every file below a source is accounted for, and data that is not read is named with what reads it."""

import json
import os
import random
import tarfile
from pathlib import Path

import dagster as dg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from fastapi.testclient import TestClient
from tests.platforms import needs_linux
from tests.unfitted import begin, draft

from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.locate import latest
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.jobs.discovery.discover import discover, inventory_of, raw_outputs
from nextscale.pipelines.cli.status import status
from nextscale.pipelines.pages.app import create_app, open_site


def write(folder, *names, content="x"):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)
    return folder


def add_tar(path):
    with tarfile.open(path, "w") as archive:
        archive.addfile(tarfile.TarInfo("0.jpg"))


def listed(tmp_path, family="t2i", **sources):
    """The recipe, the rows of its inventory by name, and the summaries."""
    home = str(tmp_path / "home")
    sources = {"t2i": {"kind": "folder", "uri": str(tmp_path / "in")}} | sources
    recipe = draft(home, "folder", [f"sources={json.dumps(sources)}"]).recipe
    discover(recipe, home, [family])
    uri, summaries = inventory_of(recipe, home, family)
    rows = pq.read_table(uri).to_pylist()
    assert len({row["name"] for row in rows}) == len(rows) == sum(one.found for one in summaries)
    return recipe, {row["name"]: (row["use"], row["reason"]) for row in rows}, summaries


@needs_linux("file names that are not UTF-8")
def test_every_file_has_a_use_or_a_reason(tmp_path):
    folder = write(tmp_path / "in", "a.jpg", "a.txt", "a.npz", "b.jpg", "README.md", ".DS_Store", ".git/HEAD")
    write(folder, "env/pyvenv.cfg", "env/icon.png", os.fsdecode(b".caf\xe9"))
    write(folder, "metadata.csv", content="file_name,text\nb.jpg,a boat\n")
    os.symlink("gone", folder / "link")
    os.mkfifo(folder / "pipe")
    _, rows, (summary,) = listed(tmp_path)
    assert {name: use for name, (use, reason) in rows.items() if not reason} == {
        "a.jpg": "read",
        "a.txt": "read",
        "b.jpg": "read",
        "metadata.csv": "companion",
    }
    ignored = {"a.npz", "README.md", ".DS_Store", ".git", "env", r".caf\udce9", "link", "pipe"}
    assert {name for name, (use, reason) in rows.items() if use == "ignored" and reason} == ignored
    assert summary.counts == "12 files: 3 read, 1 companion, 8 ignored"
    assert '"file_name"' in summary.notes[0]
    assert summary.warning is None


@pytest.mark.parametrize("kind", ["folder", "webdataset", "parquet", "jsonl"])
def test_no_file_is_lost_whatever_lies_around(tmp_path, kind):
    rng = random.Random(kind)
    endings = ["jpg", "txt", "tar", "parquet", "jsonl", "csv", "zip", "7z", "mp4", "md", "json.gz", "bin"]
    names = {f"{rng.choice(['', 'a/', 'b#1/'])}{rng.randrange(9)}.{ending}" for ending in endings * 4}
    write(tmp_path / "in", *names)
    _, rows, (summary,) = listed(tmp_path, t2i={"kind": kind, "uri": str(tmp_path / "in")})
    assert rows.keys() == names
    assert summary.found == summary.read + summary.companions + sum(one.files for one in summary.ignored)
    assert summary.warning


@pytest.mark.parametrize(
    ("names", "warning"),
    [
        (["README.txt", "LICENSE", "notes.txt", "classes.txt", "train.py", "a.json", "._b.jpg"], None),
        (["b.txt", "c.txt", "d.txt", "e.txt"], "4 of 5 files look like data"),
        (["b.mp4"], "They are read with `kind: folder` in sources.video"),
        (["b.7z"], "Unpack them"),
        (["b.ods"], "Save them as CSV or .xlsx"),
    ],
)
def test_only_data_is_warned_about(tmp_path, names, warning):
    write(tmp_path / "in", "a.jpg", *names)
    (summary,) = listed(tmp_path)[2]
    assert warning in summary.warning if warning else summary.warning is None


def test_a_link_to_an_image_that_is_gone_is_warned_about(tmp_path):
    os.symlink("../blobs/123", write(tmp_path / "in", "a.jpg") / "b.jpg")
    assert "such as b.jpg" in listed(tmp_path)[2][0].warning


def test_what_another_source_reads_is_not_warned_about(tmp_path):
    uri = str(write(tmp_path / "in", "a.jpg", "b.mp4", "b.txt"))
    add_tar(tmp_path / "in/c.tar")
    parts = {"loose": {"kind": "folder", "uri": uri}, "packed": {"kind": "webdataset", "uri": uri}}
    assert "`kind: webdataset`" in listed(tmp_path, video={"uri": uri})[2][0].warning
    _, rows, summaries = listed(tmp_path, t2i={"kind": "mix", "parts": parts}, video={"uri": uri})
    assert [(one.part, one.warning) for one in summaries] == [("loose", None), ("packed", None)]
    assert (rows["packed/c.tar"][0], rows["packed/a.jpg"][0]) == ("read", "ignored")


def test_a_table_that_holds_something_else_is_warned_about(tmp_path):
    (tmp_path / "in").mkdir()
    source = {"kind": "parquet", "uri": str(tmp_path / "in")}
    pq.write_table(pa.table({"URL": ["http://a/0.jpg"], "TEXT": ["a cat"]}), tmp_path / "in/a.parquet")
    assert "`kind: urls`" in listed(tmp_path, t2i=source)[2][0].warning
    pq.write_table(pa.table({"image": [b"x"], "url": ["http://a/0.jpg"]}), tmp_path / "in/a.parquet")
    assert listed(tmp_path, t2i=source)[2][0].warning is None


def test_only_what_has_changed_is_written(tmp_path):
    def written():
        return {path: path.stat().st_ino for path in (tmp_path / "home").rglob("*") if path.is_file()}

    folder = write(tmp_path / "in", "a.jpg")
    listed(tmp_path)
    before = written()
    listed(tmp_path)
    assert written() == before
    write(folder, "README.md")
    assert "README.md" in listed(tmp_path)[1]
    assert {path.parent.name for path, _ in written().items() - before.items()} == {"inventory", "stamps"}


def test_an_inventory_that_is_missing_or_damaged_is_written_again_but_not_a_newer_one(tmp_path):
    write(tmp_path / "in", "a.jpg")
    recipe, rows, _ = listed(tmp_path)
    path = Path(inventory_of(recipe, str(tmp_path / "home"), "t2i")[0])
    whole = path.read_bytes()
    for spoil in (path.unlink, lambda: path.write_bytes(whole[:-9])):
        spoil()
        assert inventory_of(recipe, str(tmp_path / "home"), "t2i")[1] == []
        assert listed(tmp_path)[1] == rows
    pq.write_table(pa.table({"a": [1]}, metadata={"nextscale.format": "2"}), path)
    with pytest.raises(NewerFormatError):
        listed(tmp_path)


@pytest.mark.integration
def test_status_dagster_and_the_overview_show_it_as_text(tmp_path, capsys):
    folder, home = write(tmp_path / "in", "a.jpg"), str(tmp_path / "home")
    workspace = begin(home, "folder", [f"sources.t2i.uri={folder}"])
    with workspace.open_instance() as instance:
        report_drops(workspace.project(), instance)
        first, listings = (
            latest(instance, dg.AssetKey(["raw", "t2i"])),
            raw_outputs(workspace.recipe, home, "t2i"),
        )
        write(folder, "<b>\x1b[2J.md")
        for _ in range(2):
            report_drops(workspace.project(), instance)
        events = instance.fetch_materializations(dg.AssetKey(["raw", "t2i"]), limit=9).records
        with open_site(home, instance) as site:
            page = TestClient(create_app(site)).get("/").text
    assert raw_outputs(workspace.recipe, home, "t2i") == listings
    assert [event.asset_materialization.tags for event in events] == [first.tags] * 2
    assert (
        "2 files: 1 read, 1 ignored" in events[0].asset_materialization.metadata["files of the source"].value
    )
    assert "2 files: 1 read, 1 ignored" in page
    assert r"&lt;b&gt;\x1b[2J.md" in page
    capsys.readouterr()
    status(home)
    assert r"1 ignored (documentation, settings or code): <b>\x1b[2J.md" in capsys.readouterr().out
    status(home, as_json=True)
    sources = json.loads(capsys.readouterr().out)["sources"]
    assert [(one["family"], one["found"]) for one in sources] == [("t2i", 2)]
