"""Serve a small dataset export as one ZIP file.

Only the exports that the web UI has started can be downloaded. Beside each of them, a small file has the hash
of the takedown list at that time. An export is refused once that list has changed, because any of its
documents may have been made from a forgotten record. A second file says which records were chosen, and
from which version of the dataset.
"""

from __future__ import annotations

import os
import re
import shutil
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from typing import IO

from fastapi import APIRouter, HTTPException, Response
from fastapi.responses import StreamingResponse
from pydantic import BaseModel, ValidationError

from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.families import ExportedFamily
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.outputs.manifest import digest
from nextscale.pipelines.cli.arguments.output_file import UNFINISHED
from nextscale.pipelines.pages.site import Here, Site

MAX_MEGABYTES = 500
"""The size of the largest export that can be downloaded, in units of 1,000,000 bytes."""

_TIME_FORMAT, _TIME_PATTERN = "%Y%m%d-%H%M%S", r"\d{8}-\d{6}"
_TAKEDOWNS, _CONTENTS = ".takedowns.txt", ".contents.json"
_CHUNK_BYTES = 1 << 20

routes = APIRouter(prefix="/dataset")


class ExportContents(BaseModel):
    """The records that were chosen for an export."""

    chosen: int
    total: int
    """The number of records that the dataset had."""
    version: str
    """A hash of the outputs that held the dataset."""

    def store(self, folder: Path) -> None:
        """Write this description beside an export's folder."""
        storage.publish_bytes(f"{folder}{_CONTENTS}", self.model_dump_json().encode())


@dataclass(frozen=True)
class StoredExport:
    """A finished export in the folder `exports/`."""

    folder: Path
    files: list[Path]
    """The export's files. The list is incomplete if there is an `obstacle`."""
    bytes: int
    obstacle: str
    """The reason why the export cannot be downloaded, or "" if it can."""

    @property
    def written(self) -> datetime:
        """The time at which the export was finished."""
        return datetime.fromtimestamp(self.folder.stat().st_mtime).astimezone()

    @property
    def contents(self) -> ExportContents | None:
        """The records that were chosen for the export, or None if they are not recorded."""
        with suppress(ValidationError):
            return ExportContents.model_validate_json(storage.find_bytes(f"{self.folder}{_CONTENTS}") or b"")
        return None


def reserve_export(site: Site, family: str) -> Path:
    """Return the folder for a family's new export, and store the hash of the takedown list beside it."""
    folder = _find_exports(site) / f"{family}-{datetime.now().astimezone():{_TIME_FORMAT}}"
    if folder.exists():
        raise UserError("already exists", str(folder), "Try again in a second")
    storage.publish_bytes(f"{folder}{_TAKEDOWNS}", _hash_takedowns(site).encode())
    return folder


def find_latest_export(site: Site, family: str) -> StoredExport | None:
    """Return the last finished export of a family that the web UI has started, or None if there is none."""
    paths = sorted(_find_exports(site).glob(f"{family}-*{_TAKEDOWNS}"), reverse=True)
    found = (_read_export(site, family, path.name.removesuffix(_TAKEDOWNS)) for path in paths)
    return next(filter(None, found), None)


@routes.get("/{family}/download/{name}")
def download_export(site: Here, family: ExportedFamily, name: str) -> Response:
    """Return the export with the folder name `name` as a ZIP file, or say why it cannot be downloaded."""
    if (export := _read_export(site, family, name)) is None:
        raise HTTPException(404, "There is no such export.")
    if export.obstacle:
        raise HTTPException(409, export.obstacle)
    with explain_full_disk(gettempdir(), "TMPDIR"), ExitStack() as stack:
        archive = stack.enter_context(TemporaryFile())
        _write_archive(export, archive)
        if obstacle := _check_takedowns(site, export.folder):  # A takedown may have come in the meantime.
            raise HTTPException(409, obstacle)
        stack.pop_all()
    headers = {
        "Content-Disposition": f'attachment; filename="{name}.zip"',
        "Content-Length": str(archive.tell()),
        "Cache-Control": "no-store",
    }
    return StreamingResponse(_read_chunks(archive), headers=headers, media_type="application/zip")


def _find_exports(site: Site) -> Path:
    """Return the folder `exports/`, which is on this machine even if the home is remote."""
    home = site.home.uri
    return Path(dagster_home(home) if storage.is_remote(home) else home, "exports")


def _hash_takedowns(site: Site) -> str:
    return digest(sorted(site.home.look().forgotten))


def _check_takedowns(site: Site, folder: Path) -> str:
    """Return why the takedowns forbid the download of an export, or "" if they have not changed since."""
    if Path(f"{folder}{_TAKEDOWNS}").read_bytes() == _hash_takedowns(site).encode():
        return ""
    return "The forgotten records have changed since this export, so it cannot be downloaded. Export again."


def _read_export(site: Site, family: str, name: str) -> StoredExport | None:
    """List the files of a family's export, or return None if the web UI has not finished such an export."""
    if not re.fullmatch(f"{family}-{_TIME_PATTERN}", name):
        return None
    folder = _find_exports(site) / name
    is_finished = (folder / "README.md").exists() and not (folder / UNFINISHED).exists()
    if folder.is_symlink() or not is_finished or not Path(f"{folder}{_TAKEDOWNS}").is_file():
        return None
    files, size, obstacle = list[Path](), 0, _check_takedowns(site, folder)
    # The walk ends at the limit, so a huge export costs no more than the largest download.
    for entry in () if obstacle else _walk(folder):
        size += entry.stat(follow_symlinks=False).st_size
        if not entry.is_file(follow_symlinks=False):
            obstacle = "This export contains a link or a special file, so it cannot be downloaded."
        elif size > MAX_MEGABYTES * 1_000_000:
            obstacle = (
                f"This export is over the download limit of {MAX_MEGABYTES:,} MB. Copy its folder instead."
            )
        if obstacle:
            break
        files.append(Path(entry.path))
    return StoredExport(folder, sorted(files), size, obstacle)


def _walk(folder: Path) -> Iterator[os.DirEntry[str]]:
    """Yield everything below a folder that is not a folder itself, without following links."""
    with os.scandir(folder) as entries:
        for entry in entries:
            yield from _walk(Path(entry.path)) if entry.is_dir(follow_symlinks=False) else [entry]


def _write_archive(export: StoredExport, file: IO[bytes]) -> None:
    """Write an export as a ZIP file, without compression, because images and Parquet files have their own."""
    with zipfile.ZipFile(file, "w") as archive:
        for path in export.files:
            member = zipfile.ZipInfo.from_file(
                path, path.relative_to(export.folder.parent), strict_timestamps=False
            )
            with (
                open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW), "rb") as source,
                archive.open(member, "w") as target,
            ):
                shutil.copyfileobj(source, target)


def _read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield a file's content from its start, and close the file."""
    with file:
        file.seek(0)
        while chunk := file.read(_CHUNK_BYTES):
            yield chunk
