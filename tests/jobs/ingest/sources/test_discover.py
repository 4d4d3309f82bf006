import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.forked_workers import warm_python
from tests.platforms import needs_linux

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.discovery.discover import discover, inventory_of, list_shards, raw_output
from nextscale.jobs.ingest.sources.places import names_of, place_of
from nextscale.jobs.ingest.sources.read import read_links, read_pictures
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    JsonlSource,
    Mix,
    ParquetSource,
    ReLaionSource,
    ScenesSource,
    Source,
    Sources,
    WebDatasetSource,
)
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer, TokenizerStage
from nextscale.model.levels import FrameLevel


def recipe(source: Source) -> Recipe:
    stage = TokenizerStage(steps=1)
    return Recipe(
        name="test",
        sources=Sources(t2i=source),
        levels={"l": FrameLevel(schedule=[1])},
        tokenizer=Tokenizer(preset="tiny", level="l", pixel=stage, joint=stage, decoder=stage),
        model=Model(preset="tiny"),
        stages={},
    )


def fill(folder: Path, count: int) -> None:
    folder.mkdir(exist_ok=True)
    for number in range(count):
        (folder / f"{number:03d}.png").write_bytes(b"x")


def test_drops_hold_every_file_once(tmp_path: Path) -> None:
    fill(tmp_path / "in", 10)
    plan = recipe(FolderSource(uri=str(tmp_path / "in"), shard_records=2, drop_shards=2))
    home = str(tmp_path / "home")
    drops = discover(plan, home)["t2i"]
    assert drops == ["t2i-0000", "t2i-0001", "t2i-0002"]
    shards = [shard for drop in drops for shard in read_shards(raw_output(plan, home, "t2i", drop))]
    names = [path.name for path in sorted((tmp_path / "in").iterdir())]
    assert [f.uri for shard in shards for f in shard.files] == names
    assert len({shard.name for shard in shards}) == 5


def test_again_without_change_is_the_same_and_a_change_touches_its_drop_only(tmp_path: Path) -> None:
    fill(tmp_path / "in", 6)
    plan = recipe(FolderSource(uri=str(tmp_path / "in"), shard_records=2, drop_shards=2))
    home = str(tmp_path / "home")

    def folders() -> dict[str, str]:
        return {drop: raw_output(plan, home, "t2i", drop) for drop in discover(plan, home)["t2i"]}

    first = folders()
    assert folders() == first
    (tmp_path / "in" / "005.txt").write_bytes(b"a caption")
    second = folders()
    assert second["t2i-0000"] == first["t2i-0000"]
    assert second["t2i-0001"] != first["t2i-0001"]
    assert read_manifest(second["t2i-0001"]).metadata == {"shards": 1, "files": 3, "bytes": 11}


def test_scenes_need_no_files(tmp_path: Path) -> None:
    plan = recipe(ScenesSource(count=250, shard_records=100))
    assert discover(plan, str(tmp_path)) == {"t2i": ["t2i-0000"]}
    folder = raw_output(plan, str(tmp_path), "t2i", "t2i-0000")
    assert [(s.start, s.records) for s in read_shards(folder)] == [(0, 100), (100, 100), (200, 50)]
    assert read_manifest(folder).counts.kept == 250


@pytest.mark.parametrize(
    ("kind", "what"),
    [
        (FolderSource, "no images"),
        (WebDatasetSource, "no .tar files"),
        (ParquetSource, "no .parquet files"),
    ],
)
def test_a_folder_with_nothing_to_read_is_one_clear_line(tmp_path: Path, kind: type, what: str) -> None:
    (tmp_path / "in").mkdir()
    plan = recipe(kind(uri=str(tmp_path / "in")))
    with pytest.raises(UserError, match=rf"{what} found \(no files at all\).*sources.t2i.uri"):
        discover(plan, str(tmp_path / "home"))
    (tmp_path / "in" / "a.md").write_text("x")
    with pytest.raises(UserError, match=rf"{what} found \(other files: 1\)"):
        discover(plan, str(tmp_path / "home"))
    with pytest.raises(UserError, match="no such folder"):
        discover(recipe(kind(uri=str(tmp_path / "missing"))), str(tmp_path / "home"))
    with pytest.raises(UserError, match=f"a file, not a folder.*sources.t2i.uri={tmp_path}/in$"):
        discover(recipe(kind(uri=str(tmp_path / "in" / "a.md"))), str(tmp_path / "home"))


@pytest.mark.parametrize(
    ("kind", "name"), [(FolderSource, "a.jpg"), (WebDatasetSource, "a.tar"), (ParquetSource, "a.parquet")]
)
def test_pointers_of_git_lfs_are_no_data(tmp_path: Path, kind: type, name: str) -> None:
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'0' * 64}\nsize 146946961\n"
    plan = recipe(kind(uri=str(tmp_path / "in")))
    fill(tmp_path / "in", 1)
    (tmp_path / "in" / name).write_text(pointer)
    with pytest.raises(UserError, match=f"1 files are only Git LFS pointers, such as .*{name}.*git lfs pull"):
        discover(plan, str(tmp_path / "home"))
    (tmp_path / "in" / name).write_text("x" * len(pointer))
    discover(plan, str(tmp_path / "home"))


def test_a_drop_that_is_gone_is_an_error(tmp_path: Path) -> None:
    plan = recipe(ScenesSource(count=1))
    with pytest.raises(UserError, match="not discovered"):
        raw_output(plan, str(tmp_path), "t2i", "t2i-0000")


@needs_linux("file names that are not UTF-8")
def test_names_that_are_not_utf8_are_one_clear_line(tmp_path: Path) -> None:
    fill(tmp_path / "in", 1)
    for name in (b"/caf\xe9.png", b"/th\xe9.png"):
        Path(os.fsdecode(os.fsencode(tmp_path / "in") + name)).write_bytes(b"x")
    with pytest.raises(UserError, match=r"names of 2 files are not UTF-8, such as .*caf\\udce9"):
        discover(recipe(FolderSource(uri=str(tmp_path / "in"))), str(tmp_path / "home"))


@pytest.mark.integration
def test_a_bucket_is_a_source_and_a_home(s3_root: str) -> None:
    storage.publish_bytes(f"{s3_root}/in/a.png", b"x")
    storage.publish_bytes(f"{s3_root}/in/a.txt", b"a caption")
    plan = recipe(FolderSource(uri=f"{s3_root}/in"))
    (drop,) = discover(plan, f"{s3_root}/home")["t2i"]
    (shard,) = read_shards(raw_output(plan, f"{s3_root}/home", "t2i", drop))
    assert [f.uri for f in shard.files] == ["a.png", "a.txt"]


def test_a_missing_bucket_is_one_clear_line(s3_root: str, tmp_path: Path) -> None:
    with pytest.raises(UserError, match="'no-such-bucket' does not exist"):
        discover(recipe(FolderSource(uri="s3://no-such-bucket/in")), str(tmp_path))


@pytest.mark.integration
def test_discovery_is_light() -> None:
    script = "import sys, nextscale.jobs.discovery.discover as _; "
    script += "print(*{'torch', 'ray', 'cv2'} & {*sys.modules})"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""


def test_a_mix_has_the_shards_of_every_part_and_each_family_its_own_drops(tmp_path: Path) -> None:
    parts = {"one": ScenesSource(count=30, shard_records=10), "two": ScenesSource(count=5, seed=1)}
    plan = recipe(Mix[ScenesSource](parts=parts, drop_shards=3))
    drops = discover(plan, str(tmp_path))["t2i"]
    shards = [s for drop in drops for s in read_shards(raw_output(plan, str(tmp_path), "t2i", drop))]
    assert [(s.name, s.part) for s in shards] == [
        ("one-000000", "one"),
        ("one-000001", "one"),
        ("one-000002", "one"),
        ("two-000000", "two"),
    ]
    assert len(drops) == 2
    records = [record for shard in shards for record in read_pictures(plan.sources.t2i, shard, 1 << 20)]
    assert len({record.source for record in records}) == 35


def test_a_file_that_was_not_readable_once_is_listed_whole_the_next_time(tmp_path: Path) -> None:
    """Same URI, size and time: only what was counted differs."""
    path, home = tmp_path / "in" / "a.parquet", str(tmp_path / "home")
    path.parent.mkdir()
    pq.write_table(pa.table({"url": ["http://a/0"] * 9, "caption": ["a"] * 9}), path)
    whole, times = path.read_bytes(), (1_700_000_000, 1_700_000_000)
    plan = recipe(ReLaionSource(uri=str(path.parent)))
    records = []
    for data in (bytes(len(whole)), whole):
        path.write_bytes(data)
        os.utime(path, times)
        # In a process of its own, as a daemon that starts again.
        script = "import sys; from nextscale.jobs.recipe import Recipe\n"
        script += "from nextscale.jobs.discovery.discover import discover\n"
        script += "discover(Recipe.model_validate_json(sys.argv[1]), sys.argv[2])"
        subprocess.run([warm_python(), "-c", script, plan.model_dump_json(), home], check=True)
        (shard,) = read_shards(raw_output(plan, home, "t2i", "t2i-0000"))
        records.append(shard.records)
    assert records == [1, 9]


def test_a_link_that_leads_nowhere_is_left_out(tmp_path: Path) -> None:
    fill(tmp_path / "in", 2)
    os.symlink(tmp_path / "gone.png", tmp_path / "in" / "link.png")
    os.symlink("loop.png", tmp_path / "in" / "loop.png")
    plan = recipe(FolderSource(uri=str(tmp_path / "in")))
    (drop,) = discover(plan, str(tmp_path / "home"))["t2i"]
    (shard,) = read_shards(raw_output(plan, str(tmp_path / "home"), "t2i", drop))
    assert [Path(file.uri).name for file in shard.files] == ["000.png", "001.png"]


def test_pictures_that_come_after_their_list_are_found(tmp_path: Path) -> None:
    folder, home = tmp_path / "in", str(tmp_path / "home")
    folder.mkdir()
    (folder / "list.jsonl").write_text('{"image": "a.jpg"}\n')
    plan = recipe(JsonlSource(uri=str(folder)))

    def reasons() -> list[str | None]:
        (drop,) = discover(plan, home)["t2i"]
        listed.add(raw_output(plan, home, "t2i", drop))
        shards = read_shards(raw_output(plan, home, "t2i", drop))
        return [r.reason for shard in shards for r in read_pictures(plan.sources.t2i, shard, 1000)]

    listed: set[str] = set()
    assert reasons() == ["missing_file"]
    (folder / "a.jpg").write_bytes(b"A")
    assert reasons() == [None]
    assert len(listed) == 2


# Wherever it lies -----------------------------------------------------------------------------


def listings(plan: Recipe, home: str) -> dict[str, str]:
    """Folder name and content of each drop's listing."""
    folders = [raw_output(plan, home, "t2i", drop) for drop in discover(plan, home)["t2i"]]
    return {Path(folder).name: read_manifest(folder).hash for folder in folders}


@pytest.mark.parametrize("kind", [FolderSource, JsonlSource, ReLaionSource])
def test_a_moved_source_has_the_same_listing_and_the_same_records(tmp_path: Path, kind: Any) -> None:
    old, new = tmp_path / "old", tmp_path / "a b" / "new"
    fill(old, 3)
    (old / "list.jsonl").write_text('{"image": "001.png"}\n{"image": "gone.png"}\n')
    pq.write_table(pa.table({"url": ["http://a/0"], "caption": ["a"]}), old / "a.parquet")
    new.parent.mkdir()

    def look(folder: Path) -> object:
        plan = recipe(kind(uri=str(folder)))
        shards = list_shards("t2i", plan.sources.t2i)
        if kind is ReLaionSource:
            records = [link for shard in shards for link in read_links(plan.sources.t2i, shard)]
        else:
            records = [r for shard in shards for r in read_pictures(plan.sources.t2i, shard, 10)]
        assert records
        return listings(plan, str(tmp_path / "home")), records

    before = look(old)
    old.rename(new)
    assert look(new) == before
    os.utime(new / "001.png", (1, 1))  # the control: another time may be another file
    os.utime(new / "a.parquet", (1, 1))
    assert look(new) != before


def test_parts_of_a_mix_may_have_files_of_one_name(tmp_path: Path) -> None:
    for part in ("one", "two"):
        fill(tmp_path / part, 1)
    (tmp_path / "one/000.jpg").write_bytes(b"x")
    (tmp_path / "one/000.txt").write_text("a cat")
    parts = {name: FolderSource(uri=str(tmp_path / folder)) for name, folder in (("a", "one"), ("b", "two"))}
    source = Mix[FolderSource](parts=parts)
    records = [r for shard in list_shards("t2i", source) for r in read_pictures(source, shard, 10)]
    assert [record.source for record in records] == ["a/000.jpg", "a/000.png", "b/000.png"]
    assert records[1].detail == "shares the caption a/000.txt"
    assert [record.group for record in records] == ["a", "a", "b"]
    places = [place_of(source, record.source) for record in records]
    assert places == [str(tmp_path / path) for path in ("one/000.jpg", "one/000.png", "two/000.png")]
    assert [names_of(source, place) for place in places] == [[record.source] for record in records]
    (shard, _) = list_shards("t2i", source)
    assert [r.source for r in read_pictures(source, shard, 10, frozenset({"a/000.png"}))] == ["a/000.png"]


@pytest.mark.parametrize("home", [".nextscale", "mine/results", "."])
def test_a_home_among_the_pictures_is_no_source(tmp_path: Path, home: str) -> None:
    """Whatever it is called, and whosever it is; what somebody put there is one."""
    fill(tmp_path / "in", 2)
    plan = recipe(FolderSource(uri=str(tmp_path / "in")))
    place = tmp_path / "in" / home
    before = listings(plan, str(place))
    for made in ("curated/t2i/scored/x/pictures/chart.png", "evals/a.png", "dagster/storage/b.png"):
        (place / made).parent.mkdir(parents=True, exist_ok=True)
        (place / made).write_bytes(b"chart")
    assert listings(plan, str(place)) == before
    (summary,) = inventory_of(plan, str(place), "t2i")[1]
    assert [(group.reason, group.files) for group in summary.ignored] == [("output of nextscale", 4)]
    assert listings(plan, str(tmp_path / "another")) == before
    (place / "holiday").mkdir()
    (place / "holiday/beach.png").write_bytes(b"x")
    assert listings(plan, str(place)) != before
    for inside in ("holiday", "curated/t2i"):
        source = FolderSource(uri=str(place / inside))
        assert len(list_shards("t2i", source)) == 1


def test_what_is_left_out_is_said_once_where_families_share_a_source(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    fill(tmp_path / "in", 1)
    (tmp_path / "in" / ".DS_Store").write_bytes(b"x")
    source = FolderSource(uri=str(tmp_path / "in"))
    plan = recipe(source).model_copy(update={"sources": Sources(t2i=source, subject=source)})
    with caplog.at_level("INFO", "nextscale.jobs.discovery.discover"):
        assert list(discover(plan, str(tmp_path / "home"))) == ["t2i", "subject"]
    (message,) = caplog.messages
    assert message.startswith(f"{tmp_path}/in: 2 files: 1 read, 1 ignored\n")
    assert message.endswith(": .DS_Store")


def test_pictures_of_a_virtual_environment_are_no_source(tmp_path: Path) -> None:
    fill(tmp_path / "in", 1)
    for name in ("env/pyvenv.cfg", "env/lib/icon.png", "environment/icon.png"):
        (tmp_path / "in" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "in" / name).write_bytes(b"x")
    (shard,) = list_shards("t2i", FolderSource(uri=str(tmp_path / "in")))
    assert [file.uri for file in shard.files] == ["000.png", "environment/icon.png"]
