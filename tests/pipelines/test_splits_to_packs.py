"""A dataset's splits, from the files of every family to the packs, the tokenizer and the exports."""

import json
import shutil
from contextlib import nullcontext
from random import Random

import av
import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.copied_images import COPIES, encode_jpeg, make_image
from tests.pipelines.test_unified import ONE_WORKER, call
from tests.unfitted import draft
from tests.unified_inputs import (
    FOLDERS,
    STAGES,
    as_options,
    make_video,
    name_sources,
    write_unified_inputs,
    write_video,
)
from text_curation import Curation

from nextscale import Project, UserError
from nextscale.assets.execution.preflight import refuse_pending_rejections
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import add_actions
from nextscale.infra.families import SOURCE_SPECS
from nextscale.jobs.curate.corrections.log import Target
from nextscale.jobs.ingest.sources.settings import TextJsonlSource
from nextscale.jobs.tokenize.tokenizer.dataset import find_pictures, hold_out_images

pytestmark = pytest.mark.usefixtures("ray_session")

SPLITS = ("train", "val", "train", "test")
COPY = "train/cats/copy.jpg"
FAMILIES = (*FOLDERS, "text", "understanding")


def move_into_splits(folder):
    """Give each family its splits in another layout. Every split's name ends up in its records' names."""

    def move(path, target):
        target.parent.mkdir(parents=True, exist_ok=True)
        path.rename(target)

    for number, path in enumerate(sorted((folder / "photos").rglob("*.*"))):
        move(
            path,
            folder
            / "photos"
            / SPLITS[number % 4]
            / ("cats", "dogs")[number // 4 % 2]
            / f"{number}{path.suffix}",
        )
    original = next((folder / "photos/test").rglob("*.*"))
    Image.open(original).convert("RGB").resize((90, 90)).save(
        folder / "photos/train/cats/copy.jpg", quality=95
    )
    for path in sorted((folder / "edits").rglob("*.*")):
        move(path, folder / "edits" / SPLITS[int(path.stem) % 4] / path.parent.name / path.name)
    for split, path in zip(SPLITS, sorted((folder / "subjects").iterdir()), strict=True):
        move(path, folder / "subjects" / split / path.name)
    shutil.rmtree(folder / "videos")
    for number, split in enumerate(SPLITS):
        write_video(folder / f"videos/{split}_{number}.mp4", number)
    shutil.copy(folder / "videos/test_3.mp4", folder / "videos/train_1.mp4")
    with av.open(folder / "videos/test_3.mp4") as video:
        frames = [frame.to_ndarray(format="rgb24")[10:, 10:].copy() for frame in video.decode(video=0)]
    (folder / "videos/train_9.mp4").write_bytes(make_video(frames, fps=10))
    for side in ("control", "target"):
        edit = Image.open(folder / f"edits/test/{side}/3.png")
        edit.crop((edit.width // 8, edit.height // 8, *edit.size)).save(folder / f"edits/train/{side}/9.png")
    shutil.copy(folder / "edits/test/target/3.txt", folder / "edits/train/target/9.txt")
    for family in ("texts", "dialogues"):
        rows = (folder / family / "rows.jsonl").read_text().splitlines(keepends=True)
        (folder / family / "rows.jsonl").unlink()
        for number, split in enumerate(SPLITS):
            (folder / family / f"{split}-{number}.jsonl").write_text("".join(rows[number::4]))


@pytest.fixture(scope="module")
def packed(tmp_path_factory, ray_session):
    folder = tmp_path_factory.mktemp("splits")
    overrides = write_unified_inputs(folder) | ONE_WORKER | name_sources(folder, *FAMILIES)
    move_into_splits(folder)
    # A hash would hold out half of the training data, if the validation split did not replace it.
    overrides |= {f"stages.{STAGES[0]}.packing.held_out": 0.5, "sources.t2i.shard_records": 7}
    overrides |= {"sources.t2i.drop_shards": 1, "curation.edit.synthetic": {"per_picture": 1}}
    overrides |= {"sources.video.shard_records": 3, "sources.video.drop_shards": 1}
    options = ["--recipe", "unified", *as_options(overrides), "--select", f"packs/{STAGES[0]}"]
    done = call(folder / "home", "run", *options)
    assert done.returncode == 0, done.stderr
    return folder / "home", done.stdout + done.stderr


def read_rows(home, pattern):
    return [row for path in sorted(home.glob(pattern)) for row in pq.read_table(path).to_pylist()]


def sources_in(home, files):
    """Return the family and the record's name of each document in one kind of pack file."""
    tokens = (row for row in read_rows(home, "tokens/**/data/*.parquet") if "origins" in row)
    names = {row["sample_id"]: (row["family"], row["source"]) for row in tokens}
    packs = read_rows(home, f"packs/*/**/data/{files}-*.parquet")
    return {names[document["sample_id"]] for pack in packs for document in pack["documents"]}


def test_only_training_records_are_packed_and_the_validation_split_is_held_out(packed):
    home, _ = packed
    for files, split, others in (("packs", "train", ("val", "test")), ("held-out", "val", ("train", "test"))):
        found = sources_in(home, files)
        assert {family for family, _ in found} == set(FAMILIES)
        assert [name for _, name in found if split not in name or any(one in name for one in others)] == []


def test_test_records_are_rejected_with_a_reason_and_the_run_says_so(packed):
    home, printed = packed
    for family in FAMILIES:
        rows = read_rows(
            home,
            f"curated/{SOURCE_SPECS[family].measuring_stage}/*/*/data/catalogue.parquet",
        )
        assert {row["reason"] for row in rows if "test" in row["source"]} == {"test_split"}
    assert (
        "train (7 files) is trained on, validation (3 files) is held out, test (3 files) is left out"
        in printed
    )


def test_a_resized_copy_of_a_test_image_in_another_drop_is_not_trained_on(packed):
    home, _ = packed
    kept = read_rows(home, "curated/t2i/captioned/*/*/data/catalogue.parquet")
    (copy,) = (row["sample_id"] for row in kept if row["source"] == COPY)
    reasons = {
        row["sample_id"]: row["reason"] for row in read_rows(home, "packs/*/*/data/catalogue-*.parquet")
    }
    assert reasons[copy] == "test_copy"
    assert not [name for _, name in sources_in(home, "packs") if COPY in name]


def test_a_copy_of_a_test_video_is_rejected(packed):
    rows = read_rows(packed[0], "curated/video/filtered/*/*/data/catalogue.parquet")
    assert {row["source"].partition("#")[0] for row in rows if row["reason"] == "test_copy"} == {
        "train_1.mp4"
    }


@pytest.mark.parametrize(("family", "name"), [("video", "train_9.mp4"), ("edit", "9.png")])
def test_a_crop_of_a_test_edit_or_of_another_drops_test_video_is_not_packed(packed, family, name):
    tokens = read_rows(packed[0], f"tokens/{family}/**/data/*.parquet")
    names = {row["sample_id"]: f"/{row['source']}" for row in tokens if "origins" in row}
    crops = {id_ for id_, source in names.items() if "/train" in source and f"/{name}" in source}
    rows = read_rows(packed[0], "packs/*/*/data/catalogue-*.parquet")
    assert {row["reason"] for row in rows if row["sample_id"] in crops} == {"test_copy"}


def test_the_webdataset_keeps_the_splits_apart(packed):
    project = Project(home=packed[0])
    training, validation = (
        {json.loads(one["json"])["metadata"]["source"] for one in project.webdataset(held_out=held_out)}
        for held_out in (False, True)
    )
    assert [{name.partition("/")[0] for name in some} for some in (training, validation)] == [
        {"train"},
        {"val"},
    ]
    assert (len(training), len(validation)) == (6, 3)
    assert COPY not in training


def test_a_copy_of_a_test_image_in_the_same_drop_is_rejected_by_curation(tmp_path):
    files = {f"train/{kind}.jpg": make(make_image(n)) for n, (kind, make) in enumerate(COPIES.items())}
    files |= {f"test/{n}.jpg": encode_jpeg(make_image(n)) for n in range(len(COPIES))}
    files |= {"test/whole.jpg": encode_jpeg(make_image(7))}
    files |= {"train/crop.jpg": encode_jpeg(make_image(7).crop((14, 4, 184, 130)))}
    for name, data in (files | {"train/other.jpg": encode_jpeg(make_image(9))}).items():
        (path := tmp_path / "photos" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    options = ["--recipe", "folder", "--set", "sources.t2i.uri=photos", "--select", "t2i/deduplicated"]
    assert call(tmp_path / "home", "run", *options).returncode == 0
    rows = read_rows(tmp_path / "home", "curated/t2i/deduplicated/*/*/data/catalogue.parquet")
    expected = {f"train/{kind}.jpg": "test_copy" for kind in (*COPIES, "crop")} | {"train/other.jpg": None}
    assert {row["source"]: row["reason"] for row in rows} == expected


def test_classes_give_the_captions_and_the_topics(packed):
    rows = [
        row for row in read_rows(packed[0], "curated/t2i/captioned/*/*/data/catalogue.parquet") if row["unit"]
    ]
    assert {(row["text"], row["topic"]) for row in rows} == {("cats photo", "cats"), ("dogs photo", "dogs")}


def test_the_tokenizer_is_not_fitted_to_validation_images(packed):
    refs = find_pictures([str(path) for path in packed[0].glob("curated/t2i/captioned/*/*")])
    training, held_out = hold_out_images(refs)
    assert [{refs[number].split for number in some} for some in (training, held_out)] == [
        {"train"},
        {"validation"},
    ]


@pytest.mark.parametrize(
    ("family", "form"),
    [("t2i", "imagefolder"), ("t2i", "webdataset"), ("t2i", "parquet"), ("edit", "parquet")],
)
def test_an_export_keeps_the_splits(packed, tmp_path, family, form):
    import datasets

    done = call(
        packed[0], "export-dataset", "--out", str(tmp_path / "out"), "--family", family, "--format", form
    )
    assert done.returncode == 0, done.stderr
    loaded = datasets.load_dataset(str(tmp_path / "out"), cache_dir=str(tmp_path / "cache"))
    assert set(loaded) == {"train", "validation"}
    for split, rows in loaded.items():
        names = [row["source"] for row in rows["json"]] if form == "webdataset" else rows["source"]
        assert {name.partition("/")[0] for name in names} == {split[:3].replace("tra", "train")}
        assert not [name for name in names if COPY in name]


def test_equal_and_nearly_equal_copies_of_test_texts_are_rejected_across_drops(tmp_path):
    def write(seed):
        return "The end of " + " ".join(f"word{number}" for number in Random(seed).sample(range(999), 200))

    texts = {"train": [write(0), f"{write(1).upper()} more", write(2)], "test": [write(0), write(1)]}
    (folder := tmp_path / "texts").mkdir()
    for split, some in texts.items():
        (folder / f"{split}.jsonl").write_text("".join(json.dumps({"text": one}) + "\n" for one in some))
    mixed = Curation(tmp_path, TextJsonlSource(uri=str(folder)), drops=2).run(workers=1)
    rows = read_rows(mixed, "data/catalogue.parquet")
    assert [row["reason"] for row in rows if "train" in row["source"]] == ["test_copy", "test_copy", None]


@pytest.mark.parametrize(
    ("kind", "family", "stops"), [("reject", "t2i", True), ("keep", "t2i", False), ("reject", "web", False)]
)
def test_a_pending_rejection_stops_the_packing_of_its_family(tmp_path, kind, family, stops):
    project = draft(str(tmp_path), "folder", [f"sources.t2i.uri={tmp_path}"]).project()
    packs = [one for one in job_assets(project.recipe) if one.group == "packing"]
    add_actions(project.home, family, [(kind, {"0" * 16: Target(name="a.jpg")})])
    refuse_pending_rejections(project, job_assets(project.recipe)[:1])
    with pytest.raises(UserError, match="correct --apply") if stops else nullcontext():
        refuse_pending_rejections(project, packs)
