"""List and read a source of `kind: pages`: a folder of Markdown or HTML files with their images.

A shard holds its pages, and then the image files that they show. The pages are parsed for the listing, so an
edited, added or removed image changes exactly the shards whose pages refer to it.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from operator import attrgetter

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import PageRecord
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.fetched import PageLinks
from nextscale.jobs.ingest.sources.listings.changed_files import (
    has_changed,
    is_missing_file,
    make_changed_record,
)
from nextscale.jobs.ingest.sources.listings.entries import FileWithFacts, facts_of, with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import is_url
from nextscale.jobs.ingest.sources.names import is_page
from nextscale.jobs.ingest.sources.pages.drafts import MAX_FILE_BYTES, PageDraft
from nextscale.jobs.ingest.sources.pages.image_paths import ImageFinder
from nextscale.jobs.ingest.sources.pages.loading import PageLoader, format_path_key
from nextscale.jobs.ingest.sources.readers.edit_files import leaves
from nextscale.jobs.ingest.sources.settings import PageFolderSource, as_names
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type, format_count

WANTED = "Markdown or HTML pages"

_SAVED_FOLDER = re.compile(r"(.*)[-_.](files|Dateien|fichiers|archivos|arquivos|bestanden|pliki|file)/")
"""The pattern of the folder that a browser's "Save page as" writes beside a page."""
_TOOL_FOLDER = re.compile(r"/(node_modules|_layouts|_includes|_templates)/")


@dataclass(frozen=True)
class Outline:
    """The part of a page that listing and recognition need, which is small enough to cache."""

    text_bytes: int
    addresses: tuple[tuple[str, ...], ...]
    """The paths and URLs of each image's versions. Embedded images are left out."""
    embedded: int


def list_shards(source: PageFolderSource, files: Sequence[FileInfo]) -> Listing:
    """Split the pages into shards of `shard_records` pages, each with the image files that they show."""
    folder = storage.absolute(source.uri).rstrip("/")
    pages, finder = select_pages(folder, files), index_images(folder, files, as_names(source.exclude))
    listing, absent = Listing(), Counter[bool]()
    for start in range(0, len(pages), source.shard_records):
        own, keys = pages[start : start + source.shard_records], defaultdict[FileInfo, set[str]](set)
        for page in own:
            path = page.uri[len(folder) + 1 :]
            for versions in outline_page(folder, page).addresses:
                found = {address: file for address in versions if (file := finder.find(path, address))}
                absent[any(map(is_url, versions))] += not found
                for address, file in found.items():
                    keys[file].add(format_path_key(path, address))
        images = (with_facts(file, paths=sorted(some)) for file, some in keys.items())
        listing.append(Shard(f"{len(listing):06d}", (*own, *images), len(own)))
    # Sites have many unused images and other assets, which are no reason for a warning.
    listing.unselected = {file.uri for file in files if file_type(file.uri) is FileType.IMAGE}
    listing.ignored = dict.fromkeys(listing.unselected, "not in the content of any page")
    if absent[False]:
        listing.notes.append(f"{format_count(absent[False], 'image')} of the pages not found in this folder")
    if absent[True] and not source.fetch:
        count = format_count(absent[True], "image")
        listing.notes.append(
            f"{count} given by URL left out; to download them, add `fetch: {{}}` to the source"
        )
    return listing


def read_drafts(source: PageFolderSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield a draft for each page of a shard. Finishing it parses the page and loads its images."""
    folder, images = storage.absolute(source.uri).rstrip("/"), defaultdict[str, list[FileInfo]](list)
    for file in shard.files:
        for key in (facts := facts_of(file)).get("paths", ()):
            # A listed image's facts and version also cover the other pages of the shard that show it.
            own = FileWithFacts(file.uri, file.bytes, "", json.dumps({**facts, "paths": [key]}))
            while key := key.rpartition("#")[0]:  # Both the page's path and the address may contain a `#`.
                images[f"{folder}/{key.removeprefix('./')}"].append(
                    file if storage.is_remote(folder) else own
                )
    pages = (
        (file, sorted(images[file.uri], key=attrgetter("uri"))) for file in shard.files if is_page(file.uri)
    )
    return PageLoader(source, shard, max_bytes).defer(
        (Draft(PageRecord(page.uri), files=(page, *own)), partial(_draft, source.uri, page))
        for page, own in pages
    )


def links(source: PageFolderSource, shard: Shard) -> Iterator[PageLinks]:
    """Yield the URLs to download for each page of a shard."""
    loader = PageLoader(source, shard)
    return (loader.list_links(_draft(source.uri, file)) for file in shard.files if is_page(file.uri))


def select_pages(folder: str, files: Sequence[FileInfo]) -> list[FileInfo]:
    """Return the pages among a folder's files, without templates and the frames of saved pages."""
    pages = [file for file in files if is_page(file.uri) and not _TOOL_FOLDER.search(file.uri, len(folder))]
    frames = find_saved_files(pages, pages)
    return [file for file in pages if file.uri not in frames]


def find_saved_files(pages: Sequence[FileInfo], files: Sequence[FileInfo]) -> set[str]:
    """Return the locations of the files that a browser has saved in the folder beside one of the pages."""
    stems = {file.uri.rpartition(".")[0] for file in pages}
    return {file.uri for file in files if (saved := _SAVED_FOLDER.match(file.uri)) and saved[1] in stems}


def index_images(folder: str, files: Sequence[FileInfo], exclude: Sequence[str] = ()) -> ImageFinder:
    """Index the files that may be images. Browsers save some images without an extension."""
    possible = (file for file in files if file_type(file.uri) in (FileType.IMAGE, FileType.OTHER))
    return ImageFinder(folder, (file for file in possible if not is_page(file.uri)), exclude)


@lru_cache(maxsize=1 << 16)
def outline_page(folder: str, page: FileInfo) -> Outline:
    """Parse a page, and return its outline. The result is cached, because discovery repeats."""
    draft = _draft(folder, page)
    addresses = [tuple(one for one in some if isinstance(one, str)) for some in draft.choices if some]
    return Outline(
        len((draft.record.text or "").encode()), tuple(filter(None, addresses)), addresses.count(())
    )


def _draft(folder: str, page: FileInfo) -> PageDraft:
    # Every discovery imports this module, and should not load the parsers unless there are pages.
    from nextscale.jobs.ingest.sources.pages.parse import parse_page

    if page.bytes > MAX_FILE_BYTES:
        return PageDraft.refuse(page.uri, "page_too_large", f"more than {MAX_FILE_BYTES:,} bytes")
    if leaves(folder, page):
        return PageDraft.refuse(page.uri, "bad_path", "a link out of the source's folder")
    try:
        if not has_changed(page, compare_time=False):
            return parse_page(page.uri, storage.read_bytes(page.uri))
    except UserError as error:
        if not is_missing_file(error):
            raise
    return PageDraft(make_changed_record(PageRecord, page.uri))
