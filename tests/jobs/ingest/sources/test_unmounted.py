"""A folder of a source that looks like a disk that is not mounted stops the discovery."""

import io
import shutil

import pytest
from PIL import Image
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.test_discover import recipe

from nextscale.infra.errors import UserError
from nextscale.jobs.discovery.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.settings import FolderSource, Sources

LOST = "this folder of the source has lost all its files"

Image.new("RGB", (8, 8)).save(_buffer := io.BytesIO(), "PNG")
PNG = _buffer.getvalue()
PHOTOS = {"here/a.png": PNG, "disk/b.png": PNG}
ROWS = [{"image": name, "caption": "a square"} for name in PHOTOS]
EDITS = {f"{side}/{name}": PNG for side in ("control", "target") for name in ("a.png", "disk/b.png")}
INSTRUCTIONS = {"target/a.txt": "Keep it.", "target/disk/b.txt": "Keep it."}

LAYOUTS = {
    "photos": ("t2i", "folder", PHOTOS),
    "nested photos": ("t2i", "folder", {"a.png": PNG, "disk/x#1/y/b.png": PNG}),
    "images of a list": ("t2i", "jsonl", PHOTOS | {"rows.jsonl": lines(ROWS)}),
    "subjects": ("subject", "folder", PHOTOS),
    "edits": ("edit", "pairs", EDITS | INSTRUCTIONS),
    "videos": ("video", "folder", {"here/a.mp4": b"x", "disk/b.mp4": b"x"}),
    "pages": ("web", "pages", {"here/a.md": "A page.", "disk/b.md": "Another page."}),
}


def with_source(family, source):
    sources = Sources.model_validate({"t2i": {"kind": "scenes", "count": 1}, family: source})
    return recipe(sources.t2i).model_copy(update={"sources": sources})


def unmount(folder, to):
    folder.rename(to)
    folder.mkdir()


@pytest.mark.parametrize("is_mix", [False, True])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_an_empty_folder_stops_every_discovery_until_it_is_mounted_or_deleted(tmp_path, layout, is_mix):
    family, kind, files = LAYOUTS[layout]
    put(tmp_path / "in", files)
    source = {"kind": kind, "uri": str(tmp_path / "in")}
    plan = with_source(family, {"kind": "mix", "parts": {"mine": source}} if is_mix else source)
    home, disk = str(tmp_path / "home"), min(tmp_path.glob("in/**/disk"))
    discover(plan, home)
    before = raw_outputs(plan, home, family)

    unmount(disk, tmp_path / "away")
    for _ in range(2):
        with pytest.raises(UserError, match=f"/disk: {LOST}.*delete the empty folder"):
            discover(plan, home)
    (tmp_path / "away").replace(disk)
    discover(plan, home)
    assert raw_outputs(plan, home, family) == before

    shutil.rmtree(disk)
    discover(plan, home)
    assert raw_outputs(plan, home, family) != before


@pytest.fixture
def listed(tmp_path):
    put(tmp_path / "in", PHOTOS | {"disk/c.png": PNG, "notes/.hidden": "x"})
    (tmp_path / "in/new").mkdir()
    discover(plan := recipe(FolderSource(uri=str(tmp_path / "in"))), str(tmp_path / "home"))
    return plan


@pytest.mark.parametrize("name", ["disk/b.png", "notes/.hidden"])
def test_a_folder_may_lose_some_files_or_be_empty_if_it_had_no_data(listed, tmp_path, name):
    (tmp_path / "in" / name).unlink()
    assert discover(listed, str(tmp_path / "home")) == {"t2i": ["t2i-0000"]}


@pytest.mark.parametrize("change", ["settings", "inventory"])
def test_an_empty_folder_is_noticed_without_an_inventory_of_the_same_settings(listed, tmp_path, change):
    unmount(tmp_path / "in/disk", tmp_path / "away")
    if change == "settings":
        listed = recipe(FolderSource(uri=str(tmp_path / "in"), shard_records=7))
    else:
        shutil.rmtree(tmp_path / "home/raw/t2i/inventory")
    with pytest.raises(UserError, match=LOST):
        discover(listed, str(tmp_path / "home"))


def test_the_error_names_the_other_empty_folders(listed, tmp_path):
    put(tmp_path / "in", {"stays.png": PNG})
    for name in ("disk", "here"):
        unmount(tmp_path / "in" / name, tmp_path / name)
    with pytest.raises(UserError, match=r"in/disk: .*lost their files too: \S*in/here"):
        discover(listed, str(tmp_path / "home"))


def test_an_empty_part_of_a_mix_stops_the_discovery(tmp_path):
    put(tmp_path, PHOTOS)
    parts = {name: {"kind": "folder", "uri": str(tmp_path / name)} for name in ("here", "disk")}
    discover(plan := with_source("t2i", {"kind": "mix", "parts": parts}), str(tmp_path / "home"))
    unmount(tmp_path / "disk", tmp_path / "away")
    with pytest.raises(UserError, match="disk: no images found"):
        discover(plan, str(tmp_path / "home"))
