"""Outputs share their images, and no removal, pruning, purge or kill loses an image that is in use."""

import hashlib
import os
import random
import shutil
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pyarrow.parquet as pq
import pytest

import nextscale
from nextscale.assets.home.home_file import mark_home
from nextscale.assets.home.images.dropping import compact_images, prune_images, remove_documents
from nextscale.assets.home.images.moving import release_unindexed_tars
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest
from nextscale.jobs.common.formats.curated_tars import captioned_units, iter_unit, tar_bytes
from nextscale.jobs.common.formats.known_images import KnownImages, add_index, read_indexes
from nextscale.jobs.common.formats.tar_index import DamagedTarError
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.tar_writer import SharingOutput, publish_documents, share_whole_tars
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.understanding.settings import WriteSettings
from nextscale.jobs.curate.understanding.write import Writer
from nextscale.pipelines.datasets.pipeline import pipeline_of
from nextscale.pipelines.workspace.cleanup.image_usage import measure_images
from nextscale.pipelines.workspace.cleanup.removal import remove_outputs

FIRST, SECOND, THIRD = range(12), [0, 1, 2, 3, 4, 6, 11, 20], [0, 1, 2, 3, 6, 20, 21]


@pytest.fixture(autouse=True)
def skip_syncing(monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)


def make_image(number):
    return random.Random(number).randbytes(30_000 + number)


def make_documents(numbers):
    def make(number):
        sha256 = hashlib.sha256(data := make_image(number)).hexdigest()
        image = {"format": "jpg", "width": 1, "height": 1, "sha256": sha256}
        return drawing_document(
            number, "t2i", [image], [data], f"caption <{number}>", {"source": str(number)}
        )

    return list(map(make, numbers))


def locate(home, version):
    return f"{home}/curated/t2i/captioned/t2i-0000/{version:016x}"


def publish(home, version, numbers, earlier=(), shares=True):
    folder, documents = locate(home, version), make_documents(numbers)
    images = KnownImages(read_indexes([f"{one}/{tar}" for one in earlier for tar in captioned_units(one)]))
    output = SharingOutput(folder, images, 0) if shares else Output(folder)
    files = [publish_documents(output, f"data/{at}.tar", documents[at : at + 6]) for at in (0, 6)]
    output.commit(
        Manifest(asset="t2i/captioned", partition=None, fingerprint="f", files=files, counts=Counts())
    )
    return folder


def publish_versions(home):
    first = publish(home, 1, FIRST)
    second = publish(home, 2, SECOND, [first])
    return first, second, publish(home, 3, THIRD, [second])


def read(folder):
    return [pair for tar in captioned_units(folder) for pair in iter_unit(folder, tar)]


def read_files(home):
    return {
        one.uri.removeprefix(str(home)): storage.read_bytes(one.uri) for one in storage.list_files(str(home))
    }


def list_stored(home):
    """Return the number of each image in the home's files, once for each copy."""
    data = b"".join(read_files(home).values())
    return [number for number in range(30) for _ in range(data.count(make_image(number)[:64]))]


def clean(home, min_used=0.5):
    remove_outputs(str(home), [locate(home, 1)])
    compact_images(str(home), min_used)


def prune(home):
    prune_images(str(home), [locate(home, 1), locate(home, 2)], [locate(home, 3)])
    compact_images(str(home), 1)


def purge(home):
    remove_documents(str(home), {format_id(4), format_id(11)})
    compact_images(str(home), 1)


@pytest.mark.parametrize("store", ["tmp_path", "s3_root"])
def test_each_image_is_stored_once_until_nothing_uses_it(request, store):
    home = f"{request.getfixturevalue(store)}/home"
    first, second, third = publish_versions(home)
    assert storage.read_bytes(f"{first}/data/0.tar") == tar_bytes(make_documents(range(6)))
    assert list_stored(home) == [*FIRST, 20, 21]
    open_tar, usage = CuratedTar(third, "data/0.tar"), measure_images(home, [first], [], 0.5)
    assert open_tar.index
    clean(home)
    assert list_stored(home) == sorted({*SECOND, *THIRD, 5}), "only the mostly unused tar is rewritten"
    assert usage.reclaimable == pytest.approx(4 * 32_000, rel=0.15)
    assert [read(second), read(third)] == [make_documents(SECOND), make_documents(THIRD)]
    assert list(open_tar) == make_documents(THIRD[:6]), "a reader follows the images that have moved"
    clean(home, min_used=1)
    assert list_stored(home) == sorted({*SECOND, *THIRD})


def test_a_shared_output_equals_a_whole_output_also_after_a_move(tmp_path):
    publish_versions(tmp_path / "old")
    shared = locate((tmp_path / "old").rename(tmp_path / "curated"), 3)
    whole = publish(tmp_path / "new", 1, THIRD)
    assert not Path(shared, "data/0.tar").exists()
    assert read_manifest(shared).hash == read_manifest(whole).hash
    assert read_manifest(publish(tmp_path / "new", 2, SECOND)).hash != read_manifest(whole).hash
    assert [one["0.jpg"] for one in pipeline_of([shared], (), None)] == list(map(make_image, THIRD))


def test_turning_sharing_on_keeps_the_hash_of_equal_documents(tmp_path):
    old = publish(tmp_path, 1, FIRST, shares=False)
    for file in read_manifest(old).files:
        Path(old, file.path).with_suffix(".index").unlink()
        add_index(f"{old}/{file.path}", file)
    assert read_manifest(publish(tmp_path, 2, FIRST, [old])).hash == read_manifest(old).hash
    assert list_stored(tmp_path) == list(FIRST)


def test_a_pruned_output_keeps_its_texts_and_the_current_images(tmp_path):
    first, *_ = publish_versions(tmp_path)
    prune(tmp_path)
    assert list_stored(tmp_path) == THIRD
    pairs = list(CuratedTar(first, "data/0.tar"))
    assert pairs[:4] == make_documents(range(4))
    assert pairs[5][0] == make_documents([5])[0][0]
    with pytest.raises(UserError, match="has left the dataset"):
        dict(pairs[5][1])


def test_a_purge_erases_the_image_and_its_text_everywhere(tmp_path):
    first, second, _ = publish_versions(tmp_path)
    assert b"caption <4>" in b"".join(read_files(tmp_path).values())
    purge(tmp_path)
    assert list_stored(tmp_path) == sorted({*FIRST, 20, 21} - {4, 11})
    assert b"caption <4>" not in b"".join(read_files(tmp_path).values())
    assert not any("caption <4>" in str(pq.read_table(one).to_pylist()) for one in tmp_path.rglob("*.index"))
    for folder, numbers in ((first, FIRST), (second, SECOND)):
        assert read(folder) == make_documents(one for one in numbers if one not in (4, 11))


def update(home):
    publish(home, 4, [*THIRD[1:], 22, 23], [locate(home, 3)])


def finish_partly_shared(home):
    """Finish an output whose first tar refers to stored images, and whose second tar has only new images."""
    if not Path(folder := locate(home, 4), "manifest.parquet").exists():
        publish(home, 4, [*THIRD[:6], 22, 23], [locate(home, 3)])
    manifest = read_manifest(folder)
    files = share_whole_tars(Output(folder), manifest.files)
    assert Output(folder).commit(manifest.model_copy(update={"files": tuple(files)})).hash == manifest.hash
    assert list(Path(folder).glob("data/*.tar")) == []
    assert read(folder) == make_documents([*THIRD[:6], 22, 23])


@pytest.mark.integration
@pytest.mark.parametrize("operation", [update, finish_partly_shared, clean, prune, purge])
def test_a_kill_before_any_write_loses_nothing_and_changes_no_byte(tmp_path, monkeypatch, operation):
    publish_versions(tmp_path / "start")
    operation(whole := shutil.copytree(tmp_path / "start", tmp_path / "whole"))

    def kill_at(write, calls, moment):
        def call(*arguments):
            if next(calls) == moment:
                raise KeyboardInterrupt
            return write(*arguments)

        return call

    for moment in count():
        home, calls = shutil.copytree(tmp_path / "start", tmp_path / str(moment)), count()
        with monkeypatch.context() as patch:
            for name in ("publish_parts", "remove", "copy"):
                patch.setattr(storage, name, kill_at(getattr(storage, name), calls, moment))
            try:
                operation(home)
                break
            except KeyboardInterrupt:
                assert read(locate(home, 3)) == make_documents(THIRD)
                assert operation is prune or read(locate(home, 2))[:4] == make_documents(SECOND[:4])
        operation(home)
        assert read_files(home) == read_files(whole), f"killed before write {moment}"
    assert moment > 3


@pytest.mark.parametrize("store", ["tmp_path", "s3_root"])
@pytest.mark.parametrize("damage", [lambda _: None, lambda data: data[:100], lambda data: data[::-1]])
def test_a_damaged_tar_is_named_and_no_longer_shared(request, store, damage):
    first, _, third = publish_versions(home := f"{request.getfixturevalue(store)}/home")
    data = damage(storage.read_bytes(tar := f"{first}/data/0.tar"))
    storage.publish_bytes(tar, data) if data else storage.remove(tar)
    with pytest.raises(DamagedTarError, match=tar):
        read(third)
    assert read(publish(home, 4, THIRD, [third])) == make_documents(THIRD)


@pytest.mark.parametrize(
    "path", ["../other.tar", "/etc/a.tar", "curated/../../a.tar", "recipes/current.yaml"]
)
def test_an_index_that_leaves_the_tars_of_the_home_is_refused_and_stops_cleaning(tmp_path, path):
    *_, third = publish_versions(tmp_path)
    table = pq.read_table(file := f"{third}/data/0.index")
    pq.write_table(table.set_column(3, "tar", [[path] * len(table)]), file)
    for refused in (lambda: read(third), lambda: clean(tmp_path)):
        with pytest.raises(DamagedTarError, match=file):
            refused()
    assert list_stored(tmp_path) == [*FIRST, 20, 21]


def test_an_index_of_a_newer_release_is_refused(tmp_path):
    table = pq.read_table(file := f"{publish(tmp_path, 1, FIRST)}/data/0.index")
    pq.write_table(table.replace_schema_metadata({"nextscale": '{"format": 2}'}), file)
    with pytest.raises(NewerFormatError):
        read(locate(tmp_path, 1))


def test_a_worker_notices_a_tar_that_was_stored_short(tmp_path, monkeypatch):
    write = storage.publish_parts
    monkeypatch.setattr(storage, "publish_parts", lambda uri, parts: write(uri, [parts[0][:-1]]))
    with pytest.raises(UserError, match="differs from what was written"):
        publish(tmp_path, 1, FIRST)


def test_cleaning_removes_leftovers_but_no_file_of_the_user(tmp_path):
    publish_versions(tmp_path)
    (folder := tmp_path / "shared-images/t2i-0000").joinpath("mine.tar").write_bytes(b"mine")
    before = sorted(folder.iterdir())
    for name in (".publishing-0", f"{0:032}.tar", f"{1:032}.index"):
        (folder / name).write_bytes(b"half")
    compact_images(str(tmp_path), 1)
    assert sorted(folder.iterdir()) == before


@pytest.mark.parametrize("path", ["curated", "curated/t2i", locate("", 3)[1:]])
def test_outputs_on_another_disk_keep_their_images_even_if_it_is_not_mounted(tmp_path, path):
    *_, third = publish_versions(home := tmp_path / "home")
    (home / path).symlink_to((home / path).rename(tmp_path / "disk"))
    (tmp_path / "disk").rename(tmp_path / "unmounted")
    with pytest.raises(UserError, match="the link is broken"):
        clean(home)
    (tmp_path / "unmounted").rename(tmp_path / "disk")
    clean(home)
    assert read(third) == make_documents(THIRD)


@pytest.mark.parametrize("spelling", ["home/", "link", "home/../home"])
def test_another_spelling_of_the_home_cleans_the_same_files(tmp_path, spelling):
    mark_home(str(tmp_path / "home"))
    publish_versions(tmp_path / "home")
    clean(expected := shutil.copytree(tmp_path / "home", tmp_path / "expected"))
    (tmp_path / "link").symlink_to("home")
    clean(nextscale.Project("demo", home=f"{tmp_path}/{spelling}").home)
    assert read_files(tmp_path / "home") == read_files(expected)


def test_a_purged_image_does_not_return_when_tars_are_rewritten(tmp_path):
    _, second, _ = publish_versions(tmp_path)
    remove_documents(str(tmp_path), {format_id(4)})
    clean(tmp_path, min_used=1)
    assert read(second) == make_documents(one for one in SECOND if one != 4)
    assert 4 not in list_stored(tmp_path)


@pytest.mark.parametrize("inspects", [False, True])
def test_dialogues_about_shared_images_read_no_image(tmp_path, monkeypatch, inspects):
    source = publish(tmp_path, 1, FIRST)
    images = KnownImages(read_indexes([f"{source}/data/0.tar"]))
    output, settings = (
        SharingOutput(locate(tmp_path, 2), images, 0),
        WriteSettings(rewritten=0.5, inverted=0.5, knowledge=0, text_rich=None, vlm={"kind": "source"}),
    )
    with monkeypatch.context() as patch:
        patch.setattr(Writer, "inspects_images", Writer.inspects_images or inspects)
        patch.setattr(storage, "read_range", reading := Mock(wraps=storage.read_range))
        Writer(output, source, settings.vlm, None, settings, 0, None)(Unit("0", "data/0.tar"))
    assert reading.call_count == 6 * inspects
    written = {data for _, media in CuratedTar(output.uri, "data/0.tar") for data in media.values()}
    assert written == set(map(make_image, range(6)))


def test_pruning_keeps_the_only_copy_of_a_current_image(tmp_path):
    first, current = (publish(tmp_path, version, FIRST, shares=False) for version in (1, 3))
    for file in Path(current).glob("data/0.*"):
        file.unlink()
    with pytest.raises(UserError, match="missing or damaged"):
        prune(tmp_path)
    assert read(first) == make_documents(FIRST)


def test_pruning_refers_to_no_file_of_another_home(tmp_path):
    first = publish(tmp_path / "home", 1, FIRST)
    Path(locate(tmp_path / "home", 3)).symlink_to(publish_versions(tmp_path / "other")[2])
    prune(tmp_path / "home")
    assert list(CuratedTar(first, "data/0.tar"))[:4] == make_documents(range(4))


def test_a_purge_keeps_the_other_images_of_a_used_tar_whose_index_was_deleted(tmp_path):
    first, _, third = publish_versions(tmp_path)
    Path(first, "data/0.index").unlink()
    release_unindexed_tars(str(tmp_path))
    purge(tmp_path)
    assert read(third) == make_documents(THIRD)
    assert 4 not in list_stored(tmp_path)


def test_restoring_with_sharing_turned_off_keeps_the_hash(tmp_path):
    before = read_manifest(folder := publish(tmp_path, 1, FIRST)).hash
    Path(folder, "data/0.tar").unlink()
    assert read_manifest(publish(tmp_path, 1, FIRST, shares=False)).hash == before
