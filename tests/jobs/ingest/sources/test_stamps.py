"""Discovery notices files that were replaced by others of the same size and time, but not a copied source."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from small_project import small_recipe
from tests.waiting import wait_until

from nextscale.jobs.discovery.changes import changes_of
from nextscale.jobs.discovery.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.listings import stamps
from nextscale.jobs.recipe import Recipe

TIME = (1.7e9, 1.7e9)


def write_file(path: Path, content: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    os.utime(path, TIME)


def make_recipe(folder: Path) -> Recipe:
    return small_recipe(f"sources.t2i={{kind: folder, uri: {folder}}}")


def list_source(folder: Path) -> str:
    """Discover the source, and return its listing's folder once the file system's clock has advanced."""
    recipe, home, clock = make_recipe(folder), str(folder.parent / "home"), folder.parent / "clock"
    discover(recipe, home)
    newest = max(path.stat().st_ctime_ns for path in folder.rglob("*"))
    wait_until(lambda: clock.touch() or clock.stat().st_ctime_ns > newest, "the file system's clock")
    return raw_outputs(recipe, home, "t2i")["t2i-0000"]


def swap_names(first: Path, second: Path) -> None:
    spare = first.rename(first.with_name("spare"))
    second.rename(first)
    spare.rename(second)


@pytest.fixture(params=["with checksums", "too large for checksums"])
def folder(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Two albums whose files all have one size and one modification time."""
    if request.param != "with checksums":
        monkeypatch.setattr(stamps, "CHECKSUM_BYTES", 0)
    for name in ("a/0.jpg", "a/0.txt", "b/0.jpg", "b/0.txt"):
        write_file(tmp_path / "source" / name, name)
    return tmp_path / "source"


def replace_by_rename(folder: Path) -> None:
    write_file(folder.parent / "new", "another")
    (folder.parent / "new").replace(folder / "a/0.jpg")


def rewrite_all(folder: Path) -> None:
    for path in folder.glob("*/*"):
        write_file(path, "another")


CHANGES: dict[str, Callable[[Path], None]] = {
    "captions swap names": lambda folder: swap_names(folder / "a/0.txt", folder / "b/0.txt"),
    "folders swap names": lambda folder: swap_names(folder / "a", folder / "b"),
    "a file is rewritten": lambda folder: write_file(folder / "a/0.jpg", "another"),
    "a file is replaced": replace_by_rename,
    "all files are rewritten": rewrite_all,
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_replaced_file_changes_the_listing_once(folder: Path, change: str) -> None:
    before = list_source(folder)
    CHANGES[change](folder)
    assert changes_of(make_recipe(folder), str(folder.parent / "home"), "t2i").changed
    after = list_source(folder)
    assert after != before
    assert list_source(folder) == after


def test_a_copied_source_keeps_its_listing(folder: Path) -> None:
    list_source(folder)
    write_file(folder / "a/0.jpg", "another")
    before = list_source(folder)
    copy = shutil.copytree(folder, folder.with_name("copy"))
    assert not changes_of(make_recipe(copy), str(folder.parent / "home"), "t2i")
    assert list_source(copy) == before
    swap_names(copy / "a/0.txt", copy / "b/0.txt")
    assert list_source(copy) != before


@pytest.mark.parametrize("folder", ["with checksums"], indirect=True)
def test_checksums_tell_new_permissions_from_a_changed_copy(folder: Path) -> None:
    before = list_source(folder)
    for path in folder.glob("*/*"):
        path.chmod(0o664)
    assert list_source(folder) == before
    copy = shutil.copytree(folder, folder.with_name("copy"))
    swap_names(copy / "a/0.txt", copy / "b/0.txt")
    assert list_source(copy) != before


def test_a_home_without_stamps_keeps_its_listing(folder: Path) -> None:
    before = list_source(folder)
    shutil.rmtree(folder.parent / "home/raw/t2i/stamps")
    assert list_source(folder) == before


def test_a_file_that_returns_to_an_earlier_size_and_time_is_not_taken_for_the_earlier_file(
    folder: Path,
) -> None:
    half_copied = list_source(folder)
    (folder / "a/0.jpg").write_text("another")
    list_source(folder)
    os.utime(folder / "a/0.jpg", TIME)
    assert list_source(folder) != half_copied
