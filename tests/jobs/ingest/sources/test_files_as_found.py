"""Sources of known kinds in the forms in which they are published, saved again or typed."""

import gzip
import io
import json
import lzma
import tarfile
import unicodedata

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.jobs.ingest.sources.listed_files import ignored, lines, listing_of, put, read_all

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.read import (
    read_dialogues,
    read_edits,
    read_pictures,
    read_texts,
    read_videos,
)

LIMIT = 1000
TEXTS = ["a café", "two\u2028lines", "a child’s kite"]
RECORDS = [{"text": text} for text in TEXTS]
LINES = lines(RECORDS)
EDITS = "input_image_name,instruction,output_image_name\n"


def table(path, **columns):
    path.parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table(columns), path)


def tar_gz(members):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as tar:
        for name, content in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(content)
            tar.addfile(header, io.BytesIO(content))
    return file.getvalue()


def turns(question, answer):
    return [{"from": "human", "value": question}, {"from": "gpt", "value": answer}]


TEXT_FILES = {
    "dolma.json.gz": gzip.compress(LINES.encode()),
    "a.JSON.zst": pa.compress(LINES.encode(), "zstd", asbytes=True),
    "lines.json": LINES,
    "array.json": json.dumps(RECORDS),
    "array.json.xz": lzma.compress(json.dumps(RECORDS, indent=2).encode("utf-16")),
    "indented.jsonl": "".join(json.dumps(record, indent=2) for record in RECORDS),
    "mac.jsonl": LINES.replace("\n", "\r"),
    "windows.jsonl": LINES.replace("\n", "\r\r\n \r\n").encode("utf-8-sig"),
    "powershell.jsonl": LINES.encode("utf-16"),
    "ansi.jsonl": LINES.replace("\u2028", "\\u2028").encode("cp1252"),
    "capitals.jsonl": LINES.replace('"text"', '"Text"'),
}


@pytest.mark.parametrize("name", TEXT_FILES)
def test_texts_are_read_in_every_form_of_json(tmp_path, name):
    put(tmp_path, {name: TEXT_FILES[name], "dataset_info.json": '{\n "size": 3\n}'})
    source = kinds.TextJsonlSource(uri=str(tmp_path))
    assert [record.text for record in read_all(read_texts, source, LIMIT)] == TEXTS
    assert ignored(source) == {"dataset_info.json": "JSON without a text in 'text' in its first 100 records"}


def test_damage_in_json_of_any_form_is_a_record(tmp_path):
    cut = {"a.json": json.dumps(RECORDS)[:-9], "b.json.gz": gzip.compress(LINES.encode())[:20]}
    put(tmp_path, cut | {"c.jsonl": '{"x": ' + "[" * 5000 + "\n" + LINES})
    reasons = [
        record.reason for record in read_all(read_texts, kinds.TextJsonlSource(uri=str(tmp_path)), LIMIT)
    ]
    assert reasons == [None, None, "damaged", "damaged", "not_json", None, None, None]


@pytest.mark.parametrize(("name", "separator"), [("a.csv", ","), ("a.TSV", "\t"), ("a.csv.gz", ";")])
def test_inch_signs_do_not_merge_the_clips_of_koala(tmp_path, name, separator):
    captions = ['a 12" record', "a disc", 'a 7" record', "a disc stops"]
    rows = [["Video ID", "URL", "Timestamp", "Caption", "Motion Score"]]
    rows += [[f"abc_{number}", "", '"[1.0, 2.0]"', one, '"4,5"'] for number, one in enumerate(captions)]
    content = "".join(separator.join(row) + "\r" for row in rows).encode()
    put(
        tmp_path, {name: gzip.compress(content) if "gz" in name else content, "abc.mp4": "A", "b.tsv": "x\ty"}
    )
    source = kinds.KoalaSource(uri=str(tmp_path), shard_records=3)
    found = read_all(read_videos, source, LIMIT)
    assert [(record.caption, record.reason) for record in found] == [(one, None) for one in captions]
    assert json.loads(found[0].metadata)["motion_score"] == 4.5
    assert ignored(source) == {"b.tsv": "a table with other columns"}


def edits(folder, **settings):
    source = kinds.RealEditSource(uri=str(folder), shard_records=2, **settings)
    return [record.reason or record.instruction for record in read_all(read_edits, source, LIMIT)]


def test_a_typing_mistake_costs_one_edit(tmp_path):
    typed = ["Fix it", '"Add a boat', "Darker", "Remove it, and crop", '"Lighter, please"']
    put(
        tmp_path,
        {"a.csv": EDITS + "".join(f"0.jpg,{one},1.jpg\n" for one in typed), "0.jpg": "A", "1.jpg": "B"},
    )
    assert edits(tmp_path) == ["Fix it", "not_csv", "Darker", "not_csv", "Lighter, please"]


@pytest.mark.parametrize("path", ["im\\é.jpg", ".\\im\\é.jpg", " im/é.jpg ", "{}/im/é.jpg"])
def test_the_paths_of_edits_may_be_written_as_on_any_system(tmp_path, path):
    path = path.format(tmp_path)
    put(tmp_path, {"a.csv": f"{EDITS}{path},Fix it,{path}\n", unicodedata.normalize("NFD", "im/é.jpg"): "A"})
    assert edits(tmp_path) == ["Fix it"]


def test_edits_are_read_in_the_cache_of_the_hub_and_through_no_other_link(tmp_path):
    put(
        tmp_path,
        {"blobs/1": f"{EDITS}0.jpg,Fix it,0.jpg\n0.jpg,Fix it,1.jpg\n", "blobs/2": "A", "refs/3": "B"},
    )
    (snapshot := tmp_path / "snapshots/abc").mkdir(parents=True)
    for name, target in {"a.csv": "blobs/1", "0.jpg": "blobs/2", "1.jpg": "refs/3"}.items():
        (snapshot / name).symlink_to(f"../../{target}")
    assert edits(snapshot) == ["Fix it", "bad_path"]


def test_edits_whose_images_are_elsewhere_say_where(tmp_path):
    put(tmp_path, {"a.csv": f"input_url,{EDITS}https://a.example/0.jpg,0.jpg,Fix it,1.jpg\n"})
    with pytest.raises(UserError, match=r"not fetched by URL\. Download them"):
        edits(tmp_path)
    put(tmp_path, {"images/0.jpg": "A", "images/1.jpg": "B"})
    with pytest.raises(UserError, match="Set image_folder: images"):
        edits(tmp_path)
    assert edits(tmp_path, image_folder="images") == ["Fix it"]


def uniworld(folder):
    pairs = [[f"{number}/a.png", f"{number}/b.png"] for number in range(3)]
    records = [{"image": pair, "conversations": turns("<image> Add a hat.", "<gen_image>")} for pair in pairs]
    put(
        folder,
        {f"data/add/{name}": name for pair in pairs for name in pair} | {"data/remove/0/a.png": "other"},
    )
    put(
        folder,
        {"json/add.json": json.dumps(records), "json/t2i.json": json.dumps([records[0] | {"image": "x"}])},
    )
    return kinds.UniWorldSource(uri=str(folder), shard_records=1)


@pytest.mark.parametrize(
    "index",
    [
        None,
        "data\\add,json\\add.json",
        "JSON;Image root\rjson/add.json;data/add\r",
        "{0}/data/add,{0}/json/add.json,true",
    ],
)
def test_uniworld_is_read_without_its_index_or_with_any_form_of_it(tmp_path, index):
    source = uniworld(tmp_path)
    if index:
        put(tmp_path, {"data.txt": index.format(tmp_path).encode("utf-16")})
    found = read_all(read_edits, source, LIMIT)
    assert [(one.inputs, one.output) for one in found] == [
        ((b"%d/a.png" % n,), b"%d/b.png" % n) for n in range(3)
    ]
    assert list(ignored(source)) == ["json/t2i.json"]


def test_uniworld_needs_its_index_if_two_folders_fit(tmp_path):
    source = uniworld(tmp_path)
    put(tmp_path, {"data/remove/0/b.png": "other", "data/remove/1/a.png": "other"})
    with pytest.raises(UserError, match=r"data/add, data/remove\. Write a data\.txt"):
        listing_of(source)


def test_the_code_of_megamath_is_ignored(tmp_path):
    table(tmp_path / "megamath-code/0.parquet", repo_info=["x"])
    source = kinds.MegaMathSource(uri=str(tmp_path))
    with pytest.raises(UserError, match=r"no column 'text'.*columns: repo_info"):
        read_all(read_texts, source, LIMIT)
    table(tmp_path / "megamath-web/0.parquet", text=TEXTS)
    assert [record.text for record in read_all(read_texts, source, LIMIT)] == TEXTS
    assert list(ignored(source)) == ["megamath-code/0.parquet"]


@pytest.mark.parametrize("is_packed", [True, False])
def test_the_json_subsets_of_llava_onevision_are_read(tmp_path, is_packed):
    names = {
        "one": "docs/1.png",
        "two": "docs/2.png",
        "again": "docs/1.png",
        "none": None,
        "lost": "docs/9.png",
    }
    records = [{"image": name, "conversations": turns("<image>?", answer)} for answer, name in names.items()]
    images = {"docs/2.png": b"2", "./docs/1.png": b"1"}
    files = (
        {f"{n}.tar.gz": tar_gz({name: images[name]}) for n, name in enumerate(images)}
        if is_packed
        else images
    )
    put(tmp_path / "ureader_kg", files | {"ureader_kg_processed.json": json.dumps([*records, 7])})
    put(tmp_path, {"ureader_qa/docs/1.png": "other", "ureader_qa/docs/2.png": "other"})
    table(tmp_path / "z/0.parquet", image=[None], conversations=[turns("?", "table")], data_source=["z"])
    source = kinds.LlavaOneVisionSource(uri=str(tmp_path))
    first, *found = read_all(read_dialogues, source, LIMIT)
    assert (first.subset, {one.subset for one in found}) == ("z", {"ureader_kg"})
    assert {one.reason or one.turns[1].text: one.images for one in found} == {
        "one": (b"1",),
        "two": (b"2",),
        "again": (b"1",),
        "none": (),
        "no_file": (),
        "no_dialogue": (),
    }
    wanted = [one for one in found if one.images == (b"2",)]
    assert read_all(read_dialogues, source, LIMIT, frozenset({wanted[0].source})) == wanted


def test_the_columns_of_parquet_are_guessed_unless_they_are_ambiguous(tmp_path):
    source = kinds.ParquetSource(uri=str(tmp_path))
    table(tmp_path / "a.parquet", key=["a1"], sha=[b"\xff"], jpg=[b"A"], txt=["a kite"])
    assert [(one.image, one.caption) for one in read_all(read_pictures, source, LIMIT)] == [(b"A", "a kite")]
    assert listing_of(source).notes == ["images in column 'jpg', captions in column 'txt'"]
    table(tmp_path / "a.parquet", before=[b"A"], after=[b"B"], caption=["a kite"])
    with pytest.raises(UserError, match=r"the images: before, after\. Choose one with image_column"):
        listing_of(source)
