"""Copies as a user meets them: within a drop and in later ones, in `trace` and in `forget`."""

from __future__ import annotations

import json
import sys
from os.path import getmtime
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from curate.t2i.hostile import photo
from curate.t2i.test_altered_copies import COPIES, PORTRAIT, scene
from PIL import Image, ImageOps

from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.pipelines.cli.main import main

pytestmark = pytest.mark.timeout(600)


def add(folder: Path, name: str, picture: Image.Image, caption: str) -> None:
    folder.mkdir(exist_ok=True)
    picture.save(folder / name)
    (folder / name).with_suffix(".txt").write_text(caption)


@pytest.mark.integration
def test_copies_are_left_out_told_and_forgotten(
    ray_session: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("DAGSTER_HOME", raising=False)
    pictures, home = tmp_path / "pictures", tmp_path / "home"

    def say(*arguments: str) -> str:
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments, "--home", str(home)])
        assert main() == 0
        return capsys.readouterr().out

    def curate() -> dict[str, dict[str, str | None]]:
        """The reasons by file of each drop."""
        source = f"{{kind: folder, uri: {pictures}, shard_records: 3, drop_shards: 1}}"
        settings = ("--set", "sources.subject=null", "--set", f"sources.t2i={source}")
        say("run", "--recipe", "folder", "--select", "t2i/*", *settings)
        found = {}
        for folder in sorted((home / "curated/t2i/captioned").glob("*/*")):
            rows = read_catalogue(str(folder)).to_pylist()
            found[folder.parent.name] = {Path(r["source"].replace("#", "/")).name: r["reason"] for r in rows}
        return found

    beach = photo(1, 300, 225)
    add(pictures, "a-small.png", beach.resize((100, 75)), "a beach")
    add(pictures, "b-beach.png", beach, "a beach")
    add(pictures, "c-cliff.png", photo(2), "a cliff")
    first = {"a-small.png": "near_duplicate", "b-beach.png": None, "c-cliff.png": None}
    assert curate() == {"t2i-0000": first}

    before = {path: path.read_bytes() for path in (home / "curated").rglob("*") if path.is_file()}
    add(pictures, "d-again.png", beach, "the same beach in summer")
    add(pictures, "e-dune.png", photo(3), "a dune")
    second = {"d-again.png": "in_earlier_drop", "e-dune.png": None}
    assert curate() == {"t2i-0000": first, "t2i-0001": second}
    assert all(path.read_bytes() == data for path, data in before.items())
    (folder,) = (home / "curated/t2i/deduplicated/t2i-0001").iterdir()
    assert read_manifest(str(folder)).counts.rejected == {"in_earlier_drop": 1}

    told = say("trace", "d-again.png")
    assert "rejected in_earlier_drop (like " in " ".join(told.split())
    everything = say("forget", "b-beach.png", "--dry-run")
    assert "records: 3," in everything
    assert "a copy remains" not in everything


@pytest.mark.integration
def test_altered_copies_reach_no_document_and_are_forgotten_with_their_original(
    ray_session: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only one copy becomes a document, so the copies cannot be on both sides of the held-out split."""
    monkeypatch.delenv("DAGSTER_HOME", raising=False)
    pictures, home = tmp_path / "pictures", tmp_path / "home"

    def run(*arguments: str) -> str:
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments, "--home", str(home)])
        assert main() == 0
        return capsys.readouterr().out

    images = {
        "a.png": (PORTRAIT, None),
        "b-cropped.png": (COPIES["cropped evenly"](PORTRAIT), "altered_duplicate"),
        "c-framed.png": (COPIES["framed"](PORTRAIT), "frame"),
        "d-mirrored.png": (ImageOps.mirror(PORTRAIT), "in_earlier_drop"),
        "e-variant.png": (Image.merge("RGB", PORTRAIT.split()[::-1]), None),
        "f-other.png": (scene(0), None),
    }
    for name, (image, _) in images.items():
        add(pictures, name, image, "a photo")
    source = f"sources.t2i={{kind: folder, uri: {pictures}, shard_records: 3, drop_shards: 1}}"
    run("run", "--recipe", "folder", "--select", "t2i/*", "--set", "sources.subject=null", "--set", source)
    folders = sorted(home.glob("curated/t2i/captioned/*/*"))
    reasons = [reason for one in folders for reason in read_catalogue(str(one))["reason"].to_pylist()]
    assert reasons == [reason for _, reason in images.values()]

    def plan_takedown(name: str) -> tuple[list[str], list[str]]:
        """Return the names of the records that would be forgotten, and of the copies that would remain."""
        plan = json.loads(run("forget", name, "--dry-run", "--json"))
        forgotten = {record for one in plan["documents"] for record in one["records"]}
        return sorted(forgotten), [copy["record"] for copy in plan["copies"]]

    assert plan_takedown("a.png") == (["a.png", "b-cropped.png", "d-mirrored.png"], ["c-framed.png"])
    assert plan_takedown("d-mirrored.png") == plan_takedown("a.png")
    assert plan_takedown("f-other.png") == (["f-other.png"], [])

    def count_thumbnails() -> int:
        return sum(len(pq.read_table(path)) for path in home.glob("curated/**/thumbnails.parquet"))

    assert count_thumbnails() == 3
    run("forget", "a.png", "--purge", "--yes")
    assert count_thumbnails() == 2
    run("run", "--select", "t2i/*")
    latest = (max(drop.iterdir(), key=getmtime) for drop in home.glob("curated/t2i/captioned/*"))
    rows = [row for folder in latest for row in read_catalogue(str(folder)).to_pylist()]
    assert {row["source"] for row in rows if row["status"] == "kept"} == {"e-variant.png", "f-other.png"}
