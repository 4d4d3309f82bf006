"""Folders as other tools leave them. The content of each image is its own path, to tell them apart."""

import gzip
import io
import json
import os
import shutil
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import list_files
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_pictures, read_videos
from nextscale.jobs.ingest.sources.readers import folder
from nextscale.jobs.ingest.sources.settings import FolderSource, VideoFolderSource
from nextscale.jobs.ingest.sources.shards import (
    SHARDS,
    contents,
    publish_shards,
    read_shards,
    without_versions,
)

KITE, BOATS = "a red kite, flying", "two boats at a pier"
POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'0' * 64}\nsize 1234567\n"


def write(root, files, *images):
    for name, data in ({name: name for name in images} | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data if isinstance(data, bytes) else data.encode())


def records(root, max_bytes=1000, **settings):
    source = FolderSource(uri=str(root), shard_records=2, **settings)
    found = [r for shard in list_shards("t2i", source) for r in read_pictures(source, shard, max_bytes)]
    return {record.source: record for record in found}


def captions(root, **settings):
    return {name: record.reason or record.caption for name, record in records(root, **settings).items()}


def listing(root):
    return folder.list_shards(FolderSource(uri=str(root)), list_files(str(root)))


def lines(*rows):
    return "".join(f"{json.dumps(row)}\n" for row in rows)


def parquet(**columns):
    buffer = io.BytesIO()
    pq.write_table(pa.table(columns), buffer)
    return buffer.getvalue()


def zipped(files, method=zipfile.ZIP_DEFLATED):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return buffer.getvalue()


def coco(*said, name="{}.jpg"):
    images = [{"id": n, "file_name": name.format(n), "coco_url": f"http://a.example/{n}.jpg"} for n in (0, 1)]
    notes = [{"image_id": number, "caption": caption} for number, caption in said]
    return json.dumps({"licenses": [{"id": 1}], "images": images, "annotations": notes})


ROWS = [{"image": "im/a.jpg", "caption": KITE}, {"image": "im/b.jpg", "caption": BOATS}]
CSV = f'file_name,text\na.jpg,"{KITE}"\nb.jpg,{BOATS}\n'
LISTS = [
    ("im/metadata.csv", CSV),
    ("im/metadata.csv.gz", gzip.compress(CSV.encode())),
    ("im/metadata.csv", CSV.replace("file_name", "Photo_File_Name").encode("utf-16")),
    ("im/metadata.parquet", parquet(file_name=["a.jpg", "b.jpg"], text=[[KITE], [BOATS]], md5=[b"1", b"2"])),
    ("metadata.jsonl", lines(*({"file_names": [row["image"]], "prompt": row["caption"]} for row in ROWS))),
    ("train.tsv", f"filepath\ttitle\nim/a.jpg\t{KITE}\n./im//b.jpg\t{BOATS}\n"),
    ("train.tsv", f"{KITE}\tim\\a.jpg\n{BOATS}\t.\\IM\\B.JPG\n"),
    ("train.txt", f"im/a.jpg|{KITE}\nim/b.jpg|{BOATS}\n"),
    ("captions.txt", f"a.jpg#0\t{KITE}\na.jpg#1\ta toy in the sky\nb.jpg#0\t{BOATS}\n"),
    ("train.csv", f"image_id;label;what\na;kite;{KITE}\nb;boat;{BOATS}\n"),
    ("lists/train.json", json.dumps(ROWS, indent=1)),
    ("lists/train.json", lines(*ROWS)),
    ("lists/train.jsonl", lines(*ROWS).replace("im/", "../im/")),
    ("train.json", json.dumps({"version": 1, "data": ROWS})),
    ("train.json", json.dumps([[row["image"], row["caption"]] for row in ROWS])),
    ("train.json", json.dumps({"im/a.jpg": KITE, "im/b.jpg": BOATS})),
    ("meta_cap.json", json.dumps({"a": {"caption": KITE, "tags": "kite"}, "b": {"caption": BOATS}})),
    ("train.jsonl", lines(*ROWS).replace("im/", "{root}/im/")),
    ("train.jsonl", lines(*ROWS).replace("im/", "D:\\\\data\\\\im\\\\")),
    ("train.jsonl", lines(*ROWS).replace("im/", "{name}/im/")),
    ("lists.zip", zipped({"train.json": json.dumps(ROWS)})),
]


@pytest.mark.parametrize(("name", "content"), LISTS, ids=[name for name, _ in LISTS])
def test_a_list_gives_the_captions(tmp_path, name, content):
    if isinstance(content, str):
        content = content.replace("{root}", str(tmp_path)).replace("{name}", tmp_path.name)
    write(tmp_path, {name: content}, "im/a.jpg", "im/b.jpg")
    found = {name: (record.image, record.caption) for name, record in records(tmp_path).items()}
    assert found == {"im/a.jpg": (b"im/a.jpg", KITE), "im/b.jpg": (b"im/b.jpg", BOATS)}
    assert f"{tmp_path}/{name}" in listing(tmp_path).companions


def test_each_split_has_its_own_metadata_and_nothing_vanishes(tmp_path):
    train = "file_name,text,score,mask_file_name\n" + "".join(
        f"{name},{BOATS},0.5,{mask}\n"
        for name, mask in [
            ("sub/café.jpg", "m.png"),
            ("b.jpg", ""),
            ("", ""),
            ("../../x.jpg", ""),
            ("/elsewhere/unnamed.jpg", ""),
        ]
    )
    images = [
        "train/sub/cafe\u0301.jpg",
        "train/m.png",
        "train/unnamed.jpg",
        "test/a.jpg",
        "test/b.jpg",
        "b.jpg",
    ]
    write(tmp_path, {"x.jpg": "outside"})
    write(root := tmp_path / "set", {"train/metadata.csv": train, "test/metadata.csv": CSV}, *images)
    assert captions(root, splits="all") == {
        "b.jpg": None,
        "test/a.jpg": KITE,
        "test/b.jpg": BOATS,
        images[0]: BOATS,
        "train/unnamed.jpg": None,
        "train/metadata.csv#000000001": "missing_file",
        "train/metadata.csv#000000002": "no_image",
        "train/metadata.csv#000000003": "bad_path",
        "train/metadata.csv#000000004": "bad_path",
    }
    assert json.loads(records(root)[images[0]].metadata) == {"score": 0.5, "mask_file_name": "m.png"}
    assert list(listing(root).ignored) == [f"{root}/train/m.png"]
    assert 'train/metadata.csv: 5 rows, paths in "file_name", captions in "text"' in listing(root).notes[1]


def test_a_bad_row_costs_only_itself(tmp_path):
    rows = [lines(ROWS[0]), "{\n", '{"image": "\\ud800.jpg"}\n', lines({"image": "im/b.jpg", "caption": 7})]
    write(tmp_path, {"a.jsonl": "".join(rows)}, "im/a.jpg", "im/b.jpg")
    found = [(r.caption, r.reason or r.caption_problem) for r in records(tmp_path).values()]
    assert found == [(KITE, None), (None, "caption_invalid"), (None, "not_json"), (None, "bad_path")]


def test_the_hub_cache_is_read_through_its_links(tmp_path):
    write(tmp_path / "blobs", {"0": CSV, "1": "A", "2": "B"})
    (snapshot := tmp_path / "snapshots/abc").mkdir(parents=True)
    for number, name in enumerate(["metadata.csv", "a.jpg", "b.jpg"]):
        os.symlink(f"../../blobs/{number}", snapshot / name)
    assert captions(snapshot) == {"a.jpg": KITE, "b.jpg": BOATS}


def test_coco_finds_the_folder_of_each_annotation_file(tmp_path):
    files = {
        "annotations/captions_train2017.json": coco((0, KITE), (0, "a toy"), (1, "lost"), (7, "of no image")),
        "annotations/captions_val2017.json": coco((1, BOATS)),
        "annotations/instances_val2017.json": "not even opened",
    }
    write(tmp_path, files, "train2017/0.jpg", "val2017/0.jpg", "val2017/1.jpg")
    assert captions(tmp_path) == {
        "train2017/0.jpg": KITE,
        "val2017/0.jpg": None,
        "val2017/1.jpg": BOATS,
        "annotations/captions_train2017.json#000000001": "missing_file",
        "annotations/captions_train2017.json#000000002": "no_image",
    }
    assert json.loads(records(tmp_path)["train2017/0.jpg"].metadata)["other_captions"] == ["a toy"]


@pytest.mark.parametrize(
    ("header", "error", "setting"),
    [
        ("image,short_caption,long_caption", "short_caption, long_caption", {"caption_key": "long_caption"}),
        (
            "input_file_name,output_file_name,text",
            "input_file_name, output_file_name",
            {"image_key": "input_file_name"},
        ),
    ],
)
def test_an_ambiguous_guess_is_an_error_that_a_setting_answers(tmp_path, header, error, setting):
    second = "b.jpg" if "image_key" in setting else "a kite"
    write(tmp_path, {"metadata.csv": f"{header}\na.jpg,{second},{BOATS}\n"}, "a.jpg", "b.jpg")
    with pytest.raises(UserError, match=f"{error}.*{next(iter(setting))}"):
        records(tmp_path)
    assert captions(tmp_path, **setting)["a.jpg"] == BOATS
    with pytest.raises(UserError, match=f"columns found: {header.replace(',', ', ')}"):
        records(tmp_path, caption_key="none")
    assert set(captions(tmp_path, caption_key="").values()) == {None}


@pytest.mark.parametrize(
    ("name", "content", "captioned"),
    [
        ("captions.csv", CSV, "ab"),
        (
            "list.csv",
            "image,text,caption\na.jpg,one b,two c\nb.jpg,x y,z w\nc.jpg,u v,s t\ngone.jpg,a b,c d\n",
            "ab",
        ),
        ("metadata.csv", CSV.replace(".jpg", "1.jpg"), "a"),
        ("labels.csv", "file_name,label,date\na.jpg,golden retriever,2020-01-01 12:00\n", ""),
        ("credits.csv", "file,author,license\na.jpg,Ann van Berg,All rights reserved\n", ""),
        ("urls.csv", f"url,text\nhttp://a.example/a.jpg,{BOATS}\n", ""),
        ("rows.parquet", parquet(file_name=["a.jpg"], image=[bytes(range(256)) * 9], text=[KITE]), ""),
        ("notes.txt", "Thanks for a.jpg, and the others.\n", ""),
        ("config.json", '{"name": "a", "size": [1, 2]}', ""),
        ("book.csv", b"PK\3\4", ""),
        ("broken.json", "[" * 100_000, ""),
    ],
    ids=lambda value: value[:12] if isinstance(value, str) else "",
)
def test_a_table_that_merely_lies_there_changes_no_listing(tmp_path, name, content, captioned):
    write(tmp_path, {f"{stem}.txt": "from a file" for stem in captioned}, "a.jpg", "b.jpg", "c.jpg")
    before = listing(tmp_path)
    write(tmp_path, {name: content})
    assert listing(tmp_path) == before
    assert not listing(tmp_path).companions


def test_settings_name_columns_by_number_and_come_before_caption_files(tmp_path):
    write(tmp_path, {"list.tsv": f"a.jpg\t{KITE}\t{BOATS}\n", "a.txt": "from a file"}, "a.jpg")
    assert captions(tmp_path) == {"a.jpg": "from a file"}
    assert captions(tmp_path, image_key=1, caption_key=3) == {"a.jpg": BOATS}


def test_a_stored_listing_needs_no_list_and_notices_an_edit(tmp_path):
    write(root := tmp_path / "set", {"metadata.csv": f"{CSV}gone.jpg,lost\n"}, "a.jpg", "b.jpg")
    source = FolderSource(uri=str(root), shard_records=1)
    before = list_shards("t2i", source)
    publish_shards(Output(str(tmp_path / "out")), without_versions(before))
    write(root, {"metadata.csv": f"{CSV}gone.jpg,lost\n".replace("boats", "ships")})
    after = list_shards("t2i", source)
    pairs = list(zip(before, after, strict=True))
    assert [one.files[0].version == other.files[0].version for one, other in pairs] == [True, False, True]
    assert [contents(source, one) == contents(source, other) for one, other in pairs] == [True, False, True]
    (root / "metadata.csv").unlink()
    stored = read_shards(str(tmp_path / "out"))
    assert [r.caption for shard in stored for r in read_pictures(source, shard, 99)] == [KITE, BOATS, None]


def test_a_plain_folder_is_stored_in_the_first_format(tmp_path):
    write(tmp_path / "set", {"a.txt": KITE}, "a.jpg", "a.png")
    publish_shards(Output(str(tmp_path)), list_shards("t2i", FolderSource(uri=str(tmp_path / "set"))))
    table = read_table(str(tmp_path / SHARDS))
    assert (table.column_names[-1], table.schema.metadata) == ("version", None)


def test_videos_have_the_same_layouts(tmp_path):
    metadata = lines({"file_name": "a.mp4", "text": KITE, "fps": 24}, {"file_name": "b.mp4", "text": BOATS})
    write(tmp_path, {"metadata.jsonl": metadata, "clips.zip": zipped({"b.mp4": "B"})}, "a.mp4", "a.jpg")
    source = VideoFolderSource(uri=str(tmp_path))
    found = [r for shard in list_shards("video", source) for r in read_videos(source, shard, 99)]
    assert [(r.source, r.video, r.caption, r.metadata) for r in found] == [
        ("a.mp4", f"{tmp_path}/a.mp4", KITE, '{"fps":24}'),
        ("clips.zip#b.mp4", b"B", BOATS, None),
    ]


@pytest.mark.parametrize("name", ["a.txt", "metadata.csv", "metadata.parquet", "more.zip", "a.jpg"])
def test_git_lfs_pointers_are_named(tmp_path, name):
    write(tmp_path, {name: POINTER}, "a.jpg")
    with pytest.raises(UserError, match=rf"{name}.*git lfs pull"):
        records(tmp_path)


# kohya ---------------------------------------------------------------------------------------


def test_the_name_of_a_folder_is_the_caption_of_images_without_one(tmp_path):
    plain = ["2019_rome/a.jpg", "01_intro/a.jpg", "1_2/a.jpg"]
    write(tmp_path, {"10_zwx kite/a.txt": KITE}, "10_zwx kite/a.jpg", "10_zwx kite/b.jpg", *plain)
    assert captions(tmp_path) == {"10_zwx kite/a.jpg": KITE, "10_zwx kite/b.jpg": "zwx kite"} | dict.fromkeys(
        plain
    )


@pytest.mark.parametrize(
    ("text", "several_in_kohya", "several_elsewhere"),
    [
        ("zwx, kite, beach\r\na red kite over a beach\r\nkite, sand, sea\r\n", True, True),
        ("A man rides a horse.\rA person on a brown horse.\rTwo legs of a rider.", True, True),
        (
            "a red kite flying high over a sandy beach\na toy in the blue sky above the open sea",
            True,
            True,
        ),
        ("zwx, kite,\nzwx, beach,", True, True),
        ("一只红色的风筝\n海滩上的风筝", True, False),
        ("A kite flies.\nThe sky is blue.", True, False),
        ("Subject: a kite\nStyle: a photo of a kite", True, False),
        ("A red kite flies over a wide\nsandy beach.", False, False),
        ("a red kite flying over\nthe beach", False, False),
        ("a photo of a\nkite", False, False),
        (
            "a red kite flying high above a long sandy\nbeach where children build castles near\nwater",
            False,
            False,
        ),
        ("A kite flies. It is red.\n\nA beach lies below the kite.", False, False),
        (" one line \n\n", False, False),
    ],
)
def test_lines_are_captions_of_their_own_unless_they_are_prose(
    tmp_path, text, several_in_kohya, several_elsewhere
):
    write(tmp_path, {"5_zwx/a.txt": text, "other/a.txt": text}, "5_zwx/a.jpg", "other/a.jpg")
    first, *others = text.splitlines()
    for record, several in zip(
        records(tmp_path).values(), (several_in_kohya, several_elsewhere), strict=True
    ):
        metadata = json.loads(record.metadata or "{}")
        assert (record.caption, metadata) == ((first, {"other_captions": others}) if several else (text, {}))


# Zip files -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "method", [zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA]
)
def test_a_zip_file_is_read_like_a_folder(tmp_path, method):
    members = {"a.jpg": "A" * 500, "a.txt": KITE, "__MACOSX/._a.jpg": "x", "in\\b.jpg": "B", "../c.jpg": ""}
    write(
        tmp_path / "set",
        {"s.zip": zipped(members | {"in/metadata.csv": f"file_name,text\nb.jpg,{BOATS}"}, method)},
    )
    assert [(r.source, r.image, r.caption, r.group) for r in records(tmp_path / "set").values()] == [
        ("s.zip#../c.jpg", b"", None, "s.zip#.."),
        ("s.zip#a.jpg", b"A" * 500, KITE, "s.zip"),
        ("s.zip#in/b.jpg", b"B", BOATS, "s.zip#in"),
    ]


def test_coco_is_read_as_it_is_downloaded(tmp_path):
    annotations = zipped({"annotations/captions_val2017.json": coco((0, KITE), (1, BOATS))})
    write(
        tmp_path,
        {"annotations.zip": annotations, "val2017.zip": zipped({f"val2017/{n}.jpg": "A" for n in "01"})},
    )
    assert captions(tmp_path) == {"val2017.zip#val2017/0.jpg": KITE, "val2017.zip#val2017/1.jpg": BOATS}


def test_a_zip_file_beside_its_unpacked_content_is_not_opened(tmp_path):
    write(tmp_path, {"s.zip": zipped({"im/a.jpg": "A"})})
    shutil.unpack_archive(tmp_path / "s.zip", tmp_path)
    assert list(records(tmp_path)) == ["im/a.jpg", "s.zip"]


def changed_in_directory(data, offset, value):
    """The archive with other bytes in the directory's entry for its last member."""
    at = data.rindex(b"PK\1\2") + offset
    return data[:at] + value + data[at + len(value) :]


@pytest.mark.parametrize(
    ("change", "reasons"),
    [
        (lambda data: data, [None, "too_many_bytes"]),
        (lambda data: changed_in_directory(data, 24, b"\x09\0\0\0"), [None, "damaged"]),  # a false size
        (lambda data: changed_in_directory(data, 42, bytes(4)), [None, "damaged"]),  # the first one's bytes
        (lambda data: changed_in_directory(data, 8, b"\1"), [None, "unsupported_format"]),  # encrypted
        (lambda data: data[:40] + b"??" + data[42:], ["damaged", "too_many_bytes"]),
        (lambda data: data[:-30], ["damaged"]),
    ],
)
def test_bombs_and_damage_are_records(tmp_path, change, reasons):
    write(tmp_path, {"s.zip": change(zipped({"a.jpg": bytes(range(99)), "b.jpg": bytes(1 << 20)}))})
    assert [record.reason for record in records(tmp_path).values()] == reasons
