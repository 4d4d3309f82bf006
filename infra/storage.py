"""A single way to name, read, list and publish files, local or in an object store.

A URI is a plain string: a local path, or `s3://bucket/key`; sources may also be on `gs://`, `az://` or
`hf://`. Every failure of a store is a `UserError`, also in mid-stream. Publishing is atomic: a reader sees
the whole file or nothing. Locally that means a temporary file, `fsync` and a rename; on S3, a single PUT,
which the service makes visible only once it is complete.
"""

from __future__ import annotations

import errno
import hashlib
import io
import logging
import os
import posixpath
import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, TypeVar, cast

import fsspec

from nextscale.infra import object_stores
from nextscale.infra.errors import UserError
from nextscale.infra.permissions import explain_denied_writes
from nextscale.infra.remote_file import RemoteFile
from nextscale.infra.walk import BROKEN_LINK, walk

T = TypeVar("T")
R = TypeVar("R")

_LOG = logging.getLogger(__name__)

TEMPORARY_PREFIX = ".publishing-"
"""Prefix of files that are still being published; listings leave them out, like all hidden files."""

_OWN = (TEMPORARY_PREFIX, ".validate_storage_marker")
"""Hidden files that we and Ray Train create in a home; they are left out without a warning."""

# fmt: off
_LEFTOVERS = frozenset({
    "__macosx", "@eadir", "thumbs.db", "ehthumbs.db", "desktop.ini", "lost+found", "$recycle.bin",
    "system volume information", "#recycle", "@recycle", "#snapshot", "~snapshot", "@recently-snapshot",
})
"""In lower case; see `is_leftover`."""
# fmt: on

_UP = "../"

_BLOCK_BYTES = 8 << 20
"""Fetched from S3 at every jump. The default of s3fs, 50 MB, is much for a column or a clip of a video."""

_REQUESTS = 10
"""In flight at a time: botocore keeps this many connections."""

_HIDDEN = "hidden, or left by an operating system or an archiver"

S3_ATTEMPTS = 8
"""Attempts per S3 request before its error is shown; botocore waits between them, with jitter."""


@dataclass(frozen=True)
class FileInfo:
    """One stored file: its URI, its size in bytes, and a version that changes with its content."""

    uri: str
    bytes: int
    version: str


def is_remote(uri: str) -> bool:
    """Whether the URI names an object store rather than a local path."""
    return "://" in uri


def join(uri: str, *parts: str) -> str:
    """Append path parts to a URI.

    Raises:
        ValueError: a part is absolute or contains `..`, so that names read from untrusted files
            cannot leave their folder.
    """
    for part in parts:
        if part.startswith("/") or ".." in part.split("/"):
            raise ValueError(f"path part {part!r} leaves its folder")
    return "/".join([uri.rstrip("/"), *(part.strip("/") for part in parts if part)])


def absolute(uri: str) -> str:
    """A URI that means the same in every working directory, with one spelling for each local path.

    Raises:
        FileNotFoundError: the URI is relative and the current folder was removed.
    """
    if is_remote(uri):
        return uri
    path = os.path.abspath(os.path.expanduser(uri))
    return path[1:] if path.startswith("//") else path  # POSIX keeps a double slash


def is_absolute(uri: str) -> bool:
    """Whether a URI does not depend on the current folder."""
    return is_remote(uri) or uri.startswith("/")


def is_way(text: str) -> bool:
    """Whether a text is a relative path as returned by `way`."""
    return text.startswith(_UP)


def way(start: str, uri: str) -> str:
    """The relative path between two places in a home: `../data/a.tar` stays valid if the home is moved."""
    return _UP + posixpath.relpath(uri, posixpath.dirname(start))


def follow(start: str, way: str) -> str:
    """The place that a relative path from `way` leads to."""
    store, mark, path = start.rpartition("://")
    return f"{store}{mark}{posixpath.normpath(posixpath.join(path, way))}"


def exists(uri: str) -> bool:
    """Whether a file exists. A storage that does not answer is an error, not a missing file."""

    def find(fs: Any, path: str) -> bool:
        try:
            return bool(fs.info(path)["type"] == "file")  # `isfile` says no after any error
        except (FileNotFoundError, NotADirectoryError):
            return False

    return _guard(uri, find)


def is_there(uri: str) -> bool:
    """Whether a file or folder exists."""
    return _guard(uri, lambda fs, path: bool(fs.exists(path)))


def read_bytes(uri: str, limit: int | None = None) -> bytes:
    """Read a whole file. With `limit`, a larger file is refused before it is read.

    Raises:
        UserError: the file is missing, unreadable or larger than `limit` bytes.
    """

    def read(fs: Any, path: str) -> bytes:
        size = fs.size(path)
        if limit is not None and size > limit:
            raise UserError(f"{size} bytes exceed the limit of {limit}", uri)
        return bytes(fs.cat_file(path))

    return _guard(uri, read)


def find_bytes(uri: str) -> bytes | None:
    """A small file, or None if there is none. On S3 this is one request."""

    def read(fs: Any, path: str) -> bytes | None:
        try:
            # To read in parallel, s3fs would first ask for the size.
            return bytes(fs.cat_file(path, max_concurrency=1)) if is_remote(uri) else Path(path).read_bytes()
        except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
            return None

    return _guard(uri, read)


def read_range(uri: str, start: int, length: int) -> bytes:
    """Read `length` bytes from offset `start`, without the rest of the file; fewer only at its end."""

    def read(fs: Any, path: str) -> bytes:
        if not is_remote(uri):
            with open(path, "rb") as file:
                file.seek(start)
                return file.read(length)
        data = bytes(fs.cat_file(path, start=start, end=start + length))
        if len(data) > length or (len(data) < length and start + len(data) < fs.size(path)):
            raise OSError(f"received {len(data)} bytes instead of {length}")
        return data

    return _guard(uri, read) if length else b""  # stores take an empty range for the whole file


def _concurrently(read: Callable[[T], R], items: Iterable[T], uri: str) -> list[R]:
    """`read` of each item, in order; several at a time if the URI is in a store, where each has to wait."""
    if not is_remote(uri):
        return list(map(read, items))
    with ThreadPoolExecutor(_REQUESTS) as threads:
        return list(threads.map(read, items))


def open_input(uri: str) -> IO[bytes]:
    """Open a seekable binary stream that fetches blocks on demand."""
    if not is_remote(uri):
        return _guard(uri, lambda fs, path: cast("IO[bytes]", fs.open(path, "rb")))
    # The streams of s3fs have no `readline(size)`, and copy a whole block for every line.
    return io.BufferedReader(_guard(uri, lambda fs, path: RemoteFile(uri, fs, path, _BLOCK_BYTES)))


def list_files(uri: str) -> list[FileInfo]:
    """List every file below a folder, including those in linked folders, sorted by URI.

    If a folder can be reached in several ways, directly or by links, its files are listed once: at its real
    location, or else through the first link by name. Unfinished publishes, broken links and everything that
    `is_leftover` recognises are left out. A local folder that does not exist has no files; a missing bucket
    is an error.
    """
    files, left_out = list_everything(uri)
    for reason, name in ((_HIDDEN, "hidden files and folders"), (BROKEN_LINK, "broken links")):
        if some := [place for place, why in left_out.items() if why == reason]:
            warn_once(f"{name} are left out ({len(some)}), such as {min(some)}")
    return files


def list_everything(uri: str) -> tuple[list[FileInfo], dict[str, str]]:
    """The files of `list_files`, and by URI the reason for everything else that is below a folder.

    On a disk, a folder that is left out stands for its files. Unfinished publishes are in neither.
    """

    def find(fs: Any, path: str) -> tuple[list[FileInfo], dict[str, str]]:
        base, top = path.rstrip("/") + "/", uri.rstrip("/")
        files: list[FileInfo] = []
        left_out: dict[str, str] = {}
        found = object_stores.objects(uri, fs, base) if is_remote(uri) else walk(path, is_leftover, left_out)
        for place, size, mark in found:
            if not place.startswith(base):
                continue
            name = place.removeprefix(base)
            if name.startswith("/") or ".." in name.split("/"):
                left_out[place] = "a key that is not a valid path"
            elif not is_leftover(name):
                files.append(FileInfo(f"{top}/{name}", size, mark))
            elif not any(own in name for own in _OWN):
                left_out[place] = _HIDDEN
        files.sort(key=lambda file: file.uri)
        return files, {f"{top}/{place.removeprefix(base)}": why for place, why in sorted(left_out.items())}

    return _guard(uri, find)


def list_folders(uri: str) -> list[str]:
    """The names of the folders directly below a folder, sorted; none if it does not exist."""

    def find(fs: Any, path: str) -> list[str]:
        try:
            entries = fs.ls(path, detail=True)
        except (FileNotFoundError, NotADirectoryError):
            return []
        folders = (one["name"] for one in entries if one["type"] == "directory" or one.get("islink"))
        return sorted(name.rstrip("/").rpartition("/")[2] for name in folders)

    return _guard(uri, find)


def modified(uri: str) -> datetime:
    """When a file was last written, with its time zone."""
    return _guard(uri, lambda fs, path: cast(datetime, fs.modified(path)))


@cache
def warn_once(remark: str) -> None:
    """Log a warning, but only the first time: several families may list the same source."""
    _LOG.warning("%s", remark)


def is_leftover(path: str) -> bool:
    """Whether a path in a folder or an archive is not part of its content.

    That applies to hidden files and folders, including unfinished publishes, and to everything that operating
    systems, file servers and archivers add to people's files: `._a.jpg`, `__MACOSX/`, `Thumbs.db`,
    `PaxHeaders/`, `lost+found/`, recycle bins and snapshots. The folder `.nextscale` counts as content,
    because people keep their own files in it too.
    """
    return any(
        (part.startswith(".") and part.strip(".") not in ("", "nextscale"))
        or part.startswith("PaxHeader")
        or part.lower() in _LEFTOVERS
        for part in path.split("/")
    )


def file_info(uri: str) -> FileInfo:
    """Size and version of one file.

    Raises:
        UserError: the file does not exist.
    """

    def find(fs: Any, path: str) -> FileInfo:
        info = fs.info(path)
        version = object_stores.version(info) if is_remote(uri) else str(os.stat(path).st_mtime_ns)
        return FileInfo(uri, int(info["size"]), version)

    return _guard(uri, find)


def publish_bytes(uri: str, data: bytes) -> str:
    """Write a file atomically and return its SHA-256.

    An existing file is replaced.
    """
    publish_parts(uri, [data])
    return hashlib.sha256(data).hexdigest()


def publish_if_changed(uri: str, data: bytes) -> None:
    """Publish a small file unless it already has this content, in which case a full disk is no obstacle."""
    if find_bytes(uri) != data:
        publish_bytes(uri, data)


def publish_parts(uri: str, parts: Sequence[bytes | memoryview]) -> None:
    """Write a file from several parts, like `publish_bytes`, but without computing a checksum."""
    if is_remote(uri):
        _guard(uri, lambda fs, path: fs.pipe_file(path, b"".join(parts)))
    else:
        _guard(uri, lambda _fs, path: _publish_local(Path(path), parts))


def remove(uri: str) -> None:
    """Remove a file, or a folder with everything below it, if it exists."""

    def delete(fs: Any, path: str) -> None:
        try:
            with nullcontext() if is_remote(uri) else explain_denied_writes(Path(path)):
                if fs.exists(path):
                    fs.rm(path, recursive=True)
        except OSError:
            if not is_remote(uri):
                raise
            # Deleting in bulk needs a checksum, and some stores do not know the kind that botocore sends.
            for one in fs.find(path):
                fs.rm_file(one)

    _guard(uri, delete)


def tidy(uri: str) -> None:
    """Remove what nobody needs any more. What cannot be removed stays, with a warning.

    That may be a file of another user, or one that NFS keeps because it is still open.
    """
    try:
        remove(uri)
    except Exception as error:
        _LOG.warning("leftovers could not be removed, which does no harm: %s", error)


def sha256(uri: str) -> str:
    """SHA-256 (hex) of a file's content, read in blocks."""
    digest = hashlib.sha256()
    with open_input(uri) as stream:
        while block := stream.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


@contextmanager
def temporary_folder(uri: str) -> Iterator[str]:
    """A local folder for files that are to be published below a URI.

    It is on the same disk if that is local: in many containers, there is no room for a large model in /tmp.
    """
    if is_remote(uri):
        with TemporaryDirectory(prefix=TEMPORARY_PREFIX) as folder:
            yield folder
        return
    # `TemporaryDirectory` ignores the umask, so a colleague could not remove what a killed process leaves.
    path = Path(uri, f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}").absolute()
    with explain_denied_writes(path):
        path.mkdir(parents=True)
    try:
        yield str(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)


def clear_unfinished(uri: str) -> None:
    """Remove what interrupted publishes left below a local folder. S3 keeps no partial objects."""
    if not is_remote(uri):
        for leftover in Path(uri).rglob(f"{TEMPORARY_PREFIX}*"):
            tidy(str(leftover))


def _publish_local(path: Path, parts: Sequence[bytes | memoryview]) -> None:
    temporary = path.parent / f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}"
    with explain_denied_writes(temporary):
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            with temporary.open("wb") as stream:
                stream.writelines(parts)
                stream.flush()
                os.fsync(stream.fileno())
            temporary.replace(path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise


def _guard(uri: str, act: Callable[[Any, str], T]) -> T:
    """Run a storage action, and turn a failure into one line that says how to fix it."""
    try:
        if is_remote(uri):
            return act(*object_stores.connect(uri, S3_ATTEMPTS))
        return act(fsspec.filesystem("file"), absolute(uri))
    except UserError:
        raise
    except Exception as error:
        raise (object_stores.explain if is_remote(uri) else _explain_local)(uri, error) from error


def _explain_local(uri: str, error: Exception) -> Exception:
    if isinstance(error, FileNotFoundError):
        return UserError("no such file or folder", uri, "Check the path")
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return UserError("the disk is full", uri, "Free space or choose another home, then run again")
    if isinstance(error, PermissionError):
        return UserError("access denied", _refused(uri, error), "Check the file's owner and permissions")
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return UserError("the disk is read-only", uri, "Choose another place")
    return error


def _refused(uri: str, error: PermissionError) -> str:
    """The folder below a URI that could not be listed, or else the URI."""
    place = str(error.filename)
    return place if place.startswith(f"{absolute(uri)}/") else uri
