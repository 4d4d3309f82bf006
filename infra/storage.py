"""A single way to name, read, list and publish files, local or on S3.

A URI is a plain string: a local path, or `s3://bucket/key`. Publishing is atomic: a reader sees the
whole file or nothing. Locally that means a temporary file, `fsync` and a rename; on S3, a single PUT,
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
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, TypeVar, cast

import fsspec

from nextscale.infra.errors import UserError

T = TypeVar("T")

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

# fmt: off
_NO_ANSWER = frozenset({
    "EndpointConnectionError", "ConnectTimeoutError", "ConnectionError", "ConnectionClosedError",
    "ReadTimeoutError", "ResponseStreamingError", "FSTimeoutError",
})
"""Names of botocore's and fsspec's errors about the network; most are no OSErrors."""
# fmt: on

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
    """Read `length` bytes from offset `start`, without the rest of the file."""
    return _guard(uri, lambda fs, path: bytes(fs.cat_file(path, start=start, end=start + length)))


def open_input(uri: str) -> IO[bytes]:
    """Open a seekable binary stream that fetches blocks on demand."""
    if not is_remote(uri):
        return _guard(uri, lambda fs, path: cast("IO[bytes]", fs.open(path, "rb")))
    # The streams of s3fs have no `readline(size)`, and copy a whole block for every line.
    return io.BufferedReader(_guard(uri, lambda fs, path: fs.open(path, "rb", block_size=_BLOCK_BYTES)))


def list_files(uri: str) -> list[FileInfo]:
    """List every file below a folder, including those in linked folders, sorted by URI.

    If a folder can be reached in several ways, directly or by links, its files are listed once: at its real
    location, or else through the first link by name. Unfinished publishes, broken links and everything that
    `is_leftover` recognises are left out. A local folder that does not exist has no files; a missing bucket
    is an error.
    """

    def find(fs: Any, path: str) -> list[FileInfo]:
        base = path.rstrip("/") + "/"
        files = _objects(fs, base) if is_remote(uri) else _walk(path)
        rows = [(name[len(base) :], size, mark) for name, size, mark in files if name.startswith(base)]
        if hidden := [
            name for name, *_ in rows if is_leftover(name) and not any(own in name for own in _OWN)
        ]:
            example = join(uri, min(hidden))
            warn_once(f"hidden files and folders are left out ({len(hidden)}), such as {example}")
        shown = (FileInfo(join(uri, name), size, mark) for name, size, mark in rows if not is_leftover(name))
        return sorted(shown, key=lambda file: file.uri)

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
    return _guard(uri, lambda fs, path: FileInfo(uri, int((i := fs.info(path))["size"]), _version(i)))


def publish_bytes(uri: str, data: bytes) -> str:
    """Write a file atomically and return its SHA-256.

    An existing file is replaced.
    """
    publish_parts(uri, [data])
    return hashlib.sha256(data).hexdigest()


def publish_parts(uri: str, parts: Sequence[bytes | memoryview]) -> None:
    """Write a file from several parts, like `publish_bytes`, but without computing a checksum."""
    if is_remote(uri):
        _guard(uri, lambda fs, path: fs.pipe_file(path, b"".join(parts)))
    else:
        _guard(uri, lambda _fs, path: _publish_local(Path(path), parts))


def remove(uri: str) -> None:
    """Remove a file, or a folder with everything below it, if it exists."""
    _guard(uri, lambda fs, path: fs.rm(path, recursive=True) if fs.exists(path) else None)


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
    if not is_remote(uri):
        os.makedirs(uri, exist_ok=True)
    with TemporaryDirectory(prefix=TEMPORARY_PREFIX, dir=None if is_remote(uri) else uri) as folder:
        yield folder


def clear_unfinished(uri: str) -> None:
    """Remove what interrupted publishes left below a local folder. S3 keeps no partial objects."""
    if not is_remote(uri):
        for leftover in Path(uri).rglob(f"{TEMPORARY_PREFIX}*"):
            tidy(str(leftover))


def _publish_local(path: Path, parts: Sequence[bytes | memoryview]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.parent / f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}"
    try:
        with temporary.open("wb") as stream:
            stream.writelines(parts)
            stream.flush()
            os.fsync(stream.fileno())
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def _objects(fs: Any, folder: str) -> Iterator[tuple[str, int, str]]:
    """Path, size and version of every object below a folder on S3, page by page.

    The `find` of s3fs compares each subfolder with all others.
    """
    bucket, _, prefix = folder.partition("/")
    wanted = {"Bucket": bucket, "Prefix": prefix}
    while True:
        page = fs.call_s3("list_objects_v2", **wanted)
        for one in page.get("Contents", ()):
            yield f"{bucket}/{one['Key']}", one["Size"], _version(one)
        if not page.get("IsTruncated"):
            return
        wanted["ContinuationToken"] = page["NextContinuationToken"]


def _walk(root: str) -> Iterator[tuple[str, int, str]]:
    """Path, size and version of every file below a local folder; each folder once, real ones before links.

    Leftover folders are returned in place of their files: many are readable only by root, and a folder of
    snapshots contains everything again.
    """
    seen: set[tuple[int, int]] = set()
    tops = [root]
    while tops:
        links: list[str] = []
        for top in tops:
            for folder, folders, names in os.walk(top, onerror=_unless_gone):
                status = _status(folder)
                if status is None or (status.st_dev, status.st_ino) in seen:
                    folders.clear()
                    continue
                seen.add((status.st_dev, status.st_ino))
                leftovers = [name for name in folders if is_leftover(name)]
                folders[:] = (name for name in folders if not is_leftover(name))
                paths = (os.path.join(folder, name) for name in folders)
                links += [path for path in paths if os.path.islink(path)]
                yield from _files(folder, names + leftovers)
        tops = sorted(links)


def _files(folder: str, names: Sequence[str]) -> Iterator[tuple[str, int, str]]:
    broken = []
    for name in names:
        path = os.path.join(folder, name)
        status = _status(path)
        if status is None:
            broken += [path] if os.path.islink(path) else []
        elif not stat.S_ISFIFO(status.st_mode):  # opening a pipe would block forever
            yield path, status.st_size, str(status.st_mtime_ns)
    if broken:
        warn_once(f"broken links are left out ({len(broken)}), such as {min(broken)}")


def _status(path: str) -> os.stat_result | None:
    """The status of a path; None for a broken link or a path that was removed in the meantime."""
    try:
        return os.stat(path)
    except OSError as error:
        _unless_gone(error)
        return None


def _unless_gone(error: OSError) -> None:
    if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
        raise _explain(str(error.filename), error) from error


def _version(info: dict[str, Any]) -> str:
    """S3's entity tag, or the modification time: whatever changes when a file is rewritten."""
    if tag := info.get("ETag"):
        return str(tag).strip('"')
    return str(os.stat(info["name"]).st_mtime_ns)


def _guard(uri: str, act: Callable[[Any, str], T]) -> T:
    """Run a storage action, and turn a failure into one line that says how to fix it."""
    scheme, mark, path = uri.partition("://")
    if not mark:
        fs, path = fsspec.filesystem("file"), absolute(uri)
    elif scheme == "s3":
        retries = {"mode": "standard", "max_attempts": S3_ATTEMPTS}
        fs = fsspec.filesystem("s3", config_kwargs={"retries": retries})
        # Listings are cached by default, but other processes may publish at any time.
        fs.invalidate_cache()
    else:
        raise UserError(f"storage {scheme!r} is not supported", uri, "Use a local path or s3://bucket/key")
    try:
        return act(fs, path)
    except UserError:
        raise
    except Exception as error:
        raise _explain(uri, error) from error


def _explain(uri: str, error: Exception) -> Exception:
    if is_remote(uri):
        return _explain_s3(uri, error)
    if isinstance(error, FileNotFoundError):
        return UserError("no such file or folder", uri, "Check the path")
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return UserError("the disk is full", uri, "Free space or choose another home, then run again")
    if isinstance(error, PermissionError):
        return UserError("access denied", uri, "Check the file's owner and permissions")
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return UserError("the disk is read-only", uri, "Choose another place")
    return error


def _explain_s3(uri: str, error: Exception) -> Exception:
    bucket = uri.split("://", 1)[1].split("/", 1)[0]
    text = f"{error} {error.__cause__ or ''} {error.__context__ or ''}"
    name = type(error).__name__
    if name == "NoCredentialsError" or "Unable to locate credentials" in text:
        return UserError(
            "no S3 credentials", uri, "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile"
        )
    if "bucket does not exist" in text or "NoSuchBucket" in text:
        return UserError(f"bucket {bucket!r} does not exist", uri, "Create it or correct the name")
    if isinstance(error, PermissionError) or "AccessDenied" in text or "Forbidden" in text:
        return UserError("access denied", uri, "Check the credentials and the bucket's policy")
    if name in _NO_ANSWER:
        return UserError("the S3 endpoint does not answer", uri, "Check AWS_ENDPOINT_URL and the network")
    if isinstance(error, FileNotFoundError):
        return UserError("no such file", uri, "Check the key")
    return error
