"""Removing an output from a home deletes nothing outside the home, and no image that is in use."""

import os
from contextlib import suppress
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.assets.home.test_shared_images import SECOND, THIRD, make_documents, publish_versions, read

from nextscale.assets.home.images.dropping import compact_images
from nextscale.assets.home.images.moving import lock_images
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.pipelines.workspace.cleanup import removal


def test_a_linked_output_is_only_unlinked(tmp_path):
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs/manifest.parquet").touch()
    (tmp_path / "ours").symlink_to(tmp_path / "theirs")
    removal.remove(str(tmp_path / "ours"))
    assert [one.name for one in sorted(tmp_path.rglob("*"))] == ["theirs", "manifest.parquet"]


def test_making_room_on_a_full_disk_deletes_nothing_behind_a_link(tmp_path, monkeypatch):
    first, _, third = publish_versions(home := tmp_path / "home")
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/notes.txt").touch()
    Path(first, "link").symlink_to(tmp_path / "mine")
    publish = storage.publish_parts

    def publish_once_there_is_room(uri, parts):
        if Path(first, "manifest.parquet").exists():
            raise DiskFullError("the disk is full", uri)
        publish(uri, parts)

    monkeypatch.setattr(storage, "publish_parts", publish_once_there_is_room)
    removal.remove_outputs(str(home), [first])
    assert (Path(first).exists(), (tmp_path / "mine/notes.txt").exists()) == (False, True)
    assert read(third) == make_documents(THIRD)


@pytest.mark.parametrize("failures", [1, 2, 1000])
def test_a_disk_that_runs_full_during_a_renaming_loses_no_image(tmp_path, monkeypatch, failures):
    monkeypatch.setattr(os, "link", Mock(side_effect=PermissionError))
    monkeypatch.setattr(os, "sync", lambda: None)
    publish = storage.publish_parts
    for moment in range(12):
        first, second, third = publish_versions(home := str(tmp_path / str(moment)))
        writes = count()

        def publish_unless_full(uri, parts, moment=moment, writes=writes):
            if moment <= next(writes) < moment + failures:
                raise DiskFullError("the disk is full", uri)
            publish(uri, parts)

        with monkeypatch.context() as patch:
            patch.setattr(storage, "publish_parts", publish_unless_full)
            with suppress(DiskFullError):
                removal.remove_outputs(home, [first])
            with suppress(DiskFullError):
                compact_images(home, 1)
        with lock_images(home):
            assert [read(second), read(third)] == [make_documents(SECOND), make_documents(THIRD)], moment
