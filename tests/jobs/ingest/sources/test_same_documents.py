"""The same edits and dialogues give the same documents, whichever layout they are saved in."""

import base64
import csv
import gzip
import io
import json
import tempfile
import zipfile
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from ingest.sources.listed_files import lines, put
from PIL import Image

from nextscale.jobs.curate.edit import documents as edit_documents
from nextscale.jobs.curate.edit.score import score_row
from nextscale.jobs.curate.edit.settings import EditLimits
from nextscale.jobs.curate.originals import ShardRows
from nextscale.jobs.curate.understanding import check, dialogues
from nextscale.jobs.curate.understanding.settings import Dialogues
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import Sources

pytestmark = pytest.mark.integration


def png(shade):
    Image.new("RGB", (16, 16), (shade, 255 - shade, 0)).save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


IMAGES = st.integers(0, 255).map(png)
TEXTS = st.text(st.sampled_from("ab Zé猫😀,;\"'\\[]{}\n"), max_size=12).map(lambda text: f"say {text} now")
EDITS = st.lists(st.tuples(st.lists(IMAGES, min_size=1, max_size=3), TEXTS, IMAGES), min_size=1, max_size=5)
EXCHANGES = st.lists(st.tuples(TEXTS, TEXTS), min_size=1, max_size=3)
DIALOGUES = st.lists(st.tuples(st.lists(IMAGES, min_size=1, max_size=2), EXCHANGES), min_size=1, max_size=5)


def save_parquet(folder, rows):
    pq.write_table(pa.Table.from_pylist(rows), folder / "a.parquet", row_group_size=3)


def save_csv(folder, rows, name="a.csv"):
    writer = csv.DictWriter(text := io.StringIO(), list(rows[0]))
    writer.writeheader()
    for row in rows:
        writer.writerow({key: one if isinstance(one, str) else json.dumps(one) for key, one in row.items()})
    put(folder, {name: text.getvalue()})


TEXT_FORMATS = {
    "jsonl": lambda folder, rows: put(folder, {"a.jsonl": lines(rows)}),
    "gzip": lambda folder, rows: put(folder, {"a.jsonl.gz": gzip.compress(lines(rows).encode())}),
    "array": lambda folder, rows: put(folder, {"a.json": json.dumps(rows, indent=1, ensure_ascii=False)}),
    "csv": save_csv,
}


def as_path(folder, image):
    name = f"images/{len(list(folder.glob('images/*')))}.png"
    put(folder, {name: image})
    return name


def as_zipped(folder, image):
    with zipfile.ZipFile(folder / "images.zip", "a") as archive:
        archive.writestr(name := f"images/{len(archive.namelist())}.png", image)
    return name


def as_data_url(_folder, image):
    return f"data:image/png;base64,{base64.b64encode(image).decode()}"


TABLES = [
    (save_parquet, lambda _, image: image),
    (save_parquet, lambda _, image: {"bytes": image, "path": "x.png"}),
    (save_parquet, lambda folder, image: {"bytes": None, "path": str(folder / as_path(folder, image))}),
    (save_parquet, as_path),
    *((save, as_path) for save in TEXT_FORMATS.values()),
    (TEXT_FORMATS["jsonl"], as_zipped),
    (TEXT_FORMATS["jsonl"], as_data_url),
]
"""The ways to save a table, each with a way to put an image into a cell."""


def edit_layouts(edits):
    """Yield functions that save the edits in a folder and return the settings of its source."""
    for save, store in TABLES:

        def as_table(folder, save=save, store=store):
            save(
                folder,
                [{"a": [store(folder, x) for x in a], "b": store(folder, b), "c": c} for a, c, b in edits],
            )
            return {
                "kind": "table",
                "columns": {"before": "a", "after": "b", "instruction": "c"},
                "shard_records": 2,
            }

        yield as_table
    for place in (
        "target/{}.txt",
        "control/{}.caption",
        "target/{}.png.txt",
        "target/{}.json",
        "metadata.csv",
    ):

        def as_pairs(folder, place=place):
            for n, (inputs, text, output) in enumerate(edits):
                put(
                    folder,
                    {f"control/{n}_{k}.png": one for k, one in enumerate(inputs)}
                    | {f"target/{n}.png": output},
                )
                put(folder, {place.format(n): json.dumps({"instruction": text}) if "json" in place else text})
            if place == "metadata.csv":
                save_csv(
                    folder,
                    [{"file_name": f"{n}.png", "instruction": one[1]} for n, one in enumerate(edits)],
                    place,
                )
            return {"kind": "pairs", "shard_records": 2}

        yield as_pairs


def as_llava(images, exchanges):
    turns = [
        {"from": who, "value": text}
        for one in exchanges
        for who, text in zip(("human", "gpt"), one, strict=True)
    ]
    turns[0]["value"] = "<image>\n" * len(images) + turns[0]["value"]
    return {"said": turns, "images": images}


def as_messages(images, exchanges, is_inline=False):
    roles = ("user", "assistant")
    turns = [
        {"role": role, "content": [{"type": "text", "text": text}]}
        for one in exchanges
        for role, text in zip(roles, one, strict=True)
    ]
    turns[0]["content"][:0] = [{"type": "image"} | ({"image": one} if is_inline else {}) for one in images]
    return {"said": turns, "images": [] if is_inline else images}


def as_cauldron(images, exchanges):
    return {"said": [{"user": asked, "assistant": told} for asked, told in exchanges], "images": images}


def dialogue_layouts(found):
    forms = (as_llava, as_messages, as_cauldron, lambda *row: as_messages(*row, is_inline=True))
    for form, (save, store) in ((form, table) for form in forms for table in TABLES):

        def as_table(folder, form=form, save=save, store=store):
            save(folder, [form([store(folder, one) for one in images], said) for images, said in found])
            return {"kind": "table", "columns": {"turns": "said", "images": "images"}, "shard_records": 2}

        yield as_table

    def as_released(folder):
        rows = (as_llava([as_path(folder, one) for one in images], said) for images, said in found)
        TEXT_FORMATS["array"](
            folder, [{"conversations": row["said"], "image": row["images"]} for row in rows]
        )
        return {"kind": "llava_onevision"}

    yield as_released


def documents_of(family, layout):
    """Save a layout, and return the id, the segments and the images of each of its documents."""
    with tempfile.TemporaryDirectory() as folder:
        given = {"t2i": {"uri": "."}, family: layout(Path(folder)) | {"uri": folder}}
        source, found = Sources.model_validate(given).given()[family], []
        for shard in list_shards(family, source):
            records = read_records(source, shard, 10_000)
            if family == "edit":
                rows = tuple(score_row(one, shard, EditLimits()) | {"task": "add"} for one in records)
                found += edit_documents.documents(ShardRows(shard, rows), source)
            else:
                rows = tuple(check._row(one, shard, 10_000) for one in records)
                found += dialogues.dialogue_documents(ShardRows(shard, rows), source, Dialogues().max_bytes)
    return [(document.sample_id, document.segments, media) for document, media in found]


@settings(max_examples=8, deadline=None, derandomize=True, database=None)
@given(EDITS)
def test_edits(edits):
    first, *others = (documents_of("edit", layout) for layout in edit_layouts(edits))
    assert [list(media.values()) for *_, media in first] == [[*inputs, output] for inputs, _, output in edits]
    assert others == [first] * len(others)
    reworded = [(inputs, f"{text}!", output) for inputs, text, output in edits]
    assert documents_of("edit", next(edit_layouts(reworded))) != first


@settings(max_examples=8, deadline=None, derandomize=True, database=None)
@given(DIALOGUES)
def test_dialogues(found):
    first, *others = (documents_of("understanding", layout) for layout in dialogue_layouts(found))
    texts = [[one.text for one in segments if one.kind == "text"] for _, segments, _ in first]
    assert texts == [[text for exchange in said for text in exchange] for _, said in found]
    assert [list(media.values()) for *_, media in first] == [images for images, _ in found]
    assert others == [first] * len(others)
