"""A purge finds an image by its bytes, whichever catalogues survive, and reports every copy that remains."""

import io
import json
import os
import shutil

import boto3
import pytest
from PIL import Image
from tests.pipelines.photo_homes import (
    begin,
    delete_photos,
    list_held,
    make_photo,
    save,
    unplug,
    update,
    without,
    write_photos,
)
from tests.pipelines.test_image_sharing import succeed
from tests.pipelines.test_unified import call

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage

pytestmark = [pytest.mark.core, pytest.mark.usefixtures("ray_session")]

PURGE = ("--purge", "--yes")


@pytest.fixture(autouse=True)
def skip_syncing(monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)


@pytest.fixture(scope="module")
def updated(tmp_path_factory, ray_session):
    """A home of eight photos, in which photo 2 then got another caption, and photo 3 left the source."""
    home = begin(tmp_path_factory.mktemp("purges"), 8)
    (home.parent / "photos/02.txt").write_text("a kite in the rain")
    delete_photos(home, [3])
    update(home)
    return save(home)


@pytest.fixture
def home(updated):
    return updated()


def find_oldest(home, stage):
    manifests = home.glob(f"curated/t2i/{stage}/*/*/manifest.parquet")
    return min(manifests, key=lambda one: one.stat().st_mtime).parent


@pytest.mark.parametrize("is_plugged", [True, False])
@pytest.mark.parametrize(
    "lost",
    [
        ["scored"],
        ["scored", "filtered", "topics", "balanced", "deduplicated"],
        ["scored", "captioned/manifest.parquet"],
        [
            "scored",
            "captioned/data/catalogue.parquet",
            "captioned/manifest.parquet",
            "captioned/data/000000.index",
        ],
    ],
)
def test_a_photo_with_an_earlier_caption_is_purged_without_its_catalogues(home, lost, is_plugged):
    oldest = {stage: find_oldest(home, stage) for stage in {one.partition("/")[0] for one in lost}}
    for stage, _, path in (one.partition("/") for one in lost):
        storage.remove(str(oldest[stage] / path))
    if not is_plugged:
        unplug(home)
    assert "found no copy" in succeed(home, "forget", "02.jpg", *PURGE)
    assert without(list_held(home), 3) == without(range(8), 2, 3)


@pytest.mark.parametrize(("name", "number"), [("02.jpg", 2), ("03.jpg", 3)])
def test_a_purge_by_name_is_complete_wherever_clean_was_killed(updated, monkeypatch, name, number):
    remove, removed = storage.remove, []
    with monkeypatch.context() as patch:
        patch.setattr(storage, "remove", lambda uri: (removed.append(uri), remove(uri)))
        succeed(updated(), "clean", "--yes", "--compact")
    # The other removals, of receipts and caches, change nothing for a purge.
    moments = [at for at, uri in enumerate(removed) if uri.endswith((".tar", "manifest.parquet"))]
    assert len(moments) > 5
    for moment in moments:
        home, budget = updated(), list(range(moment))
        with monkeypatch.context() as patch:
            patch.setattr(storage, "remove", lambda uri, budget=budget: (budget.pop(), remove(uri)))
            assert call(home, "clean", "--yes", "--compact").returncode == 1
        if number in list_held(home):
            succeed(home, "forget", name, *PURGE)
        assert number not in list_held(home), f"killed before {removed[moment]}"


@pytest.mark.parametrize("options", [PURGE, ("--purge", "--dry-run")])
def test_a_photo_without_any_record_is_refused_by_name_and_purged_by_its_bytes(home, options):
    succeed(home, "clean", "--yes")
    refused = call(home, "forget", "photos/03.jpg", *options)
    assert (refused.returncode, "clean --compact" in refused.stderr) == (1, True)
    (home.parent / "unknown.jpg").write_bytes(make_photo(30))
    assert "no such sample or record" in call(home, "forget", "unknown.jpg", *options).stderr
    assert list_held(home) == list(range(8))

    (home.parent / "request.jpg").write_bytes(make_photo(3))
    unplug(home)
    succeed(home, "forget", "request.jpg", *options)
    assert list_held(home) == without(range(8), *[3] * (options == PURGE))
    if options == PURGE:
        (home.parent / "unplugged").rename(home.parent / "photos")
        write_photos(home, [3])
        update(home)
        assert 3 not in list_held(home)


def test_another_image_with_a_forgotten_name_is_purged_too(home):
    for number in (1, 4):
        (folder := home.parent / f"request-{number}").mkdir()
        (folder / "IMG_1.jpg").write_bytes(make_photo(number))
        succeed(home, "forget", str(folder / "IMG_1.jpg"), *PURGE)
    assert without(list_held(home), 3) == [0, 2, 5, 6, 7]


@pytest.mark.parametrize("area", ["shared-images", "tokens"])
def test_a_purge_fails_while_a_part_of_the_home_is_not_mounted(home, area):
    shutil.rmtree(home / area, ignore_errors=True)
    (home / area).symlink_to("nowhere")
    done = call(home, "forget", "02.jpg", *PURGE)
    assert (done.returncode, f"{home}/{area}: " in done.stderr, "link" in done.stderr) == (1, True, True)


def test_an_unused_resized_copy_is_purged_although_last_copies_stay(home):
    Image.open(io.BytesIO(make_photo(3))).resize((90, 90)).save(home.parent / "photos/small.png")
    update(home)
    succeed(home, "clean", "--yes")
    unplug(home)
    assert 3 in list_held(home)
    succeed(home, "forget", "small.png", *PURGE)
    assert list_held(home) == without(range(8), 3)


@pytest.mark.parametrize("kind", ["webdataset", "parquet", "imagefolder", "file", "damaged"])
def test_a_copy_that_a_purge_must_not_change_is_named(home, kind):
    if kind in ("file", "damaged"):
        (home / "mine").mkdir()
        (home / "mine" / {"file": "a.jpg", "damaged": "a.tar"}[kind]).write_bytes(make_photo(2))
    else:
        succeed(home, "export-dataset", "--format", kind, "-o", str(home / "mine"))
    done = call(home, "forget", "02.jpg", *PURGE, "--json")
    assert (done.returncode, "the purge is incomplete" in done.stderr) == (1, True)
    (remaining,) = json.loads(done.stdout)["remaining"]
    assert remaining.startswith(f"{home}/mine/")
    shutil.rmtree(home / "mine")
    assert "found no copy" in succeed(home, "forget", "02.jpg", *PURGE)


def test_a_purge_that_has_missed_a_tar_fails(home, monkeypatch):
    monkeypatch.setattr("nextscale.pipelines.workspace.cleanup.purge.compact_images", lambda *_, **__: None)
    done = call(home, "forget", "02.jpg", *PURGE)
    assert (done.returncode, f"{home}/shared-images/" in done.stderr) == (1, True)


@pytest.mark.parametrize("is_linked", [False, True])
def test_a_half_written_tar_is_purged(home, is_linked):
    if is_linked:
        (home / "curated").symlink_to((home / "curated").rename(home.parent / "other-disk"))
    (find_oldest(home, "captioned") / "data/.publishing-0").write_bytes(make_photo(2))
    succeed(home, "forget", "02.jpg", *PURGE)
    assert 2 not in list_held(home) + list_held(home / "curated")


def test_a_bucket_keeps_its_old_versions_until_they_are_asked_for(tmp_path, s3_root, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    client, bucket = boto3.client("s3"), s3_root.removeprefix("s3://")
    client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("home/notes.txt", "home-2/curated/a.tar") * 2:
        client.put_object(Bucket=bucket, Key=key, Body=b"not ours")
    at_home = ("--home", f"{s3_root}/home")
    local = begin(tmp_path, 4)  # The session's Ray has no credentials, so the home is uploaded.
    for path in (one for one in local.rglob("*") if one.is_file() and "dagster" not in one.parts):
        client.put_object(Bucket=bucket, Key=str(path.relative_to(tmp_path)), Body=path.read_bytes())

    def count_versions(content):
        found = client.list_object_versions(Bucket=bucket)["Versions"]
        stored = (
            client.get_object(Bucket=bucket, Key=one["Key"], VersionId=one["VersionId"]) for one in found
        )
        return sum(content in one["Body"].read() for one in stored)

    done = call(local, "forget", "02.jpg", *PURGE, *at_home)
    assert (done.returncode, "--delete-versions" in done.stderr) == (1, True)
    assert count_versions(make_photo(2))

    def refuse(home):
        raise UserError("access denied", home)

    with monkeypatch.context() as patch:
        patch.setattr("nextscale.pipelines.workspace.cleanup.purge.list_old_versions", refuse)
        assert "old versions may remain" in succeed(local, "forget", "02.jpg", *PURGE, *at_home)
    assert "found no copy" in succeed(local, "forget", "02.jpg", *PURGE, "--delete-versions", *at_home)
    assert [count_versions(one) for one in (make_photo(2), make_photo(1), b"not ours")] == [0, 1, 4]
