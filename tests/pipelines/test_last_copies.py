"""`clean` keeps last copies and lineage, leaves no output with partial tars, and needs no free space."""

import errno
import json
import os
import shutil
from itertools import count

import pytest
import webdataset
from tests.jobs.web_pages import make_text, write_files
from tests.pipelines.photo_homes import (
    CAPTIONED,
    TRAINING,
    begin,
    delete_photos,
    list_held,
    save,
    touch_photos,
    unplug,
    update,
    without,
    write_photos,
)
from tests.pipelines.test_image_sharing import find_current, read_images, succeed
from tests.pipelines.test_unified import call

from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError

pytestmark = [pytest.mark.core, pytest.mark.usefixtures("ray_session")]

EVERY_OPTION = ("clean", "--yes", "--stale", "--checkpoints", "--compact")
STRICTER = ("--set", "curation.t2i.filters.min_side=97", "--select", "t2i/scored")


@pytest.fixture(autouse=True)
def skip_syncing(monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)


@pytest.fixture(scope="module")
def first_run(tmp_path_factory, ray_session):
    return save(begin(tmp_path_factory.mktemp("first"), 8))


@pytest.fixture
def home(first_run):
    return first_run()


@pytest.fixture(scope="module")
def trained_before(tmp_path_factory, ray_session):
    """A home whose model read photos 0 to 11. The files then got new dates, and 8 to 11 were replaced."""
    home = begin(tmp_path_factory.mktemp("trained"), 12, "--select", "training/finetune", **TRAINING)
    touch_photos(home)
    update(home)
    succeed(home, "clean", "--yes")
    (home.parent / "photos/02.txt").write_text("a kite in the rain")
    delete_photos(home, range(8, 12))
    write_photos(home, range(20, 28))
    update(home)
    succeed(home, "clean", "--yes")
    return save(home)


@pytest.fixture
def trained(trained_before):
    return trained_before()


def leave_mount_point(home):
    unplug(home)
    (home.parent / "photos").mkdir()


def leave_broken_link(home):
    unplug(home)
    (home.parent / "photos").symlink_to("nowhere")


@pytest.mark.parametrize(
    "lose", [unplug, leave_mount_point, leave_broken_link, lambda home: delete_photos(home, [5])]
)
def test_a_purge_and_clean_keep_the_last_copies_until_their_source_is_named(home, lose):
    output = find_current(home)
    lose(home)
    succeed(home, "forget", "03.jpg", "--purge", "--yes")
    shown = succeed(home, *EVERY_OPTION)
    assert list_held(home) == without(range(8), 3)
    assert f"add: --delete-last-copies {home.parent}/photos" in shown
    assert len(read_images(output)) == 7

    assert "is no source of this home" in call(home, *EVERY_OPTION, "--delete-last-copies", "other").stderr
    succeed(home, *EVERY_OPTION, "--delete-last-copies", "photos")
    assert list_held(home) == []


def test_the_last_copy_of_a_text_stays(home):
    rows = (
        json.dumps({"text": f"The {make_text(words, words)} and that with the end."}) for words in (60, 90)
    )
    write_files(home.parent / "texts", {"rows.jsonl": "\n".join(rows)})
    succeed(home, "run", "--select", "text/mixed", "--set", "sources.text={kind: jsonl, uri: texts}")
    (first,) = {path.parents[1] for path in home.glob("curated/text/mixed/**/*.tar")}
    succeed(home, "run", "--select", "text/mixed", "--set", "curation.text.filters.min_words=80")
    (home.parent / "texts").rename(home.parent / "unplugged")
    succeed(home, *EVERY_OPTION)
    assert first.exists()
    succeed(home, *EVERY_OPTION, "--delete-last-copies", "texts")
    assert not first.exists()


def test_stale_images_are_removed_while_their_source_can_be_read(home):
    succeed(home, "run", *STRICTER)
    assert "last cop" not in succeed(home, "clean", "--yes")
    assert list_held(home) == []


def test_unused_shared_images_stay_while_the_source_is_unplugged(home):
    delete_photos(home, [3])
    update(home)
    succeed(home, "clean", "--yes")
    unplug(home)
    succeed(home, *EVERY_OPTION)
    assert "stay as last copies: 1" in succeed(home, "forget", "02.jpg", "--purge", "--yes")
    assert list_held(home) == without(range(8), 2)


@pytest.mark.parametrize("is_link", [False, True])
def test_a_disk_that_is_missing_inside_the_source_is_not_taken_for_deleted_photos(home, is_link):
    (disk := home.parent / "disk").mkdir()
    for path in home.parent.glob("photos/0[67].*"):
        path.rename(disk / path.name)
    inside = home.parent / "photos/more"
    inside.symlink_to(disk) if is_link else shutil.copytree(disk, inside)
    update(home)
    shutil.rmtree(disk if is_link else inside)
    if not is_link:
        inside.mkdir()
    done = call(home, "run", *CAPTIONED)
    assert done.returncode == 1
    assert f"photos/more: {'the link to a' if is_link else 'this'} folder of the source" in done.stderr
    succeed(home, *EVERY_OPTION)
    assert list_held(home) == list(range(8))

    inside.unlink() if is_link else inside.rmdir()
    update(home)
    succeed(home, *EVERY_OPTION)
    assert list_held(home) == list(range(6))


def test_forgetting_the_only_photo_of_a_folder_does_not_stop_the_next_run(home):
    (inside := home.parent / "photos/more").mkdir()
    for path in home.parent.glob("photos/07.*"):
        path.rename(inside / path.name)
    update(home)
    succeed(home, "forget", "more/07.jpg", "--purge", "--yes")
    update(home)
    assert list_held(home) == list(range(7))


def test_clean_keeps_a_models_lineage_when_an_input_was_built_again(trained):
    lineage = succeed(trained, "trace", "01.jpg")
    assert "training/finetune" in lineage
    assert lineage.count("t2i/scored") == 2
    assert len(list(trained.glob("curated/t2i/scored/*/*"))) == 2, "the replaced input is removed"


def test_pruning_keeps_the_last_copies_of_an_unplugged_source(trained):
    unplug(trained)
    succeed(trained, "clean", "--yes", "--prune-images", "--compact")
    assert list_held(trained) == [*range(12), *range(20, 28)]


def count_plain_records(folder):
    tars = sorted(map(str, folder.glob("data/*.tar")))
    return sum(1 for _ in webdataset.WebDataset(tars, shardshuffle=False)) if tars else 0


@pytest.mark.parametrize("sharing", ["always", False])
def test_a_plain_reader_gets_every_record_or_none(home, sharing):
    first = find_current(home)
    write_photos(home, range(8, 12))
    succeed(home, "run", *CAPTIONED, "--set", f"share_images={sharing}")
    second = find_current(home)
    assert [count_plain_records(first), count_plain_records(second)] == [8, 0 if sharing else 12]
    assert len(read_images(second)) == 12
    succeed(home, "export-dataset", "--format", "webdataset", "-o", "plain")
    assert count_plain_records(home.parent / "plain") == 12

    succeed(home, "forget", "01.jpg", "--purge", "--yes")
    assert [count_plain_records(first), count_plain_records(second)] == [0, 0]
    assert [len(read_images(first)), len(read_images(second))] == [7, 11]


def measure_home(home):
    found = (one.stat() for one in home.rglob("*") if one.is_file() and "dagster" not in one.parts)
    return sum({one.st_ino: one.st_size for one in found}.values())


def limit_disk(monkeypatch, home, free, has_links=True):
    """Refuse every write that would make a home larger than it is now plus `free` bytes."""
    capacity, write = measure_home(home) + free, storage.publish_parts

    def publish(uri, parts):
        if measure_home(home) + sum(map(len, parts)) > capacity:
            raise DiskFullError("the disk is full", uri)
        write(uri, parts)

    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(storage, "publish_parts", publish)
    if not has_links:
        monkeypatch.setattr(os, "link", refuse)


@pytest.mark.parametrize("has_links", [True, False])
def test_pruning_frees_space_on_a_full_disk(trained, monkeypatch, has_links):
    before = measure_home(trained)
    limit_disk(monkeypatch, trained, 0, has_links)
    succeed(trained, "clean", "--yes", "--prune-images")
    assert list_held(trained) == [*range(8), *range(20, 28)]
    assert measure_home(trained) < before - 100_000
    assert len(read_images(find_current(trained))) == 16


@pytest.fixture(scope="module")
def updated_before(tmp_path_factory, ray_session):
    home = begin(tmp_path_factory.mktemp("updated"), 8)
    delete_photos(home, [3])
    update(home)
    return save(home)


@pytest.mark.parametrize("has_links", [True, False])
def test_clean_moves_tars_on_a_full_disk_and_rewrites_them_later(updated_before, monkeypatch, has_links):
    home = updated_before()
    with monkeypatch.context() as patch:
        limit_disk(patch, home, 0, has_links)
        succeed(home, "clean", "--yes")
        assert len(list(home.glob("curated/t2i/captioned/*/*"))) == 1
        limit_disk(patch, home, 0, has_links)
        assert "no room to rewrite" in succeed(home, "clean", "--yes", "--compact")
    assert len(read_images(find_current(home))) == 7
    succeed(home, "clean", "--yes", "--compact")
    assert list_held(home) == without(range(8), 3)


def test_a_kill_between_a_renaming_and_its_indexes_needs_no_source(updated_before, monkeypatch):
    replace = os.replace
    for moment in count():
        home, calls = updated_before(), count()

        def rename_and_die(source, target, moment=moment, calls=calls):
            replace(source, target)
            if str(source).endswith(".tar") and next(calls) == moment:
                raise RuntimeError("killed")

        with monkeypatch.context() as patch:
            limit_disk(patch, home, 1 << 30, has_links=False)
            patch.setattr(os, "replace", rename_and_die)
            if call(home, "clean", "--yes").returncode == 0:
                break
        assert (home / "shared-images/renaming.json").exists()
        unplug(home)
        succeed(home, "clean", "--yes", "--compact")
        assert len(read_images(find_current(home))) == 7
    assert moment == 2
