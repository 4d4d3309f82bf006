import bz2
import gzip
import io
import json
import lzma
import tarfile
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pytest
import webdataset
from crafted_tars import CRAFTED
from hypothesis import given
from hypothesis import strategies as st
from tests.jobs.ingest.sources.listed_files import read

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import list_files
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.readers.webdataset import list_shards
from nextscale.jobs.ingest.sources.settings import WebDatasetSource

LIMIT = 5000


def tar(members: list[tuple[str, bytes]]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in members:
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))
    return buffer.getvalue()


def records(folder: Path, data: bytes, wanted: frozenset[str] | None = None) -> list[Record]:
    (folder / "s.tar").write_bytes(data)
    source = WebDatasetSource(uri=str(folder))
    (shard,) = list_shards(source, list_files(str(folder)))
    found = list(read(source, shard, LIMIT, wanted))
    assert len({record.source for record in found}) == len(found)
    return found


def outcomes(found: list[Record]) -> list[tuple[str, bytes | None, str | None, str | None]]:
    return [(r.source.partition("#")[2], r.image, r.caption, r.reason) for r in found]


def zstd(data: bytes) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.CompressedOutputStream(sink, "zstd") as stream:
        stream.write(data)
    return sink.getvalue().to_pybytes()


CODECS: dict[str, Callable[[bytes], bytes]] = {
    "gzip": gzip.compress,
    "bzip2": lambda data: bz2.compress(data, 3),
    "xz": lzma.compress,
    "zstd": zstd,
    # As parallel packers and `cat` leave them.
    "two gzips": lambda data: gzip.compress(data[:700]) + gzip.compress(data[700:]),
}


@pytest.mark.parametrize("codec", CODECS)
def test_a_compressed_tar_is_read_whatever_its_name(tmp_path: Path, codec: str) -> None:
    whole = CODECS[codec](tar([("a.jpg", b"A" * 600), ("a.txt", b"an a"), ("b.jpg", b"B")]))
    expected = [("a.jpg", b"A" * 600, "an a", None), ("b.jpg", b"B", None, None)]
    assert outcomes(records(tmp_path, whole)) == expected
    for cut in range(20, len(whole) - 1, 7):
        *good, damage = outcomes(records(tmp_path, whole[:cut]))
        assert good == expected[: len(good)]
        assert damage[3] in ("not_a_tar", "truncated_tar")


def test_tars_are_known_by_many_names(tmp_path: Path) -> None:
    names = ["a.tar", "b.TAR", "c.tar.gz", "d.tgz", "e.tar.zst", "f.txz", "g.tar.part"]
    for name in [*names, "a.tar.md5", "a.json", "._a.tar"]:
        (tmp_path / name).write_bytes(b"")
    shards = list_shards(WebDatasetSource(uri=str(tmp_path)), list_files(str(tmp_path)))
    assert [Path(file.uri).name for shard in shards for file in shard.files] == names


def test_leftovers_of_other_systems_are_no_records(tmp_path: Path) -> None:
    leftovers = ["._a.jpg", "__MACOSX/._a.jpg", "./d/._b.jpg", ".DS_Store", "PaxHeader/a.jpg", "__index__"]
    members = [(name, b"\0\5\x16\7") for name in leftovers]
    found = records(tmp_path, tar([*members, ("./a.jpg", b"A"), ("./a.txt", b"an a")]))
    assert outcomes(found) == [("./a.jpg", b"A", "an a", None)]


def test_what_has_no_known_ending_is_read_or_named(tmp_path: Path) -> None:
    members = [
        ("a.jfif", b"A"),
        ("b", b"B"),
        ("c.jpg?w=6", b"C"),
        ("c.txt", b"a c"),
        ("d.cls", b"7"),
        ("e.mp4", b"E"),
    ]
    assert outcomes(records(tmp_path, tar(members))) == [
        ("a.jfif", b"A", None, None),
        ("b", b"B", None, None),
        ("c.jpg?w=6", b"C", "a c", None),
        ("d.cls", None, None, "no_image"),
        ("e.mp4", b"E", None, None),
    ]


def test_a_sample_has_one_picture_and_names_with_dots_are_a_sample_each(tmp_path: Path) -> None:
    sample = [("s.depth.png", b"D"), ("s.jpg", b"S"), ("s.prompt.txt", b"an s")]
    shots = [(f"at 10.{n:02d}.{ending}", b"%d" % n) for n in range(40) for ending in ("jpg", "txt")]
    assert outcomes(records(tmp_path, tar([*sample, *shots]))) == [
        ("s.depth.png", None, None, "duplicate_key"),
        ("s.jpg", b"S", "an s", None),
        *[(f"at 10.{n:02d}.jpg", b"%d" % n, str(n), None) for n in range(40)],
    ]


def test_damage_takes_the_record_it_is_in_and_no_other(tmp_path: Path) -> None:
    data = tar([("at 1.jpg", b"A"), ("at 2.0.jpg", b"B"), ("at 2.1.jpg", b"C" * 600)])
    found = outcomes(records(tmp_path, data[: 4 * 512 + 512 + 100]))
    assert [(image, reason) for _, image, _, reason in found] == [
        (b"A", None),
        (b"B", None),
        (None, "truncated_tar"),
    ]


def test_tars_one_behind_another_are_read(tmp_path: Path) -> None:
    data = tar([("a.jpg", b"A")]) + tar([("b.jpg", b"B")])
    assert [r.image for r in records(tmp_path, data)] == [b"A", b"B"]
    assert [r.reason for r in records(tmp_path, data + b"x" * 512)] == [None, None, "truncated_tar"]


def test_a_packed_name_without_end_is_not_held(tmp_path: Path) -> None:
    header = tarfile.TarInfo("././@LongLink")
    header.type, header.size = tarfile.GNUTYPE_LONGNAME, 1 << 40
    found = records(tmp_path, tar([("a.jpg", b"A")])[:1024] + header.tobuf(tarfile.GNU_FORMAT))
    assert [r.reason for r in found] == [None, "truncated_tar"]
    assert "a name of" in str(found[1].detail)


KEYS = st.sampled_from(["a", "c", "d/a", "d.e/b"])
ENDINGS = st.sampled_from(["jpg", "txt", "json", "mask.png", "cls"])


@pytest.mark.integration
@given(st.sets(st.tuples(KEYS, ENDINGS), min_size=1))
def test_samples_are_those_of_webdataset(members: set[tuple[str, str]]) -> None:
    said = {"json": b'{"caption": "from json"}', "txt": b"from text"}
    data = tar([(f"{key}.{end}", said.get(end, f"{key}.{end}".encode())) for key, end in sorted(members)])
    with TemporaryDirectory() as folder:
        found = [r for r in records(Path(folder), data) if r.reason != "duplicate_key"]
        samples = list(webdataset.WebDataset(f"{folder}/s.tar", shardshuffle=False, empty_check=False))
    assert len(found) == len(samples)
    for record, sample in zip(found, samples, strict=True):
        picture = sample.get("jpg", sample.get("mask.png"))
        caption = "from text" if "txt" in sample else "from json" if "json" in sample else None
        assert (record.image, record.caption) == (picture, caption if picture else None)


def test_braces_say_which_tars(tmp_path: Path) -> None:
    for name in ("000", "001", "002", "other"):
        (tmp_path / f"{name}.tar").write_bytes(tar([(f"{name}.jpg", b"A")]))

    def listed(uri: str) -> list[str]:
        source = WebDatasetSource(uri=uri)
        again = WebDatasetSource.model_validate(source.model_dump())
        shards = list_shards(again, list_files(again.uri))
        return [Path(file.uri).stem for shard in shards for file in shard.files]

    assert listed(f"{tmp_path}/{{000..002}}.tar") == ["000", "001", "002"]
    assert listed(f"{tmp_path}/other.tar") == ["other"]
    assert listed(str(tmp_path)) == ["000", "001", "002", "other"]
    with pytest.raises(UserError, match=r"003\.tar does not exist; 2 of 5 tars are missing"):
        listed(f"{tmp_path}/{{000..004}}.tar")


def test_members_of_a_key_make_a_record(tmp_path: Path) -> None:
    described = json.dumps({"caption": "from json"}).encode()
    members = [
        ("a.jpg", b"A"),
        ("a.txt", b"from text"),
        ("a.json", described),
        ("d/b.json", described),
        ("d/b.png", b"B"),
        ("d/c.cls", b"7"),
        ("d/c.webp", b"C"),
    ]
    assert outcomes(records(tmp_path, tar(members))) == [
        ("a.jpg", b"A", "from text", None),
        ("d/b.png", b"B", "from json", None),
        ("d/c.webp", b"C", None, None),
    ]


@given(st.permutations([f"{key}.{ending}" for key in ("a", "d/b", "c") for ending in ("jpg", "txt")]))
def test_members_may_stand_in_any_order(names: list[str]) -> None:
    data = tar([*((name, name.encode()) for name in names), ("alone.txt", b"x")])
    with TemporaryDirectory() as folder:
        found = outcomes(records(Path(folder), data))
        pictures = [name for name in names if name.endswith("jpg")]
        said = [(name, name.encode(), name.replace("jpg", "txt"), None) for name in pictures]
        assert found == [*said, ("alone.txt", None, None, "no_image")]
        wanted = frozenset({f"{folder}/s.tar#c.jpg"})
        assert outcomes(records(Path(folder), data, wanted)) == [("c.jpg", b"c.jpg", "c.txt", None)]


def test_of_several_captions_the_first_counts(tmp_path: Path) -> None:
    said = {
        "a.json": b'{"caption": [null, "one", "two"]}',
        "b.txt": b"txt",
        "b.caption": b"other",
        "b.json": b"{}",
    }
    members = [("a.jpg", b"A"), *list(said.items())[:1], ("b.jpg", b"B"), *list(said.items())[1:]]
    assert [r.caption for r in records(tmp_path, tar(members))] == ["one", "txt"]


def test_names_that_return_are_duplicate_keys(tmp_path: Path) -> None:
    members = [("a.jpg", b"A"), ("a.jpg", b"B"), ("a.png", b"C"), ("b.jpg", b"D"), ("a.jpg", b"E")]
    assert outcomes(records(tmp_path, tar(members))) == [
        ("a.jpg", b"A", None, None),
        ("a.jpg@2", None, None, "duplicate_key"),
        ("a.png", b"C", None, None),
        ("b.jpg", b"D", None, None),
        ("a.jpg@3", None, None, "duplicate_key"),
    ]


def test_a_caption_without_a_picture_is_no_image(tmp_path: Path) -> None:
    members = [("a.txt", b"x"), ("b.jpg", b"B")]
    assert outcomes(records(tmp_path, tar(members))) == [
        ("a.txt", None, None, "no_image"),
        ("b.jpg", b"B", None, None),
    ]


@pytest.mark.parametrize(
    ("name", "data", "problem"),
    [
        ("a.txt", b"\xff", "caption_not_utf8"),
        ("a.json", b"\xff", "caption_not_utf8"),
        ("a.json", b"{", "caption_invalid"),
        ("a.json", b"[1]", "caption_invalid"),
        ("a.json", b'{"caption": 3}', "caption_invalid"),
        ("a.json", b'{"caption": "\\ud800"}', "caption_invalid"),
        ("a.json", b'{"caption": [3]}', "caption_invalid"),
        ("a.json", b'{"caption": []}', None),
        ("a.json", b"{}", None),
    ],
)
def test_captions_that_cannot_be_used_say_why(
    tmp_path: Path, name: str, data: bytes, problem: str | None
) -> None:
    (record,) = records(tmp_path, tar([("a.jpg", b"A"), (name, data)]))
    assert (record.image, record.caption, record.caption_problem) == (b"A", None, problem)


def test_every_cut_keeps_the_good_records_and_counts_one_broken(tmp_path: Path) -> None:
    """Members take 512 bytes of header and 512 of data here; key k is at 2048 k."""
    members = [m for k in range(4) for m in ((f"{k}.jpg", b"x" * 300), (f"{k}.txt", b"caption"))]
    whole = tar(members)
    for cut in range(700, 4 * 2048 + 1, 256):
        *good, broken = records(tmp_path, whole[:cut])
        assert broken.reason == "truncated_tar"
        assert len(good) in (cut // 2048, cut // 2048 + 1)
        assert all(r.image == b"x" * 300 and not r.reason for r in good)
        assert all(r.caption == "caption" for r in good[: cut // 2048])
    assert [r.reason for r in records(tmp_path, whole)] == [None] * 4


def test_what_is_no_tar(tmp_path: Path) -> None:
    assert [r.reason for r in records(tmp_path, b"<html>" * 1000)] == ["not_a_tar"]
    assert [r.reason for r in records(tmp_path, b"")] == ["not_a_tar"]


def test_garbage_in_the_middle_is_damage(tmp_path: Path) -> None:
    data = tar([("a.jpg", b"A")])[:1024] + b"\x07" * 2048
    assert [r.reason for r in records(tmp_path, data)] == [None, "truncated_tar"]


def test_large_members_and_links_are_not_read(tmp_path: Path) -> None:
    buffer = io.BytesIO(tar([("a.jpg", b"x" * (LIMIT + 1))]))
    with tarfile.open(fileobj=buffer, mode="a") as archive:
        link = tarfile.TarInfo("b.jpg")
        link.type, link.linkname = tarfile.SYMTYPE, "/etc/passwd"
        archive.addfile(link)
    assert [(r.reason, r.image) for r in records(tmp_path, buffer.getvalue())] == [
        ("too_many_bytes", None),
        ("not_an_image", None),
    ]


def linked_tar(mode):
    links = [
        ("b.jpg", tarfile.LNKTYPE, "./a.jpg"),
        ("b.txt", tarfile.LNKTYPE, "a.txt"),
        ("sub/c.jpg", tarfile.SYMTYPE, "../z.jpg"),
        ("sub/c.txt", tarfile.SYMTYPE, "../b.txt"),
        ("loop.jpg", tarfile.SYMTYPE, "loop.jpg"),
        ("gone.jpg", tarfile.LNKTYPE, "none.jpg"),
        ("large.jpg", tarfile.SYMTYPE, "zz.jpg"),
    ]
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as archive:
        files = [("a.jpg", b"A"), ("a.txt", b"an a"), ("z.jpg", b"Z"), ("zz.jpg", b"x" * (LIMIT + 1))]
        for name, *rest in [*files[:2], *links, *files[2:]]:
            header = tarfile.TarInfo(name)
            if len(rest) == 2:
                header.type, header.linkname = rest
            else:
                header.size = len(rest[0])
            archive.addfile(header, io.BytesIO(rest[0]))
    return buffer.getvalue()


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_links_are_followed_inside_the_tar(tmp_path, mode):
    assert outcomes(records(tmp_path, linked_tar(mode)))[1:6] == [
        ("b.jpg", b"A", "an a", None),
        ("sub/c.jpg", b"Z", "an a", None),
        ("loop.jpg", None, None, "not_an_image"),
        ("gone.jpg", None, None, "not_an_image"),
        ("large.jpg", None, None, "too_many_bytes"),
    ]


def test_images_that_differ_in_the_extension_have_their_own_captions(tmp_path):
    names = [
        "1.jpg",
        "1.jpg.txt",
        "1.png",
        "1.png.txt",
        "2.jpg",
        "2.png",
        "2.png.txt",
        "3.jpg",
        "3.png",
        "3.txt",
    ]
    found = records(tmp_path, tar([(name, name.encode()) for name in names]))
    assert [r.caption for r in found] == ["1.jpg.txt", "1.png.txt", None, "2.png.txt", "3.txt", "3.txt"]
    assert [r.detail for r in found] == [None] * 4 + ["shares the caption s.tar#3.txt"] * 2


def test_hostile_names_stay_names(tmp_path: Path) -> None:
    names = ["../../up.jpg", "/root.jpg", b"caf\xe9.jpg".decode("utf-8", "surrogateescape")]
    found = records(tmp_path, tar([(name, b"A") for name in names]))
    assert [r.image for r in found] == [b"A"] * 3
    assert all(r.source.encode() for r in found)
    assert [path.name for path in tmp_path.iterdir()] == ["s.tar"]


def test_only_wanted_pictures_are_read(tmp_path: Path) -> None:
    place = f"{tmp_path}/s.tar#b.jpg"
    found = records(tmp_path, tar([("a.jpg", b"A"), ("b.jpg", b"B"), ("c.jpg", b"C")]), frozenset({place}))
    assert [(r.source, r.image) for r in found] == [(place, b"B")]


@pytest.mark.parametrize("place", [0, 1])
@pytest.mark.parametrize("crafted", CRAFTED, ids=lambda name: name)
def test_a_crafted_header_ends_the_tar_with_a_record(tmp_path: Path, crafted: str, place: int) -> None:
    members = tar([("a.jpg", b"A"), ("b.jpg", b"B")])
    data = members[: 1024 * place] + CRAFTED[crafted]("c.jpg") + members[1024 * place :]
    *before, damage = outcomes(records(tmp_path, data))
    assert before == [("a.jpg", b"A", None, None)][:place]
    assert damage[3] == ("truncated_tar" if place else "not_a_tar")
