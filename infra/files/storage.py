"""Read, list and write files through one interface, whether they are local or in an object store.

A URI is a plain string: a local path or `s3://bucket/key`. Data sources may also be on `gs://`, `az://` or
`hf://`. Every failure of an object store is raised as a `UserError`, even in the middle of a stream.
A URI is never a pattern: `*`, `?` and `[` stand for themselves.

To *publish* a file is to write it atomically, so that a reader sees the whole file or nothing. Locally, that
takes a temporary file, `fsync` and a rename. On S3, it is a single PUT, which becomes visible only once it is
complete.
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
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import IO, Any, cast

import fsspec

from nextscale.infra.errors import AccessDeniedError, UserError
from nextscale.infra.files import held_files, hub_datasets, object_stores
from nextscale.infra.files.full_disk import DiskFullError, explain_full_disk, find_full_disk, scratch_folder
from nextscale.infra.files.permissions import explain_denied_writes
from nextscale.infra.files.remote_file import RemoteFile
from nextscale.infra.files.walk import BROKEN_LINK, walk

_LOG = logging.getLogger(__name__)

TEMPORARY_PREFIX = ".publishing-"
"""The name prefix of temporary files that are still being written. Listings skip them as hidden files."""

_OWN_HIDDEN_FILES = (TEMPORARY_PREFIX, ".validate_storage_marker")
"""The names of hidden files that nextscale and Ray Train create. Listings skip them without a warning."""

# fmt: off
_LEFTOVERS = frozenset({
    "__macosx", "@eadir", "thumbs.db", "ehthumbs.db", "desktop.ini", "lost+found", "$recycle.bin",
    "system volume information", "#recycle", "@recycle", "#snapshot", "~snapshot", "@recently-snapshot",
})
"""The lower-case names of files and folders that operating systems and file servers add to user data."""
# fmt: on

_UP = "../"

_BLOCK_BYTES = 8 << 20
"""The maximum number of bytes that a stream reads ahead from an object store.

The default of s3fs, 50 MB, is too much for reading one Parquet column or one clip of a video.
"""

_REQUESTS = 10
"""The maximum number of concurrent requests to an object store. botocore keeps this many connections."""

_HIDDEN = "hidden, or left by an operating system or an archiver"

_LOCAL_FILES = fsspec.filesystem("file")

S3_ATTEMPTS = 8
"""The maximum number of attempts per S3 request. botocore waits between attempts, with jitter."""


@dataclass(frozen=True)
class FileInfo:
    """The URI of a stored file, its size in bytes, and a version string that changes with its content."""

    uri: str
    bytes: int
    version: str


def is_remote(uri: str) -> bool:
    """Return whether a URI refers to an object store rather than a local path."""
    return "://" in uri


def join(uri: str, *parts: str) -> str:
    """Append path parts to a URI.

    Raises:
        ValueError: a part is absolute or contains `..`. This keeps names read from untrusted files inside
            their folder.
    """
    for part in parts:
        if part.startswith("/") or ".." in part.split("/"):
            raise ValueError(f"path part {part!r} leaves its folder")
    return "/".join([uri.rstrip("/"), *(part.strip("/") for part in parts if part)])


def absolute(uri: str) -> str:
    """Return a local path in absolute, normalised form with `~` expanded, or a remote URI unchanged.

    Raises:
        FileNotFoundError: the path is relative and the current folder was removed.
    """
    if is_remote(uri):
        return uri
    path = os.path.abspath(os.path.expanduser(uri))
    return path[1:] if path.startswith("//") else path  # POSIX preserves a leading double slash.


def is_absolute(uri: str) -> bool:
    """Return whether a URI is remote or an absolute path, and so does not depend on the current folder."""
    return is_remote(uri) or uri.startswith("/")


def is_way(text: str) -> bool:
    """Return whether a string starts with `../`, as all relative paths made by the function `way` do."""
    return text.startswith(_UP)


def way(start: str, uri: str) -> str:
    """Return the path of `uri` relative to `start`, such as `../data/a.tar`. It always starts with `../`.

    A relative path between two locations in a home stays valid if the home is moved.
    """
    return _UP + posixpath.relpath(uri, posixpath.dirname(start))


def follow(start: str, way: str) -> str:
    """Resolve a relative path, as the function `way` returns it, against `start`, and return the URI."""
    store, mark, path = start.rpartition("://")
    return f"{store}{mark}{posixpath.normpath(posixpath.join(path, way))}"


def exists(uri: str) -> bool:
    """Return whether a file (not a folder) exists. An unreachable store raises an error instead of False."""

    def find(fs: Any, path: str) -> bool:
        try:
            return bool(fs.info(path)["type"] == "file")  # fsspec's `isfile` returns False after any error.
        except FileNotFoundError, NotADirectoryError:
            return False

    return uri in held_files.FILES or _guard(uri, find)


def is_there(uri: str) -> bool:
    """Return whether a file or a folder exists at a URI."""
    return _guard(uri, lambda fs, path: bool(fs.exists(path)))


def read_bytes(uri: str, limit: int | None = None) -> bytes:
    """Read a whole file. With `limit`, a larger file is refused before it is read.

    Raises:
        UserError: the file is missing, unreadable or larger than `limit` bytes.
    """

    def read(fs: Any, path: str) -> bytes:
        if limit is not None and (size := fs.size(path)) > limit:
            raise UserError(f"{size} bytes exceed the limit of {limit}", uri)
        return bytes(fs.cat_file(path))

    return held_files.FILES[uri] if uri in held_files.FILES else _guard(uri, read)


def find_bytes(uri: str) -> bytes | None:
    """Read a small file, or return None if it does not exist. On S3, this takes a single request."""
    return held_files.FILES[uri] if uri in held_files.FILES else find_stored_bytes(uri)


def find_stored_bytes(uri: str) -> bytes | None:
    """Read a small file as `find_bytes` does, but never a file that is only held in memory."""

    def read(fs: Any, path: str) -> bytes | None:
        try:
            # Turn off parallel reading, for which s3fs would first request the size.
            return bytes(fs.cat_file(path, max_concurrency=1)) if is_remote(uri) else Path(path).read_bytes()
        except FileNotFoundError, NotADirectoryError, IsADirectoryError:
            return None

    return _guard(uri, read)


def read_range(uri: str, start: int, length: int) -> bytes:
    """Read `length` bytes of a file from offset `start`, or fewer if the file ends earlier."""

    def read(fs: Any, path: str) -> bytes:
        if not is_remote(uri):
            with open(path, "rb") as file:
                file.seek(start)
                return file.read(length)
        data = bytes(fs.cat_file(path, start=start, end=start + length))
        if len(data) > length or (len(data) < length and start + len(data) < fs.size(path)):
            raise OSError(f"received {len(data)} bytes instead of {length}")
        return data

    return _guard(uri, read) if length else b""  # Stores would return the whole file for an empty range.


def _concurrently[T, R](read: Callable[[T], R], items: Iterable[T], uri: str) -> list[R]:
    """Apply `read` to each item and return the results in order, using threads if `uri` is remote."""
    if not is_remote(uri):
        return list(map(read, items))
    with ThreadPoolExecutor(_REQUESTS) as threads:
        return list(threads.map(read, items))


def open_input(uri: str) -> IO[bytes]:
    """Open a local or remote file as a seekable binary stream. A remote file is fetched block by block."""
    if not is_remote(uri):
        return _guard(uri, lambda fs, path: cast("IO[bytes]", fs.open(path, "rb")))
    # Add a buffer: the streams of s3fs have no `readline(size)`, and copy a whole block for every line.
    return io.BufferedReader(_guard(uri, lambda fs, path: RemoteFile(uri, fs, path, _BLOCK_BYTES)))


def list_files(uri: str) -> list[FileInfo]:
    """List every file below a folder, including the files in symlinked folders, sorted by URI.

    If a folder can be reached by several paths, its files are listed once: at its real location, or else
    through the first link by name. Unfinished writes, broken links and everything that `is_leftover`
    recognises are skipped. A local folder that does not exist has no files, but a missing bucket is an error.
    """
    files, left_out = list_everything(uri)
    for reason, name in ((_HIDDEN, "hidden files and folders"), (BROKEN_LINK, "broken links")):
        if some := [place for place, why in left_out.items() if why == reason]:
            warn_once(f"{name} are left out ({len(some)}), such as {min(some)}")
    return files


def list_everything(uri: str) -> tuple[list[FileInfo], dict[str, str]]:
    """List the files below a folder as `list_files` does, and also return what was skipped and why.

    Returns:
        The files, and the reason for each skipped entry, keyed by URI. On a local disk, a skipped folder is a
        single entry. The temporary files of unfinished writes appear in neither result.
    """

    def find(fs: Any, path: str) -> tuple[list[FileInfo], dict[str, str]]:
        base, top = path.rstrip("/") + "/", uri.rstrip("/")
        files: list[FileInfo] = []
        left_out: dict[str, str] = {}
        local = ((at, one.st_size, str(one.st_mtime_ns)) for at, one in walk(path, is_leftover, left_out))
        found = object_stores.objects(uri, fs, base) if is_remote(uri) else local
        for place, size, mark in found:
            if not place.startswith(base):
                continue
            name = place.removeprefix(base)
            if name.startswith("/") or ".." in name.split("/"):
                left_out[place] = "a key that is not a valid path"
            elif not is_leftover(name):
                files.append(FileInfo(f"{top}/{name}", size, mark))
            elif not any(own in name for own in _OWN_HIDDEN_FILES):
                left_out[place] = _HIDDEN
        files.sort(key=lambda file: file.uri)
        return files, {f"{top}/{place.removeprefix(base)}": why for place, why in sorted(left_out.items())}

    if uri.startswith("hf://"):
        _guard_hub(uri, hub_datasets.forget_branch)
    return _guard(uri, find)


def pin(uri: str) -> str:
    """Return the URI of a dataset on the Hub with its current commit, and any other URI unchanged."""
    if not uri.startswith("hf://"):
        return uri
    _guard_hub(uri, hub_datasets.forget_branch)
    return _guard_hub(uri, hub_datasets.pin)


def list_folders(uri: str) -> list[str]:
    """Return the sorted names of a folder's direct subfolders, or an empty list if it does not exist."""

    def find(fs: Any, path: str) -> list[str]:
        try:
            entries = fs.ls(path, detail=True)
        except FileNotFoundError, NotADirectoryError:
            return []
        folders = (one["name"] for one in entries if one["type"] == "directory" or one.get("islink"))
        return sorted(name.rstrip("/").rpartition("/")[2] for name in folders)

    return _guard(uri, find)


def modified(uri: str) -> datetime:
    """Return the time at which a file was last written, as a timezone-aware datetime."""
    return _guard(uri, lambda fs, path: cast(datetime, fs.modified(path)))


@cache
def warn_once(remark: str) -> None:
    """Log a warning, unless this process has already logged the same text.

    Several families may list the same source, and would repeat its warnings.
    """
    _LOG.warning("%s", remark)


def is_leftover(path: str) -> bool:
    """Return whether a path in a folder or an archive is a hidden or system file that is not user data.

    This covers hidden files and folders, including unfinished writes. It also covers everything that
    operating systems, file servers and archivers add: `._a.jpg`, `__MACOSX/`, `Thumbs.db`, `PaxHeaders/`,
    `lost+found/`, Office's lock files, recycle bins and snapshots. The folder `.nextscale` counts as user
    data, because people keep their own files in it too.
    """
    return any(
        (part.startswith(".") and part.strip(".") not in ("", "nextscale"))
        or part.startswith(("PaxHeader", "~$"))
        or part.lower() in _LEFTOVERS
        for part in path.split("/")
    )


def file_info(uri: str) -> FileInfo:
    """Return the size and version of one local or remote file.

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
    """Write a small file atomically, unless it already has this content and so needs no free disk space."""
    if find_bytes(uri) != data:
        publish_bytes(uri, data)


def publish_parts(uri: str, parts: Sequence[bytes | memoryview]) -> None:
    """Write the concatenated parts to a file atomically. Unlike `publish_bytes`, compute no checksum."""
    if held_files.is_holding(uri):
        held_files.FILES[uri] = b"".join(parts)
        return
    if is_remote(uri):
        _guard(uri, lambda fs, path: fs.pipe_file(path, b"".join(parts)))
    else:
        _guard(uri, lambda _fs, path: _publish_local(Path(path), parts))
    held_files.FILES.pop(uri, None)


def copy(source: str, target: str) -> None:
    """Copy a file that never changes within one store, atomically: by a hard link, or inside the bucket."""
    if is_remote(target):
        _guard(source, lambda fs, path: fs.cp_file(path, target.partition("://")[2]))
        return
    temporary = Path(target).with_name(f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}")
    try:
        temporary.parent.mkdir(parents=True, exist_ok=True)
        os.link(source, temporary)
    except OSError:
        publish_parts(target, [read_bytes(source)])
    else:
        temporary.replace(target)
        temporary.unlink(missing_ok=True)  # A rename does nothing if both names are links to one file.


def move(source: str, target: str) -> None:
    """Replace a file with another file of the same store. On a local disk, this is an atomic rename."""
    if is_remote(target):
        copy(source, target)
        remove(source)
    else:
        _guard(target, lambda _fs, path: os.replace(source, path))


def remove(uri: str) -> None:
    """Remove a file, or a folder with everything below it, if it exists."""

    def delete(fs: Any, path: str) -> None:
        if is_remote(uri):
            object_stores.remove(uri, fs, path)
        elif fs.exists(path):
            with explain_denied_writes(Path(path)):
                fs.rm(path, recursive=True)  # The local file system expands no patterns.

    _guard(uri, delete)


def tidy(uri: str) -> None:
    """Remove a file or folder that is no longer needed. If that fails, log a warning instead of raising.

    Removal can fail for a file of another user, or for a file that NFS keeps because it is still open.
    """
    try:
        remove(uri)
    except Exception as error:
        _LOG.warning("leftovers could not be removed, which does no harm: %s", error)


def sha256(uri: str) -> str:
    """Return the hex SHA-256 of a local or remote file, reading it in blocks."""
    digest = hashlib.sha256()
    with open_input(uri) as stream:
        while block := stream.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


@contextmanager
def temporary_folder(uri: str) -> Iterator[str]:
    """Yield a temporary local folder in which to prepare files that will be stored below `uri`.

    If `uri` is local, the folder is created inside it, because many containers have no room for a large model
    in /tmp. The folder is removed at the end of the block. A full disk raises `DiskFullError`.
    """
    if is_remote(uri):
        with scratch_folder(TEMPORARY_PREFIX) as folder:
            yield folder
        return
    # `TemporaryDirectory` ignores the umask, so a colleague could not remove what a killed process leaves.
    path = Path(uri, f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}").absolute()
    with explain_full_disk(absolute(uri)):
        with explain_denied_writes(path):
            path.mkdir(parents=True)
        try:
            yield str(path)
        finally:
            shutil.rmtree(path, ignore_errors=True)


def clear_unfinished(uri: str) -> None:
    """Remove the temporary files that interrupted writes left below a local folder.

    This does nothing for S3, which keeps no partial objects.
    """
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


def _guard[T](uri: str, act: Callable[[Any, str], T]) -> T:
    """Call `act(file_system, path)` for a URI, and convert storage failures into one-line `UserError`s."""
    try:
        if is_remote(uri):
            return act(*object_stores.connect(uri, S3_ATTEMPTS))
        return act(_LOCAL_FILES, absolute(uri))
    except UserError:
        raise
    except Exception as error:
        raise (object_stores.explain if is_remote(uri) else _explain_local)(uri, error) from error


def _guard_hub[T](uri: str, act: Callable[[str], T]) -> T:
    """Call `act(uri)` without connecting first, and convert failures as `_guard` does."""
    try:
        return act(uri)
    except UserError:
        raise
    except Exception as error:
        raise object_stores.explain(uri, error) from error


def _explain_local(uri: str, error: Exception) -> Exception:
    if isinstance(error, FileNotFoundError):
        return UserError("no such file or folder", uri, "Check the path")
    if full := find_full_disk(error, uri):
        return DiskFullError(full.what, uri, full.fix)
    if isinstance(error, PermissionError):
        return AccessDeniedError(
            "access denied", _denied_path(uri, error), "Check the file's owner and permissions"
        )
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return UserError("the disk is read-only", uri, "Choose another place")
    return error


def _denied_path(uri: str, error: PermissionError) -> str:
    """Return the path below `uri` to which a `PermissionError` refers, or else `uri` itself."""
    place = str(error.filename)
    return place if place.startswith(f"{absolute(uri)}/") else uri
