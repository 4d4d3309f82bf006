"""Local and S3 storage behave alike; publishing is atomic; failures say how to fix them."""

from __future__ import annotations

import hashlib
import os
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

import pytest
from hypothesis import given
from hypothesis import strategies as st
from s3fs import S3FileSystem
from tests.waiting import child_process, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage


@pytest.fixture(params=["local", "s3"])
def root(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return str(tmp_path) if request.param == "local" else request.getfixturevalue("s3_root")


def test_published_bytes_read_back(root: str) -> None:
    uri = storage.join(root, "a", "b.bin")
    assert storage.publish_bytes(uri, b"0123456789") == hashlib.sha256(b"0123456789").hexdigest()
    assert storage.exists(uri)
    assert storage.read_bytes(uri) == b"0123456789"
    assert storage.read_range(uri, 3, 4) == b"3456"
    assert storage.sha256(uri) == hashlib.sha256(b"0123456789").hexdigest()
    with storage.open_input(uri) as stream:
        stream.seek(8)
        assert stream.read() == b"89"


def test_lines_are_read_up_to_a_length(root: str) -> None:
    storage.publish_bytes(f"{root}/lines", b"a\nlong\n\nb")
    with storage.open_input(f"{root}/lines") as stream:
        assert [stream.readline(3) for _ in range(6)] == [b"a\n", b"lon", b"g\n", b"\n", b"b", b""]
        stream.seek(2)
        assert list(stream) == [b"long\n", b"\n", b"b"]


def test_listings_are_sorted_recursive_and_sized(root: str) -> None:
    for name, data in {"z.txt": b"1", "a/x.txt": b"22", "a/b/y.txt": b"333"}.items():
        storage.publish_bytes(storage.join(root, name), data)
    found = storage.list_files(root)
    assert [f.uri.removeprefix(root + "/") for f in found] == ["a/b/y.txt", "a/x.txt", "z.txt"]
    assert [f.bytes for f in found] == [3, 2, 1]
    assert storage.file_info(found[0].uri) == found[0]


def listed(folder: Path) -> list[str]:
    return [file.uri.removeprefix(f"{folder}/") for file in storage.list_files(str(folder))]


def fill(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(b"x")


def test_linked_folders_are_listed_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    fill(tmp_path, "store/cats/1.jpg", "store/cats/old/0.jpg", "store/one.jpg", "set/here/2.jpg")
    links = {
        "set/a": "here",  # a real folder goes before a link to it
        "set/b": "../store/cats",
        "set/c": "../store/cats",  # a second link to the same
        "store/cats/loop": "..",  # back above where we came from
        "set/d.jpg": "../store/one.jpg",
        "set/self": ".",
        "set/nothing": "gone",
    }
    for place, target in links.items():
        (tmp_path / place).symlink_to(target)
    # What `..` has beside the cats is reached only by the loop; the cats are not read again.
    expected = ["b/1.jpg", "b/loop/one.jpg", "b/old/0.jpg", "d.jpg", "here/2.jpg"]
    assert listed(tmp_path / "set") == expected
    assert f"broken links are left out (1), such as {tmp_path}/set/nothing" in caplog.text
    (tmp_path / "root").symlink_to("set")
    assert listed(tmp_path / "root") == expected


def test_leftovers_and_pipes_are_not_listed(
    root: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    leftovers = [
        "._a.jpg",
        ".DS_Store",
        "__MACOSX/a.jpg",
        "b/Thumbs.db",
        "b/.thumbs/a.jpg",
        "b/@eaDir/a.jpg/S.jpg",
        "$RECYCLE.BIN/S-1-5/$R1.jpg",
        "b/#recycle/a.jpg",
        "lost+found/a.jpg",
    ]
    for name in [
        *leftovers,
        "ray-train/.validate_storage_marker",
        "PaxHeaders.7/a.jpg",
        "a.jpg",
        "b/_a.jpg",
        "x/.nextscale/a.jpg",
    ]:
        storage.publish_bytes(storage.join(root, name), b"x")
    os.mkfifo(tmp_path / "pipe.jpg")
    assert [file.uri.removeprefix(f"{root}/") for file in storage.list_files(root)] == [
        "a.jpg",
        "b/_a.jpg",
        "x/.nextscale/a.jpg",
    ]
    assert f"hidden files and folders are left out (10), such as {root}/$RECYCLE.BIN" in caplog.text


@contextmanager
def as_somebody() -> Iterator[None]:
    """Root may read everything; this is for what others may not."""
    user = os.geteuid()
    os.seteuid(user or 65534)
    try:
        yield
    finally:
        os.seteuid(user)


def test_a_folder_that_cannot_be_read_is_named_unless_it_is_a_leftover() -> None:
    with TemporaryDirectory() as top:
        root = Path(top)
        root.chmod(0o755)
        fill(root, "a.jpg", "lost+found/b.jpg", ".Trash-0/c.jpg", "d/e.jpg")
        for name in ("lost+found", ".Trash-0"):
            (root / name).chmod(0)
        with as_somebody():
            assert listed(root) == ["a.jpg", "d/e.jpg"]
        (root / "d").chmod(0)
        with as_somebody(), pytest.raises(UserError, match=f"^{root}/d: access denied"):
            listed(root)
        for name in ("lost+found", ".Trash-0", "d"):
            (root / name).chmod(0o755)


@pytest.mark.parametrize("tidy", [storage.tidy, storage.clear_unfinished])
def test_a_leftover_that_cannot_be_removed_stays(
    tidy: Callable[[str], None], caplog: pytest.LogCaptureFixture
) -> None:
    with TemporaryDirectory() as top:
        root = Path(top)
        root.chmod(0o755)
        leftover = root / f"{storage.TEMPORARY_PREFIX}left"
        leftover.touch()
        root.chmod(0o555)
        with as_somebody():
            tidy(top)
        assert leftover.exists()
        assert f"could not be removed, which does no harm: {top}" in caplog.text
        root.chmod(0o755)
        tidy(top)
        assert not leftover.exists()


def test_a_rewritten_file_has_another_version(root: str, tmp_path: Path) -> None:
    uri = storage.join(root, "f")
    storage.publish_bytes(uri, b"one")
    before = storage.file_info(uri).version

    def read_file_clock() -> int:
        (tmp_path / "clock").touch()
        return (tmp_path / "clock").stat().st_mtime_ns

    # The version of a local file is its modification time, which advances in steps of milliseconds.
    written = read_file_clock()
    wait_until(lambda: read_file_clock() > written, "the file system's clock to advance")
    storage.publish_bytes(uri, b"two")
    assert storage.file_info(uri).version != before


def test_size_limits_hold_before_reading(root: str) -> None:
    uri = storage.join(root, "big")
    storage.publish_bytes(uri, b"x" * 100)
    with pytest.raises(UserError, match="100 bytes exceed the limit of 99"):
        storage.read_bytes(uri, limit=99)


def test_a_missing_file_is_one_line(root: str) -> None:
    with pytest.raises(UserError, match="no such file") as caught:
        storage.read_bytes(storage.join(root, "nope"))
    assert "\n" not in str(caught.value)
    storage.publish_bytes(storage.join(root, "folder/file"), b"")
    found = [storage.exists(storage.join(root, name)) for name in ("nope", "folder", "folder/file/below")]
    assert found == [False] * 3
    assert storage.list_files(storage.join(root, "nope")) == []


@given(st.lists(st.sampled_from(["..", "a", "b"]), min_size=1, max_size=4))
def test_names_cannot_climb_out_of_their_folder(parts: list[str]) -> None:
    name = "/".join(parts)
    if ".." in parts:
        with pytest.raises(ValueError, match="leaves its folder"):
            storage.join("/root", name)
    else:
        assert storage.join("/root", name) == f"/root/{name}"


def test_absolute_names_are_refused() -> None:
    with pytest.raises(ValueError, match="leaves its folder"):
        storage.join("s3://bucket", "/etc/passwd")


def test_unknown_schemes_are_refused() -> None:
    with pytest.raises(UserError, match="not supported"):
        storage.exists("ftp://host/file")


def test_a_missing_bucket_says_so(s3_root: str) -> None:
    for act in (storage.list_files, storage.read_bytes):
        with pytest.raises(UserError, match="bucket 'no-such-bucket' does not exist"):
            act("s3://no-such-bucket/folder")
    with pytest.raises(UserError, match="bucket 'no-such-bucket' does not exist"):
        storage.publish_bytes("s3://no-such-bucket/file", b"x")


def test_no_credentials_say_so(s3_root: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "none"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "none"))
    S3FileSystem.clear_instance_cache()
    with pytest.raises(UserError, match="no S3 credentials"):
        storage.read_bytes(f"{s3_root}/file")


@pytest.mark.parametrize("act", [storage.read_bytes, storage.exists])
def test_an_endpoint_that_does_not_answer_says_so(
    monkeypatch: pytest.MonkeyPatch, s3_root: str, act: Callable[[str], object]
) -> None:
    monkeypatch.setattr(storage, "S3_ATTEMPTS", 0)
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    with pytest.raises(UserError, match="endpoint does not answer"):
        act("s3://anything/file")


@pytest.mark.integration
def test_an_endpoint_that_closes_the_connection_says_so(
    monkeypatch: pytest.MonkeyPatch, s3_root: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def hang_up() -> None:
            with suppress(OSError):  # until the server is closed
                while True:
                    server.accept()[0].close()

        Thread(target=hang_up, daemon=True).start()
        monkeypatch.setattr(storage, "S3_ATTEMPTS", 0)
        monkeypatch.setattr(S3FileSystem, "retries", 1)
        monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:{1}".format(*server.getsockname()))
        with pytest.raises(UserError, match="endpoint does not answer"):
            storage.publish_bytes("s3://anything/file", b"x")
        server.shutdown(socket.SHUT_RDWR)


def test_a_full_disk_says_so_and_leaves_nothing(full_disk: Path) -> None:
    with pytest.raises(UserError, match="the disk is full"):
        storage.publish_bytes(str(full_disk / "file"), b"x" * 4_000_000)
    assert list(full_disk.iterdir()) == []


@pytest.mark.integration
def test_a_killed_publish_is_never_seen(tmp_path: Path) -> None:
    """Kill a writer again and again: readers find whole files or none."""
    script = (
        "from nextscale.infra.files import storage\n"
        "import itertools, sys\n"
        "for i in itertools.count():\n"
        "    storage.publish_bytes(f'{sys.argv[1]}/{i % 3}', bytes([i % 251]) * 3_000_000)\n"
    )
    for delay in (0.0, 0.013, 0.029, 0.041):
        with child_process([sys.executable, "-c", script, str(tmp_path)]) as writer:
            wait_until((tmp_path / "2").exists, "the writer's third file", process=writer)
            time.sleep(delay)  # varies the moment of the kill; every moment must pass
            writer.kill()
        for file in storage.list_files(str(tmp_path)):
            data = storage.read_bytes(file.uri)
            assert len(data) == 3_000_000
            assert len(set(data)) == 1
        (tmp_path / "2").unlink()
    (tmp_path / f"{storage.TEMPORARY_PREFIX}left").write_bytes(b"half")
    assert all("left" not in f.uri for f in storage.list_files(str(tmp_path)))
    storage.clear_unfinished(str(tmp_path))
    assert not list(tmp_path.glob(f"{storage.TEMPORARY_PREFIX}*"))


@pytest.mark.parametrize("name", ["run[1]", "run?", "run*", "run[!a]", "run::1"])
def test_a_name_is_never_a_pattern(root: str, name: str) -> None:
    for folder in (name, "run1", f"{name}-2"):
        for file in ("a[1]", "a1", "deep/b*", "deep/bb"):
            storage.publish_bytes(f"{root}/{folder}/{file}", f"{folder}/{file}".encode())
    before = {one.uri for one in storage.list_files(root)}
    storage.move(f"{root}/{name}/a[1]", f"{root}/{name}/c[1]")
    assert storage.read_bytes(f"{root}/{name}/c[1]") == f"{name}/a[1]".encode()
    assert storage.read_bytes(f"{root}/{name}/a1") == f"{name}/a1".encode()
    assert storage.list_folders(f"{root}/{name}") == ["deep"]

    storage.remove(f"{root}/{name}")
    others = {uri for uri in before if not uri.startswith(f"{root}/{name}/")}
    assert {one.uri for one in storage.list_files(root)} == others
    assert len(others) == 8
