"""Resolve the paths in a list to files of the source.

A path is only looked up among the listed files, so it cannot reach any other file. The base folder of a
list's paths is decided once for all its rows. Otherwise, a row whose file is missing could get a file of the
same name from another folder.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from unicodedata import normalize
from urllib.parse import unquote

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.layouts.zips import name_in_archive
from nextscale.jobs.ingest.sources.names import split

_ABSOLUTE = re.compile(r"/|[A-Za-z]:/|\w+://")
_USUAL_FOLDERS = frozenset({"images", "image", "imgs", "img", "jpegimages", "videos", "video", "clips"})


class PathError(Exception):
    """The error for a path in a list that leads to no file.

    `reason` is a short code for the catalogue, and `detail` is an explanation for the user.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


class Tree:
    """An index of a source's images or videos by their path from its folder, such as `/train/a.jpg`.

    A zip file is treated as a folder.
    """

    def __init__(self, root: str, files: Iterable[FileInfo]) -> None:
        self.root = root
        self.files = {self.path_of(file): file for file in files}

    def path_of(self, file: FileInfo) -> str:
        """Return a file's path from the source's folder, with a leading slash and zip files as folders."""
        name = name_in_archive(file)
        place = f"{file.uri[: -len(name) - 1]}/{name}" if name else file.uri
        return place.removeprefix(self.root)

    def find(self, path: str) -> FileInfo | None:
        """Return the file at a path, or else the only file with a similar path, or else None.

        Similar paths differ in case, accent encoding, a missing extension, or an unpacked zip file.
        """
        if path in self.files:
            return self.files[path]
        found = self._similar.get(_fold_case_and_accents(path), ())
        return self.files[found[0]] if len(found) == 1 else None

    def ending_in(self, path: str) -> Sequence[str]:
        """Return the paths of all files whose last components match a relative path."""
        return self._ends.get(_fold_case_and_accents(path), ())

    @cached_property
    def folders(self) -> set[str]:
        """The paths of the folders that hold files."""
        return {path.rpartition("/")[0] for path in self.files}

    @cached_property
    def _similar(self) -> dict[str, list[str]]:
        found = defaultdict[str, list[str]](list)
        for path in self.files:
            for spelling in _spellings(path):
                found[spelling].append(path)
        return found

    @cached_property
    def _ends(self) -> dict[str, list[str]]:
        found = defaultdict[str, list[str]](list)
        for path in self.files:
            for end in {end for spelling in _spellings(path) for _, end in _cuts(spelling)}:
                found[end].append(path)
        return found


class Finder:
    """A resolver from the paths in one list to the files of the source.

    Attributes:
        note: a description of what had to be guessed about the paths, or None.
    """

    def __init__(self, tree: Tree, index: FileInfo, sample: Sequence[str], stays_below: bool) -> None:
        """Infer the base folder of a list's paths from a sample of them.

        Args:
            tree: the files that the list can refer to.
            index: the list's file.
            sample: paths taken from all over the list.
            stays_below: whether bare file names are searched for only below the list's folder.
        """
        self._tree, self._path = tree, tree.path_of(index)
        self._folder = self._path.rpartition("/")[0]
        self._stays_below = stays_below
        paths = [_normalise_path(path) for path in sample]
        absolute = [path for path in paths if _ABSOLUTE.match(path) and not path.startswith("http")]
        relative = [path for path in paths if not _ABSOLUTE.match(path)]
        self._base, self._start = self._find_base(relative), ""
        if self._base is None and (start := self._find_start(relative)):
            self._base, self._start = "", start
        self._origins = {f"{tree.root}/": ""}
        """The known prefixes of absolute paths, each with the folder of the tree that it stands for."""
        if not storage.is_remote(tree.root):
            self._origins[f"{os.path.realpath(tree.root)}/"] = ""
        self._searched: dict[str, list[str]] = {}
        self.note = "files are found by their names" if relative and self._base is None else None
        has_moved = len(absolute) > len(relative) and not any(map(self._absolute, absolute))
        if has_moved and (moved := self._find_origin(absolute)):
            self._origins[moved[0]] = moved[1]
            self.note = f"paths that start with {moved[0]} are found in {moved[1][1:] or 'the source'}"

    def find(self, written: str) -> FileInfo:
        """Return the file that a path in the list refers to.

        Raises:
            PathError: the path leads to no file.
        """
        # The path is first tried as written, because a backslash or a trailing space may be part of a name.
        if found := self._tree.files.get(f"{self._base}/{written}"):
            return found
        if not is_text(written):
            raise PathError("bad_path", f"{written!a:.200} is not UTF-8")
        path = _normalise_path(written)
        if "://" in path and not path.startswith(tuple(self._origins)):
            raise PathError("bad_path", "a URL, not a path")
        if _ABSOLUTE.match(path):
            found, leaves = self._absolute(path), not path.startswith(tuple(self._origins))
        else:
            found = self._search(path) if self._base is None else self._relative(path)
            leaves = _join_inside(self._folder if self._base is None else self._base, path) is None
        if found is not None:
            return found
        if leaves:
            raise PathError("bad_path", f"{written!r:.200} is outside the source's folder")
        raise PathError("missing_file", f"no file {path.removeprefix(f'{self._tree.root}/'):.200}")

    def _find_base(self, paths: Sequence[str]) -> str | None:
        """Return the base folder of a table's relative image paths, or None if no path leads to a file.

        The candidates are the table's own folder and its ancestors. The one in which most paths exist wins.
        """
        above = [start.removesuffix("/") for start, _ in _cuts(self._path)][-2::-1]
        if self._stays_below and not any("/" in path for path in paths):
            above = []
        counts = {}
        for base in (self._folder, *above):
            counts[base] = sum(bool(self._at(base, path)) for path in paths)
            if counts[base] == len(paths):
                break
        best = max(counts, key=counts.__getitem__)
        return best if counts[best] else None

    def _find_start(self, paths: Sequence[str]) -> str | None:
        """Return the prefix to strip from relative paths that start above the source's folder, or None.

        For a source at `/x/data/train`, the path `data/train/a.jpg` gives `data/train/`.
        """
        cuts = (cut for path in paths for cut in _cuts(path))
        return next((a for a, b in cuts if f"{self._tree.root}/".endswith(f"/{a}") and self._at("", b)), None)

    def _find_origin(self, paths: Sequence[str]) -> tuple[str, str] | None:
        """Infer the old location of a moved dataset from its absolute paths.

        Return the old prefix and the folder that it now stands for, which is the list's or the source's.
        Return None if no path matches a file.
        """
        votes = Counter(
            (start, base)
            for path in paths
            for base in dict.fromkeys((self._folder, ""))
            for start, end in _cuts(path)
            if self._at(base, end)
        )
        return votes.most_common(1)[0][0] if votes else None

    def _at(self, base: str, path: str) -> FileInfo | None:
        joined = _join_inside(base, path)
        return self._tree.find(joined) if joined else None

    def _relative(self, path: str) -> FileInfo | None:
        assert self._base is not None
        found = self._at(self._base, path.removeprefix(self._start))
        # One list may mix paths from its own folder with paths from the source's folder.
        if found is None and "/" in path:
            from_root = f"/{path}".startswith(f"{self._folder}/") or not self._stays_below
            found = self._at(self._folder, path) or (self._at("", path) if from_root else None)
        return found or self._find_through_link(f"{self._tree.root}{self._base}/{path}")

    def _absolute(self, path: str) -> FileInfo | None:
        starts = (start for start in self._origins if path.startswith(start))
        found = (self._at(self._origins[start], path.removeprefix(start)) for start in starts)
        return next(filter(None, found), None) or self._find_through_link(path)

    def _find_through_link(self, place: str) -> FileInfo | None:
        """Return the listed file that a location reaches through a symlinked folder, or None.

        A source lists each file under only one of the paths that lead to it.
        """
        if storage.is_remote(self._tree.root) or not place.startswith("/") or not place.isprintable():
            return None
        folder, name = os.path.split(place)
        real, top = f"{os.path.realpath(folder)}/{name}", os.path.realpath(self._tree.root)
        return self._tree.files.get(real.removeprefix(top)) if real.startswith(f"{top}/") else None

    def _search(self, path: str) -> FileInfo | None:
        """Find a file by the end of its path, for a list whose base folder is unknown."""
        if path not in self._searched:
            found = [one for one in self._tree.ending_in(path) if one.rpartition("/")[0] in self._scope]
            usual = [one for one in found if _USUAL_FOLDERS.intersection(one.lower().split("/"))]
            self._searched[path] = usual if len(usual) == 1 else found
        found = self._searched[path]
        if len(found) > 1:
            raise PathError("bad_path", f"{path:.200} could be {found[0][1:]} or {found[1][1:]}")
        return self._tree.files[found[0]] if found else None

    @cached_property
    def _scope(self) -> set[str]:
        """The folders in which files are searched by name.

        These are the folders that the list is named after, as in COCO, or else the folders below the list.
        """
        folders = self._tree.folders
        below = {folder for folder in folders if f"{folder}/".startswith(f"{self._folder}/")}
        if self._stays_below:
            return below
        words = _words(split(self._path.rpartition("/")[2])[0])
        named = {
            folder
            for folder in below or folders
            if any(_words(part.removesuffix(".zip")) in words for part in folder.split("/") if part)
        }
        return named or below or folders


def _normalise_path(path: str) -> str:
    """Normalise a path from a list to POSIX form, and remove a caption number as in Flickr8k's `a.jpg#0`."""
    path = path.strip()
    if path.startswith("file://"):
        path = unquote(path.removeprefix("file://"))
    if "://" in path:
        return path
    return posixpath.normpath(re.sub(r"(?<=\w)#\d$", "", path.replace("\\", "/")))


def _join_inside(base: str, path: str) -> str | None:
    """Join a base folder and a relative path into a tree path. Return None if that leaves the source."""
    joined = posixpath.normpath(f".{base}/{path}")
    return None if f"{joined}/".startswith("../") else f"/{joined}"


def _fold_case_and_accents(path: str) -> str:
    """Normalise a path's case and accents, so that names which Windows and macOS treat as equal match."""
    return normalize("NFC", path).casefold()


def _spellings(path: str) -> set[str]:
    """Return the normalised spellings under which a path can be found.

    They are with and without the extension and, for a member of a zip file, also as if it were unpacked.
    """
    folded = _fold_case_and_accents(path)
    paths = {folded}
    if ".zip/" in folded:
        paths |= {folded.replace(".zip/", "/", 1), re.sub(r"/[^/]*\.zip/", "/", folded, count=1)}
    return paths | {split(one)[0] for one in paths}


def _cuts(path: str) -> Iterator[tuple[str, str]]:
    """Yield `(prefix, rest)` for each way to split a path after one of its slashes."""
    return ((path[: slash.end()], path[slash.end() :]) for slash in re.finditer("/", path))


def _words(name: str) -> str:
    return f" {' '.join(re.findall(r'[^_. -]+', name.lower()))} "
