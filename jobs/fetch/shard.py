"""Download the links of one shard into tars. A shard without URLs only has its records listed.

Tars are filled in the order of the links and split by size, so the same images always give the same bytes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.catalogue import SOURCE_CHANGED, Status, count
from nextscale.infra.document import Family, sample_id
from nextscale.infra.manifest import FileEntry, Output, Receipt, read_table
from nextscale.infra.storage import FileInfo
from nextscale.jobs.fetch.client import Client
from nextscale.jobs.fetch.outcome import LEDGER_SCHEMA, Outcome, Row
from nextscale.jobs.fetch.rounds import Pointer, pointer_uri, read_pointer
from nextscale.jobs.fetch.stream import fetch_in_order
from nextscale.jobs.runtime.unit_progress import advance_to
from nextscale.jobs.runtime.units import Unit
from nextscale.jobs.sources.fetched import Link, iter_pictures, picture_members, pictures_tar
from nextscale.jobs.sources.read import has_changed_files, read_links, read_pictures
from nextscale.jobs.sources.settings import Fetch, Source, UrlSource, part_of
from nextscale.jobs.sources.shards import Shard

_ANY_SIZE = 1 << 62


def fetch_shard(
    unit: Unit[Shard], output: Output, source: Source, family: Family, cache: str | None
) -> Receipt:
    """Download a shard's images into tars, and write its ledger. A shard without URLs gets only a ledger.

    Raises:
        UserError: the URL list lacks a required column.
    """
    shard = unit.payload
    one = part_of(source, shard.part)
    if not isinstance(one, UrlSource):
        # With a limit of 0 bytes, records come without their images, which later stages read.
        listed = [Link(record.source) for record in read_pictures(source, shard, 0)]
        rows: list[Row] = [
            {"sample_id": _sample_id(family, link, None), "source": link.source, "status": "kept"}
            for link in listed
        ]
        return _publish(output, shard, rows, ())
    place = pointer_uri(cache, f"{family}/fetched", source, shard) if cache else None
    pointer = read_pointer(place) if place else None
    if pointer and pointer.output == output.uri:
        return pointer.receipt  # An earlier run was killed after it wrote the files, but before the receipt.
    tars = TarWriter(output, unit.name)
    with TemporaryDirectory(prefix="nextscale-fetch-") as folder:
        links = read_links(source, shard)
        rows = asyncio.run(_fetch(links, one.fetch, pointer, tars, family, Path(folder)))
    receipt = _publish(output, shard, rows, tars.files)
    if place and not has_changed_files(source, shard):
        text = Pointer(output=storage.way(place, output.uri), receipt=receipt).model_dump_json()
        storage.publish_bytes(place, text.encode())
    return receipt


async def _fetch(
    links: Iterable[Link],
    limits: Fetch,
    pointer: Pointer | None,
    tars: TarWriter,
    family: Family,
    folder: Path,
) -> list[Row]:
    """Download the links into tars, and return their ledger rows in order.

    `pointer` refers to an earlier download of the same links, whose results are reused. A link is only
    requested again if it errored, or if a changed block list affects it.
    """
    ledgers = pointer.uris(".parquet") if pointer else []
    before: dict[str, Row] = {row["source"]: row for uri in ledgers for row in read_table(uri).to_pylist()}
    old_tars = tuple(FileInfo(uri, 0, "") for uri in (pointer.uris(".tar") if pointer else []))
    pictures = iter_pictures(Shard("", old_tars), _ANY_SIZE, None)

    def known(link: Link) -> Outcome | None:
        """Return a link's outcome if it needs no request, or else None.

        No request is needed if the link has no URL, or if an earlier round kept or rejected its image.
        """
        if link.reason is not None:
            status: Status = "errored" if link.reason == SOURCE_CHANGED else "rejected"
            return Outcome(status, link.reason, link.detail)
        row = before.get(link.source)
        outcome = Outcome.of_row(row) if row else None
        return outcome if outcome and client._is_final(outcome) else None

    rows = []
    async with Client(limits) as client:
        async for one in fetch_in_order(client, links, known, folder):
            link, outcome = one.link, one.outcome
            picture: bytes | None = None
            if not one.known and link.source in before:
                outcome = replace(outcome, attempts=outcome.attempts + before[link.source]["attempts"])
            if outcome.status == "kept" and one.known:
                # The old tars are in the order of the links. Images of domains that are now blocked are
                # skipped.
                picture = next(record.image for record in pictures if record.source == link.source)
            elif outcome.status == "kept":
                picture = one.path.read_bytes()
            one.path.unlink(missing_ok=True)
            row = vars(link) | vars(outcome) | {"sample_id": _sample_id(family, link, picture)}
            if picture is not None:
                row |= await tars.add(link, str(outcome.suffix), picture)
            rows.append(row)
            advance_to(len(rows))
    await tars.publish()
    return rows


def _sample_id(family: Family, link: Link, picture: bytes | None) -> int:
    """Compute a link's sample id from its caption and image, or its caption and name if it has no image."""
    caption = (link.caption or "").encode()
    return sample_id(family, [caption, picture] if picture else [caption, b"", link.source.encode()])


def _publish(output: Output, shard: Shard, rows: list[Row], tars: Sequence[FileEntry]) -> Receipt:
    rows = [row | {"part": shard.part, "shard": shard.name} for row in rows]
    table = pa.Table.from_pylist(rows, schema=LEDGER_SCHEMA)
    ledger = output.publish_table(f"data/{shard.name}.ledger.parquet", table)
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
        self.files: list[FileEntry] = []

    async def add(self, link: Link, suffix: str, picture: bytes) -> Row:
        """Append an image to the current tar, and return its location as the columns `tar` and `member`."""
        if self._members and self._held + len(picture) > self._tar_bytes:
            await self.publish()
        members = picture_members(f"{self._pictures:09d}", suffix, link, picture)
        self._members |= members
        self._pictures += 1
        self._held += len(picture)
        return {"tar": self._path(), "member": list(members)[-1]}

    async def publish(self) -> None:
        """Write the current tar and start the next. Writing is done in a thread, so downloads continue."""
        self.files.append(await asyncio.to_thread(self._write, self._path(), self._members))
        self._members, self._held = {}, 0

    def _write(self, path: str, members: dict[str, bytes]) -> FileEntry:
        return self._output.publish(path, pictures_tar(members), len(members) // 2)

    def _path(self) -> str:
        return f"data/{self._unit}-{len(self.files):03d}.tar"
