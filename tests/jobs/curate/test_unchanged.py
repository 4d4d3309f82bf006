"""An update reads only the changed files of a source, and gives the bytes of a first run."""

import builtins
import hashlib
import io
import os
import tarfile
from collections import Counter
from itertools import islice
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from PIL import Image
from tests.unified_inputs import write_video

from nextscale.infra.files import storage
from nextscale.infra.files.remote_file import RemoteFile
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_manifest, read_table, table_bytes
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate import forgotten, stages
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.edit import score as edit
from nextscale.jobs.curate.edit.settings import EditLimits, EditScoreSettings
from nextscale.jobs.curate.originals import ShardRows, read_originals
from nextscale.jobs.curate.pictures import embed
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.subject import score as subject
from nextscale.jobs.curate.t2i import score as t2i
from nextscale.jobs.curate.video import score as video
from nextscale.jobs.curate.video.settings import SourceScores, VideoScoreSettings
from nextscale.jobs.curate.web import score as web
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import record_table
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.read import import_drafts
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards


def image(seed):
    """Return a noisy image. All these images have the same size in bytes."""
    pixels = np.random.default_rng(seed).integers(256, size=(96, 96, 3), dtype=np.uint8)
    Image.fromarray(pixels).save(file := io.BytesIO(), "PNG", compress_level=0)
    return file.getvalue()


def photos(numbers):
    return {
        name: data for n in numbers for name, data in ((f"{n}.png", image(n)), (f"{n}.txt", b"photo %d" % n))
    }


def tar_of(files, mode="w"):
    with tarfile.open(fileobj=(file := io.BytesIO()), mode=mode) as tar:
        for name, data in files.items():
            (member := tarfile.TarInfo(name)).size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return file.getvalue()


class Home:
    """A source folder and a home, in which measuring stages run in this process."""

    def __init__(self, folder, data):
        self.folder, self.data, self.outputs, self.opened = folder, data, [], Counter()

    def put(self, files):
        for name, data in files.items():
            uri = f"{self.data}/{name}"
            storage.remove(uri) if data is None else storage.publish_bytes(uri, data)

    def measure(self, job, source, after_listing=None, **fields):
        family, name = job.__name__.split(".")[-2], f"{len(self.outputs):016x}"
        raw, output = (
            f"{self.folder}/{area}/drop/{name}" for area in (f"raw/{family}", f"curated/{family}/scored")
        )
        publish_shards(Output(raw), list_shards(family, source))
        self.put(after_listing or {})
        if job is edit:
            settings = EditScoreSettings(source=source, limits=EditLimits())
        elif job is video:
            settings = VideoScoreSettings(source=source, max_bytes=1 << 30, source_scores=SourceScores())
        else:
            settings = ScoreSettings(source=source, max_bytes=1 << 30, max_pixels=1 << 30)
        fields = {"cache": f"{self.folder}/cache", "earlier": tuple(self.outputs[-1:])} | fields
        self.outputs.append(output)
        self.opened.clear()
        job.run(
            JobSpec[type(settings)](
                asset=family,
                fingerprint=name,
                inputs={"raw": [raw]},
                output=output,
                settings=settings,
                **fields,
            ),
            SilentReporter(),
        )
        return read_manifest(output).files, Output(output).receipts()

    def update(self, job, source, **fields):
        """Measure again, compare the result with a first run's, and return the files that were opened."""
        updated, opened = self.measure(job, source, **fields), set(self.opened)
        storage.remove(f"{self.folder}/cache/records-1")
        assert updated == self.measure(job, source, cache=None, earlier=(), **fields)
        assert set(self.opened) >= opened
        return opened


def run_here(output, units, work, *_, **__):
    return [output.finish_unit(work(unit)) for unit in units]


@pytest.fixture
def home(request, tmp_path, monkeypatch):
    is_remote = getattr(request, "param", None) == "s3"
    home = Home(tmp_path / "home", f"{request.getfixturevalue('s3_root') if is_remote else tmp_path}/data")

    def counting(read):
        def count(uri, *arguments, **options):
            if str(uri).startswith(home.data):
                home.opened[str(uri).removeprefix(f"{home.data}/")] += 1
            return read(uri, *arguments, **options)

        return count

    for name in ("read_bytes", "read_range", "open_input"):
        monkeypatch.setattr(storage, name, counting(getattr(storage, name)))
    monkeypatch.setattr(builtins, "open", counting(open))
    monkeypatch.setattr(stages, "run_units", run_here)
    return home


both_stores = pytest.mark.parametrize(
    "home", ["disk", pytest.param("s3", marks=pytest.mark.integration)], indirect=True
)


@both_stores
def test_only_the_changed_images_of_a_folder_are_read(home):
    source = kinds.FolderSource(uri=home.data, shard_records=3)
    home.put(photos(range(9)) | {"8.png": b"damaged"})
    home.measure(t2i, source)
    assert len(home.opened) == 18
    home.put({"0.png": None, "2.png": image(20), "4.txt": b"photo x", "5.json": b'{"a": 1}', "7.txt": None})
    assert home.update(t2i, source) == {*photos([2, 4, 5]), "5.json", "7.png"}
    home.put(photos([10]))
    assert home.update(t2i, source) == {*photos([10])}


@both_stores
def test_a_caption_in_a_list_changes_only_its_record(home):
    source = kinds.FolderSource(uri=home.data)
    rows = b"file_name,text\n0.png,a cat\n1.png,a dog\n"
    home.put({"a/0.png": image(0), "a/1.png": image(1), "a/metadata.csv": rows})
    home.measure(subject, source)
    home.put({"a/metadata.csv": rows.replace(b"dog", b"fox")})
    assert home.update(subject, source) == {"a/1.png"}


def test_a_replacement_with_the_same_size_and_time_is_read(home):
    source, path = kinds.FolderSource(uri=home.data), Path(home.data, "1.png")
    home.put(photos(range(2)))
    home.measure(t2i, source)
    time = path.stat().st_mtime_ns
    path.write_bytes(image(9))
    os.utime(path, ns=(time, time))
    assert home.update(t2i, source) == {*photos([1])}


@both_stores
def test_a_file_that_changed_after_the_listing_is_not_remembered(home):
    source = kinds.FolderSource(uri=home.data)
    home.put(photos(range(2)))
    home.measure(t2i, source, after_listing={"1.png": image(9)})
    home.put({"1.png": image(1)})
    assert home.update(t2i, source) == {*photos([1])}


def test_a_rewritten_table_or_a_damaged_index_is_not_used(home):
    source = kinds.FolderSource(uri=home.data)
    home.put(photos(range(2)))
    home.measure(t2i, source)
    table = Path(home.outputs[-1], "data/000000.scores.parquet")
    table.write_bytes(table_bytes(read_table(str(table)).slice(1)))
    assert home.update(t2i, source) == {*photos(range(2))}
    for index in home.folder.glob("cache/versions-2/*"):
        index.write_bytes(index.read_bytes().replace(b"[1,1,", b"[0,1,"))
    home.put(photos([2]))
    assert home.update(t2i, source) == {*photos(range(3))}


def test_a_copied_source_is_read_but_not_measured_again(home, monkeypatch):
    source = kinds.FolderSource(uri=home.data)
    home.put(photos(range(2)))
    first = home.measure(t2i, source)
    home.put(photos(range(2)))
    monkeypatch.setattr(stages, "_measure_record", lambda *_: 1 / 0)
    assert home.measure(t2i, source) == first
    assert set(home.opened) == {*photos(range(2))}


def forget(home, seed):
    rows = [{"sample_id": 1, "sha256": hashlib.sha256(image(seed)).hexdigest()}]
    storage.publish_bytes(
        uri := f"{home.folder}/forgotten", table_bytes(pa.Table.from_pylist(rows, forgotten.SCHEMA))
    )
    return uri


def test_takedowns_apply_to_unchanged_files(home):
    source = kinds.FolderSource(uri=home.data)
    home.put(photos(range(2)))
    home.measure(t2i, source)
    assert home.update(t2i, source, forgotten=forget(home, 1)) == {*photos([1])}
    assert read_catalogue(home.outputs[-1])["reason"].to_pylist() == [None, "forgotten"]
    assert not home.update(t2i, source, forgotten=forget(home, 1))
    assert home.update(t2i, source) == {*photos([1])}


def test_only_changed_edits_are_read(home):
    source = kinds.PairsSource(uri=home.data, shard_records=2)
    home.put({f"target/{name}": data for name, data in photos(range(4)).items()})
    home.put({f"control/{n}_0.png": image(10 + n) for n in range(4)})
    home.measure(edit, source)
    home.put({"target/0.png": None, "control/0_0.png": None, "control/2_1.png": image(9)})
    assert home.update(edit, source) == {"control/2_0.png", "control/2_1.png", "target/2.png", "target/2.txt"}
    home.update(edit, source, forgotten=forget(home, 11))
    assert read_catalogue(home.outputs[-1])["reason"].to_pylist() == ["forgotten", None, None]


def test_only_changed_pages_are_read(home):
    source = kinds.PageFolderSource(uri=home.data, shard_records=2)
    home.put({f"#{n}.md": b"Page %d ![](%d.png) ![](9.png)" % (n, n) for n in range(4)})
    home.put({f"{n}.png": image(n) for n in (*range(4), 9)})
    home.measure(web, source)
    home.put({"#0.md": None, "2.png": image(8)})
    assert home.update(web, source) == {"#2.md", "2.png", "9.png"}


@pytest.mark.integration
def test_only_changed_videos_are_read(home):
    source = kinds.VideoFolderSource(uri=home.data)
    write_video(Path(home.data, "1.mp4"), 1)
    home.put({"1.txt": b"a square"})
    home.measure(video, source)
    write_video(Path(home.data, "0.mp4"), 0)
    assert home.update(video, source) == {"0.mp4"}


@both_stores
@pytest.mark.parametrize("ending", ["tar", "parquet"])
def test_an_archive_is_not_read_when_its_number_shifts(home, ending):
    def archive(n):
        table = pa.table({"image": [image(n)], "caption": ["a photo"]})
        return {f"{n}.{ending}": tar_of(photos([n, n + 5])) if ending == "tar" else table_bytes(table)}

    source = (kinds.WebDatasetSource if ending == "tar" else kinds.ParquetSource)(uri=home.data)
    home.put(archive(1))
    home.measure(t2i, source)
    home.put(archive(0))
    storage.remove(f"{home.folder}/cache/records-1")  # Its measures alone must spare the archive.
    assert home.update(t2i, source) == {f"0.{ending}"}


def test_an_edited_list_opens_only_the_images_of_its_changed_rows(home):
    source = kinds.ImageTableSource(uri=home.data, columns={"image": "file", "caption": "text"})
    home.put({f"{n}.png": image(n) for n in range(3)} | {"a.csv": b"file,text\n1.png,a cat\n2.png,a dog\n"})
    home.measure(t2i, source)
    home.put({"a.csv": b"file,text\n0.png,a hen\n1.png,a cat\n2.png,a fox\n"})
    assert home.update(t2i, source) == {"a.csv", "0.png", "2.png"}


def write_packed(home, ending, numbers=range(3)):
    """Write a file whose images cannot be referenced in place, and return its source."""
    table = pa.table({"image": list(map(image, numbers)), "caption": [f"photo {n}" for n in numbers]})
    home.put({f"0.{ending}": table_bytes(table) if ending == "parquet" else tar_of(photos(numbers), "w:gz")})
    return (kinds.ParquetSource if ending == "parquet" else kinds.WebDatasetSource)(uri=home.data)


def read_measured(home, source):
    rows = [row for row in read_catalogue(home.outputs[-1]).to_pylist() if not row["reason"]]
    home.opened.clear()
    return [
        data for _, data in read_originals(ShardRows(*read_shards(home.outputs[-1]), tuple(rows)), source)
    ]


def list_copies(home):
    tables = (read_table(str(path), ["media"]) for path in home.folder.glob("cache/records-1/*/*.parquet"))
    return [
        one["data"] for table in tables for row in table["media"].to_pylist() for one in row if one["data"]
    ]


@pytest.mark.parametrize("ending", ["tar.gz", "parquet"])
def test_packed_images_are_copied_once_and_a_lost_copy_changes_nothing(home, ending):
    home.measure(t2i, source := write_packed(home, ending))
    assert read_measured(home, source) == list_copies(home) == list(map(image, range(3)))
    assert not home.opened
    (part,) = home.folder.glob("cache/records-1/*/*.parquet")
    whole = part.read_bytes()
    for damaged in (whole[:-9], whole[:40_000] + bytes(9) + whole[40_009:]):
        part.write_bytes(damaged)
        assert read_measured(home, source) == list(map(image, range(3)))
        assert set(home.opened) == {f"0.{ending}"}


def test_an_import_that_fails_leaves_the_previous_table(home, monkeypatch):
    home.measure(t2i, source := write_packed(home, "parquet"))
    monkeypatch.setattr(record_table, "PIECE_IMAGES", 1)
    drafts = import_drafts(source, *read_shards(home.outputs[-1]), 1 << 30, None)
    assert len(list(islice(drafts, 2))) == 2
    assert read_measured(home, source) == list(map(image, range(3)))
    assert not home.opened


def test_no_copy_of_a_forgotten_image_stays(home, monkeypatch):
    monkeypatch.setattr(record_table, "PIECE_IMAGES", 1)
    home.measure(t2i, source := write_packed(home, "tar.gz"), forgotten=forget(home, 1))
    assert sorted(list_copies(home)) == sorted([image(0), image(2)])
    assert read_measured(home, source) == [image(0), image(2)]


@both_stores
@pytest.mark.parametrize("case", ["plain", "compressed", "reordered", "replaced"])
def test_only_the_ranges_of_a_tar_are_read_again(home, case, monkeypatch):
    source, order = kinds.WebDatasetSource(uri=home.data), [5, 4, 3, 2, 1, 0]
    home.put({"0.tar": tar_of(photos(order), "w:gz" if case == "compressed" else "w")})
    home.measure(t2i, source)
    changes = {"reordered": photos([5, 4, 3, 2, 0, 1]), "replaced": photos(order) | {"1.png": image(9)}}
    home.put({"0.tar": tar_of(changes[case])} if case in changes else {})
    rows = read_catalogue(home.outputs[0]).take([1, 3, 4]).to_pylist()
    part, sizes = ShardRows(*read_shards(home.outputs[0]), tuple(rows)), []
    read_range, open_input = storage.read_range, storage.open_input
    monkeypatch.setattr(storage, "read_range", lambda *span: sizes.append(span[2]) or read_range(*span))
    monkeypatch.setattr(
        storage, "open_input", lambda uri: sizes.extend([1 << 30] * uri.endswith(".tar")) or open_input(uri)
    )
    found = [data for _, data in read_originals(part, source, skip_changed=True)]
    assert found == [image(n) for n in ((4, 3) if case == "replaced" else (4, 3, 1))]
    assert bool(list_copies(home)) == (case == "compressed")
    assert (len(sizes) == 2 and sum(sizes) < 3.2 * len(image(0))) == (case == "plain")


def test_embedding_reads_only_new_images_and_keeps_the_order_of_the_source(home, monkeypatch):
    def fake(_worker, originals, _cached):
        rows, files = zip(*originals, strict=True)
        return rows, np.array([[data[500]] for data in files], "<f2"), [1.0] * len(rows)

    monkeypatch.setattr(embed.EmbedWorker, "_embed", fake)
    source = kinds.FolderSource(uri=home.data)
    home.put({"a.png": image(0), "a-1.png": image(1), "a-2.png": image(2)})  # Names sort unlike their stems.
    home.measure(t2i, source)
    (folder,), settings = home.outputs, embed.EmbedSettings.model_construct(source=source)
    (unit,) = embed.plan_units(read_catalogue(folder).to_pylist(), read_shards(folder))
    first = embed.EmbedWorker(Output(folder), settings, [])(unit)
    known = {row["sample_id"]: row for row in read_table(f"{folder}/{first.files[0].path}").to_pylist()[::2]}
    home.opened.clear()
    assert embed.EmbedWorker(Output(folder), settings, [], earlier=known, measured=folder)(unit) == first
    assert set(home.opened) == {"a-1.png"}


@pytest.mark.integration
def test_the_start_of_an_object_costs_little_and_its_rest_few_requests(s3_root, monkeypatch):
    storage.publish_bytes(uri := f"{s3_root}/large", data := os.urandom(10 << 20))
    fetch, sizes = RemoteFile._fetch_range, []
    monkeypatch.setattr(
        RemoteFile, "_fetch_range", lambda file, a, b: sizes.append(b - a) or fetch(file, a, b)
    )
    with storage.open_input(uri) as stream:
        start = stream.read(512)
        assert sum(sizes) < 200_000
        assert start + b"".join(iter(lambda: stream.read(10_240), b"")) == data
    assert (sum(sizes), len(sizes)) == (len(data), 5)
