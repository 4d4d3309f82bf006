"""Cache models from remote storage on the local disk, shared by all processes of a node.

    <key>/            a model's files; the key is a hash of their checksums
    <key>.turn        a lock, held while the files are verified, downloaded or removed
    users/<key>-*     one marker for each process that is reading the files

Every use compares the checksums of the cached files with those in the manifest. Files that a killed process
or a failing disk has damaged are therefore simply downloaded again, one by one.
"""

from __future__ import annotations

import errno
import math
import os
import secrets
import shutil
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory, gettempdir

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import find_cache_folder
from nextscale.infra.files.checksums import checksum
from nextscale.infra.outputs.manifest import FileEntry, digest
from nextscale.infra.system.alive import TakenError, find_dead, in_turn, show_life

FOLDER_VARIABLE, LIMIT_VARIABLE = "NEXTSCALE_MODEL_CACHE", "NEXTSCALE_MODEL_CACHE_GB"
REBUILD = "Remove this folder and run again to rebuild it"

_DEFAULT_GB = 40
"""The default cache size limit in GB, which is enough for a 7B model in fp32 with its tokenizers."""
_KEY_DIGITS = 32
_BLOCK_BYTES, _READERS = 32 << 20, 8
"""The size of a downloaded byte range, and the number of ranges that are fetched and held in memory at once.

Object stores serve parallel ranges much faster than one stream.
"""


def damaged(output: str, paths: Sequence[str]) -> UserError:
    """Build the error for model files that are missing or do not match the manifest."""
    return UserError(f"the model cannot be read ({', '.join(paths)} missing or damaged)", output, REBUILD)


@contextmanager
def cached_copy(output: str, files: Sequence[FileEntry]) -> Iterator[Path]:
    """Yield a folder in the node's cache with these files of a remote output, downloading them if necessary.

    The folder is protected from eviction until the block ends. If the cache cannot be written, the files are
    downloaded to a temporary folder instead.

    Raises:
        UserError: a file is missing or damaged in the remote storage, or no disk has enough space.
    """
    root = Path(os.environ.get(FOLDER_VARIABLE) or find_cache_folder() / "models").expanduser()
    with ExitStack() as using:
        try:
            folder = _acquire_copy(root, output, files, using)
        except OSError as error:
            fix = f"Set another folder in {FOLDER_VARIABLE}"
            storage.warn_once(f"{root}: {error.strerror}, so every process downloads its models. {fix}")
            folder = using.enter_context(temporary_copy(output, files))
        yield folder


@contextmanager
def temporary_copy(output: str, files: Sequence[FileEntry]) -> Iterator[Path]:
    """Download these files of a remote output to a temporary folder, and yield that folder."""
    with TemporaryDirectory() as folder:
        try:
            _download(output, files, Path(folder))
        except OSError as error:
            fix = f"Set a folder with {_gigabytes(files):.1f} GB of free space in {FOLDER_VARIABLE}"
            raise UserError(f"cannot store the model ({error.strerror})", gettempdir(), fix) from error
        yield Path(folder)


def _acquire_copy(root: Path, output: str, files: Sequence[FileEntry], using: ExitStack) -> Path:
    """Download a model's missing files into the cache, and protect its folder until `using` is closed."""
    key = digest([[_name(file), file.sha256] for file in files])[:_KEY_DIGITS]
    folder, limit = root / key, _limit_bytes()
    root.mkdir(mode=0o700, parents=True, exist_ok=True)  # the cached models may be private
    with in_turn(folder.with_suffix(".turn")):
        folder.mkdir(exist_ok=True)
        folder.touch()  # record the time of last use, for eviction
        if missing := [file for file in files if not _is_intact(folder, file)]:
            # Unlink instead of overwriting, because another process may have the file memory-mapped.
            for file in missing:
                (folder / _name(file)).unlink(missing_ok=True)
            _make_room(root, sum(file.bytes for file in missing), limit)
            _download(output, missing, folder)
        using.enter_context(show_life(root / "users" / f"{key}-{secrets.token_hex(8)}"))
    return folder


def _limit_bytes() -> float:
    text = os.environ.get(LIMIT_VARIABLE) or str(_DEFAULT_GB)
    with suppress(ValueError):
        if (gigabytes := float(text)) >= 0:
            return gigabytes * 1e9
    raise UserError(f"cannot be {text!r}", LIMIT_VARIABLE, f"Give a number, such as {_DEFAULT_GB}")


def _make_room(root: Path, needed: int, limit: float) -> None:
    """Evict the least recently used models until `needed` more bytes fit within the limit and on the disk."""
    found: list[tuple[int, Path, int]] = []
    for folder in root.glob("[0-9a-f]" * _KEY_DIGITS):
        with suppress(FileNotFoundError):  # another process is removing it
            size = sum(file.stat().st_size for file in folder.iterdir())
            found.append((folder.stat().st_mtime_ns, folder, size))
    excess = max(needed + sum(size for *_, size in found) - limit, needed - shutil.disk_usage(root).free)
    for _, folder, size in sorted(found):
        if excess > 0 and _remove_unless_used(folder):
            excess -= size
    if needed > shutil.disk_usage(root).free:  # A partial download would only fill the disk.
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _remove_unless_used(folder: Path) -> bool:
    users = folder.with_name("users")
    with suppress(TakenError), show_life(folder.with_suffix(".turn")):
        for dead in find_dead(users):
            dead.unlink(missing_ok=True)
        if not any(users.glob(f"{folder.name}-*")):
            shutil.rmtree(folder, ignore_errors=True)
            return True
    return False


def _download(output: str, files: Sequence[FileEntry], folder: Path) -> None:
    for file in files:
        uri, path = storage.join(output, file.path), folder / _name(file)
        if not storage.exists(uri) or storage.file_info(uri).bytes != file.bytes:
            raise damaged(output, [file.path])
        try:
            _fetch(uri, file.bytes, path)
            if not _is_intact(folder, file):
                raise damaged(output, [file.path])
        except BaseException:
            path.unlink(missing_ok=True)
            raise


def _fetch(uri: str, size: int, path: Path) -> None:
    starts = range(0, size, _BLOCK_BYTES)
    with path.open("wb") as stream, ThreadPoolExecutor(_READERS) as readers:
        read = partial(storage.read_range, uri, length=_BLOCK_BYTES)
        for first in range(0, len(starts), _READERS):
            stream.writelines(readers.map(read, starts[first : first + _READERS]))
        stream.flush()
        os.fsync(stream.fileno())  # The file's checksum is cached, so the data must survive a power cut too.


def _is_intact(folder: Path, file: FileEntry) -> bool:
    path = folder / _name(file)
    return path.is_file() and path.stat().st_size == file.bytes and checksum(path) == file.sha256


def _name(file: FileEntry) -> str:
    return PurePosixPath(file.path).name


def _gigabytes(files: Sequence[FileEntry]) -> float:
    return math.ceil(sum(file.bytes for file in files) / 1e8) / 10
