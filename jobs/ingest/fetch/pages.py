"""Download the images of a shard's web pages. Unlike other records, a page survives the loss of an image.

The shard's ledger has a row for each page, and a second ledger has a row for each URL of each page.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.ingest.fetch.client import Client
from nextscale.jobs.ingest.fetch.outcome import Outcome
from nextscale.jobs.ingest.fetch.rounds import Pointer
from nextscale.jobs.ingest.fetch.stream import Fetched, fetch_in_order, group_by_record
from nextscale.jobs.ingest.sources.fetched import URL_LEDGER, Link, PageLinks, iter_pictures
from nextscale.jobs.ingest.sources.settings import Fetch
from nextscale.jobs.ingest.sources.shards import Shard


@dataclass(frozen=True)
class FetchedPage:
    """A page with the results of its downloads."""

    link: Link
    outcome: Outcome
    """The outcome for the page's row in the ledger, which describes its last image if it has any."""
    downloads: Sequence[Fetched]
    images: Sequence[bytes]


async def fetch_pages(
    pages: Iterable[Link], limits: Fetch, pointer: Pointer | None, folder: Path
) -> AsyncIterator[FetchedPage]:
    """Download the images of the pages into a temporary folder, and yield the pages in order.

    `pointer` refers to an earlier download of the same pages. Only URLs that errored are requested again.
    """
    rows = [
        row for uri in (pointer.uris(URL_LEDGER) if pointer else ()) for row in read_table(uri).to_pylist()
    ]
    before = {(row["source"], row["url"]): Outcome.of_row(row) for row in rows}
    tars = Shard("", tuple(FileInfo(uri, 0, "") for uri in (pointer.uris(".tar") if pointer else ())))
    kept = (key for key, outcome in before.items() if outcome.status == "kept")
    stored = zip(kept, iter_pictures(tars, 1 << 62, None), strict=True)

    def find_outcome(link: Link) -> Outcome | None:
        if link.reason:
            return Outcome(
                "errored" if link.reason == SOURCE_CHANGED else "rejected", link.reason, link.detail
            )
        # The rows of a purged page have lost their URLs, and its images must not be downloaded again.
        if purged := before.get((link.source, None)):
            return purged
        outcome = before.get((link.source, link.url))
        return (
            Outcome("kept")
            if link.url is None
            else outcome
            if outcome and client._is_final(outcome)
            else None
        )

    def read_image(one: Fetched) -> bytes:
        if not one.known:
            return one.path.read_bytes()
        return next(record.image or b"" for key, record in stored if key == (one.link.source, one.link.url))

    def add_earlier_attempts(one: Fetched) -> Fetched:
        earlier = None if one.known else before.get((one.link.source, one.link.url))
        attempts = one.outcome.attempts + (earlier.attempts if earlier else 0)
        return replace(one, outcome=replace(one.outcome, attempts=attempts))

    async with Client(limits) as client:
        async for page, *own in group_by_record(fetch_in_order(client, _expand(pages), find_outcome, folder)):
            downloads = list(map(add_earlier_attempts, own))
            images = [read_image(one) for one in downloads if one.outcome.status == "kept"]
            for one in downloads:
                one.path.unlink(missing_ok=True)
            chosen = _choose_representative(page, downloads)
            link = Link(page.link.source, chosen.link.url, page.link.caption, metadata=page.link.metadata)
            yield FetchedPage(link, chosen.outcome, downloads, images)


def _expand(pages: Iterable[Link]) -> Iterator[Link]:
    """Yield each page, followed by a link of the same name for each of its URLs."""
    for page in pages:
        yield page
        if isinstance(page, PageLinks) and not page.reason:
            yield from (Link(page.source, url) for url in page.urls)


def _choose_representative(page: Fetched, downloads: Sequence[Fetched]) -> Fetched:
    """Return the result that stands for a page. It is a failure only if the page is left without images."""
    by_status = {one.outcome.status: one for one in downloads}
    if "kept" in by_status or (isinstance(page.link, PageLinks) and page.link.has_local_images):
        return by_status.get("kept", page)
    return by_status.get("errored") or by_status.get("rejected") or page
