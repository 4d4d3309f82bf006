"""Edits in two folders."""

import pytest
from tests.jobs.ingest.sources.listed_files import read as read_located

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.readers import pairs
from nextscale.jobs.ingest.sources.settings import PairsSource, Sources


def records(root, files, **settings):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    source = PairsSource(uri=str(root), shard_records=2, **settings)
    shards = pairs.list_shards(source, storage.list_files(str(root)))
    found = [one for shard in shards for one in read_located(source, shard, 100, None)]
    assert len(found) == sum(shard.records for shard in shards)
    return {one.source.removeprefix(f"{root}/"): one for one in found}


def test_every_image_is_in_one_record(tmp_path):
    names = "control/a.png target/a.JPG control/b.png target/c.png control/x/a.png target/x/a.png"
    files = {name: name.encode() for name in f"{names} control/d.png control/d.jpg target/d.png".split()}
    texts = {"target/a.txt": "Füge hinzu.\n".encode("utf-16"), "control/a.txt": b"what it shows"}
    found = records(tmp_path, files | texts, instruction="Any.")
    assert {name: one.reason or one.instruction for name, one in found.items()} == {
        "target/a.JPG": "Füge hinzu.",
        "control/b.png": "no_output",
        "target/c.png": "no_file",
        "target/d.png": "ambiguous",
        "target/x/a.png": "Any.",
    }
    assert (found["target/a.JPG"].inputs, found["target/a.JPG"].output) == (
        (b"control/a.png",),
        b"target/a.JPG",
    )


def test_an_instruction_is_neither_huge_nor_outside(tmp_path):
    (tmp_path / "secret").write_text("private")
    (tmp_path / "data/target").mkdir(parents=True)
    (tmp_path / "data/target/a.txt").symlink_to(tmp_path / "secret")
    files = {f"{folder}/{name}.png": b"x" for folder in ("control", "target") for name in "ab"}
    found = records(tmp_path / "data", files | {"target/b.txt": b"x" * 200_000})
    assert [(one.reason, one.instruction) for one in found.values()] == [
        ("bad_path", None),
        ("too_many_bytes", None),
    ]


def test_other_folders_are_named_in_the_error_and_can_be_set(tmp_path):
    files = {"before/a.png": b"x", "after/a.png": b"y"}
    with pytest.raises(UserError, match=r"no images in control/.*`inputs`.*after, before"):
        records(tmp_path, files)
    assert list(records(tmp_path, files, inputs="before", outputs="after")) == ["after/a.png"]


def test_it_is_the_default_kind_of_edits():
    assert Sources(t2i={"uri": "a"}, edit={"uri": "b"}).edit == PairsSource(uri="b")


IMAGES = {f"{folder}/{name}.png": b"x" for folder in ("control", "target") for name in "ab"}


def outcomes(found):
    return [one.reason or one.instruction for one in found.values()]


def test_numbered_inputs_are_in_numeric_order_unless_they_have_their_own_output(tmp_path):
    names = "control/a_10.png control/a_2.png control/a.png target/a.png control/a_1.png target/a_1.png"
    found = records(tmp_path, {name: name.encode() for name in names.split()})
    assert [one.inputs for one in found.values()] == [
        (b"control/a.png", b"control/a_2.png", b"control/a_10.png"),
        (b"control/a_1.png",),
    ]


def test_a_sidecar_that_is_not_json_is_a_reason(tmp_path):
    sidecars = {"target/a.json": b'{"caption": "A cat.", "instruction": "Add it."}', "target/b.json": b"{"}
    assert outcomes(records(tmp_path, IMAGES | sidecars)) == ["Add it.", "not_json"]
    assert outcomes(records(tmp_path, {}, caption_key="caption")) == ["A cat.", "not_json"]
    assert outcomes(records(tmp_path, {}, instruction="Any.")) == ["Any.", "Any."]


@pytest.mark.parametrize("folder", ["", "control/", "target/"])
def test_a_table_gives_instructions_and_its_rows_without_images_are_records(tmp_path, folder):
    table = "file_name,caption,instruction\n" + "".join(f"{folder}{n}.png,A cat.,Add {n}.\n" for n in "abc")
    found = records(tmp_path, IMAGES | {"metadata.csv": table.encode()})
    assert outcomes(found) == ["Add a.", "Add b.", "missing_file"]
