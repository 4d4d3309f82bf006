"""A shard whose content was read before is taken over, and only then."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.once import once
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.ingest.sources.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource, JsonlSource, Mix, Source
from nextscale.jobs.ingest.sources.shards import Shard, contents


@pytest.fixture
def pictures(tmp_path: Path) -> Path:
    folder = tmp_path / "pictures"
    folder.mkdir()
    for name in "ab":
        (folder / f"{name}.png").write_bytes(name.encode())
    return folder


def score(folder: Path, home: Path, name: str, version: str = "1", max_bytes: int = 9) -> tuple[int, bytes]:
    """How often a shard was worked on for an output of this name, and what was published."""
    source = FolderSource(uri=str(folder))
    spec = JobSpec[ScoreSettings](
        asset="t2i/scored",
        fingerprint=name,
        version=version,
        output=str(home / "curated" / name),
        cache=str(home / "cache"),
        settings=ScoreSettings(source=source, max_bytes=max_bytes, max_pixels=9),
    )
    worked = []

    def work(unit: Unit[Shard]) -> Receipt:
        worked.append(unit.name)
        data = b"".join((folder / file.uri).read_bytes() for file in unit.payload.files)
        entry = Output(spec.output).publish(f"data/{unit.name}", data, rows=2)
        return Receipt(unit=unit.name, files=(entry,), counts=Counts(total=2, kept=2))

    (shard,) = list_shards("t2i", source)
    receipt = once(spec, work)(Unit(shard.name, shard))
    (entry,) = receipt.files
    return len(worked), Path(spec.output, entry.path).read_bytes()


def test_what_was_copied_with_new_times_and_moved_with_its_home_is_taken_over(
    pictures: Path, tmp_path: Path
) -> None:
    home, moved = tmp_path / "home", tmp_path / "moved/home"
    assert score(pictures, home, "first") == (1, b"ab")
    assert score(pictures, home, "first") == (0, b"ab")  # killed before its receipt
    os.utime(pictures / "a.png", (1, 1))
    moved.parent.mkdir()
    home.rename(moved)
    elsewhere = pictures.rename(tmp_path / "elsewhere")
    assert score(elsewhere, moved, "second") == (0, b"ab")


def test_other_content_settings_or_code_are_worked_on(pictures: Path, tmp_path: Path) -> None:
    home = tmp_path / "home"
    score(pictures, home, "first")
    assert score(pictures, home, "second", version="2") == (1, b"ab")
    assert score(pictures, home, "third", max_bytes=8) == (1, b"ab")
    time = (pictures / "a.png").stat().st_mtime_ns
    (pictures / "a.png").write_bytes(b"A")
    os.utime(pictures / "a.png", ns=(time, time))
    assert score(pictures, home, "fourth") == (1, b"Ab")


def test_a_damaged_output_is_not_taken_over(pictures: Path, tmp_path: Path) -> None:
    score(pictures, tmp_path, "first")
    (tmp_path / "curated/first/data/000000").write_bytes(b"??")
    assert score(pictures, tmp_path, "second") == (1, b"ab")


@pytest.mark.parametrize("mixed", [False, True])
def test_a_list_is_other_content_when_a_picture_that_it_names_is(pictures: Path, mixed: bool) -> None:
    (pictures / "list.jsonl").write_text('{"image": "a.png", "caption": "a letter"}')
    one = JsonlSource(uri=str(pictures))
    source: Source = Mix(parts={"mine": one}) if mixed else one

    def content() -> list[tuple[str, str]] | None:
        (shard,) = list_shards("t2i", source)
        return contents(source, shard)

    before = content()
    assert before is not None
    assert content() == before
    (pictures / "a.png").write_bytes(b"another picture")
    assert content() != before


def test_a_truncated_pointer_counts_as_missing(pictures: Path, tmp_path: Path) -> None:
    score(pictures, home := tmp_path / "home", "first")
    (pointer,) = home.glob("cache/shards/*/*")
    pointer.write_bytes(pointer.read_bytes()[:100])
    assert [score(pictures, home, name) for name in ("second", "third")] == [(1, b"ab"), (0, b"ab")]
