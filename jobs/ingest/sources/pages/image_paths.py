"""Find the file that a page means by an image's address, among the files that are listed for its source.

Addresses are only looked up, and never opened. So no address can lead out of the source's folder. Hidden
folders are not listed with the source, so one is listed here when an address names it.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import product
from unicodedata import normalize
from urllib.parse import unquote

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.selection.patterns import matches_any

BY_NAME = "name:"
"""The prefix of an address that may give only the end of a file's path, as Obsidian's links do."""

_SCHEME = re.compile(r"[a-z][a-z0-9+.-]*:", re.IGNORECASE)
_FILTERED = re.compile(r"""\{\{ *["']([^"']*)["'][^{}]*\}\}""")
_SITE = re.compile(r"\A(\{\{[^{}]*\}\})+/?|\A@site/")
"""The patterns of `{{ "/a.png" | relative_url }}`, and of prefixes such as `{{ site.baseurl }}`."""
_PUBLISHED_FOLDERS = ("", "static", "public")
"""The folders whose files site generators copy to the root of the site."""


class ImageFinder:
    """An index of a source's files by their path below its folder."""

    def __init__(self, folder: str, files: Iterable[FileInfo], exclude: Sequence[str] = ()) -> None:
        """Index the `files` below `folder`. `exclude` has the source's patterns, for hidden folders."""
        self._folder, self._exclude = folder, exclude
        self._hidden: dict[str, dict[str, FileInfo]] = {}
        self._is_vault, self._index_ends = cache(self._find_vault), cache(self._list_ends)
        self._files = {file.uri[len(folder) + 1 :]: file for file in files}
        self._folded = {_fold(path): file for path, file in self._files.items()}
        self._by_name = defaultdict[str, list[str]](list)
        for path in self._folded:
            self._by_name[posixpath.basename(path)].append(path)

    def find(self, page: str, address: str) -> FileInfo | None:
        """Return the file for an address in the page with the relative path `page`, or None."""
        if address.startswith(BY_NAME):
            name = address.removeprefix(BY_NAME)
            return self.find(page, name) or self._find_by_end(name)
        if _SCHEME.match(address):
            return None
        for path in (one for spelling in _list_spellings(address) for one in _iter_paths(page, spelling)):
            if file := self._files.get(path) or self._folded.get(_fold(path)) or self._find_hidden(path):
                return file
        return self._find_by_end(address) if self._is_vault(posixpath.dirname(page)) else None

    def _find_by_end(self, end: str) -> FileInfo | None:
        """Return the only file whose path ends with a name, or with some folders and a name."""
        spellings = (_fold(end), _fold(unquote(end)))
        found = (self._index_ends(posixpath.basename(one)).get(one) for one in spellings)
        files = next(filter(None, found), [])
        return files[0] if len(files) == 1 else None

    def _list_ends(self, name: str) -> dict[str, list[FileInfo]]:
        """Return the files with a name under each end of their paths, such as `a.png` and `kites/a.png`."""
        ends = defaultdict[str, list[FileInfo]](list)
        for path in self._by_name.get(name, ()):
            names = path.split("/")
            for depth in range(len(names)):
                ends["/".join(names[depth:])].append(self._folded[path])
        return ends

    def _find_vault(self, path: str) -> bool:
        """Return whether a subfolder is in a vault of Obsidian, whose links may give the end of a path."""
        has_settings = ".obsidian" in storage.list_folders(storage.join(self._folder, path))
        return has_settings or (bool(path) and self._is_vault(posixpath.dirname(path)))

    def _find_hidden(self, path: str) -> FileInfo | None:
        """Return the image at a path in a hidden folder, such as GitBook's `.gitbook/assets`."""
        names = path.split("/")
        depth = max((n for n, name in enumerate(names[:-1], 1) if name.startswith(".")), default=0)
        if not depth or ".." in names or split(path)[1] not in PICTURES or matches_any(path, self._exclude):
            return None
        if (hidden := "/".join(names[:depth])) not in self._hidden:
            self._hidden[hidden] = {file.uri: file for file in self._list_hidden(names[:depth])}
        return self._hidden[hidden].get(f"{self._folder}/{path}")

    def _list_hidden(self, names: Sequence[str]) -> list[FileInfo]:
        """List the folder with this path, unless it does not exist or lies behind a symbolic link."""
        folder = self._folder
        for name in names:
            if name not in storage.list_folders(folder) or os.path.islink(folder := f"{folder}/{name}"):
                return []
        return storage.list_everything(folder)[0]


def leaves_folder(page: str, address: str) -> bool:
    """Return whether an address points outside the source's folder."""
    path = posixpath.normpath(posixpath.join(posixpath.dirname(page), _list_spellings(address)[0]))
    return path.startswith("../") or _SCHEME.match(address.removeprefix(BY_NAME)) is not None


def _list_spellings(address: str) -> list[str]:
    """Return the paths that an address may stand for. wget keeps queries and escapes in its file names."""
    bare = re.split("[?#]", address)[0]
    forms = (unquote(address.partition("#")[0]), unquote(bare), unquote(address), bare, address)
    return [_SITE.sub("/", _FILTERED.sub(r"\1", one)).replace("\\", "/") for one in dict.fromkeys(forms)]


def _iter_paths(page: str, path: str) -> Iterator[str]:
    """Yield the paths below the source's folder at which a page's image may be, the likeliest first."""
    folder = posixpath.dirname(page)
    if not path.startswith("/"):
        # Hugo and MkDocs publish `a.md` as `a/index.html`, and authors write their paths for that.
        for start in (folder, posixpath.splitext(page)[0]):
            yield posixpath.normpath(posixpath.join(start, path))
        if path.startswith(".") or "/" not in path:
            return
    else:
        yield posixpath.normpath(path.lstrip("/"))
    # Any folder above the page may be the root of its site.
    names = folder.split("/")
    # A site may be published below a prefix, as in `/project/img/a.png`.
    below = [path.lstrip("/"), *(path.split("/", 2)[2:] if path[0] == "/" and path.count("/") > 2 else ())]
    for rest, depth, published in product(below, reversed(range(len(names) + 1)), _PUBLISHED_FOLDERS):
        yield posixpath.normpath(posixpath.join(*names[:depth], published, rest))


def _fold(path: str) -> str:
    """Ignore the differences in case and accents that the file systems of Windows and macOS ignore."""
    return normalize("NFC", path).casefold()
