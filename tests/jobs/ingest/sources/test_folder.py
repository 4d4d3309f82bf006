import codecs
from pathlib import Path

import pytest
from tests.jobs.ingest.sources.listed_files import read

from nextscale.infra.files.storage import FileInfo, list_files
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, Record
from nextscale.jobs.ingest.sources.readers.folder import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource

LIMIT = 1000


def records(folder: Path, wanted: frozenset[str] | None = None) -> list[Record]:
    source = FolderSource(uri=str(folder), shard_records=2)
    shards = list_shards(source, list_files(str(folder)))
    return [record for shard in shards for record in read(source, shard, LIMIT, wanted)]


def name_of(record: Record, folder: Path) -> str:
    return record.source[len(f"{folder}/") :]


def write(folder: Path, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def test_pictures_come_with_the_captions_beside_them(tmp_path: Path) -> None:
    write(
        tmp_path,
        {"a.jpg": b"A", "a.txt": b"an a", "sub/a.PNG": b"B", "sub/a.txt": "é".encode(), "b.gif": b""},
    )
    found = {r.source: (r.image, r.caption) for r in records(tmp_path)}
    assert found == {
        f"{tmp_path}/a.jpg": (b"A", "an a"),
        f"{tmp_path}/b.gif": (b"", None),
        f"{tmp_path}/sub/a.PNG": (b"B", "é"),
    }


def test_other_files_and_lone_captions_are_no_records(tmp_path: Path) -> None:
    write(tmp_path, {"README.txt": b"hello", "notes.md": b"x", "a.jpg": b"A"})
    assert [r.source for r in records(tmp_path)] == [f"{tmp_path}/a.jpg"]


@pytest.mark.parametrize(
    "name",
    [
        "a.jfif",
        "a.JPE",
        "a.jpeg_large",
        "a.avif",
        "a.HEIC",
        "a.jxl",
        "a",
        "a.jpg?w=600&v=1.5",
        "a.jpg:large",
        "a.x",
    ],
)
@pytest.mark.parametrize("caption", ["a.txt", "a.caption"])
def test_a_picture_may_have_any_ending(tmp_path: Path, name: str, caption: str) -> None:
    write(tmp_path, {name: b"A", caption: b"an a"})
    assert [(name_of(r, tmp_path), r.image, r.caption) for r in records(tmp_path)] == [(name, b"A", "an a")]


def test_captions_may_be_named_after_the_whole_file(tmp_path: Path) -> None:
    write(tmp_path, {"a.jpg": b"A", "a.jpg.txt": b"an a", "at 10.12.33": b"B", "at 10.12.33.txt": b"a b"})
    assert [(r.image, r.caption) for r in records(tmp_path)] == [(b"A", "an a"), (b"B", "a b")]


def test_letters_with_marks_are_the_same_however_they_are_written(tmp_path: Path) -> None:
    write(tmp_path, {"cafe\u0301.jpg": b"A", "caf\u00e9.txt": b"a cup"})
    assert [(r.image, r.caption) for r in records(tmp_path)] == [(b"A", "a cup")]


def test_what_lies_beside_a_picture_belongs_to_it(tmp_path: Path) -> None:
    write(
        tmp_path,
        {"a.jpg": b"A", "a.json": b"{}", "a.mov": b"M", "a.npy": b"N", "b.mov": b"a film", "c.npy": b""},
    )
    assert [(name_of(r, tmp_path), r.image) for r in records(tmp_path)] == [
        ("a.jpg", b"A"),
        ("b.mov", b"a film"),
    ]


def test_images_that_share_a_caption_file_are_marked(tmp_path):
    write(tmp_path, {"a.jpg": b"A", "a.png": b"B", "a.txt": b"caption", "b.jpg": b"C", "b.png": b"D"})
    mark = "shares the caption a.txt"
    assert [(r.image, r.caption, r.reason, r.detail) for r in records(tmp_path)] == [
        (b"A", "caption", None, mark),
        (b"B", "caption", None, mark),
        (b"C", None, None, None),
        (b"D", None, None, None),
    ]


def test_a_caption_named_after_a_whole_file_is_for_that_file_alone(tmp_path):
    captions = {"1.jpg.txt": b"1j", "1.png.txt": b"1p", "2.png.txt": b"2p", "3.txt": b"3", "3.png.txt": b"3p"}
    images = {f"{number}.{ending}": b"A" for number in "123" for ending in ("jpg", "png")}
    write(tmp_path, captions | images | {"4.webp": b"A", "4.jpg.txt": b"converted"})
    write(tmp_path, {"5.jpg": b"A", "5.mov": b"M", "5.mov.txt": b"of the video"})
    found = records(tmp_path)
    assert [r.caption for r in found] == ["1j", "1p", None, "2p", "3", "3p", "converted", None]
    assert {(r.reason, r.detail) for r in found} == {(None, None)}


def test_pictures_that_differ_by_the_rest_of_an_address_are_records_each(tmp_path: Path) -> None:
    write(tmp_path, {"a.jpg?id=1": b"A", "a.jpg?id=2": b"B", "a.txt": b"caption"})
    assert [(r.image, r.caption) for r in records(tmp_path)] == [(b"A", "caption"), (b"B", "caption")]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_captions_are_read_as_editors_save_them(tmp_path: Path, encoding: str) -> None:
    mark = codecs.BOM_UTF16_BE if encoding == "utf-16-be" else b""
    write(tmp_path, {"a.jpg": b"A", "a.txt": mark + "a café, 海".encode(encoding)})
    assert [(r.caption, r.caption_problem) for r in records(tmp_path)] == [("a café, 海", None)]


def test_captions_that_cannot_be_used_say_why(tmp_path: Path) -> None:
    long = b"x" * (MAX_CAPTION_BYTES + 1)
    write(tmp_path, {"a.jpg": b"A", "a.txt": b"\xea\x01\x02", "b.jpg": b"B", "b.txt": long})
    assert [(r.caption, r.caption_problem) for r in records(tmp_path)] == [
        (None, "caption_not_utf8"),
        (None, "caption_long"),
    ]


def test_a_large_file_is_not_read(tmp_path: Path) -> None:
    write(tmp_path, {"a.jpg": b"x" * (LIMIT + 1), "b.jpg": b"x" * LIMIT})
    assert [(r.reason, r.image is None) for r in records(tmp_path)] == [
        ("too_many_bytes", True),
        (None, False),
    ]


def test_only_wanted_records_are_read(tmp_path: Path) -> None:
    write(tmp_path, {"a.jpg": b"A", "b.jpg": b"B"})
    place = f"{tmp_path}/b.jpg"
    assert [r.source for r in records(tmp_path, frozenset({place}))] == [place]


def test_shards_have_a_bound_and_never_split_a_name() -> None:
    names = ["a.jpg", "b.jpg", "b.png", "b.txt", "c.jpg", "d.jpg"]
    files = [FileInfo(f"/x/{name}", 1, "") for name in names]
    shards = list_shards(FolderSource(uri="/x", shard_records=2), files)
    assert [[f.uri[3:] for f in shard.files] for shard in shards] == [
        ["a.jpg"],
        ["b.jpg", "b.png", "b.txt"],
        ["c.jpg", "d.jpg"],
    ]
    assert [shard.records for shard in shards] == [1, 2, 2]
