"""Tables and pairs are recognised by their content, and reports on a folder agree with its listing."""

import base64
import csv
import io
import json
import random
import tarfile
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from web_pages import format_page, make_image, make_text, write_files
from web_pages import read_folder as read_page_folder

from nextscale.infra.errors import UserError
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_edits, read_pages, read_records
from nextscale.jobs.ingest.sources.settings import FolderSource, WebDatasetSource
from nextscale.jobs.ingest.sources.survey.reading import read_folder
from nextscale.jobs.ingest.sources.survey.reading_report import describe_reading
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.pipelines.cli.formatting.inspect_collection import format_collection

CONTAINERS = ("parquet", "jsonl", "csv")
NUMBERS = range(4)
IMAGES = {f"images/{n}.png": n for n in NUMBERS}
CAPTIONED = [(make_image(n), f"a kite with {n} ribbons") for n in NUMBERS]


def write_table(folder, container, rows):
    """Write rows as a table. Text formats get bytes in base64, and CSV gets lists as JSON."""
    path = folder / f"rows.{container}"
    if container == "parquet":
        pq.write_table(pa.Table.from_pylist(rows), path)
        return
    lines = [json.dumps(row, default=lambda data: base64.b64encode(data).decode()) for row in rows]
    if container == "jsonl":
        path.write_text("\n".join(lines))
        return
    with path.open("w", newline="") as file:
        (writer := csv.writer(file)).writerow(rows[0])
        for row in map(json.loads, lines):
            writer.writerow(one if isinstance(one, str) else json.dumps(one) for one in row.values())


def recognise(folder):
    ((member, _),) = read_folder(str(folder)).members
    return member


def read_captioned(member):
    source = member.setting.source
    records = (one for shard in member.listed.shards for one in read_records(source, shard, 1 << 22))
    return [(one.image, one.caption) for one in records]


@pytest.mark.parametrize("container", CONTAINERS)
@pytest.mark.parametrize("column", ["image_bytes", "payload_id"])
def test_embedded_images_are_read_beside_stale_paths(tmp_path, container, column):
    rows = [
        {"text": text, "images": [f"old/{n}.png"], column: [data]} for n, (data, text) in enumerate(CAPTIONED)
    ]
    write_table(tmp_path, container, rows)
    member = recognise(tmp_path)
    assert (member.family, read_captioned(member)) == ("t2i", CAPTIONED)
    assert [one.settings["columns"]["image"] for one in member.proposal.alternatives] == ["images"]


def test_a_column_that_is_too_large_to_sample_is_judged_by_its_name(tmp_path):
    large = [(data + random.Random(n).randbytes(300_000), text) for n, (data, text) in enumerate(CAPTIONED)]
    write_table(tmp_path, "parquet", [{"text": t, "images": ["a.png"], "image_bytes": [d]} for d, t in large])
    assert read_captioned(recognise(tmp_path)) == large


@pytest.mark.parametrize("container", CONTAINERS)
@pytest.mark.parametrize("other", [b"0123456789abcdef", [b"0123456789abcdef"]])
def test_other_bytes_do_not_replace_valid_paths(tmp_path, container, other):
    rows = [
        {"text": text, "image": path, "digest": other}
        for path, (_, text) in zip(IMAGES, CAPTIONED, strict=True)
    ]
    write_table(write_files(tmp_path, IMAGES), container, rows)
    assert read_captioned(recognise(tmp_path)) == CAPTIONED


def make_documents(texts="texts", images="images", place="images/{}.png".format):
    return [
        {
            "id": str(n),
            texts: [make_text(n), None, "The end.", None],
            images: [None, place(n), None, place(n + 2)],
        }
        for n in range(2)
    ]


@pytest.mark.parametrize("container", CONTAINERS)
@pytest.mark.parametrize("columns", [("texts", "images"), ("absaetze", "bilder")])
@pytest.mark.parametrize("is_embedded", [False, True])
def test_alternating_lists_are_read_as_documents(tmp_path, container, columns, is_embedded):
    rows = make_documents(*columns, make_image) if is_embedded else make_documents(*columns)
    write_table(write_files(tmp_path, {} if is_embedded else IMAGES), container, rows)
    member = recognise(tmp_path)
    source = member.setting.source
    pages = [one for shard in list_shards("web", source) for one in read_pages(source, shard, 1 << 20)]
    assert member.family == "web"
    assert [(one.text, one.images) for one in pages] == [
        (f"{make_text(n)}\n\nThe end.", (make_image(n), make_image(n + 2))) for n in range(2)
    ]


def test_a_document_cannot_name_a_file_outside_its_source(tmp_path):
    write_files(tmp_path, {"secret.png": 9, "data/images/0.png": 0})
    row = {"texts": ["Look.", None, None], "images": [None, "images/0.png", "../secret.png"]}
    write_table(tmp_path / "data", "jsonl", [row])
    source = recognise(tmp_path / "data").setting.source
    (page,) = read_pages(source, list_shards("web", source)[0], 1 << 20)
    assert format_page(page) == "Look.[images/0.png][bad_path]"


@pytest.mark.parametrize("container", CONTAINERS)
def test_lists_of_captions_remain_captions(tmp_path, container):
    rows = [
        {"images": [path], "texts": [text, "by day"]}
        for path, (_, text) in zip(IMAGES, CAPTIONED, strict=True)
    ]
    write_table(write_files(tmp_path, IMAGES), container, rows)
    member = recognise(tmp_path)
    assert (member.family, read_captioned(member)) == ("t2i", CAPTIONED)
    assert member.listed.summary.warning is None


def read_warning(source):
    setting = Setting("t2i", source)
    return scan(setting, tree_of(setting)).summary.warning


def test_documents_that_a_recipe_reads_as_photos_get_a_warning(tmp_path):
    write_table(write_files(tmp_path, IMAGES), "jsonl", make_documents())
    assert "rows.jsonl holds interleaved documents" in read_warning(FolderSource(uri=str(tmp_path)))


@pytest.mark.parametrize("name_of_image", ["{}.png", "frame_{}"])
def test_documents_in_a_tar_are_not_taken_for_photos(tmp_path, name_of_image):
    with tarfile.open(tmp_path / "0.tar", "w") as tar:
        for n, row in enumerate(make_documents(place=name_of_image.format)):
            for name, data in {f"{n}.json": json.dumps(row).encode(), f"{n}.png": make_image(n)}.items():
                (header := tarfile.TarInfo(name)).size = len(data)
                tar.addfile(header, io.BytesIO(data))
    with pytest.raises(UserError, match="1 tar with interleaved documents"):
        recognise(tmp_path)
    assert "0.tar holds interleaved documents" in read_warning(WebDatasetSource(uri=str(tmp_path)))


def make_zip(files):
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return buffer.getvalue()


def report(folder):
    """Return what `inspect` and the run say about a folder with several families."""
    reading = read_folder(str(write_files(folder, {"videos/walk.mp4": "x"})))
    return "\n".join(format_collection(reading)), "\n".join(describe_reading("data", reading, (), False))


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"more.zip": make_zip({"a.png": make_image(9)})}, "also read: 1 zip file with images"),
        ({"more.zip": make_zip({f"{n}.png": make_image(n) for n in range(9, 30)})}, "also read: 4 images"),
        ({"more.zip": make_zip({"a.mp4": "x"})}, "also found, and left out: 1 zip file with videos"),
        ({"more.7z": "x"}, "also found, and left out: 1 RAR or 7z archive"),
        ({"0_mask.png": 9}, "also found, and left out: 1 of the 5 images"),
    ],
)
def test_reports_say_what_the_listing_reads(tmp_path, files, expected):
    write_files(tmp_path / "photos", {f"{n}.png": n for n in NUMBERS} | files)
    for text in report(tmp_path):
        assert [line.strip() for line in text.splitlines() if line.strip().startswith("also ")] == [expected]


@pytest.mark.parametrize("place", ["metadata.csv", "captions/metadata.csv"])
def test_the_instructions_of_edits_in_two_subfolders_are_not_called_left_out(tmp_path, place):
    files = {f"{side}/{n}.png": n for side in ("before", "after") for n in NUMBERS}
    rows = "".join(f"after/{n}.png,Add {n} kites.\n" for n in NUMBERS)
    write_files(
        tmp_path, files | {place: f"file_name,instruction\n{rows}", "videos/walk.mp4": "x", "a.7z": "x"}
    )
    reading = read_folder(str(tmp_path))
    assert {one.family: seen.captioned for one, seen in reading.members} == {"edit": 4, "video": 0}
    assert list(reading.left_out) == ["a.7z"]


def make_grey(seed, size=(96, 96)):
    Image.open(io.BytesIO(make_image(seed, size))).convert("L").save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


def write_pairs(folder, before, after, make_after=make_grey, has_texts=True):
    for n in NUMBERS:
        write_files(folder, {f"{before.format(n)}.png": n, f"{after.format(n)}.png": make_after(n)})
        write_files(folder, {f"{after.format(n)}.txt": "Make it grey."} if has_texts else {})
    return folder


@pytest.mark.parametrize(
    "names",
    [("vorher/{}", "nachher/{}"), ("antes/{}", "después/{}"), ("前/{}", "後/{}"), ("{}_avant", "{}_apres")],
)
def test_similar_pairs_with_texts_on_one_side_are_edits_in_any_language(tmp_path, names):
    source = recognise(write_pairs(tmp_path, *names)).setting.source
    edits = [one for shard in list_shards("edit", source) for one in read_edits(source, shard, 1 << 20)]
    assert [(one.inputs, one.output, one.instruction) for one in edits] == [
        ((make_image(n),), make_grey(n), "Make it grey.") for n in NUMBERS
    ]


@pytest.mark.parametrize(
    ("make_after", "has_texts", "is_warned"),
    [
        (make_grey, False, True),
        (lambda n: make_image(n + 10), True, True),
        (lambda n: make_grey(n, (48, 48)), True, True),
        (lambda n: b"damaged", True, True),
        (lambda n: make_image(n + 10), False, False),
    ],
)
def test_pairs_with_one_sign_of_edits_get_a_warning(tmp_path, make_after, has_texts, is_warned):
    write_pairs(tmp_path / "Sammlung", "eins/{}", "zwei/{}", make_after, has_texts)
    for text in report(tmp_path):
        assert ("warning: Sammlung/ is read as subjects, but may hold edits" in text) == is_warned


@pytest.mark.parametrize(
    ("link", "expected"),
    [
        ("![[kites/a.png]]", "files/kites/a.png"),
        ("![](Red%20Kites/a.png)", "files/red kites/a.png"),
        ("![[ites/a.png]]", "no_file"),
        ("![[boats/a.png]]", "no_file"),
    ],
)
def test_a_link_in_a_vault_may_give_a_unique_end_of_a_path(tmp_path, link, expected):
    images = {
        f"{folder}/a.png": 1 for folder in ("files/kites", "files/red kites", "files/boats", "old/boats")
    }
    write_files(tmp_path, images | {".obsidian/app.json": "{}", "notes/page.md": f"Look.\n\n{link}\n"})
    assert format_page(read_page_folder(tmp_path)[0]) == f"Look.[{expected}]"
