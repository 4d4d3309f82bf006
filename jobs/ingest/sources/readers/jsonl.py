"""Read images that are listed in `.jsonl` files, with a path, a caption and metadata on each line.

The files may be compressed (`.zst`, `.gz`). A path is relative to the folder of the file that lists it. It
cannot leave that folder, whether with `..`, as a URL or through a link on the disk. There are two exceptions.
A path may be absolute if it lies in the source. In Hugging Face's cache, where every file is a link, it may
lead to the dataset's own blobs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from unicodedata import normalize

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import refuse_pointers
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, Record, canonical, json_caption
from nextscale.jobs.ingest.sources.drafts import Draft, Unusable
from nextscale.jobs.ingest.sources.files import is_jsonl
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.readers.texts import iter_rows
from nextscale.jobs.ingest.sources.settings import JsonlSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_reader import TableRow, iter_table
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.tabular.values import json_value

WANTED = ".jsonl files"

LINE_BYTES = 4 * MAX_CAPTION_BYTES
"""The size above which a line is not parsed."""

_SNAPSHOT = re.compile(r"(?P<repository>.*)/snapshots/[^/]+(/.*)?", re.DOTALL)


def list_shards(source: JsonlSource, files: Sequence[FileInfo]) -> list[Shard]:
    """Return one shard per `.jsonl` file.

    A file's version also covers all files below its folder, because its lines may refer to them.

    Raises:
        UserError: no line has the `image_key`, or a listed image is a Git LFS pointer.
    """
    lists = [file for file in files if is_jsonl(file.uri)]
    refuse_pointers(lists)
    named: dict[str, list[str]] = {_folder(file.uri): [] for file in lists}
    for file in files:
        folder = "" if is_jsonl(file.uri) else file.uri
        while "/" in folder:
            folder = folder.rpartition("/")[0]
            if folder in named:
                named[folder].append(f"{file.uri[len(folder) + 1 :]} {file.bytes} {file.version}")
    below = {folder: digest(lines) for folder, lines in named.items()}
    listing, survey = Listing(), _Survey(source, files)
    for number, file in enumerate(lists):
        version = digest([file.version, below[_folder(file.uri)], *survey.add(file)])
        listing.append(Shard(f"{number:06d}", (replace(file, version=version),)))
    listing.notes += survey.check_keys()
    refuse_pointers(file for file in files if file.uri in survey.named)
    listing.companions = survey.named
    pictures = (file.uri for file in files if split(file.uri)[1] in PICTURES)
    listing.ignored = {uri: "no line names it" for uri in pictures if uri not in survey.named}
    return listing


class _Survey:
    """A collector for the keys in a source's `.jsonl` files, and the locations of the images they list."""

    def __init__(self, source: JsonlSource, files: Sequence[FileInfo]) -> None:
        self._source, self._root = source, storage.absolute(source.uri).rstrip("/")
        self._files = {file.uri: file for file in files}
        self._keys: dict[str, None] = {}
        self.named: set[str] = set()

    def add(self, file: FileInfo) -> list[str]:
        """Collect a `.jsonl` file's keys and image locations, and return strings to hash into its version.

        The version already covers the files below the file's folder. The strings add the name, size and
        version of each image that is listed by an absolute path, and a marker if the file is in Hugging
        Face's cache.
        """
        folder = _folder(file.uri)
        # The fingerprints of stored listings depend on this marker.
        more = ["blobs"] if _blobs(folder) else []
        for row in (one.cells for one in iter_table(file.uri, by_line=True, max_row_bytes=LINE_BYTES)):
            self._keys |= dict.fromkeys(row)
            path = row.get(self._source.image_key)
            with suppress(ValueError):
                places = _places(self._root, folder, path) if isinstance(path, str) else ()
                if found := next(filter(None, map(self._files.get, map(_normal, places))), None):
                    self.named.add(found.uri)
                    if storage.is_absolute(str(path)):
                        more.append(f"{found.uri[len(self._root) :]} {found.bytes} {found.version}")
        return more

    def check_keys(self) -> list[str]:
        """Raise a `UserError` if no line has `image_key`, and return a note if no line has `caption_key`.

        Missing captions are not an error, because a model may generate them.
        """
        source, keys = self._source, [key.encode(errors="replace").decode() for key in self._keys]
        wrong = [name for name in ("image_key", "caption_key") if keys and getattr(source, name) not in keys]
        missing = " or ".join(repr(getattr(source, name)) for name in wrong)
        fix = f"Set the source's {' and '.join(wrong)}; keys found: {format_columns(keys)}"
        if "image_key" in wrong:
            raise UserError(
                f"no line has the key {missing}", source.uri, f"{fix}. `kind: folder` guesses them"
            )
        return [f"no line has the key {missing}, so there are no captions. {fix}"] if wrong else []


def read_drafts(source: JsonlSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield a draft per line of the shard. A damaged file ends with one `damaged` record."""
    for line in iter_rows(shard, LINE_BYTES):
        if line.reason:
            yield Draft(Record(line.place, reason=line.reason, detail=line.detail))
        else:
            yield Draft(Record(line.place), finish=partial(_draft, source, line))


def _draft(source: JsonlSource, line: TableRow) -> Draft:
    place, said, row = line.place, line.cells, json_value(line.cells)
    path = row.pop(source.image_key, None)
    # JSON can encode lone surrogates, which `json_value` replaces. A key that matches only after that
    # replacement is a different key.
    replaced = row.pop(source.caption_key, None) is not None and source.caption_key not in said
    caption, problem = (None, "caption_invalid") if replaced else json_caption(said.get(source.caption_key))
    root = storage.absolute(source.uri).rstrip("/")
    image = find_named(root, _folder(place.rpartition("#")[0]), path)
    return Draft(Record(place, None, caption, problem, metadata=canonical(row), cells=said), (image,))


def _folder(uri: str) -> str:
    return uri.rpartition("/")[0]


def find_named(root: str, folder: str, path: Any) -> FileInfo | Unusable:
    """Return the file at a path taken from a list in `folder`, or the reason why there is none."""
    if not isinstance(path, str) or not path:
        return Unusable("no_image", "the line has no path")
    try:
        top = root if storage.is_absolute(path) else folder
        uri = next(
            (one for one in _places(root, folder, path) if storage.exists(_resolve_inside(top, one))), None
        )
    except ValueError as error:
        return Unusable("bad_path", str(error))
    return storage.file_info(uri) if uri else Unusable("missing_file", f"no file {path}")


def _places(root: str, folder: str, path: str) -> Iterator[str]:
    """Yield the candidate locations for a listed path, in each of its possible spellings.

    These are the path as written, with Windows backslashes replaced, and with composed or decomposed accents.

    Raises:
        ValueError: the path is a URL, or leads out of the source.
    """
    if storage.is_absolute(path):
        tops = (root,) if storage.is_remote(root) else (root, os.path.realpath(root))
        top = next((top for top in tops if path.startswith(f"{top}/")), None)
        if top is None:
            raise ValueError("a URL, not a path" if "://" in path else "a path outside the source")
        folder, path = root, path[len(top) + 1 :]
    plain = path.replace("\\", "/")
    for spelling in dict.fromkeys([path, plain, normalize("NFC", plain), normalize("NFD", plain)]):
        yield storage.join(folder, spelling)


def _normal(place: str) -> str:
    return place if storage.is_remote(place) else os.path.normpath(place)


def _blobs(folder: str) -> str | None:
    """Return the `blobs` folder if `folder` is in a snapshot of Hugging Face's cache, or else None."""
    found = None if storage.is_remote(folder) else _SNAPSHOT.fullmatch(os.path.realpath(folder))
    return f"{found['repository']}/blobs" if found and os.path.isdir(f"{found['repository']}/blobs") else None


def _resolve_inside(folder: str, uri: str) -> str:
    """Resolve the links in an image's path, and check that the real path stays inside `folder`.

    Raises:
        ValueError: a link on the disk leads out of the folder, or the path is invalid.
    """
    if storage.is_remote(uri):
        return uri
    real, top = os.path.realpath(uri), os.path.realpath(folder)
    if os.path.commonpath([real, top]) != top and os.path.dirname(real) != _blobs(folder):
        raise ValueError("a link leads out of the folder")
    return real
