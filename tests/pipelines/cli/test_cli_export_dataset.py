"""`nextscale export-dataset`: exactly the kept images, in a layout that reads back."""

import json
import sys
import tarfile

import datasets
import pytest
import traced_home
from PIL import Image

import nextscale
from nextscale.assets.home.forgotten import Forgotten, add_forgotten
from nextscale.infra.files.checked_tars import END_MARKER
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.pipelines.cli.main import main


@pytest.fixture(scope="module")
def built(ray_session, tmp_path_factory):
    return traced_home.build(tmp_path_factory)


@pytest.fixture
def export(monkeypatch, capsys, tmp_path):
    """`export(home)` writes `dataset`; returns the exit code and the output."""

    def run(home, *options):
        arguments = ["export-dataset", "--home", str(home), "-o", str(tmp_path / "dataset"), *options]
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments])
        return main(), "".join(capsys.readouterr())

    return run


def rows_of(folder):
    return [json.loads(line) for line in (folder / "metadata.jsonl").read_text().splitlines()]


def test_kept_images_are_exported_and_read_back(built, export, tmp_path):
    out = tmp_path / "dataset"
    for left in ("images", ".unfinished/images"):  # by a killed export
        (out / left).mkdir(parents=True)
        (out / left / "old.png").touch()
    catalogue = nextscale.Project(home=built).catalogue("t2i/captioned").to_pylist()
    kept = {row["source"]: row["text"] for row in catalogue if row["status"] == "kept"}
    assert 0 < len(kept) < len(catalogue)
    code, output = export(built)
    results = [line for line in output.splitlines() if not line.startswith("export-dataset: ")]  # progress
    assert (code, results) == (0, [f"{out}: {len(kept)} captioned images"])
    rows = rows_of(out)
    assert {row["source"]: row["text"] for row in rows} == kept
    assert set(out.rglob("*")) == {
        out / "images",
        out / "README.md",
        out / "metadata.jsonl",
        *(out / r["file_name"] for r in rows),
    }
    for row in rows:
        assert (out / row["file_name"]).read_bytes() == (
            built.parent / "pictures" / row["source"]
        ).read_bytes()
    source = FolderSource(uri=str(out))
    records = [
        record for shard in list_shards("t2i", source) for record in read_pictures(source, shard, 1 << 30)
    ]
    assert sorted(record.caption for record in records) == sorted(kept.values())
    assert "already exists" in export(built)[1]


def test_forgotten_images_are_left_out(built, export, tmp_path):
    home = traced_home.copied(built, tmp_path)
    catalogue = nextscale.Project(home=home).catalogue("t2i/captioned").to_pylist()
    gone, *others = (row for row in catalogue if row["status"] == "kept")
    name = f"{gone['sample_id']:016x}"
    add_forgotten(str(home), [Forgotten(sample_id=name, family="t2i", records=(gone["source"],))])
    assert "1 forgotten" in export(home)[1]
    assert {row["source"] for row in rows_of(tmp_path / "dataset")} == {row["source"] for row in others}
    assert not list(tmp_path.glob(f"dataset/images/{name}*"))


def load(folder):
    return list(
        datasets.load_dataset(str(folder / "dataset"), split="train", cache_dir=str(folder / "cache"))
    )


def test_edits_load_with_their_images_in_order(built, export, tmp_path):
    assert "Add --format parquet" in export(built, "--family", "edit")[1]
    code, output = export(built, "--family", "edit", "--format", "parquet")
    samples = nextscale.Project(home=built).webdataset("edit/mixed").decode("pil")
    kept = {one["json"]["metadata"]["source"]: one for one in samples}
    assert (code, f"{len(kept)} edits" in output) == (0, True)
    rows = load(tmp_path)
    assert sorted(row["source"] for row in rows) == sorted(kept)
    for row in rows:
        sample = kept[row["source"]]
        before, instruction, after = sample["json"]["segments"]
        assert (row["instruction"], row["task"]) == (instruction["text"], sample["json"]["metadata"]["task"])
        assert [one.convert("RGB").tobytes() for one in (*row["input_images"], row["output_image"])] == [
            sample[one["member"].partition(".")[2]].tobytes() for one in (before, after)
        ]
    assert "image-to-image" in (tmp_path / "dataset/README.md").read_text()


def test_dialogues_load_as_messages_without_those_about_a_forgotten_image(built, export, tmp_path):
    home = traced_home.copied(built, tmp_path)
    catalogue = nextscale.Project(home=home).catalogue("understanding/written").to_pylist()
    gone, *others = (row for row in catalogue if row["status"] == "kept")
    name = f"{gone['parent']:016x}"
    add_forgotten(str(home), [Forgotten(sample_id=name, family="t2i", records=(gone["source"],))])
    assert "1 forgotten" in export(home, "--family", "understanding", "--format", "parquet")[1]
    rows = load(tmp_path)
    assert all(isinstance(image, Image.Image) for row in rows for image in row["images"])
    assert {row["source"]: row["messages"] for row in rows} == {
        row["source"]: [
            {
                "role": "user",
                "content": [{"type": "image", "text": None}, {"type": "text", "text": row["question"]}],
            },
            {"role": "assistant", "content": [{"type": "text", "text": row["answer"]}]},
        ]
        for row in others
    }


def test_damaged_or_unfinished_curation_exports_nothing(built, export, tmp_path):
    home = traced_home.copied(built, tmp_path)
    path = min(home.glob("curated/t2i/captioned/*/*/data/*.tar"))
    with tarfile.open(path) as tar:
        second_image = tar.getmembers()[2]
    within, between = (path.read_bytes()[:end] for end in (second_image.offset_data + 1, second_image.offset))
    for data, message in (
        (within, "is damaged"),
        (between, "is damaged"),
        (between + END_MARKER, "tars have"),
    ):
        path.write_bytes(data)
        code, said = export(home)
        assert code == 1
        assert message in said
    (path.parents[1] / "manifest.parquet").unlink()
    assert "nextscale run --select t2i/captioned" in export(home)[1]
    assert not list(tmp_path.glob("dataset/*"))
