"""What a source says about an image reaches its record, in every layout."""

import io
import json
import tarfile
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import UNREADABLE
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import FolderSource, ParquetSource, WebDatasetSource

SAID = {"license": "All rights reserved", "punsafe": 0.99}


def stored(layout, root, files, **settings):
    root.mkdir(exist_ok=True)
    if layout == "tar":
        with tarfile.open(root / "0.tar", "w") as tar:
            for name, data in files.items():
                (member := tarfile.TarInfo(name)).size = len(data)
                tar.addfile(member, io.BytesIO(data))
        return WebDatasetSource(uri=str(root), **settings)
    if layout == "zip":
        with zipfile.ZipFile(root / "0.zip", "w") as archive:
            for name, data in files.items():
                archive.writestr(name, data)
    for name, data in files.items() if layout == "folder" else ():
        (root / name).write_bytes(data)
    return FolderSource(uri=str(root), **settings)


def records(source):
    return [one for shard in list_shards("t2i", source) for one in read_pictures(source, shard, 1 << 20)]


@pytest.mark.parametrize("layout", ["folder", "zip", "tar"])
@pytest.mark.parametrize("sidecar", ["a.json", "a.jpg.json"])
def test_a_sidecar_gives_metadata_and_a_missing_caption(tmp_path, layout, sidecar):
    said = json.dumps(SAID | {"caption": "its own"}).encode()
    files = {"a.jpg": b"1", sidecar: said, "b.jpg": b"2", "b.json": said, "b.txt": b"a file", "c.jpg": b"3"}
    a, b, c = records(stored(layout, tmp_path, files))
    assert (a.caption, json.loads(a.metadata)) == ("its own", SAID)
    assert (b.caption, json.loads(b.metadata)["punsafe"]) == ("a file", 0.99)
    assert (c.caption, c.metadata) == (None, None)


@pytest.mark.parametrize("layout", ["folder", "zip"])
@pytest.mark.parametrize("caption", [{}, {"text": "outdated"}])
def test_a_metadata_file_beside_caption_files_gives_its_columns(tmp_path, layout, caption):
    rows = "\n".join(
        json.dumps({"file_name": name, "license": "CC0"} | caption) for name in ("a.jpg", "gone.jpg")
    )
    (one,) = records(
        stored(layout, tmp_path, {"a.jpg": b"1", "a.txt": b"a cat", "metadata.jsonl": rows.encode()})
    )
    assert (one.caption, json.loads(one.metadata)["license"]) == ("a cat", "CC0")


@pytest.mark.parametrize(("key", "caption"), [("alt", "named"), ("", None), (None, "guessed")])
def test_caption_key_chooses_among_the_keys(tmp_path, key, caption):
    files = {"a.jpg": b"1", "a.json": b'{"text": "guessed", "alt": "named"}'}
    assert records(stored("folder", tmp_path, files, caption_key=key))[0].caption == caption


@pytest.mark.parametrize("layout", ["folder", "tar"])
@pytest.mark.parametrize(
    "content", [b"{no", b"[1]", b"", b"[" * 99999, b'{"a": "' + b"x" * (2 << 20) + b'"}'], ids=len
)
def test_a_bad_sidecar_is_marked_and_one_without_an_image_costs_no_other(tmp_path, layout, content):
    files = {"a.jpg": b"1", "a.json": content, "a.txt": b"a cat", "b.json": b"{}"}
    (kept,) = (one for one in records(stored(layout, tmp_path, files)) if not one.reason)
    assert (kept.caption, list(json.loads(kept.metadata))) == ("a cat", [UNREADABLE])


def test_parquet_has_metadata_and_paths_that_stay_inside(tmp_path):
    root, paths = tmp_path / "data", ["images/a.jpg", "../secret.jpg", str(tmp_path / "secret.jpg"), "no.jpg"]
    (root / "images").mkdir(parents=True)
    (root / paths[0]).write_bytes(b"1")
    (tmp_path / "secret.jpg").write_bytes(b"2")
    kind = pa.struct([("bytes", pa.binary()), ("path", pa.string())])
    images = pa.array([{"path": one} for one in paths], kind)
    pq.write_table(
        pa.table({"image": images, "caption": ["a"] * 4, "license": ["CC0"] * 4}), root / "0.parquet"
    )
    source = ParquetSource(uri=str(root))
    found, before = records(source), list_shards("t2i", source)
    assert [one.reason or one.image for one in found] == [b"1", "bad_path", "bad_path", "missing_file"]
    assert found[0].metadata == '{"license":"CC0"}'
    (root / paths[0]).write_bytes(b"12")
    assert list_shards("t2i", source) != before
