"""A source whose files are untouched is not parsed again to look for changes, and any other source is."""

import os

import pytest
from tests.pipelines.inbox import encode_image
from tests.unfitted import begin

from nextscale.jobs.ingest.sources.discover import discover
from nextscale.jobs.ingest.sources.listings import changes

TABLE = "file_name,text\na.png,a kite\nb.png,a boat\n"


def edit_in_place(file):
    """Change a caption, and keep the table's size and modification time."""
    before = file.stat()
    file.write_text(TABLE.replace("kite", "bike"))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda folder: edit_in_place(folder / "metadata.csv"), "1 changed (a.png)"),
        (lambda folder: (folder / "c.png").write_bytes(encode_image(3)), "1 added (c.png)"),
        (lambda folder: (folder / "b.png").unlink(), "1 added (metadata.csv#000000001), 1 removed (b.png)"),
    ],
    ids=["edited", "added", "removed"],
)
def test_only_a_touched_source_is_listed_again(tmp_path, monkeypatch, change, expected):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (folder := tmp_path / "data").mkdir()
    for number, name in enumerate(("a.png", "b.png")):
        (folder / name).write_bytes(encode_image(number))
    (folder / "metadata.csv").write_text(TABLE)
    workspace = begin(str(tmp_path / "home"), "photos", [f"sources.t2i.uri={folder}"])
    recipe, home, listings, list_drops = workspace.recipe, workspace.home, [], changes.list_drops
    monkeypatch.setattr(changes, "list_drops", lambda *given: listings.append(1) or list_drops(*given))
    discover(recipe, home)
    assert ([str(changes.changes_of(recipe, home, "t2i")) for _ in range(3)], len(listings)) == ([""] * 3, 1)
    change(folder)
    assert [str(changes.changes_of(recipe, home, "t2i")) for _ in range(2)] == [expected] * 2
    discover(recipe, home)
    assert not changes.changes_of(recipe, home, "t2i")
