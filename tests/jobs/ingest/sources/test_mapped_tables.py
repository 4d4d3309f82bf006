"""Tables whose columns are mapped to roles: bad rows cost only themselves, and bad mappings are one line."""

import io
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from ingest.sources.listed_files import lines, put
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.understanding import check
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.jobs.ingest.sources.turns import parse_dialogue

EDIT = {"before": "a", "after": "b", "instruction": "c"}
TALK = [{"from": "human", "value": "What is it?"}, {"from": "gpt", "value": "A kite."}]


def png(width=8, height=8):
    Image.new("RGB", (width, height)).save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


def parquet(rows, **options):
    pq.write_table(pa.Table.from_pylist(rows), buffer := io.BytesIO(), **options)
    return buffer.getvalue()


def source_of(folder, family, **settings):
    given = {"t2i": {"uri": "."}, family: {"kind": "table", "uri": str(folder), **settings}}
    return Sources.model_validate(given).given()[family]


def records(folder, family, files, **settings):
    """Read a source, and check its counts, its names, and that each record can be read again alone."""
    put(folder, files)
    source, found = source_of(folder, family, **settings), []
    for shard in list_shards(family, source):
        own = list(read_records(source, shard, 1000))
        assert shard.records in (0, len(own))
        assert [next(read_records(source, shard, 1000, frozenset([one.source]))) for one in own] == own
        found += own
    assert len({one.source for one in found}) == len(found)
    return found


def reasons(found):
    return [one.reason for one in found]


@pytest.mark.parametrize("name", ["a.parquet", "a.jsonl", "a.csv"])
@pytest.mark.parametrize("role", ["after", "group"])
def test_a_missing_column_is_one_line_with_the_columns(tmp_path, name, role):
    row = {"a": "0.png", "b": "0.png", "c": "do it"}
    content = {"a.parquet": parquet([row]), "a.jsonl": lines([row]), "a.csv": "a,b,c\n0.png,0.png,do it\n"}
    with pytest.raises(UserError, match=rf"no column 'x'.*columns\.{role}; columns found: a, b, c$"):
        records(tmp_path, "edit", {name: content[name], "0.png": b"0"}, columns=EDIT | {role: "x"})


def test_a_missing_field_of_a_nested_column_is_an_error(tmp_path):
    files = {"a.parquet": parquet([{"image": b"0", "about": {"item": "a kite"}}])}
    with pytest.raises(UserError, match=r"no column 'about\.itme'.*about\.item"):
        records(tmp_path, "t2i", files, columns={"image": "image", "caption": "about.itme"})
    (found,) = records(tmp_path, "t2i", files, columns={"image": "image", "caption": "about.item"})
    assert (found.image, found.caption) == (b"0", "a kite")


def test_bad_edits_are_rejected_and_the_others_kept(tmp_path):
    (tmp_path / "secret.png").write_bytes(b"private")
    put(tmp_path / "in", {"0.png": b"0", "huge.png": bytes(1001)})
    (tmp_path / "in/link.png").symlink_to(tmp_path / "secret.png")
    cases = [
        ({}, None),
        ({"a": None}, "no_image"),
        ({"a": []}, "no_image"),
        ({"a": ["0.png", None]}, "no_image"),
        ({"b": None}, "no_output"),
        ({"b": ["0.png", "0.png"]}, "ambiguous"),
        ({"c": {"text": "do it"}}, "no_instruction"),
        ({"a": "gone.png"}, "no_file"),
        ({"a": "../secret.png"}, "bad_path"),
        ({"a": str(tmp_path / "secret.png")}, "bad_path"),
        ({"a": "link.png"}, "bad_path"),
        ({"a": "https://example.invalid/0.png"}, "bad_path"),
        ({"a": "huge.png"}, "too_many_bytes"),
        ({"a": ["0.png"] * 16}, "too_many_pictures"),
        ({}, None),
    ]
    text = lines({"a": "0.png", "b": "0.png", "c": "do it"} | change for change, _ in cases) + "{\n[]\n"
    found = records(tmp_path / "in", "edit", {"a.jsonl": text}, columns=EDIT, shard_records=4)
    assert reasons(found) == [*(reason for _, reason in cases), "not_json", "not_json"]
    assert all(one.detail and not one.inputs for one in found if one.reason)


def test_null_images_in_parquet_and_optional_further_inputs(tmp_path):
    image, null = {"bytes": b"0", "path": None}, {"bytes": None, "path": None}
    cells = [(image, image), (image, None), (None, image), (null, None)]
    rows = [{"a": first, "a2": second, "b": image, "c": "do it"} for first, second in cells]
    found = records(tmp_path, "edit", {"a.parquet": parquet(rows)}, columns=EDIT | {"before": ["a", "a2"]})
    assert [one.reason or len(one.inputs) for one in found] == [2, 1, "no_image", "no_image"]


@pytest.mark.parametrize("rows_per_shard", [1, 2, 3, 9])
def test_an_array_that_breaks_off_keeps_its_rows_and_says_so_once(tmp_path, rows_per_shard):
    text = json.dumps([{"text": f"row {n}"} for n in range(4)])[:-5]
    found = records(
        tmp_path, "text", {"a.json": text}, columns={"text": "text"}, shard_records=rows_per_shard
    )
    assert [one.reason or one.text for one in found] == ["row 0", "row 1", "row 2", "damaged"]


def test_shards_begin_inside_a_row_group_and_a_damaged_file_is_a_record(tmp_path):
    files = {
        "a.parquet": parquet([{"t": str(n)} for n in range(70)], row_group_size=50),
        "b.parquet": "cut off",
    }
    found = records(tmp_path, "text", files, columns={"text": "t"}, shard_records=20)
    assert [one.reason or one.text for one in found] == [*map(str, range(70)), "not_parquet"]


def test_a_changed_image_changes_only_the_listing_of_its_shard(tmp_path):
    put(tmp_path, {"a.jsonl": lines({"a": f"{n}.png"} for n in range(2)), "0.png": b"0", "1.png": b"1"})
    source = source_of(tmp_path, "t2i", columns={"image": "a"}, shard_records=1)
    before = list_shards("t2i", source)
    put(tmp_path, {"1.png": b"changed"})
    assert [old == new for old, new in zip(before, list_shards("t2i", source), strict=True)] == [True, False]


def test_no_dialogue_is_kept_without_its_image(tmp_path):
    marked = [{"from": "human", "value": "<image> and <image>"}, TALK[1]]
    filmed = [{"role": "user", "content": [{"type": "video"}]}, TALK[1]]
    cases = [
        ({"images": ["0.png"]}, None),
        ({}, None),
        ({"images": []}, None),
        ({"images": None}, "no_image"),
        ({"images": [None]}, "no_image"),
        ({"images": ["gone.png"]}, "no_file"),
        ({"photo": "0.png"}, "no_image"),
        ({"video": "0.mp4"}, "no_dialogue"),
        ({"said": filmed}, "no_dialogue"),
        ({"said": marked, "images": ["0.png"]}, "image_marks"),
    ]
    files = {"a.jsonl": lines({"said": TALK} | change for change, _ in cases), "0.png": png()}
    found = records(tmp_path, "understanding", files, columns={"turns": "said", "images": "images"})
    (shard,) = list_shards("understanding", source_of(tmp_path, "understanding", columns={"turns": "said"}))
    assert [check._row(one, shard, 1000).get("reason") for one in found] == [reason for _, reason in cases]


@pytest.mark.parametrize(("key", "expected"), [("image", 1), ("images", 1), ("img", "no_image")])
def test_llava_json_never_loses_an_image_under_another_key(tmp_path, key, expected):
    files = {"a.json": json.dumps([{key: ["0.png"], "conversations": TALK}]), "0.png": b"0"}
    (found,) = records(tmp_path, "understanding", files, kind="llava_onevision")
    assert (found.reason or len(found.images)) == expected


def test_image_bytes_in_a_column_that_is_not_mapped_are_noticed(tmp_path):
    files = {"a.parquet": parquet([{"said": TALK, "jpg": content} for content in (png(), b"a checksum")])}
    assert reasons(records(tmp_path, "understanding", files, columns={"turns": "said"})) == ["no_image", None]


def test_llava_parquet_rejects_an_image_that_is_only_a_path(tmp_path):
    images = [{"bytes": b"0", "path": "0.png"}, {"bytes": None, "path": "/fsx/1.png"}, None]
    rows = [{"image": image, "conversations": TALK, "data_source": "a"} for image in images]
    found = records(tmp_path, "understanding", {"a.parquet": parquet(rows)}, kind="llava_onevision")
    assert [one.reason or len(one.images) for one in found] == [1, "bad_path", 0]


def test_questions_answers_and_a_system_prompt_in_columns(tmp_path):
    files = {"a.csv": "img,q,a,s\n0.png,How many?,2,Be brief.\n", "0.png": b"0"}
    columns = {"turns": ["q", "a"], "images": "img", "system": "s"}
    (found,) = records(tmp_path, "understanding", files, columns=columns)
    assert [turn.text for turn in found.turns] == ["Be brief.", "<image>\nHow many?", "2"]


def test_images_are_grouped_by_their_row_or_by_a_column(tmp_path):
    rows = [{"l": b"0", "r": b"1", "t": ["left", "right"], "id": 7, "score": 5}] * 2
    files, columns = {"a.parquet": parquet(rows)}, {"image": ["l", "r"], "caption": "t"}
    found = records(tmp_path, "subject", files, columns=columns)
    assert [(one.image, one.caption, one.group[-1]) for one in found] == [
        (image, caption, row) for row in "01" for image, caption in ((b"0", "left"), (b"1", "right"))
    ]
    assert json.loads(found[0].metadata) == {"id": 7, "score": 5}
    assert {one.group for one in records(tmp_path, "subject", files, columns=columns | {"group": "id"})} == {
        "7"
    }


def test_views_that_cannot_be_cut_are_rejected(tmp_path):
    files = {"a.parquet": parquet([{"i": image} for image in (png(40, 20), png(8, 8), b"text", None)])}
    found = records(tmp_path, "subject", files, columns={"image": "i"}, side_by_side=2, margin=4)
    assert reasons(found) == [one for one in (None, "small", "not_an_image", "no_image") for _ in range(2)]
    assert Image.open(io.BytesIO(found[1].image)).size == (12, 12)


def test_spans_of_videos(tmp_path):
    table = (
        "v,t0,t1\na.mp4,1.5,0:01:03\na.mp4,6,3\na.mp4,-1,3\na.mp4,soon,3\na.mp4,0,nan\nb.mp4,0,3\na.mp4,,\n"
    )
    columns = {"video": "v", "start": "t0", "end": "t1"}
    found = records(tmp_path, "video", {"a.csv": table, "a.mp4": b"A"}, columns=columns)
    assert [one.reason or (one.start, one.end) for one in found] == [
        (1.5, 63),
        *["bad_times"] * 4,
        "no_file",
        (0, None),
    ]
    assert found[0].video == f"{tmp_path}/a.mp4"
    assert "ends at 3 s" in found[1].detail


def test_triplets(tmp_path):
    files = {"a.parquet": parquet([{"i": b"0", "ask": "Draw it.", "why": "Because."}])}
    columns = {"image": "i", "instruction": "ask", "reasoning": "why"}
    (found,) = records(tmp_path, "thinking", files, columns=columns)
    assert (found.image, found.caption, found.metadata) == (b"0", "Draw it.", '{"reasoning":"Because."}')


def test_a_video_mark_is_refused_but_a_question_about_the_html_tag_is_not():
    with pytest.raises(ValueError, match="has a <video>"):
        parse_dialogue(["<video>\nWhat happens?", "A kite flies."], 0)
    turns, _ = parse_dialogue(["What does the <video> tag do?", "<video> embeds a film."], 0)
    assert len(turns) == 2
