"""Keep using the listings and measures of web pages that release 0.6.0 has read with its own rules.

That release found other text and other images in the same pages. Its reader is gone, so its results are taken
from the home: the images of each shard from the stored listing, and the text from the output of `web/scored`.
The stored listings of release 0.7.0 are kept in the same way, because it resolved fewer links of a vault.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from types import SimpleNamespace
from typing import cast

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest, read_table
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.media import Loader, UnusableError
from nextscale.jobs.ingest.sources.pages import folder
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.read import Reader
from nextscale.jobs.ingest.sources.settings import PageFolderSource, Source
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.jobs.ingest.sources.survey.setting import Setting


@dataclass(frozen=True)
class EarlierPageSetting(Setting):
    """A source whose pages are listed with the images of its stored listings."""

    listings: tuple[str, ...] = ()
    """The output folders of the stored listings."""
    inventory: str = ""
    """The file that names every file that the source had when it was last listed."""

    @property
    def reader(self) -> Reader:
        """The part of a reader's interface that `scan` uses."""
        if not isinstance(self.source, PageFolderSource):
            return super().reader
        return cast(Reader, SimpleNamespace(WANTED=folder.WANTED, list_shards=self._list_shards))

    def _list_shards(self, source: PageFolderSource, files: Sequence[FileInfo]) -> Listing:
        """List the pages with the stored images, unless a page shows a file that has been added since."""
        listing, by_name = folder.list_shards(source, files), {self.root.name(one.uri): one for one in files}
        shown = {self.root.name(file.uri) for shard in listing for file in shard.files} & by_name.keys()
        if storage.exists(self.inventory) and shown - set(read_table(self.inventory)["name"].to_pylist()):
            return listing
        stored = {shard.name: shard.files for one in self.listings for shard in read_shards(one)}
        for number, shard in enumerate(listing):
            earlier = stored.get(f"{self.part}-{shard.name}" if self.part else shard.name, ())
            images = [
                with_facts(by_name[file.uri], paths=facts_of(file)["paths"])
                for file in earlier
                if "paths" in facts_of(file) and file.uri in by_name
            ]
            listing[number] = replace(shard, files=(*shard.files[: shard.records], *images))
        return listing


class EarlierPages:
    """The texts and images that the earlier reader has found in the pages of a shard."""

    def __init__(self, source: Source, shard: Shard) -> None:
        self._source, self._shard = source, shard

    def iter_texts(self, page: str) -> Iterator[bytes]:
        """Yield a page's text in each output of the earlier reader that the shard's home has."""
        yield from self._texts.get(page, ())

    def read_images(self, page: str, names: Sequence[str]) -> Iterator[bytes]:
        """Yield the shard's image files with these names, if the earlier reader has read the page."""
        root = root_of_part(self._source, self._shard.part)
        if not (names and root and page in self._texts):
            return
        named = (replace(one, uri=root.place(one.uri)) for one in self._shard.files if one.uri in names)
        files = [with_facts(file, paths=[file.uri]) for file in named]
        for file in files:
            with suppress(UnusableError):
                yield Loader(root.folder, [file], file.bytes).read(file.uri, file.bytes)

    @cached_property
    def _texts(self) -> dict[str, list[bytes]]:
        texts, table = defaultdict[str, list[bytes]](list), f"data/{self._shard.name}.scores.parquet"
        files = storage.list_files(f"{self._shard.home}/curated/web/scored") if self._shard.home else []
        for output in (one.uri.removesuffix(f"/{table}") for one in files if one.uri.endswith(f"/{table}")):
            is_finished = storage.exists(storage.join(output, MANIFEST))
            if is_finished and "dropped_markup" not in read_manifest(output).metadata:
                for row in read_table(storage.join(output, table), ["source", "page_text"]).to_pylist():
                    texts[row["source"]] += [] if row["page_text"] is None else [row["page_text"]]
        return dict(texts)
