"""Guess the role of a subfolder from its name and from the arrangement of its files.

File types cannot tell photos from subjects, or a dataset from the files that only accompany another one.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.names import split

_MAX_SUBJECT_PHOTOS = 12
"""The largest median number of images per subfolder for which the subfolders are taken for subjects."""
_MIN_CLASS_PHOTOS = 30
"""The smallest median number of images per subfolder that clearly rules out subjects."""
_MIN_NUMBERED = 20
"""The smallest number of equal file names that suggests related files if the names are only numbers."""

_SUBJECTS = re.compile(r"subjects?|dreambooth|booth|identit(y|ies)|individuals?")
_PHOTOS = re.compile(r"photo(graph)?s?|images?|imgs?|pictures?|pics|t2i|class(es)?|categories")
_VIDEOS = re.compile(r"videos?|vids|clips?|movies?|films?|footage")
_CREDITS = re.compile(r"credits?|attributions?|authors|licen[cs]es?|copyrights?|sources")
_COMPANIONS = re.compile(
    r"annotations?|labels?|captions?|meta(data)?|subtitles?|transcripts?|masks?|thumb(nail)?s?|previews?|"
    r"posters?|(key)?frames|docs?|assets|figures|credits|licen[cs]es"
)


@dataclass(frozen=True)
class ImageRole:
    """A guess at whether the images in a folder are photos of any kind, or photos of individual subjects."""

    family: str
    """Either `t2i` or `subject`."""
    reason: str
    """The evidence for the guess, for the user."""
    is_named: bool = False
    """Whether the folder's name decided."""
    is_clear: bool = False
    """Whether the numbers of images per subfolder leave little doubt."""


def guess_image_role(folder: str, images: Sequence[FileInfo]) -> ImageRole:
    """Guess the family of a folder's images from its name, or else from the sizes of its subfolders."""
    albums = Counter(posixpath.dirname(file.uri.removeprefix(f"{folder}/")) for file in images)
    name, size = posixpath.basename(folder), median(albums.values())
    if set(albums) == {""}:
        return ImageRole("t2i", "it has no subfolders", is_clear=size >= _MIN_CLASS_PHOTOS)
    if size >= 2 and _has_word(name, _SUBJECTS):
        return ImageRole("subject", "of its name", is_named=True)
    if _has_word(name, _PHOTOS):
        return ImageRole("t2i", "of its name", is_named=True, is_clear=True)
    reason = f"its subfolders have about {size:,.0f} image{'s' * (round(size) != 1)} each"
    if len(albums) > 1 and 2 <= size <= _MAX_SUBJECT_PHOTOS:
        is_even = all(2 <= one <= _MAX_SUBJECT_PHOTOS and "/" not in album for album, one in albums.items())
        return ImageRole("subject", reason, is_clear=is_even)
    return ImageRole("t2i", reason, is_clear=size >= _MIN_CLASS_PHOTOS)


def names_medium(name: str) -> bool:
    """Return whether a folder's name says that it holds photos, subjects or videos."""
    return any(_has_word(name, pattern) for pattern in (_PHOTOS, _SUBJECTS, _VIDEOS))


def is_companion(name: str) -> bool:
    """Return whether a name, such as `annotations` or `video_frames`, suggests files about other files."""
    words = _split_words(name)
    return bool(words) and "with" not in words and _COMPANIONS.fullmatch(words[-1]) is not None


def is_credits(name: str) -> bool:
    """Return whether a file's name suggests credits or licences, which list files without describing them."""
    return _has_word(name, _CREDITS)


def are_stills_of(images: Sequence[FileInfo], videos: Sequence[FileInfo]) -> bool:
    """Return whether nearly all images are named after videos, or are in subfolders that are."""
    stems = {split(posixpath.basename(file.uri))[0] for file in videos}
    matches = [stems.intersection(split(file.uri)[0].split("/")[-2:]) for file in images]
    shared = set[str]().union(*matches)
    is_by_chance = len(shared) < _MIN_NUMBERED and all(stem.isdigit() for stem in shared)
    return not is_by_chance and sum(map(bool, matches)) >= 0.9 * len(images)


def _has_word(name: str, pattern: re.Pattern[str]) -> bool:
    return any(map(pattern.fullmatch, _split_words(name)))


def _split_words(name: str) -> list[str]:
    """Split a name such as `MyPhotos_2024` into its words, in lower case and without the numbers."""
    return re.findall("t2i|[a-z]+", re.sub("(?<=[a-z])(?=[A-Z])", " ", name).lower())
