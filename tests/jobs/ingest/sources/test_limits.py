"""A source gives the same result on both sides of a reader's limit, or its summary names the limit."""

import json

import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.split_layouts import card, image, parse_source, read_all, table, tar

from nextscale.jobs.ingest.sources.caption_marks import remove_marks
from nextscale.jobs.ingest.sources.readers import webdataset
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting

IMAGES = {f"images/{name}.png": image(0) for name in ("a1", "a2", "a3")}
TEXTS = {"kind": "table", "columns": {"text": "text"}}


def read(folder, files, family="t2i", **settings):
    """Write the files, and return the source's records by name, and the summary that a run prints."""
    put(folder, files)
    settings = {"kind": "folder"} | settings
    setting = Setting(family, parse_source(family, folder, **settings))
    said = "\n".join(scan(setting, tree_of(setting)).summary.lines(""))
    return {one.source: one for one in read_all(family, folder, **settings)}, said


def takeout(title, description, **more):
    return json.dumps({"title": title, "description": description, "photoTakenTime": {}} | more, indent=2)


PLAIN = {"meta/train.txt": "a1\na2\n", "meta/test.txt": "a3\n"}
SPLIT_LISTS = {
    "plain": PLAIN,
    "many": PLAIN | {f"meta/kind{n}_train.txt": "a1 -1\na2  1\n" for n in range(120)},
    "partial download": PLAIN | {"meta/test.txt": "".join(f"b{n}.png\n" for n in range(150)) + "a3.png"},
    "flags": {"train_test_split.txt": "images/a1.png 1\nimages/a2.png 1\nimages/a3.png 0\n"},
    "cub": {"train_test_split.txt": "1 1\n2 1\n3 0\n", "images.txt": "1 a1.png\n2 a2.png\n3 a3.png\n"},
    "celeba": {"list_eval_partition.csv": "image_id,partition\na1.png,0\na2.png,0\na3.png,2\n"},
    "words": {"list_eval_partition.txt": "3\nname status\na1.png   train\na2.png   train\na3.png   test\n"},
    "flag column": {"labels.csv": "image,is_train\na1.png,True\na2.png,True\na3.png,False\n"},
    "class labels": {"train_split.txt": "a1.png 0\na2.png 1\n", "test_split.txt": "a3.png 1\n"},
    "late key": {"all.jsonl": lines([{"image": "a1.png"}] * 150 + [{"image": "a3.png", "split": "test"}])},
}


@pytest.mark.parametrize("name", SPLIT_LISTS)
def test_lists_give_the_splits_and_count_as_used(tmp_path, name):
    records, said = read(tmp_path, IMAGES | SPLIT_LISTS[name])
    assert [one.reason for one in records.values()] == [None, None, "test_split"]
    assert ", 0 ignored" in said
    assert "warning" not in said


def test_lists_are_found_among_many_annotations_which_are_only_sampled(tmp_path):
    boxes = {f"meta/{n}.txt": "0 0.5 0.5 0.1 0.1\n" for n in range(120)}
    records, said = read(tmp_path, IMAGES | PLAIN | boxes | {"meta/captions.txt": "a1.png\ta red kite\n"})
    assert (records["images/a1.png"].caption, records["images/a3.png"].reason) == ("a red kite", "test_split")
    assert "give no splits, because a sample of 100" in said
    assert "120 ignored (not searched for captions, because a sample of 100" in said


@pytest.mark.parametrize("count", [100, 101])
@pytest.mark.parametrize("name", ["{}.png.supplemental-metadata.json", "notes/{}.json"])
def test_any_number_of_files_that_describe_one_image_gives_captions(tmp_path, count, name):
    files = {name.format(n): takeout(f"{n}.png", f"kite {n}") for n in range(count)}
    records, _ = read(tmp_path, files | {f"{n}.png": "0" for n in range(count)})
    assert [records[f"{n}.png"].caption for n in range(count)] == [f"kite {n}" for n in range(count)]


def test_each_photo_of_a_takeout_gets_its_own_description(tmp_path):
    names = {
        "a.jpg": "a.jpg.supplemental-metadata.json",
        "a-edited.jpg": "a.jpg.supplemental-metadata.json",
        "a(1).jpg": "a.jpg.supplemental-metadata(1).json",
        "b.jpg": "b.supplemental-metadata.json",
        "c.jpg": "c.jpg.json",
        "c(1).jpg": "c.jpg(1).json",
        f"{'d' * 36}.jpg": f"{'d' * 36}.jpg.suppl.json",
    }
    files = {name: takeout("a.jpg", f"in {name}", people=[{"name": "Ada"}]) for name in names.values()}
    records, said = read(tmp_path, files | dict.fromkeys(names, "0"))
    assert {name: one.caption[3:] for name, one in records.items()} == names
    assert "warning" not in said


@pytest.mark.parametrize(("name", "write"), [("metadata.csv", table), ("all.jsonl", lines)])
def test_captions_may_begin_after_any_number_of_rows(tmp_path, name, write):
    rows = [{"file_name": "images/a1.png", "text": ""}] * 1100 + [
        {"file_name": "images/a3.png", "text": "a kite"}
    ]
    assert read(tmp_path, IMAGES | {name: write(rows)})[0]["images/a3.png"].caption == "a kite"


def test_many_members_of_one_key_keep_their_captions_or_name_the_limit(tmp_path, monkeypatch):
    files = {
        "a.tar": tar({f"shot.{n}.{ending}": b"kite %d" % n for ending in ("png", "txt") for n in range(40)})
    }
    records, _ = read(tmp_path, files, kind="webdataset")
    assert [one.caption for one in records.values()] == [f"kite {n}" for n in range(40)]
    monkeypatch.setattr(webdataset, "_MAX_STRAY_BYTES", 60)
    records, _ = read(tmp_path, files, kind="webdataset")
    assert [one.reason for one in records.values()] == [None] * 10 + ["too_many_bytes"] * 30
    assert "over 60 bytes of captions" in records["a.tar#shot.39.png"].detail


NAMED = {
    "no split is taken from it": IMAGES | {"splits.txt": "a1.png 7\na2.png 8\n"},
    "several folds": IMAGES | {"train1.txt": "a1", "test1.txt": "a2", "train2.txt": "a2", "test2.txt": "a1"},
    "up to 50 subfolders": {f"kind{n}/a.png": "0" for n in range(51)},
    "over 1,048,576 bytes": IMAGES | {"README.md": card({"config_name": "a" * (1 << 20)})},
    "over 50 values": {"a.jsonl": lines({"text": "a", "split": f"test{n}"} for n in range(51))},
    "first 100 rows of the first table": {"a.jsonl": lines([{"text": "a"}] * 100 + [{"split": "test"}])},
    "'text' in its first 100 rows": {"a.jsonl": lines([{"text": "a"}]), "b.jsonl": lines([{"id": 1}] * 101)},
}


@pytest.mark.parametrize("message", NAMED)
def test_what_is_not_applied_is_named(tmp_path, message):
    is_text = "a.jsonl" in NAMED[message]
    settings = {"family": "text", **TEXTS} if is_text else {}
    assert message in read(tmp_path / "beyond", NAMED[message], **settings)[1]
    usual = {"a.jsonl": lines([{"text": "a"}])} if is_text else IMAGES | PLAIN
    assert message not in read(tmp_path / "within", usual, **settings)[1]


def test_a_named_column_of_splits_may_begin_late(tmp_path):
    files = {"a.jsonl": lines([{"text": "a"}] * 300 + [{"text": "b", "split": "test"}])}
    records, _ = read(tmp_path, files, "text", splits={"column": "split"}, **TEXTS)
    assert [one.reason for one in records.values()] == [None] * 300 + ["test_split"]


@pytest.mark.parametrize(
    "form",
    ["<__dj__image> {} <|__dj__eoc|>", "<image>\n{}<|endofchunk|>", "<s>{}</s><pad>", "startseq {} endseq"],
)
def test_markers_of_other_tools_are_no_part_of_a_caption(tmp_path, form):
    for text in ("<sks> kite", "the <video> element", "a <|my-style|>"):
        files = {"a.png": "0", "all.jsonl": lines([{"images": ["a.png"], "text": form.format(text)}])}
        assert read(tmp_path, files)[0]["a.png"].caption == text
    assert remove_marks(form.format("")) is None
