"""Choose the photos, subjects and videos of the example data from a dataset's folder.

Files are ranked by a hash of their path below that folder. The choice is therefore spread over the dataset,
and does not depend on where the folder is, or on the order in which its files are listed.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type
from nextscale.jobs.ingest.sources.survey.tree import list_tree

PHOTOS, EDITS = 400, 200
SUBJECTS, PHOTOS_PER_SUBJECT = 30, 8
VIDEOS = 8
MAX_FILE_BYTES = 100_000_000

_LICENCE = re.compile(r"[^/]*(licen[cs]e|copying|credits|attribution)[^/.]*(\.txt|\.md)?", re.IGNORECASE)
_MAX_LICENCE_BYTES = 20_000_000


def list_media(folder: Path, type_: FileType, output: Path) -> list[str]:
    """List the paths of the images or videos below a folder, in the order of their rank.

    Empty and oversized files are left out. So is the example data itself, if its folder `output` is inside
    `folder`.

    Raises:
        UserError: the folder has no such file, or cannot be read.
    """
    own = (f"{output}/",) if folder in output.parents else ()
    names = [
        file.uri.removeprefix(f"{folder}/")
        for file in list_tree(str(folder)).files
        if file_type(file.uri) is type_ and 0 < file.bytes <= MAX_FILE_BYTES and not file.uri.startswith(own)
    ]
    if not (names := list(filter(is_text, names))):
        raise UserError(f"no {type_}s of up to {MAX_FILE_BYTES // 10**6} MB", str(folder), "Check the path")
    return _rank(names)


def choose_photos(folder: Path, names: list[str]) -> tuple[list[str], Iterator[str], int]:
    """Choose the photos to copy, equally many from each subfolder, and set the other photos aside for edits.

    With too few photos, two thirds are copied. A copy of an earlier photo is skipped, so that no photo is in
    both sets.

    Returns:
        The photos to copy, the other photos, and the number of edits to compute from the other photos.
    """
    edits = min(EDITS, len(names) * EDITS // (PHOTOS + EDITS))
    wanted = min(PHOTOS, len(names) - edits)
    kinds = _group(names, lambda name: name.partition("/")[0] if "/" in name else "")
    seen: set[str] = set()
    chosen: list[str] = []
    # Each kind skips its own copies, so that the kinds stay equally frequent.
    turns = deque(_skip_copies(folder, own, seen) for own in kinds)
    while turns and len(chosen) < wanted:
        kind = turns.popleft()
        if name := next(kind, None):
            chosen.append(name)
            turns.append(kind)
    return chosen, _skip_copies(folder, names, seen), edits


def choose_subjects(folder: Path, names: list[str]) -> list[str]:
    """Choose a few photos from each of a few subfolders. A subject needs at least two photos.

    Raises:
        UserError: no subfolder has two photos.
    """
    albums = _group((name for name in names if "/" in name), posixpath.dirname)
    if not (albums := [album for album in albums if len(album) > 1]):
        fix = "Put the photos of each subject into a subfolder of their own"
        raise UserError("no subfolder has two or more images", str(folder), fix)
    return [name for album in albums[:SUBJECTS] for name in album[:PHOTOS_PER_SUBJECT]]


def read_licences(folder: Path) -> bytes:
    """Return the joined text of the licence and credit files at the top of a folder, which may be empty."""
    paths = (path for path in sorted(folder.iterdir()) if _is_licence(path.name) and path.is_file())
    return b"\n\n".join(storage.read_bytes(str(path), _MAX_LICENCE_BYTES) for path in paths)


def _is_licence(name: str) -> bool:
    """Return whether a path below a dataset's folder names a licence or credit file at its top."""
    return _LICENCE.fullmatch(name) is not None and not storage.is_leftover(name)


def _rank(names: Iterable[str]) -> list[str]:
    return sorted(names, key=lambda name: hashlib.sha256(name.encode()).digest())


def _group(names: Iterable[str], key: Callable[[str], str]) -> list[list[str]]:
    """Group names by a key, keeping their order within a group. The groups are ranked by their keys."""
    groups = defaultdict[str, list[str]](list)
    for name in names:
        groups[key(name)].append(name)
    return [groups[one] for one in _rank(groups)]


def _skip_copies(folder: Path, names: Iterable[str], seen: set[str]) -> Iterator[str]:
    """Yield the names of the files whose checksum and stem are not in `seen`, and add both to `seen`.

    Files with the same stem, such as `a.jpg` and `a.heic`, are usually one photo in two formats.
    """
    for name in names:
        keys = {storage.sha256(str(folder / name)), split(name)[0]}
        if seen.isdisjoint(keys):
            seen |= keys
            yield name
