"""Every kind of source that has rows gives the same records from every format of a table."""

import csv
import io
import json
import random
import zipfile

import openpyxl
import pyarrow as pa
import pytest
from ingest.sources.listed_files import ignored, lines, put
from ingest.sources.test_mapped_tables import EDIT, TALK, parquet, png, reasons, records, source_of

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import file_info
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.generate.prompt_files import read_prompt_file
from nextscale.jobs.ingest.sources.read import read_links
from nextscale.jobs.ingest.sources.survey.contents import contents_of
from nextscale.jobs.ingest.sources.text_files import workbooks

TEXTS = ["a kite", 'a "red", café\tsign; or | not', "two\nnp.array,x\n  indented", "海", "=1 + 1"]


def grid(rows):
    cells = ([json.dumps(one) if isinstance(one, list) else one for one in row.values()] for row in rows)
    return [list(rows[0]), *cells]


def workbook(*sheets, hidden=()):
    book = openpyxl.Workbook()
    for number, rows in enumerate(sheets):
        sheet = book.create_sheet(f"part {number}")
        sheet.sheet_state = "hidden" if number in hidden else "visible"
        for row in rows:
            sheet.append(row)
        for cell in (cell for row in sheet for cell in row if cell.data_type == "f"):
            cell.data_type = "s"
    book.save(buffer := io.BytesIO())
    return buffer.getvalue()


def arrow(rows, new=pa.ipc.new_stream, **options):
    table, buffer = pa.Table.from_pylist(rows), io.BytesIO()
    with new(buffer, table.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        writer.write_table(table, max_chunksize=3)
    return buffer.getvalue()


def delimited(rows):
    csv.writer(text := io.StringIO()).writerows(grid(rows))
    return text.getvalue()


FORMATS = {
    "csv": delimited,
    "xlsx": lambda rows: workbook(grid(rows)),
    "jsonl": lines,
    "json": json.dumps,
    "parquet": lambda rows: parquet(rows, row_group_size=3),
    "arrow": arrow,
    "feather": lambda rows: arrow(rows, pa.ipc.new_file, compression="lz4"),
}
IMAGES = {f"{number}.png": png(8 + number) for number in range(len(TEXTS))}
CAPTIONED = [{"file_name": name, "caption": text} for name, text in zip(IMAGES, TEXTS, strict=True)]
URLS = [{"url": f"https://a.example/{row['file_name']}", "caption": row["caption"]} for row in CAPTIONED]
CHATS = [{"conversations": [TALK[0], {"from": "gpt", "value": text}]} for text in TEXTS]
EDITS = [{"a": "0.png", "b": row["file_name"], "c": row["caption"]} for row in CAPTIONED]


@pytest.mark.parametrize("ending", FORMATS)
@pytest.mark.parametrize(
    ("family", "rows", "settings", "text_of"),
    [
        ("t2i", CAPTIONED, {"kind": "folder"}, lambda one: one.caption),
        ("edit", EDITS, {"columns": EDIT, "shard_records": 2}, lambda one: one.instruction),
        ("text", CHATS, {"kind": "messages"}, lambda one: one.turns[-1].text),
        ("text", CAPTIONED, {"columns": {"text": "caption"}, "shard_records": 2}, lambda one: one.text),
    ],
    ids=["folder", "edits", "messages", "texts"],
)
def test_every_format_gives_the_texts_as_written(tmp_path, ending, family, rows, settings, text_of):
    found = records(tmp_path, family, {f"metadata.{ending}": FORMATS[ending](rows), **IMAGES}, **settings)
    assert reasons(found) == [None] * len(TEXTS)
    assert list(map(text_of, found)) == TEXTS


@pytest.mark.parametrize("ending", FORMATS)
def test_every_format_gives_links_and_prompts(tmp_path, ending):
    put(tmp_path, {f"in/a.{ending}": FORMATS[ending](URLS)})
    source = source_of(tmp_path / "in", "t2i", kind="urls", shard_records=2)
    links = [link for shard in list_shards("t2i", source) for link in read_links(source, shard)]
    assert [{"url": one.url, "caption": one.caption} for one in links] == URLS
    put(tmp_path, {f"b.{ending}": FORMATS[ending]([{"Prompt": text} for text in TEXTS])})
    assert [row["prompt"] for _, row in read_prompt_file(tmp_path / f"b.{ending}")] == TEXTS


@pytest.mark.parametrize("ending", FORMATS)
def test_every_format_is_recognised(tmp_path, ending):
    put(tmp_path, {f"a.{ending}": FORMATS[ending](URLS)})
    assert contents_of(file_info(str(tmp_path / f"a.{ending}"))).kind == "urls"


@pytest.mark.parametrize(
    ("name", "content", "settings", "positions"),
    [
        ("a.csv", "\ufefft\nx\n\ny\n", {"columns": {"text": "t"}}, ["000000000005", "000000000008"]),
        ("a.jsonl", '\ufeff{"t":"x"}\n\n{"t":"y"}', {"columns": {"text": "t"}}, ["0" * 12, "000000000011"]),
        ("a.jsonl", '{"text":"x"}\n\n{"text":"y"}', {"kind": "jsonl"}, ["000000000", "000000002"]),
        ("a.parquet", parquet([{"t": "x"}] * 2), {"columns": {"text": "t"}}, ["000000000", "000000001"]),
    ],
    ids=["csv", "json by offset", "json by line", "parquet"],
)
def test_records_are_named_by_their_positions(tmp_path, name, content, settings, positions):
    found = records(tmp_path, "text", {name: content}, **settings)
    assert [one.source for one in found] == [f"{name}#{position}" for position in positions]


def test_the_names_in_an_index_of_edits_count_its_byte_order_mark(tmp_path):
    row = {"input_prompt": "do it", "input_image": ["0.png"], "output_image": "1.png"}
    files = {"text_and_image_to_image.json": "\ufeff" + json.dumps([row, row]), **IMAGES}
    found = records(tmp_path, "edit", files, kind="sharegpt4o", shard_records=1)
    assert [int(one.source.partition("#")[2]) for one in found] == [4, 6 + len(json.dumps(row))]


def test_a_saved_hugging_face_dataset_is_read_without_its_caches(tmp_path):
    rows = [{"image": {"bytes": data, "path": name}, "text": f"a {name}"} for name, data in IMAGES.items()]
    files = {"data-00000-of-00001.arrow": arrow(rows), f"cache-{'0a' * 8}.arrow": arrow(rows)}
    found = records(tmp_path, "t2i", files, kind="parquet")
    assert [one.image for one in found] == list(IMAGES.values())
    assert contents_of(file_info(str(tmp_path / "data-00000-of-00001.arrow"))).kind == "parquet"


@pytest.mark.parametrize(("original", "converted"), [("xlsx", "csv"), ("arrow", "parquet")])
def test_a_table_beside_its_conversion_is_read_once(tmp_path, original, converted):
    files = {f"a.{ending}": FORMATS[ending](CAPTIONED) for ending in (original, converted)}
    assert len(records(tmp_path, "text", files, columns={"text": "caption"})) == len(TEXTS)
    assert list(ignored(source_of(tmp_path, "text", columns={"text": "caption"}))) == [f"a.{original}"]


def test_a_truncated_arrow_file_gives_its_rows_and_then_one_lost_row(tmp_path):
    files = {"a.arrow": arrow(CAPTIONED)[:-30]}
    found = records(tmp_path, "text", files, columns={"text": "caption"}, shard_records=3)
    assert reasons(found) == [None, None, None, "not_parquet"]


def test_a_corrupt_arrow_file_loses_no_row_in_silence(tmp_path):
    rng, whole = random.Random(0), arrow(CAPTIONED)
    for trial in range(60):
        data = bytearray(whole)
        data[rng.randrange(len(data) // 3, len(data) - 8)] = rng.choice([0x7F, 0xFF])
        found = records(tmp_path / str(trial), "text", {"a.arrow": bytes(data)}, columns={"text": "caption"})
        assert len(found) == len(TEXTS) or found[-1].reason == "not_parquet"


def test_a_workbook_may_have_a_title_empty_rows_notes_and_hidden_sheets(tmp_path):
    header, *rows = ([None, *row] for row in grid(CAPTIONED))
    sheet = [["Captions, checked"], [], header, [*rows[0], None, "look again"], [], *rows[1:]]
    files = {"captions.xlsx": workbook(sheet, [["scratch"]], hidden=[1]), **IMAGES}
    assert [one.caption for one in records(tmp_path, "t2i", files, kind="folder")] == TEXTS


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (workbook(grid(CAPTIONED), grid(CAPTIONED)), "2 sheets have content: 'part 0', 'part 1'"),
        (b"file_name,caption\n", "not readable as an Excel workbook"),
    ],
    ids=["two sheets", "no workbook"],
)
def test_a_workbook_without_one_table_is_refused_only_if_it_is_needed(tmp_path, content, problem):
    with pytest.raises(UserError, match=problem):
        records(tmp_path / "alone", "text", {"a.xlsx": content}, columns={"text": "caption"})
    files = {"budget.xlsx": content, "a.csv": delimited(CAPTIONED), **IMAGES}
    for family, settings in {"text": {"columns": {"text": "caption"}}, "t2i": {"kind": "folder"}}.items():
        assert reasons(records(tmp_path / family, family, files, **settings)) == [None] * len(TEXTS)
        assert problem in ignored(source_of(tmp_path / family, family, **settings))["budget.xlsx"]
    files = {"budget.xlsx": content, "a.csv": delimited(URLS)}
    put(tmp_path / "urls", files)
    assert problem in ignored(source_of(tmp_path / "urls", "t2i", kind="urls"))["budget.xlsx"]


def test_a_workbook_that_unpacks_beyond_the_limit_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(workbooks, "MAX_WORKBOOK_BYTES", 100_000)
    data = io.BytesIO(workbook(grid(CAPTIONED)))
    with zipfile.ZipFile(data, "a", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("padding.xml", " " * 100_000)
    with pytest.raises(UserError, match="over 100,000 bytes"):
        records(tmp_path, "text", {"a.xlsx": data.getvalue()}, columns={"text": "caption"})


@pytest.mark.parametrize("ending", FORMATS)
def test_columns_match_in_any_case(tmp_path, ending):
    rows = [{"File Name": "0.png", "CAPTION": "a kite", "score": 1}]
    files = {f"a.{ending}": FORMATS[ending](rows), **IMAGES}
    (found,) = records(tmp_path, "t2i", files, columns={"image": "file_name", "caption": "caption"})
    assert (found.image, found.caption, found.metadata) == (IMAGES["0.png"], "a kite", '{"score":1}')


def test_two_other_spellings_of_a_column_are_refused(tmp_path):
    with pytest.raises(UserError, match="columns found: Text, TEXT"):
        records(tmp_path, "text", {"a.csv": "Text,TEXT\nx,y\n"}, columns={"text": "text"})


def test_a_trailing_separator_leaves_a_cell_of_several_lines_whole(tmp_path):
    files = {"a.csv": 'id,topic,text,\n1,code,"Use this:\n    load, then plot",\n2,prose,b,\n'}
    found = records(tmp_path, "text", files, columns={"text": "text"})
    assert [one.text for one in found] == ["Use this:\n    load, then plot", "b"]


def test_a_table_with_only_a_header_says_so(tmp_path):
    with pytest.raises(UserError, match="1 CSV or TSV file with no rows"):
        records(tmp_path, "text", {"a.csv": "id,text\n"}, columns={"text": "text"})
