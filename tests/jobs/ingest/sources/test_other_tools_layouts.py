"""Data as other training tools lay it out is read whole, with the source that `inspect` proposes."""

import base64
import io
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from ingest.sources.listed_files import lines, put
from PIL import Image

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.jobs.ingest.sources.survey.proposal import propose
from nextscale.pipelines.cli.inspect import inspect

Image.new("RGB", (8, 8)).save(_buffer := io.BytesIO(), "PNG")
PNG = _buffer.getvalue()
ASKED, ANSWERED = {"role": "user", "content": "What?"}, {"role": "assistant", "content": "A kite."}
IMAGE = {"images": ["0.png"]}


def parquet(row):
    pq.write_table(pa.Table.from_pylist([row]), buffer := io.BytesIO())
    return buffer.getvalue()


def read_as_proposed(folder, files):
    put(folder, files)
    proposal = propose(str(folder))
    family = proposal.family
    source = Sources.model_validate({"t2i": {"uri": "."}, family: proposal.settings}).given()[family]
    return [one for shard in list_shards(family, source) for one in read_records(source, shard, 1000)]


@pytest.mark.parametrize(
    ("row", "texts"),
    [
        ({"prompt": [ASKED], "completion": [ANSWERED]} | IMAGE, ["What?", "A kite."]),
        ({"prompt": [ASKED], "completion": "A kite."} | IMAGE, ["What?", "A kite."]),
        ({"prompt": "What?", "completion": [ANSWERED]} | IMAGE, ["What?", "A kite."]),
        ({"prompt": "What?", "completion": "A kite."} | IMAGE, ["<image>\nWhat?", "A kite."]),
        (
            {"instruction": "Read.", "input": "All.", "output": "Exit"} | IMAGE,
            ["<image>\nRead.\nAll.", "Exit"],
        ),
        ({"instruction": "Read.", "input": "", "output": "Exit"} | IMAGE, ["<image>\nRead.", "Exit"]),
        (
            {"query": "Colour?", "response": "Red.", "history": [["What?", "A kite."]]} | IMAGE,
            ["<image>\nWhat?", "A kite.", "Colour?", "Red."],
        ),
        ({"query": "Colour?", "response": "Red.", "history": []} | IMAGE, ["<image>\nColour?", "Red."]),
        ({"query": "Colour?", "response": "Red.", "history": None} | IMAGE, ["<image>\nColour?", "Red."]),
        ({"messages": [ASKED, ANSWERED], "image": base64.b64encode(PNG).decode()}, ["What?", "A kite."]),
        (
            {"conversations": [{"from": "user", "value": "<img>0.png</img>In <img>HTML</img>?"}, ANSWERED]},
            ["<image>In <img>HTML</img>?", "A kite."],
        ),
    ],
)
@pytest.mark.parametrize("name", ["a.json", "a.jsonl"])
def test_a_dialogue_keeps_its_image_and_all_turns(tmp_path, name, row, texts):
    content = json.dumps([row]) if name == "a.json" else lines([row])
    (found,) = read_as_proposed(tmp_path, {name: content, "0.png": PNG})
    assert (found.images, [turn.text for turn in found.turns]) == ((PNG,), texts)
    assert [turn.role for turn in found.turns] == ["user", "assistant"] * (len(texts) // 2)


def test_images_inside_the_messages_of_a_parquet_file_are_found(tmp_path):
    parts = [{"type": "image", "image": {"bytes": PNG}, "text": None}, {"type": "text", "text": "What?"}]
    answer = {"role": "assistant", "content": [{"type": "text", "text": "A kite."}]}
    row = {"messages": [{"role": "user", "content": parts}, answer]}
    (found,) = read_as_proposed(tmp_path, {"a.parquet": parquet(row)})
    assert found.images == (PNG,)


def test_inspect_shows_the_dialogues_that_curation_would_reject(tmp_path, capsys):
    talks = [[ASKED, ANSWERED], [ASKED], [ASKED | {"content": "<image><image>"}, ANSWERED]]
    put(tmp_path, {"a.jsonl": lines({"messages": one} | IMAGE for one in talks), "0.png": PNG})
    inspect(str(tmp_path), as_json=True)
    assert json.loads(capsys.readouterr().out)["problems"] == {"no_dialogue": 1, "image_marks": 1}


def test_each_input_of_an_edit_may_have_its_own_folder(tmp_path):
    names = ["control_2/a", "control_10/a", "control_1/a", "target/a", "control_1/b", "target/b"]
    files = {f"{name}.png": name.encode() for name in names} | {"target/a.txt": "Join them."}
    whole, partial = read_as_proposed(tmp_path, files)
    assert (whole.inputs, whole.output) == ((b"control_1/a", b"control_2/a", b"control_10/a"), b"target/a")
    assert partial.reason == "no_file"
    assert partial.detail.startswith("control_2/ has 0 images")


def test_a_row_may_list_several_spans_with_a_caption_each(tmp_path):
    spans, captions = [[0, 3], [9, 4], ["0:01:00", 70]], ["A ferry.", "A pier.", "Gulls."]
    table = f'video,clips,caption\na.mp4,"{spans}","{captions}"\n'
    found = read_as_proposed(tmp_path, {"a.csv": table, "a.mp4": b"x"})
    assert [one.reason or (one.start, one.end, one.caption) for one in found] == [
        (0, 3, "A ferry."),
        "bad_times",
        (60, 70, "Gulls."),
    ]
