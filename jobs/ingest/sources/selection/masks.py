"""Recognise the masks, depth maps and label images that lie beside a folder's photos, by their names.

A name alone is not enough, because `carnival/mask.jpg` is a photo. A mask must also have its photo: `a.jpg`
for `a-mask.png`, or `images/a.jpg` for `masks/a.png`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection

from nextscale.jobs.ingest.sources.names import split

_HINTS = ("mask", "seg", "label", "anno", "map", "depth", "matte", "alpha", "gt", "ground")
_WORDS = (
    r"mask(?:label)?|seg(?:m|map|mentation(?:class|object)?)?|label(?:ids?|map)?|anno(?:tation)?|trimap|"
    r"depth(?:map)?|matte|alpha|gt|ground_?truth"
)
_SUFFIX = re.compile(rf"(?is)(.+?)[-_. ](?:{_WORDS})s?(?:[-_ ]?\d{{1,3}})?")
_PREFIX = re.compile(rf"(?is)(?:{_WORDS})[-_. ](.+)")
_FOLDER = re.compile(rf"(?i)(?<![a-z])(?:{_WORDS})s?(?![a-z])")

_MIN_PAIRED = 0.9
"""The fraction of a folder's images that must have a photo of the same name, for a folder of masks."""
_MIN_DOUBTFUL = 3
"""The number of JPEGs with names such as `mustang-gt.jpg` from which they count as a folder's masks."""
_LOSSY = ("jpg", "jpeg")
_COMMON_WORD = re.compile(r"(?i)(?<![a-z])(?:gt|label|alpha|matte)s?(?![a-z])")
_NUMBERED = re.compile(r"(?i)(?:[a-z]{1,5}[-_ ]?)?\d+")
_PHOTO_FOLDER = re.compile(r"(?i)(?:im(?:age|g)|photo|frame|input|rgb)s?/|\A[^/]*\Z")


def find_masks(paths: Collection[str]) -> set[str]:
    """Return the images, given by their paths below the source, that are masks of other images."""
    text = "\n".join(paths).lower()
    if not any(hint in text for hint in _HINTS):
        return set()
    by_folder = defaultdict[str, dict[str, str]](dict)
    for path in paths:
        folder, _, stem = split(path)[0].rpartition("/")
        by_folder[folder][stem] = path
    named = {folder for folder in by_folder if _FOLDER.search(folder)}
    photos = {stem: path for folder in by_folder.keys() - named for stem, path in by_folder[folder].items()}
    masks = set()
    for folder, images in by_folder.items():
        beside = {stem: path for stem, path in images.items() if _remove_mask_word(stem) in images}
        doubtful = {path for stem, path in beside.items() if _may_be_photo(path, stem)}
        masks |= set(beside.values()) - (doubtful if len(doubtful) < _MIN_DOUBTFUL else set())
        if folder in named:
            paired = [_has_photo(path, stem, photos) for stem, path in images.items()]
            masks |= set(images.values()) if sum(paired) >= _MIN_PAIRED * len(paired) else set()
    return masks


def _remove_mask_word(stem: str) -> str | None:
    found = _SUFFIX.fullmatch(stem) or _PREFIX.fullmatch(stem)
    return found[1] if found else None


def _may_be_photo(path: str, stem: str) -> bool:
    """Return whether a name such as `wine-label.jpg` is as likely for a photo as for a mask."""
    return split(path)[1] in _LOSSY and _COMMON_WORD.search(stem) is not None


def _has_photo(path: str, stem: str, photos: dict[str, str]) -> bool:
    """Return whether an image in a folder such as `masks/` has a photo in another folder."""
    if _remove_mask_word(stem) in photos:
        return True
    # The classes `masks/` and `hats/` may both number their photos, but masks are rarely stored as JPEG.
    is_numbered_photo = split(path)[1] in _LOSSY and _NUMBERED.fullmatch(stem)
    return stem in photos and (not is_numbered_photo or bool(_PHOTO_FOLDER.search(photos[stem])))
