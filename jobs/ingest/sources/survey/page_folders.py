"""Tell a folder of illustrated pages from a folder of images that merely has a README or a gallery page."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.mapped.cells import is_url
from nextscale.jobs.ingest.sources.names import CAPTIONS, is_page, split
from nextscale.jobs.ingest.sources.pages.folder import (
    find_saved_files,
    index_images,
    outline_page,
    select_pages,
)
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type

_SAMPLE = 100
_MIN_TEXT, _MIN_TEXT_PER_IMAGE = 150, 40
"""The bytes of text that an illustrated page has at least. A gallery has little more than file names."""
_MIN_SHOWN = 0.25
"""The fraction of a folder's images that its pages must show. Sites also have unused images and themes."""

_ABOUT = re.compile(r"(readme|licen[cs]e|credits|attribution|data_?(set|sheet|card))[^/]*", re.IGNORECASE)
_ASSETS = re.compile(
    r"_?(assets|attachments|figures|i(mg|mage)s?|media|public|resources|static|uploads)", re.I
)


@dataclass(frozen=True)
class FoundPages:
    """The pages of a folder, of which at least one has an image."""

    pages: Sequence[FileInfo]
    owns_images: bool
    """Whether the folder's images belong to its pages, rather than being a dataset of their own."""
    shown: frozenset[str]
    """The locations of the images that the sampled pages show."""


def find_pages(folder: str, files: Sequence[FileInfo]) -> FoundPages | None:
    """Judge a folder by a sample of its pages. Return None if they only describe it, or have no images."""
    pages = select_pages(folder, files)
    content = [page for page in pages if not _ABOUT.fullmatch(page.uri[len(folder) + 1 :])]
    if not content:
        return None
    finder, step = index_images(folder, files), math.ceil(len(content) / _SAMPLE)
    shown, without_file, has_images = Counter[str](), 0, False
    for page in content[::step]:
        outline, path = outline_page(folder, page), page.uri[len(folder) + 1 :]
        own = {file.uri for some in outline.addresses for one in some if (file := finder.find(path, one))}
        others = outline.embedded + sum(all(map(is_url, some)) for some in outline.addresses)
        has_images |= bool(outline.addresses or others)
        if outline.text_bytes >= max(_MIN_TEXT, _MIN_TEXT_PER_IMAGE * len(set(outline.addresses))):
            shown.update(own)
            without_file += others
    images = [file.uri for file in files if file_type(file.uri) is FileType.IMAGE]
    captions = {stem for stem, ending in (split(file.uri) for file in files) if ending in CAPTIONS}
    is_captioned = 2 * sum(split(uri)[0] in captions for uri in images) > len(images)
    # An image that several sampled pages show is shared, so it stands only for itself.
    estimate = sum(step if count == 1 else 1 for count in shown.values())
    estimate += len(find_saved_files(pages, files)) if shown else 0
    are_most = estimate >= _MIN_SHOWN * len(images) or step * without_file > len(images)
    if all(
        _ABOUT.fullmatch(page.uri.rpartition("/")[2]) for page in content
    ):  # Each class may have a README.
        are_most = 2 * estimate > len(images)
    return FoundPages(pages, are_most and not is_captioned, frozenset(shown)) if has_images else None


def is_part_of_site(name: str, files: Sequence[FileInfo], found: FoundPages) -> bool:
    """Return whether a subfolder of a folder of pages holds pages, their images or their theme."""
    uris = (file.uri for file in files if not _ABOUT.fullmatch(file.uri.rpartition("/")[2]))
    return bool(_ASSETS.fullmatch(name)) or any(
        uri in found.shown or is_page(uri) or uri.endswith((".css", ".js")) for uri in uris
    )
