"""A source whose files are untouched is not parsed again, and any other source is."""

import logging
import os
import shutil
from pathlib import Path

import pytest
from tests.pipelines.inbox import encode_image
from tests.unfitted import begin

from nextscale.jobs.discovery import discover as discovery
from nextscale.jobs.discovery.changes import changes_of
from nextscale.jobs.discovery.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.listings import source_state
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.plan.estimate.sources import survey

TABLE = "file_name,text\na.png,a kite\nb.png,a boat\n"


class Source:
    """A folder of two images with a table of captions, its home, and the number of times it was parsed."""

    def __init__(self, folder, home, monkeypatch):
        self.folder, self.parsed, self.before_parsing = folder, 0, lambda: None
        folder.mkdir()
        for number, name in enumerate(("a.png", "b.png")):
            (folder / name).write_bytes(encode_image(number))
        (folder / "metadata.csv").write_text(TABLE)
        workspace = begin(str(home), "photos", [f"sources.t2i.uri={folder}"])
        self.recipe, self.home, list_tree = workspace.recipe, workspace.home, discovery.tree_of

        def count(*arguments):
            self.parsed += 1
            self.before_parsing()
            return list_tree(*arguments)

        monkeypatch.setattr(discovery, "tree_of", count)

    def discover(self):
        drops = discover(self.recipe, self.home)["t2i"]
        folders = raw_outputs(self.recipe, self.home, "t2i")
        return [file.uri for drop in drops for shard in read_shards(folders[drop]) for file in shard.files]

    def describe_changes(self):
        return str(changes_of(self.recipe, self.home, "t2i"))


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(source_state, "SETTLING_SECONDS", 0)
    return Source(tmp_path / "data", tmp_path / "home", monkeypatch)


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
def test_only_a_touched_source_is_listed_again(source, change, expected):
    assert source.discover() == source.discover() == ["a.png", "b.png"]
    assert (source.describe_changes(), source.parsed) == ("", 1)
    change(source.folder)
    assert [source.describe_changes() for _ in range(2)] == [expected] * 2
    source.discover()
    assert (source.describe_changes(), source.parsed) == ("", 4)


def test_new_times_alone_are_compared_once_and_still_listed(source):
    source.discover()
    before = raw_outputs(source.recipe, source.home, "t2i")
    for file in source.folder.iterdir():
        os.utime(file, (1e9, 1e9))
    assert ([source.describe_changes() for _ in range(3)], source.parsed) == ([""] * 3, 2)
    source.discover()
    assert raw_outputs(source.recipe, source.home, "t2i") != before


def test_an_estimate_reads_the_listing_only_while_it_is_current(source):
    source.discover()
    assert (survey(source.recipe, "t2i", source.home).count, source.parsed) == (2, 1)
    assert survey(source.recipe, "t2i", source.home) == survey(source.recipe, "t2i")
    (source.folder / "c.png").write_bytes(encode_image(3))
    assert survey(source.recipe, "t2i", source.home).count == 3


def test_files_that_have_just_been_written_are_always_listed(source, monkeypatch):
    monkeypatch.setattr(source_state, "SETTLING_SECONDS", 3600)
    assert (source.discover() == source.discover(), source.parsed) == (True, 2)


def test_a_file_that_was_there_only_during_the_listing_is_noticed(source):
    source.before_parsing = lambda: (source.folder / "c.png").write_bytes(encode_image(3))
    assert "c.png" in source.discover()
    source.before_parsing = lambda: None
    (source.folder / "c.png").unlink()
    assert source.discover() == ["a.png", "b.png"]


@pytest.mark.parametrize("lost", ["t2i-0000", "current", "inventory", "stamps"])
def test_a_deleted_part_of_the_listing_is_written_again(source, lost):
    source.discover()
    shutil.rmtree(folder := Path(source.home, "raw/t2i", lost))
    assert source.discover() == ["a.png", "b.png"]
    assert any(folder.iterdir())


def test_a_damaged_record_is_ignored(source, tmp_path):
    source.discover()
    (record,) = (tmp_path / "cache/nextscale/sources").iterdir()
    record.write_bytes(b"\xff\x00")
    assert (source.discover(), source.parsed) == (["a.png", "b.png"], 2)


def test_the_warnings_of_a_skipped_listing_are_repeated(source, caplog):
    (source.folder / "clip.mp4").write_bytes(b"x" * 100)
    logged = []
    for _ in range(2):
        caplog.clear()
        discovery._log_once.cache_clear()
        with caplog.at_level(logging.INFO, discovery.__name__):
            source.discover()
        logged.append(caplog.messages)
    assert (logged[1], source.parsed) == (logged[0], 1)
    assert "clip.mp4" in "".join(logged[1])
