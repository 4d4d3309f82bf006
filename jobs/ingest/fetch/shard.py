"""Download the links of one shard into tars. A shard without URLs only has its records listed.

Tars are filled in the order of the links and split by size, so the same images always give the same bytes.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import write_entry
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Status, count
from nextscale.infra.outputs.document import Family, sample_id
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt, read_table
from nextscale.jobs.common.runtime.unit_progress import advance_to
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.ingest.fetch.client import Client
from nextscale.jobs.ingest.fetch.outcome import LEDGER_SCHEMA, Outcome, Row
from nextscale.jobs.ingest.fetch.pages import FetchedPage, fetch_pages
from nextscale.jobs.ingest.fetch.rounds import Pointer, pointer_uri, read_pointer
from nextscale.jobs.ingest.fetch.stream import Fetched, fetch_in_order, group_by_record
from nextscale.jobs.ingest.sources.fetched import (
    LEDGER,
    URL_LEDGER,
    Link,
    iter_pictures,
    picture_members,
    pictures_tar,
)
from nextscale.jobs.ingest.sources.read import has_changed_files, list_names, read_links
from nextscale.jobs.ingest.sources.selection.rows import NOT_SELECTED
from nextscale.jobs.ingest.sources.settings import Fetch, PageSource, Source, fetch_of, part_of
from nextscale.jobs.ingest.sources.shards import Shard

_ANY_SIZE = 1 << 62
_OPENING_CHARACTERS = 120
_PAGE_SUFFIX = "image"
"""The extension of a page's last image in a tar. Which image is the last may change in a later round."""


def fetch_shard(
    unit: Unit[Shard], output: Output, source: Source, family: Family, cache: str | None
) -> Receipt:
    """Download a shard's images into tars, and write its ledger. A shard without URLs gets only a ledger.

    Raises:
        UserError: the URL list lacks a required column, or a written image differs from its download.
    """
    shard = unit.payload
    limits = fetch_of(part_of(source, shard.part))
    if limits is None:
        listed = map(Link, list_names(source, shard))
        rows: list[Row] = [
            {"sample_id": _sample_id(family, link, ()), "source": link.source, "status": "kept"}
            for link in listed
        ]
        return _publish(output, shard, rows, ())
    place = pointer_uri(cache, f"{family}/fetched", source, shard) if cache else None
    pointer = read_pointer(place) if place else None
    if pointer and pointer.output == output.uri:
        return pointer.receipt  # An earlier run was killed after it wrote the files, but before the receipt.
    tars = TarWriter(output, unit.name)
    with scratch_folder("nextscale-fetch-") as folder:
        links = read_links(source, shard)
        if isinstance(part_of(source, shard.part), PageSource):
            rows, urls = asyncio.run(
                _store_pages(fetch_pages(links, limits, pointer, Path(folder)), tars, family)
            )
            logs = [_publish_ledger(output, shard, urls, URL_LEDGER)]
        else:
            rows, logs = asyncio.run(_fetch(links, limits, pointer, tars, family, Path(folder))), []
    if wrong := tars.find_mismatch(rows):
        if place:  # The image may come from a damaged tar of an earlier round.
            storage.remove(place)
        raise UserError(
            "the stored image differs from its download", wrong, "Run again to repeat the download"
        )
    receipt = _publish(output, shard, rows, [*tars.files, *logs])
    if place and not has_changed_files(source, shard):
        text = Pointer(output=storage.way(place, output.uri), receipt=receipt).model_dump_json()
        write_entry(place, text.encode())
    return receipt


async def _fetch(
    links: Iterable[Link],
    limits: Fetch,
    pointer: Pointer | None,
    tars: TarWriter,
    family: Family,
    folder: Path,
) -> list[Row]:
    """Download the links into tars, and return a ledger row for each record, in order.

    Adjacent links with the same name are the images of one record, such as an edit. Such a record is kept
    only if all of its images are.

    `pointer` refers to an earlier download of the same links, whose results are reused. A link is only
    requested again if it errored, or if a changed block list affects it.
    """
    ledgers = pointer.uris(".parquet") if pointer else []
    before: dict[str, Row] = {row["source"]: row for uri in ledgers for row in read_table(uri).to_pylist()}
    old_tars = tuple(FileInfo(uri, 0, "") for uri in (pointer.uris(".tar") if pointer else []))
    # `find_mismatch` verifies these images later, and lets the next run download them again.
    pictures = iter_pictures(Shard("", old_tars), _ANY_SIZE, None, verifies=False)

    def known(link: Link) -> Outcome | None:
        """Return a link's outcome if it needs no request, or else None.

        No request is needed if the link has no URL, or if an earlier round kept or rejected its image.
        """
        if link.reason is not None:
            status: Status = "errored" if link.reason == SOURCE_CHANGED else "rejected"
            return Outcome(status, link.reason, link.detail)
        if link.url is None:  # The record's table holds its images, or names their files.
            return Outcome("kept")
        row = before.get(link.source)
        outcome = Outcome.of_row(row) if row and row["reason"] not in NOT_SELECTED else None
        return outcome if outcome and client._is_final(outcome) else None

    def read(one: Fetched) -> bytes:
        """Return a kept link's image, from its download or from the tars of the earlier round."""
        if not one.known:
            return one.path.read_bytes()
        # The old tars are in the order of the links. Images of domains that are now blocked are skipped.
        return next(record.image or b"" for record in pictures if record.source == one.link.source)

    rows = []
    async with Client(limits) as client:
        async for own in group_by_record(fetch_in_order(client, links, known, folder)):
            link, outcome = _combine(own, before.get(own[0].link.source))
            images = list(map(read, own)) if outcome.status == "kept" and link.url else []
            for one in own:
                one.path.unlink(missing_ok=True)
            row = vars(link) | vars(outcome) | {"sample_id": _sample_id(family, link, images)}
            if images:
                row |= await tars.add(link, str(outcome.suffix), images[-1], images[:-1])
            rows.append(row)
            advance_to(len(rows))
    await tars.publish()
    return rows


async def _store_pages(
    pages: AsyncIterator[FetchedPage], tars: TarWriter, family: Family
) -> tuple[list[Row], list[Row]]:
    """Write the images of web pages into tars, and return the ledger rows of the pages and of their URLs."""
    rows, urls = list[Row](), list[Row]()
    async for page in pages:
        shared: Row = {"sample_id": _sample_id(family, page.link, ())}
        link = replace(page.link, caption=(page.link.caption or "")[:_OPENING_CHARACTERS])
        if page.images:
            shared |= await tars.add(link, _PAGE_SUFFIX, page.images[-1], page.images[:-1])
        rows.append(vars(link) | vars(page.outcome) | shared)
        urls += (vars(one.link) | vars(one.outcome) | shared for one in page.downloads)
        advance_to(len(rows))
    await tars.publish()
    return rows, urls


def _combine(own: Sequence[Fetched], before: Row | None) -> tuple[Link, Outcome]:
    """Return the link and the outcome that stand for a record: its first failure, or else its last image.

    `before` is the record's row in an earlier round, whose attempts are added.
    """
    last = next((one for one in own if one.outcome.status != "kept"), own[-1])
    outcome = last.outcome
    if before and not last.known:
        outcome = replace(outcome, attempts=outcome.attempts + before["attempts"])
    if len(own) > 1 and outcome.status == "kept":
        outcome = replace(outcome, hosts=sorted({host for one in own for host in one.outcome.hosts or ()}))
    return last.link, outcome


def _sample_id(family: Family, link: Link, images: Sequence[bytes]) -> int:
    """Compute a link's sample id from its caption and images, or its caption and name if it has no image."""
    caption = (link.caption or "").encode()
    return sample_id(family, [caption, *images] if any(images) else [caption, b"", link.source.encode()])


def _publish_ledger(output: Output, shard: Shard, rows: list[Row], suffix: str) -> FileEntry:
    rows = [row | {"part": shard.part, "shard": shard.name} for row in rows]
    table = pa.Table.from_pylist(rows, schema=LEDGER_SCHEMA)
    return output.publish_table(f"data/{shard.name}{suffix}", table)


def _publish(output: Output, shard: Shard, rows: list[Row], tars: Sequence[FileEntry]) -> Receipt:
    ledger = _publish_ledger(output, shard, rows, LEDGER)
    counts = count(len(rows), [(row["status"], row.get("reason")) for row in rows])
    return Receipt(unit=shard.name, files=(ledger, *tars), counts=counts)


TAR_BYTES = 128 << 20
"""The maximum number of image bytes per tar. A worker holds a tar in memory until it is written."""


class TarWriter:
    """A writer that collects downloaded images and writes a tar whenever one is full.

    A shard without any images gets one empty tar.
    """

    def __init__(self, output: Output, unit: str, tar_bytes: int = TAR_BYTES) -> None:
        self._output = output
        self._unit = unit
        self._tar_bytes = tar_bytes
        self._pictures = self._held = 0
        self._members: dict[str, bytes] = {}
        self._written: dict[tuple[str, str], tuple[int, str]] = {}
        self.files: list[FileEntry] = []

    async def add(self, link: Link, suffix: str, picture: bytes, earlier: Sequence[bytes] = ()) -> Row:
        """Append an image to the current tar, and return its location as the columns `tar` and `member`.

        `earlier` are the images that precede this image in the same record.
        """
        size = len(picture) + sum(map(len, earlier))
        if self._members and self._held + size > self._tar_bytes:
            await self.publish()
        members = picture_members(f"{self._pictures:09d}", suffix, link, picture, earlier)
        self._members |= members
        self._pictures += 1
        self._held += size
        return {"tar": self._path(), "member": list(members)[-1]}

    async def publish(self) -> None:
        """Write the current tar and start the next. Writing is done in a thread, so downloads continue."""
        self.files.append(await asyncio.to_thread(self._write, self._path(), self._members))
        self._members, self._held = {}, 0

    def find_mismatch(self, rows: Iterable[Row]) -> str | None:
        """Return the name of the first kept record whose image is not in the tars as its ledger row says."""
        for row in (row for row in rows if row["status"] == "kept" and row["url"]):
            if self._written.get((row["tar"], row["member"])) != (row["bytes"], row["sha256"]):
                return str(row["source"])
        return None

    def _write(self, path: str, members: dict[str, bytes]) -> FileEntry:
        data = pictures_tar(members)
        with open_checked_tar(io.BytesIO(data)) as tar:
            for one in tar:
                content = memoryview(data)[one.offset_data : one.offset_data + one.size]
                self._written[path, one.name] = one.size, hashlib.sha256(content).hexdigest()
        return self._output.publish(path, data, sum(name.endswith(".json") for name in members))

    def _path(self) -> str:
        return f"data/{self._unit}-{len(self.files):03d}.tar"
