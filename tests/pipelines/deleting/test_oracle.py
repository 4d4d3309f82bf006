"""Negative controls: each check of `oracle.py` notices a planted violation, and accepts a correct home."""

import io
import json
import tarfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.pipelines.deleting import oracle
from tests.pipelines.deleting.sources import Source, encode


@pytest.fixture
def photos(tmp_path):
    source = Source(tmp_path, "t2i")
    return [source.add(number) for number in range(3)]


@pytest.fixture
def home(tmp_path):
    (folder := tmp_path / "home").mkdir()
    return folder


def write_table(path, rows):
    path.parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.Table.from_pylist(rows), path, compression="zstd")


def write_tar(path, members):
    with tarfile.open(path, "w") as tar:
        for name, data in members.items():
            (member := tarfile.TarInfo(name)).size = len(data)
            tar.addfile(member, io.BytesIO(data))


def list_members(record):
    segments = [{"kind": "image", "member": f"{record.stem}.0.png"}]
    document = json.dumps({"segments": segments, "metadata": {"source": record.name}})
    return {f"{record.stem}.0.png": record.images[0], f"{record.stem}.json": document.encode()}


def find_violations(contents, records):
    contents.scan(records)
    return list(oracle.check_purged(contents, records))


def test_a_purged_image_is_found_in_any_file_even_in_part(home, photos):
    contents, (image,) = oracle.HomeContents(home), photos[0].images
    photos[0].is_purged = True
    (file := home / ".hidden").write_bytes(photos[1].images[0])
    assert not find_violations(contents, photos)
    file.write_bytes(image[100:-100])
    assert find_violations(contents, photos) == ["photo000 was purged, but the home has its image in .hidden"]
    assert not contents.list_whole_images()
    file.unlink()
    write_table(home / "table.parquet", [{"nested": [{"bytes": image * 2}]}])
    assert len(find_violations(contents, photos)) == 1
    assert contents.list_whole_images() == {image}


@pytest.mark.parametrize("column", ["thumbnail", "targets"])
def test_thumbnails_and_tokens_are_found_without_their_record_name(home, photos, column):
    contents = oracle.HomeContents(home)
    write_table(home / "table.parquet", [{"source": one.name, column: one.stem.encode()} for one in photos])
    contents.scan(photos)
    photos[0].is_purged = True
    write_table(home / "table.parquet", [{"documents": [{column: b"photo000"}]}])
    assert len(find_violations(contents, photos)) == 1
    write_table(home / "table.parquet", [{"documents": [{column: b"photo001"}]}])
    assert not find_violations(contents, photos)


def test_a_stored_frame_is_attributed_to_its_clip(home, tmp_path):
    source = Source(tmp_path, "video")
    clips = [source.add(number) for number in range(3)]
    write_tar(
        home / "frames.tar", {"unnamed": (frame := encode(Image.fromarray(clips[1].first_frame), "JPEG"))}
    )
    clips[1].is_purged = True
    assert len(find_violations(oracle.HomeContents(home), clips)) == 1
    assert [clip.images for clip in clips] == [[], [frame], []]


@pytest.mark.parametrize(
    ("facts", "is_violation"),
    [
        ("", False),
        ("unreachable", True),
        ("unreachable may_be_purged", False),
        ("is_deleted", True),
        ("is_deleted has_left", False),
        ("is_deleted has_left run", True),
        ("is_deleted has_left trained_on", True),
        ("is_deleted has_left trained_on is_pruned", False),
    ],
)
def test_a_lost_image_is_a_violation_unless_the_rule_exempts_it(photos, facts, is_violation):
    facts, before = facts.split(), {one.images[0] for one in photos}
    for name in vars(photos[0]).keys() & facts:
        setattr(photos[0], name, True)
    state = {"t2i"} if "unreachable" in facts else set(), photos if "trained_on" in facts else []
    for after, expected in ((before, False), (before - {*photos[0].images}, is_violation)):
        assert any(oracle.check_last_copies(before, after, photos, *state, "run" not in facts)) == expected


def test_a_model_that_a_trace_omits_is_a_violation(photos):
    lineages = {"first": set(photos[:2]), "second": set(photos)}
    assert not any(oracle.check_lineage(lineages, photos, lambda _: {"first", "second"}))
    photos[0].may_be_purged = True
    violations = list(oracle.check_lineage(lineages, photos, lambda _: {"second"}))
    assert violations == ["the trace of photo001 no longer names first"]


def test_tars_with_a_part_of_the_records_are_a_violation(home, photos):
    output = home / "curated/t2i/captioned/drop/0123"
    write_table(output / "data/catalogue.parquet", [{"source": one.name, "status": "kept"} for one in photos])
    (output / "manifest.parquet").touch()
    verdicts = [any(oracle.check_plain_reading(home, photos))]
    for record in photos:
        write_tar(output / f"data/{record.stem}.tar", list_members(record))
        verdicts.append(any(oracle.check_plain_reading(home, photos)))
    assert verdicts == [False, True, True, False]
    write_tar(output / "data/photo000.tar", {"photo000.json": list_members(photos[0])["photo000.json"]})
    assert any(oracle.check_plain_reading(home, photos))


def test_an_export_with_a_missing_repeated_or_wrong_image_is_a_violation(home, photos):
    rows = [{"source": one.name, "image": {"bytes": one.images[0]}} for one in photos]
    wrong = rows[0] | {"image": rows[1]["image"]}
    verdicts = []
    for exported in (rows, rows[1:], [*rows, rows[0]], [wrong, *rows[1:]]):
        write_table(home / "train.parquet", exported)
        verdicts.append(any(oracle.check_export(home, photos)))
    assert verdicts == [False, True, True, True]
