"""The reader of delimited tables, against `csv` and pandas, and on what people and spreadsheets save."""

import bz2
import csv
import gzip
import io
import lzma
import random

import pandas as pd
import pytest

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.text_files.delimited import open_table

NAMES = ["file", "caption", "score"]
CLEAN = 'file,caption,score\n0.jpg,"a café, by day",1\n1.jpg,a 12" record,2\n2.jpg,a child’s kite,3\n'
ROWS = [["0.jpg", "a café, by day", "1"], ["1.jpg", 'a 12" record', "2"], ["2.jpg", "a child’s kite", "3"]]
PIECES = [
    "a",
    "cat",
    " ",
    ",",
    ";",
    "\t",
    "|",
    '"',
    '""',
    "\n",
    "\r\n",
    "\r",
    "é",
    "海",
    "\\",
    "'",
    "\u2028",
    "#",
]


def opened(tmp_path, content, expected=NAMES):
    (tmp_path / "a.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    return open_table(str(tmp_path / "a.csv"), expected)


def cells(table):
    return [row.problem or list(row.cells.values()) for row in table.rows()]


def written(rows, **options):
    file = io.StringIO(newline="")
    csv.writer(file, **options).writerows(rows)
    return file.getvalue()


@pytest.mark.integration
def test_what_csv_writes_is_read_as_csv_and_pandas_read_it(tmp_path):
    for seed in range(150):
        rng = random.Random(seed)
        texts = ("".join(rng.choices(PIECES, k=rng.randrange(7))) for _ in range(100))
        rows = [[f"{number}.jpg", next(texts), next(texts)] for number in range(rng.randrange(1, 12))]
        separator, codec = rng.choice(",;\t|"), rng.choice(["utf-8", "utf-8-sig", "utf-16"])
        text = written(
            [NAMES, *rows], delimiter=separator, quoting=rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
        )
        table = opened(
            tmp_path, rng.choice([bytes, gzip.compress])(text.encode(codec)), rng.choice([NAMES, []])
        )
        frame = pd.read_csv(io.StringIO(text, newline=""), sep=separator, dtype=str, na_filter=False)
        assert cells(table) == rows == frame.to_numpy().tolist(), seed
        found = list(table.rows())
        middle = rng.randrange(len(found))
        again = table.rows(found[middle].offset)
        assert [(r.offset, r.cells) for r in again] == [(r.offset, r.cells) for r in found[middle:]], seed


@pytest.mark.integration
def test_a_mistake_in_a_typed_table_costs_its_own_row_only(tmp_path):
    mistakes = [
        '"never closed',
        'a 7" disc',
        'ends at 7"',
        "one, two",
        '"a" b',
        '"a "b" c"',
        '"',
        '""',
        '"a, b',
    ]
    lost_by_csv = 0
    for seed in range(300):
        rng = random.Random(seed)
        captions = [rng.choice(mistakes) if rng.random() < 0.4 else "a cat" for _ in range(8)]
        lines = [f"{number}.jpg,{caption},{number}" for number, caption in enumerate(captions)]
        text = rng.choice(["\n", "\r\n", "\r"]).join([",".join(NAMES), *lines])
        found = cells(opened(tmp_path, text))
        assert len(found) == len(lines), seed
        for line, caption, row in zip(lines, captions, found, strict=True):
            assert row == next(csv.reader([line])) or (isinstance(row, str) and caption != "a cat"), seed
        lost_by_csv += len(list(csv.reader(io.StringIO(text, newline="")))) <= len(lines)
    assert lost_by_csv > 50


FORMS = {
    "CR": CLEAN.replace("\n", "\r"),
    "CR CR LF": CLEAN.replace("\n", "\r\r\n"),
    "blank rows": CLEAN.replace("\n1", "\n\n  \n,,\n1") + ",,\n\n",
    "title": "Captions of 2024\n\n" + CLEAN,
    "padded title": "Caption,,\nSource,https://example.com/a.html,\n,,\n" + CLEAN,
    "sep": "sep=;\n" + written([NAMES, *ROWS], delimiter=";"),
    "header": CLEAN.replace("file,caption,score", "FILE ,Caption ,Score "),
    "spaces": CLEAN.replace("file,caption,", "file, caption, ").replace("jpg,", "jpg, "),
    "empty column": CLEAN.replace("\n", ",\n"),
    "tabs without quoting": "".join("\t".join(row) + "\n" for row in [NAMES, *ROWS]),
    "backslashes": CLEAN.replace('a 12" record', r'"a 12\" record"'),
    "Windows-1252": CLEAN.encode("cp1252"),
    "UTF-16 without a mark": CLEAN.encode("utf-16-le"),
    "bzip2": bz2.compress(CLEAN.encode()),
    "xz": lzma.compress(CLEAN.encode("utf-16")),
}


@pytest.mark.parametrize("form", FORMS)
def test_other_forms_read_like_the_clean_one(tmp_path, form):
    table = opened(tmp_path, FORMS[form])
    assert [table.find(name) for name in NAMES] == list(table.columns)
    assert cells(table) == ROWS


@pytest.mark.parametrize(
    ("text", "columns", "rows"),
    [
        ('"Hi", he said\thttp://a.example/0\nb, c\thttp://a.example/1\n', ("1", "2"), 2),
        ("a cat on a wall\tnot a link\na dog\thttp://a.example/1\n", ("1", "2"), 2),
        ("http://a.example/w_1,h_2/0.jpg\nhttp://a.example/w_1,h_2/1.jpg\n", ("1",), 2),
        ("http://a.example/0.jpg,cat\nhttp://a.example/1.jpg,dog\n", ("1", "2"), 2),
        ("0.jpg|caption\n1.jpg|a cat, asleep\n", ("1", "2"), 2),
        ("Adresse\nhttp://a.example/0.jpg\n", ("Adresse",), 1),
        ("My list\nBild;Text\n0.jpg;a cat, asleep\n1.jpg;a dog, awake\n", ("Bild", "Text"), 2),
        (",pic,words\n0,0.jpg,a cat\n", ("", "pic", "words"), 1),
        ("a.example/0\nhttp://a.example/1\n", ("1",), 2),
        ("0.jpg,a cat\nfile,caption\nx.jpg,a dog\n", ("file", "caption"), 3),
        ("", (), 0),
    ],
)
def test_a_header_of_unknown_names_is_told_from_data(tmp_path, text, columns, rows):
    table = opened(tmp_path, text)
    assert table.columns == columns
    assert [len(row.cells) for row in table.rows()] == [len(columns)] * rows


@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ("9.jpg,a cat, asleep,1", "4 cells instead of 3"),
        ("9.jpg,a cat, asleep,", "4 cells instead of 3"),
        ('9.jpg,"a cat,1', "a quote that is not closed"),
        (f"9.jpg,{'x' * 200_000},1", "a cell of more than"),
        ("x" * 2_000_000, "a line of more than"),
    ],
    ids=lambda value: value[:30],
)
def test_a_row_that_cannot_be_read_says_why(tmp_path, row, problem):
    first, bad, *others = cells(opened(tmp_path, CLEAN.replace("1.jpg", f"{row}\n1.jpg")))
    assert bad.startswith(problem)
    assert [first, *others] == ROWS


def test_a_compressed_table_that_is_cut_off_ends_with_a_problem(tmp_path):
    rows = [[f"{number}.jpg", "a cat", "1"] for number in range(20_000)]
    data = gzip.compress(written([NAMES, *rows]).encode())
    *read, last = cells(opened(tmp_path, data[: len(data) // 2]))
    assert read == rows[: len(read)] != []
    assert last.startswith("not readable from byte")


def test_a_workbook_is_named(tmp_path):
    with pytest.raises(UserError, match=r"an Excel workbook.*Save it as CSV"):
        opened(tmp_path, b"PK\x03\x04\x14\x00")
