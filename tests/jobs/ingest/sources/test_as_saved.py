"""Workbooks, captions and splits as other tools save them give what their user sees."""

import datetime
import io
import json

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.split_layouts import fates_by_text, image, parquet, read_all, tar
from tests.jobs.ingest.sources.test_splits import summary_of
from tests.jobs.ingest.sources.test_table_formats import arrow
from tests.pipelines.inbox import encode_image

import nextscale
from nextscale.infra.errors import UserError

TEXTS = {"kind": "table", "columns": {"text": "text"}}
WESTERN = [
    "café au lait",
    "crème brûlée",
    "a naïve painting",
    "a dog\u2019s bowl",
    "£5 note",
    "Tromsø",
    "crêpe",
]
CHINESE = ["红色的花", "一只猫", "海边日落", "城市夜景", "白色背景", "一只小狗在草地上"]


def workbook(rows, merged=(), formats=None, cells=None):
    book = openpyxl.Workbook()
    for row in rows:
        book.active.append(row)
    for place in merged:
        book.active.merge_cells(place)
    for place, form in (formats or {}).items():
        book.active[place].number_format = form
    for place, value in (cells or {}).items():
        book.active[place] = value
    book.save(buffer := io.BytesIO())
    return buffer.getvalue()


def captioned(captions):
    pairs = ({f"{n}.png": image(n), f"{n}.txt": one} for n, one in enumerate(captions))
    return {name: data for pair in pairs for name, data in pair.items()}


def read_captions(folder, files, kind="folder"):
    put(folder, {"all.tar": tar(files)} if kind == "webdataset" else files)
    return [one.caption for one in read_all("t2i", folder, kind=kind)]


def test_a_merged_cell_belongs_to_each_row_but_a_tall_record_is_read_once(tmp_path):
    rows = [
        ["Texts"],
        ["split", "text"],
        ["train", "a"],
        [None, "b"],
        ["test", "c"],
        [None, "d"],
        ["train", "e"],
    ]
    book = workbook([*rows, [], ["train", "f"]], ["A1:B1", "A3:A4", "A5:A6", "A7:A8", "B7:B8"])
    found = fates_by_text("text", tmp_path, {"rows.xlsx": book}, **TEXTS)
    assert found == dict.fromkeys("abef", "train") | dict.fromkeys("cd", "test_split")
    assert len(read_all("text", tmp_path, **TEXTS)) == 6


@pytest.mark.parametrize(
    ("value", "form", "shown"),
    [
        (0.25, "0%", "25%"),
        (0.1234, "0.0%", "12.3%"),
        (42, "00000", "00042"),
        (5.555, "0.0", "5.555"),
        (datetime.date(2024, 1, 5), "mm-dd-yy", "2024-01-05"),
        (datetime.datetime(2024, 1, 5), "yyyy-mm-dd h:mm", "2024-01-05 00:00:00"),
        ("#DIV/0!", "General", None),
        ("#1 fan", "General", "#1 fan"),
    ],
)
def test_a_cell_gives_what_it_shows(tmp_path, value, form, shown):
    put(tmp_path, {"rows.xlsx": workbook([["text", "n"], [value, 1]], formats={"A2": form})})
    assert [one.text for one in read_all("text", tmp_path, **TEXTS)] == [shown]


def test_a_percentage_is_still_a_number_in_a_condition(tmp_path):
    book = workbook([["text", "score"], ["a", 0.25], ["b", 0.75]], formats={"B2": "0%", "B3": "0%"})
    put(tmp_path, {"rows.xlsx": book})
    found = read_all("text", tmp_path, **TEXTS, where={"score": {"min": 0.5}})
    assert [one.reason for one in found] == ["fails_condition", None]


def test_a_row_far_below_the_table_is_read_and_a_lock_file_is_not(tmp_path):
    book = workbook([["text", "n"], ["a", 1]], cells={"A5000": "b"})
    files = {"rows.xlsx": book, "~$rows.xlsx": b"\x04Jane"}
    assert fates_by_text("text", tmp_path, files, **TEXTS) == {"a": "train", "b": "train"}


@pytest.mark.parametrize(
    ("saved", "caption"),
    [
        ('{"short": "a kite", "long": "a kite at dusk"}', "a kite"),
        ('{"id": "17", "caption": "a kite"}', "a kite"),
        ("{'<OD>': 'a kite'}", "a kite"),
        ("[trigger], a kite", "a kite"),
        ("a kite of [trigger]", "a kite of"),
        ("#N/A", None),
        ('{"scene": "a beach", "style": "ink"}', ...),
        ('{"subject": "a cat", "medium": "oil paint"}', ...),
        ('{"description": "a wall", "texture": "rough"}', ...),
        ('{"url": "http://a.example/b.jpg"}', ...),
        ('{"short_description": "a kite", "objects": ["kite"]}', ...),
        ("a <sks> kite [detail], {red}", ...),
    ],
)
def test_a_caption_loses_only_what_another_tool_put_around_it(tmp_path, saved, caption):
    assert read_captions(tmp_path, captioned([saved])) == [saved if caption is ... else caption]


@pytest.mark.parametrize("kind", ["folder", "webdataset"])
@pytest.mark.parametrize(("code_page", "captions"), [("cp1252", WESTERN), ("gbk", CHINESE)])
def test_short_captions_share_a_code_page_and_utf8_stays(tmp_path, kind, code_page, captions):
    files = captioned([*(one.encode(code_page) for one in captions), "Zürich 海".encode()])
    assert read_captions(tmp_path, files, kind) == [*captions, "Zürich 海"]


def curate_captions(folder, kind):
    overrides = {"sources.t2i": {"kind": kind, "uri": str(folder / "in")}}
    overrides |= {"curation.t2i.captions.fallback": "a {folder}"}
    project = nextscale.Project("folder", folder / "home", overrides, fit="off")
    project.run("t2i/captioned")
    documents = (json.loads(one["json"]) for one in project.webdataset("t2i/captioned"))
    return sorted(one["segments"][0]["text"] for one in documents)


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["parquet", "webdataset"])
def test_a_class_number_gives_the_fallback_caption_and_an_unknown_one_gives_none(tmp_path, kind):
    labels, names = [0, 1, -1, 7], ["rose", "tulip"]
    photos = [encode_image(n) for n in range(len(labels))]
    if kind == "parquet":
        features = {"info": {"features": {"label": {"names": names, "_type": "ClassLabel"}}}}
        table = pa.table({"image": photos, "label": labels}, metadata={"huggingface": json.dumps(features)})
        pq.write_table(table, buffer := io.BytesIO())
        put(tmp_path / "in", {"all.parquet": buffer.getvalue()})
    else:
        pairs = ({f"{n}.cls": b"%d" % label, f"{n}.png": photos[n]} for n, label in enumerate(labels))
        members = {name: data for pair in pairs for name, data in pair.items()}
        put(tmp_path / "in", {"all.tar": tar(members), "classnames.txt": "\r\n\r\n".join(names)})
    assert [one for one in curate_captions(tmp_path, kind) if one != "a"] == ["a rose", "a tulip"]


def test_the_shards_of_an_earlier_save_are_left_out(tmp_path):
    names = {"data-00000-of-00001.arrow": "new", "data-00001-of-00002.arrow": "removed"}
    files = {name: arrow([{"text": text}]) for name, text in names.items()}
    assert len(fates_by_text("text", tmp_path / "unknown", files, **TEXTS)) == 2
    files["state.json"] = json.dumps({"_data_files": [{"filename": "data-00000-of-00001.arrow"}]})
    assert fates_by_text("text", tmp_path / "saved", files, **TEXTS) == {"new": "train"}
    files["state.json"] = files["state.json"].replace("00001", "00003")
    with pytest.raises(UserError, match=r"state\.json: it lists data-00000-of-00003\.arrow, but"):
        fates_by_text("text", tmp_path / "lost", files, **TEXTS)


@pytest.mark.parametrize(
    ("row", "is_copy"), [({"id": 1, "score": 0.5}, False), ({"id": 1, "image": b"B"}, True)]
)
def test_a_saved_dataset_is_read_unless_a_parquet_file_repeats_it(tmp_path, row, is_copy):
    put(
        tmp_path,
        {"data.arrow": arrow([{"id": 1, "image": b"A", "text": "a kite"}]), "a.parquet": parquet([row])},
    )
    assert [one.image for one in read_all("t2i", tmp_path, kind="parquet")] == [b"B" if is_copy else b"A"]


def test_the_rows_of_a_workbook_keep_their_names_if_a_cell_is_edited(tmp_path):
    for first in ("a", "a longer text"):
        put(tmp_path / first, {"rows.xlsx": workbook([["text", "n"], [first, 1], ["b", 2], ["c", 3]])})
        found = read_all("text", tmp_path / first, **TEXTS, shard_records=2)
        assert [one.source for one in found] == [f"rows.xlsx#{n:09d}" for n in range(3)]


@pytest.mark.parametrize(("name", "write"), [("rows.jsonl", lines), ("rows.parquet", parquet)])
def test_tags_are_splits_only_if_most_rows_have_one(tmp_path, name, write):
    def find(folder, *tags):
        rows = [{"text": f"row {n}", "tags": one} for n, one in enumerate(tags)]
        return list(fates_by_text("text", tmp_path / folder, {name: write(rows)}, **TEXTS).values())

    assert find("splits", ["red", "train"], ["train"], ["train", "test"]) == ["train", "train", "test_split"]
    assert find("words", ["train"], ["test"], ["boat"], ["car"], ["red"]) == ["train"] * 5


def test_the_tags_of_a_folders_list_are_splits(tmp_path):
    rows = [
        {"filepath": f"{n}.png", "caption": tag, "tags": [tag]} for n, tag in enumerate(["train", "test"])
    ]
    files = {"samples.json": json.dumps({"samples": rows}), "0.png": image(0), "1.png": image(1)}
    assert fates_by_text("t2i", tmp_path, files, kind="folder") == {"train": "train", "test": "test_split"}


def test_a_tar_may_have_other_files_before_its_splits(tmp_path):
    members = {"LICENSE": b"free", "README.md": b"Kites"}
    for n, name in enumerate(["train", "test"]):
        members |= {f"{name}/0.png": image(n), f"{name}/0.txt": name.encode()}
    found = fates_by_text("t2i", tmp_path, {"all.tar": tar(members)}, kind="webdataset")
    assert (found["train"], found["test"]) == ("train", "test_split")


@pytest.mark.parametrize(
    ("names", "fate"),
    [
        (["web-dev"], "train"),
        (["driving_test"], "train"),
        (["test"], "test_split"),
        (["music_test"], "test_split"),
        (["quiz_test", "quiz_train"], "test_split"),
    ],
)
def test_a_table_among_topics_is_a_topic_unless_another_name_makes_it_a_split(tmp_path, names, fate):
    topics = ["cooking", "gardening", "history", "music", "travel", *names]
    files = {f"{one}.jsonl": lines([{"text": one}]) for one in topics}
    assert fates_by_text("text", tmp_path, files, kind="jsonl")[names[0]] == fate
    assert ("taken for topics" in (summary_of("text", tmp_path, kind="jsonl").warning or "")) == (
        fate == "train"
    )
