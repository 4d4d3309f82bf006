"""Look up entries in block lists of any length.

A list's text files are indexed once per machine in SQLite, and the index is searched on disk.
"""

from __future__ import annotations

import fcntl
import gzip
import os
import sqlite3
import weakref
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files.caches import find_cache_folder, read_entry, write_entry
from nextscale.infra.files.checksums import checksum
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.infra.files.text import wide_encoding
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.system.terminal_text import printable
from nextscale.model.exports.folders import content_of

Parse = Callable[[str], list[str]]
"""A function that parses a block list's line, without its comment, into entries.

For a malformed line it raises `ValueError`, whose message is shown after the quoted line.
"""

_LONGEST_LINE = 4096
_FORMAT = 1
"""The version of the cached index. Increase it when a parser starts to return different entries."""


class BlockList:
    """An on-disk set of the entries in a block list file, or in all non-hidden files of a folder.

    Files that end in `.gz` are decompressed.

    Raises:
        UserError: the list is missing, empty or damaged, or has a malformed line, which the message names.
    """

    def __init__(self, path: str, parse: Parse) -> None:
        if not Path(path).expanduser().exists():
            raise UserError("no such block list", path, "Check the path; every worker needs the file")
        folder = (
            find_cache_folder().absolute()
            / "block-lists"
            / digest([os.path.abspath(path), parse.__name__])[:16]
        )
        try:
            _require_content(path)
            folder.mkdir(parents=True, exist_ok=True)
            with (folder / "lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)  # One worker builds the index, and the others wait.
                index = folder / f"{_FORMAT}-{content_of(path)}.sqlite"
                record = str(folder / "checksum")
                if not index.exists() or read_entry(record) != checksum(index).encode():
                    _write_index(index, _entries(Path(path).expanduser(), parse))
                    write_entry(record, checksum(index).encode())
                self._index = sqlite3.connect(
                    f"{index.as_uri()}?immutable=1", uri=True, check_same_thread=False
                )
        except (OSError, sqlite3.Error) as error:
            raise_if_disk_full(error, str(folder), "XDG_CACHE_HOME")
            fix = f"Check that it can be read, and that {folder} can be written, or set XDG_CACHE_HOME"
            raise UserError(f"the block list cannot be indexed ({error})", path, fix) from error
        weakref.finalize(self, self._index.close)

    def __contains__(self, entry: str) -> bool:
        return self._index.execute("select 1 from entries where entry = ?", (entry,)).fetchone() is not None

    def starting_with(self, prefix: str) -> Iterator[str]:
        """Yield each entry that starts with `prefix`, with the prefix removed."""
        query = "select entry from entries where entry between ? and ?"
        return (one[len(prefix) :] for (one,) in self._index.execute(query, (prefix, f"{prefix}\U0010ffff")))


def _write_index(index: Path, entries: Iterator[str]) -> None:
    """Write a block list's SQLite index, and delete the indexes of earlier versions of the list."""
    for old in index.parent.glob("*.sqlite"):
        old.unlink()
    unfinished = index.with_name("unfinished.sqlite")
    with closing(sqlite3.connect(unfinished)) as database, database:
        database.execute("pragma journal_mode = off")
        database.execute("pragma temp_store = file")
        # Sorting first is several times faster than inserting at random places.
        database.execute("create temp table unsorted (entry text)")
        database.executemany("insert into unsorted values (?)", zip(entries))
        database.execute("create table entries (entry text primary key) without rowid")
        database.execute("insert or ignore into entries select entry from unsorted order by entry")
    unfinished.replace(index)


def _require_content(path: str) -> None:
    """Refuse a list without any text, which a failed download or an unmounted disk leaves behind."""
    if not any(line.strip() for file in _list_files(Path(path).expanduser()) for line in _lines(file)):
        fix = "Check its download. If it is meant to block nothing yet, give it a line that starts with #"
        raise UserError("the block list is empty", path, fix)


def _list_files(place: Path) -> list[Path]:
    below = [one.relative_to(place) for one in sorted(place.rglob("*"))] if place.is_dir() else [Path()]
    shown = [place / one for one in below if not any(part.startswith(".") for part in one.parts)]
    return list(filter(Path.is_file, shown))


def _entries(place: Path, parse: Parse) -> Iterator[str]:
    for file in _list_files(place):
        for number, line in enumerate(_lines(file), 1):
            try:
                if len(line) > _LONGEST_LINE:
                    raise ValueError(f"is longer than {_LONGEST_LINE} characters")
                if text := line.partition("#")[0].strip():
                    yield from parse(text)
            except ValueError as error:
                what = printable(f"{line.strip()[:70]!r} {error}")
                raise UserError(what, f"{file}:{number}", "Correct the line, or put # before it") from None


def _lines(file: Path) -> Iterator[str]:
    opened = gzip.open if file.suffix == ".gz" else open
    try:
        with opened(file, "rb") as stream:
            encoding = wide_encoding(stream.read(1024)) or "utf-8-sig"  # PowerShell writes UTF-16.
        with opened(file, "rt", encoding=encoding, errors="replace") as stream:
            yield from iter(partial(stream.readline, _LONGEST_LINE + 1), "")
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise UserError(f"the block list is damaged ({error})", str(file), "Download it again") from error
