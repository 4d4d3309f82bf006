"""The job behind `<family>/fetched` downloads the images that a drop lists by URL.

Its catalogue is the ledger, which has one row per record with the server's answer. The output shards consist
of tars with the images' original bytes. In a mix, shards that do not list URLs are passed on unchanged.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import CATALOGUE, count_rows
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.ingest.fetch.rounds import pointer_uri
from nextscale.jobs.ingest.fetch.shard import fetch_shard
from nextscale.jobs.ingest.sources.fetched import LEDGER, URL_LEDGER, iter_pictures
from nextscale.jobs.ingest.sources.settings import (
    FetchSettings,
    PageSource,
    Source,
    TableSource,
    fetch_limits,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards, read_shards, without_versions

_SHEET_PICTURES = 24
_SIDE = 256
_MAX_BYTES = 50_000_000


def run(spec: JobSpec[FetchSettings], report: Reporter) -> Manifest:
    """Download the images of a drop's shards, and write them with the ledger and a new shard listing.

    Raises:
        UserError: the network was down.
    """
    output = Output(spec.output)
    family = spec.asset.partition("/")[0]
    ((listed,),) = spec.inputs.values()
    shards = read_shards(listed)
    units = [Unit(shard.name, shard, max(1, shard.records)) for shard in shards]
    noun = "images" if all(shard.records for shard in shards) else "shards"
    work = partial(fetch_shard, output=output, source=spec.settings.source, family=family, cache=spec.cache)
    receipts = run_units(output, units, work, report, spec.resources, noun=noun)
    published = [file for receipt in receipts for file in receipt.files]
    ledgers = [storage.join(output.uri, file.path) for file in published if file.path.endswith(LEDGER)]
    # A stored ledger may lack the column `hosts`.
    catalogue = merge_sorted(map(read_table, ledgers), "source")
    links = _list_links(output, published, catalogue)
    _require_network(spec, shards, links)
    made = [
        _make_fetched_shard(output, shard, receipt, spec.settings.source)
        for shard, receipt in zip(shards, receipts, strict=True)
    ]
    _show(output, report, links, made)
    files = [output.publish_table(CATALOGUE, catalogue), publish_shards(output, without_versions(made))]
    statuses = Counter(links["http_status"].drop_null().to_pylist())
    figures = {
        "urls": len(links),
        "attempts": sum(links["attempts"].to_pylist()),
        "picture_bytes": sum(links["bytes"].drop_null().to_pylist()),
        "http_status": {str(status): statuses[status] for status in sorted(statuses)},
    }
    return commit(spec, files + published, count_rows(catalogue), figures)


def _list_links(output: Output, files: list[FileEntry], catalogue: pa.Table) -> pa.Table:
    """Return the ledger rows that have a URL. For web pages, these are the rows of all of their URLs."""
    uris = [storage.join(output.uri, file.path) for file in files if file.path.endswith(URL_LEDGER)]
    return pa.concat_tables(map(read_table, uris)) if uris else catalogue.filter(catalogue["url"].is_valid())


def _require_network(spec: JobSpec[FetchSettings], shards: list[Shard], links: pa.Table) -> None:
    """Fail the job if the network seems to have been down, and mark the affected shards as unfinished.

    A shard is affected if no server answered for it, and its source has more than `max_errored` errors.

    Raises:
        UserError: a shard is affected. The next run requests that shard's images again.
    """
    source = spec.settings.source
    rows = links.select(["part", "shard", "status", "http_status"]).to_pylist()
    errored = [row for row in rows if row["status"] == "errored"]
    urls, missing = Counter(row["part"] for row in rows), Counter(row["part"] for row in errored)
    short = {part for part, n in missing.items() if n > fetch_limits(source, part).max_errored * urls[part]}
    answered = {row["shard"] for row in rows if row["http_status"] is not None}
    silent = {row["shard"] for row in errored if row["part"] in short} - answered
    if not silent:
        return
    for shard in shards:
        if shard.name in silent:
            if spec.cache:
                storage.remove(pointer_uri(spec.cache, spec.asset, source, shard))
            Output(spec.output).forget_unit(shard.name)
    problem = f"no server answered for {sum(row['shard'] in silent for row in errored)} of {len(rows)} URLs"
    raise UserError(problem, spec.asset, "Check the network connection and run again")


def _make_fetched_shard(output: Output, shard: Shard, receipt: Receipt, source: Source) -> Shard:
    """Return the shard that later stages read: the downloaded tars, or the same files if it has no URLs."""
    one = part_of(source, shard.part)
    has_pages = isinstance(one, PageSource) and one.fetch is not None
    tars = tuple(
        FileInfo(storage.join(output.uri, file.path), file.bytes, "")
        for file in receipt.files
        if file.path.endswith(".tar") or has_pages  # The ledgers say why a page lacks an image.
    )
    if has_pages or isinstance(one, TableSource):  # These records are completed from the source's files.
        return replace(shard, files=shard.files + tars, records=receipt.counts.kept)
    return replace(
        shard, files=tars or shard.files, start=0 if tars else shard.start, records=receipt.counts.kept
    )


def _show(output: Output, report: Reporter, links: pa.Table, shards: list[Shard]) -> None:
    """Report a bar chart of the download outcomes, and a contact sheet of images chosen by a name hash."""
    pairs = Counter(zip(links["status"].to_pylist(), links["reason"].to_pylist(), strict=True))
    # The bar for kept images comes first, followed by the reasons in order of frequency.
    ranked = sorted(pairs.items(), key=lambda item: (item[0][0] != "kept", -item[1], str(item[0])))
    outcomes: dict[str, float] = {}
    for (status, reason), number in ranked:
        again = " (try again)" if status == "errored" else ""
        outcomes[f"{reason or status}{again}".replace("_", " ")] = float(number)
    if outcomes:
        png = bar_chart(outcomes, "Download outcomes", "URLs")
        report.picture("outcomes", output.picture("outcomes", png))
    if sample := list(_sample(links, shards)):
        sheet = contact_sheet([image for image, _ in sample], [label for _, label in sample])
        report.picture("fetched", output.picture("fetched", sheet))


def _sample(links: pa.Table, shards: list[Shard]) -> Iterator[tuple[Image.Image, str]]:
    kept = links.filter(pc.equal(links["status"], "kept")).select(["source", "shard"]).to_pylist()
    kept.sort(key=lambda row: hashlib.sha256(row["source"].encode()).digest())
    chosen = kept[:_SHEET_PICTURES]
    wanted = frozenset(row["source"] for row in chosen)
    names = {row["shard"] for row in chosen}
    for shard in shards:
        if shard.name not in names:
            continue
        tars = tuple(file for file in shard.files if file.uri.endswith(".tar"))
        for record in iter_pictures(replace(shard, files=tars), _MAX_BYTES, wanted):
            try:
                image = decode(record.image or b"")
            except DecodeError:
                continue  # The next stage reports what is wrong with the image.
            image.thumbnail((_SIDE, _SIDE))
            yield image, record.caption or record.source.rpartition("#")[2]
