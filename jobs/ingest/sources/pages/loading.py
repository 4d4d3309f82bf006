"""Complete the drafts of a shard's pages with their images, from files and from the download stage.

An image that cannot be loaded keeps its slot, with the problem. The page keeps its text and its other images.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.ingest.sources import PageRecord
from nextscale.jobs.ingest.sources.drafts import Draft, Medium, Unusable
from nextscale.jobs.ingest.sources.fetched import LEDGER, URL_LEDGER, PageLinks, iter_pictures
from nextscale.jobs.ingest.sources.listings.changed_files import make_changed_record
from nextscale.jobs.ingest.sources.mapped.cells import Media, is_url
from nextscale.jobs.ingest.sources.mapped.media import NamedFiles
from nextscale.jobs.ingest.sources.media import read_medium
from nextscale.jobs.ingest.sources.pages.drafts import PageDraft, name_image
from nextscale.jobs.ingest.sources.pages.image_paths import BY_NAME, leaves_folder
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.settings import PageSource
from nextscale.jobs.ingest.sources.shards import Shard

MAX_IMAGE_BYTES = 1 << 30
"""The maximum total size of a page's images, which are in memory together. Further images are left out."""

_PLACEHOLDER_BYTES = 500
"""The size below which a file is taken for the placeholder of a lazily loaded image with a URL."""

_Downloads = Mapping[str, bytes | str]
"""The image for each of a page's URLs, or the reason why it was not downloaded."""


def format_path_key(page: str, address: str) -> str:
    """Return the key under which a listing stores the file for an address in a page."""
    return f"./{page}#{address}"


class PageLoader:
    """A loader for the pages of one shard, whose files are identified by location."""

    def __init__(self, source: PageSource, shard: Shard, max_bytes: int = 0) -> None:
        self._shard, self._max_bytes = shard, max_bytes
        self._root = Root(storage.absolute(source.uri).rstrip("/"), shard.part)
        self._named = NamedFiles(source.uri, shard.files)
        self._files = self._named.files

    def list_links(self, draft: PageDraft) -> PageLinks:
        """Return the URLs of those images of a page that are neither embedded nor among the files."""
        page = draft.record
        chosen = [self._choose(page, versions) for versions in draft.choices if versions]
        return PageLinks(
            page.source,
            caption=page.text,
            reason=page.reason,
            detail=page.detail,
            metadata=page.metadata,
            cells=page.cells,
            urls=tuple(dict.fromkeys(str(one) for one in chosen if is_url(one))),
            has_local_images=not all(map(is_url, chosen)),
        )

    def defer(self, pages: Iterable[tuple[Draft, Callable[[], PageDraft]]]) -> Iterator[Draft]:
        """Yield the drafts of the pages that the download stage has not rejected. Finish them in order.

        `pages` has each page's unfinished draft, and a function that parses the page.
        """
        ledger, reasons = self._read_ledger(LEDGER), defaultdict[str, dict[str, str]](dict)
        kept = {row["source"] for row in ledger if row["status"] == "kept"}
        for row in self._read_ledger(URL_LEDGER):
            reasons[row["source"]][row["url"]] = row["reason"]
        tars = Shard("", tuple(file for file in self._shard.files[1:] if file.uri.endswith(".tar")))
        # The tars are in the order of the pages, so the images of unfinished pages are skipped.
        images = iter_pictures(tars, 1 << 62, current := set[str]())

        def finish(name: str, parse: Callable[[], PageDraft]) -> Draft:
            current.clear()
            current.add(name)
            found = {url: reason or next(images).image or b"" for url, reason in reasons[name].items()}
            return Draft(self._complete(parse(), found))

        for draft, parse in pages:
            if (name := self._root.name(draft.record.source)) in kept or not ledger:
                yield replace(draft, finish=partial(finish, name, parse), files=() if ledger else draft.files)

    def _read_ledger(self, suffix: str) -> list[dict[str, str]]:
        uris = (file.uri for file in self._shard.files[1:] if file.uri.endswith(suffix))
        return [
            row for uri in uris for row in read_table(uri, ["source", "url", "status", "reason"]).to_pylist()
        ]

    def _complete(self, draft: PageDraft, downloads: _Downloads) -> PageRecord:
        page, slots, images, room = draft.record, list(draft.record.slots), [], MAX_IMAGE_BYTES
        for number, versions in enumerate(draft.choices):
            if not versions:
                continue
            chosen, problem = self._choose(page, versions), None
            image = read_medium(self._find(page, chosen, downloads), min(room, self._max_bytes))
            if isinstance(image, bytes):
                images.append(image)
                room -= len(image)
            elif (problem := image.reason) == SOURCE_CHANGED:
                return make_changed_record(PageRecord, page.source)
            file = self._files.get(self._format_key(page, chosen))
            name = self._root.name(file.uri) if file else name_image(chosen).removeprefix(BY_NAME)
            slots[number] = replace(slots[number], name=name, problem=problem)
        return replace(page, slots=tuple(slots), images=tuple(images))

    def _choose(self, page: PageRecord, versions: tuple[Media, ...]) -> Media:
        """Return the largest version of an image that is at hand, or else its best URL or path."""

        def size_of(version: Media) -> int:
            file = self._files.get(self._format_key(page, version))
            return len(version) if isinstance(version, bytes) else file.bytes if file else -1

        largest = max(versions, key=size_of)
        return largest if size_of(largest) >= _PLACEHOLDER_BYTES else next(filter(is_url, versions), largest)

    def _find(self, page: PageRecord, image: Media, downloads: _Downloads) -> Medium:
        if isinstance(image, bytes):
            return image
        if is_url(image):
            return (
                Unusable(found) if isinstance(found := downloads.get(image, "not_downloaded"), str) else found
            )
        if (key := self._format_key(page, image)) not in self._files:
            return Unusable("bad_path" if leaves_folder(self._path_of(page), image) else "no_file")
        return self._named.find(key)

    def _format_key(self, page: PageRecord, image: Media) -> str:
        return format_path_key(self._path_of(page), image) if isinstance(image, str) else ""

    def _path_of(self, page: PageRecord) -> str:
        return page.source[len(self._root.folder) + 1 :]
