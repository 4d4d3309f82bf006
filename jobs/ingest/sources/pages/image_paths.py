"""Find the file that a page means by an image's address, among the files that are listed for its source.

Addresses are only looked up, and never opened. So no address can lead out of the source's folder.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import product
from unicodedata import normalize
from urllib.parse import unquote

from nextscale.infra.files.storage import FileInfo

BY_NAME = "name:"
"""The prefix of an address that gives only a file's name, in whichever folder, as Obsidian's links do."""

_SCHEME = re.compile(r"[a-z][a-z0-9+.-]*:", re.IGNORECASE)
_FILTERED = re.compile(r"""\{\{ *["']([^"']*)["'][^{}]*\}\}""")
_SITE = re.compile(r"\A(\{\{[^{}]*\}\})+/?|\A@site/")
"""The patterns of `{{ "/a.png" | relative_url }}`, and of prefixes such as `{{ site.baseurl }}`."""
_PUBLISHED_FOLDERS = ("", "static", "public")
"""The folders whose files site generators copy to the root of the site."""


class ImageFinder:
    """An index of a source's files by their path below its folder."""

    def __init__(self, folder: str, files: Iterable[FileInfo]) -> None:
        self._files = {file.uri[len(folder) + 1 :]: file for file in files}
        self._folded = {_fold(path): file for path, file in self._files.items()}
        self._by_name = defaultdict[str, list[FileInfo]](list)
        for path, file in self._folded.items():
            self._by_name[posixpath.basename(path)].append(file)

    def find(self, page: str, address: str) -> FileInfo | None:
        """Return the file for an address in the page with the relative path `page`, or None."""
        if address.startswith(BY_NAME):
            name = address.removeprefix(BY_NAME)
            named = self._by_name.get(_fold(name), [])
            return self.find(page, name) or (named[0] if len(named) == 1 else None)
        if _SCHEME.match(address):
            return None
        for path in (one for spelling in _list_spellings(address) for one in _iter_paths(page, spelling)):
            if file := self._files.get(path) or self._folded.get(_fold(path)):
                return file
        return None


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
