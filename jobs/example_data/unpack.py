"""Unpack the images and the licence of a dataset from an untrusted tar archive."""

from __future__ import annotations

import shutil
import tarfile
from fnmatch import fnmatchcase
from pathlib import Path

from nextscale.jobs.example_data.selection import MAX_FILE_BYTES, is_licence
from nextscale.jobs.sources.layouts.tars import iter_headers, open_tar
from nextscale.jobs.sources.survey.file_types import FileType, file_type

MAX_MEMBERS = 20_000
MAX_UNPACKED_BYTES = 2_000_000_000
_MAX_NAME_BYTES = 200


def unpack(archive: Path, inner_folder: str, target: Path) -> None:
    """Write the images and licence files below one folder of an archive into `target`.

    Only regular files are written, so the archive cannot create links or devices.

    Args:
        archive: a tar, which may be compressed.
        inner_folder: the archive's folder that holds the data, where `*` is any name.
        target: the folder to write to.

    Raises:
        tarfile.TarError: the archive is damaged, exceeds a limit, has an unsafe name, or has no images.
    """
    depth, total = inner_folder.count("/") + 1, 0
    with archive.open("rb") as stream, open_tar(stream, "r|") as tar:
        for number, header in enumerate(iter_headers(tar), 1):
            # Members that are not written count too, because skipping them means decompressing them.
            total += header.size
            if number > MAX_MEMBERS or header.size > MAX_FILE_BYTES or total > MAX_UNPACKED_BYTES:
                raise tarfile.ReadError("too many or too large files")
            parts = _split_safely(header.name)
            name = "/".join(parts[depth:])
            is_wanted = file_type(name) is FileType.IMAGE or is_licence(name)
            if header.isreg() and is_wanted and fnmatchcase("/".join(parts[:depth]), inner_folder):
                _write_member(tar, header, target / name)
    if not any(file_type(path.name) is FileType.IMAGE for path in target.rglob("*")):
        raise tarfile.ReadError(f"no images in {inner_folder}/")


def _split_safely(name: str) -> list[str]:
    """Split a member's name into its folders and file name, and refuse a name that could leave its folder."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if (
        name.startswith("/")
        or ".." in parts
        or not name.isprintable()
        or len(name.encode()) > _MAX_NAME_BYTES
    ):
        raise tarfile.ReadError(f"the unsafe name {name[:80]!a}")
    return parts


def _write_member(tar: tarfile.TarFile, header: tarfile.TarInfo, path: Path) -> None:
    content = tar.extractfile(header)
    assert content is not None
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
    except (FileExistsError, NotADirectoryError) as error:
        raise tarfile.ReadError(f"the repeated name {header.name[:80]!a}") from error
