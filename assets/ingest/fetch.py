"""This module declares the stages that precede curation: importing from a plug-in, and downloading URLs."""

from __future__ import annotations

import hashlib
import tarfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress

from nextscale.assets.checks import Check, Published, Row, Verdict, no_problems
from nextscale.assets.ingest.reader_corrections import reader_version_fields
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.document import Family
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.ingest.sources.settings import (
    FetchSettings,
    Source,
    _plugins_of,
    fetch_limits,
    is_fetched,
)
from nextscale.jobs.recipe import Recipe

HASHED = 4
"""The number of downloaded images at the start of a sampled tar whose checksums are verified."""

_SAMPLED_TARS = 4
"""The maximum number of tars per drop from which images are read. They are evenly spaced."""

_UNHASHED_FETCH_SETTINGS = {"fetch": {"connections", "per_host", "contact", "max_errored"}}
"""The download settings that are left out of the fingerprint, because they do not affect the output."""


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return an import asset for each source that uses a plug-in, and a download asset for each with URLs."""
    imported = [
        stage(
            f"{family}/imported",
            "ingest.fetch.import_plugin",
            (raw_asset(family),),
            FetchSettings(source=source),
            "The records that the source's plug-in yields, stored so that it is called only once.",
            (ALL_USABLE,),
            resources=Resources(gpus=max(plugin.gpus for plugin in plugins)),
        )
        for family, source in recipe.sources.given().items()
        if (plugins := _plugins_of(source)) and getattr(recipe.curation, family) is not None
    ]
    return imported + [
        stage(
            f"{family}/fetched",
            "ingest.fetch.run",
            (_listing(family, source),),
            FetchSettings(source=source),
            "The images downloaded from the source's URLs, and a log of the server responses.",
            (AS_LISTED, WITHIN_LIMITS, ENOUGH),
            **reader_version_fields(source, "3", "4"),
            thresholds={
                "source": {**_UNHASHED_FETCH_SETTINGS, "parts": {"__all__": _UNHASHED_FETCH_SETTINGS}}
            },
        )
        for family, source in recipe.sources.given().items()
        if is_fetched(source)
    ]


def records_asset(recipe: Recipe, family: Family) -> str:
    """Return the key of the asset from which a family's curation reads its records.

    This is `<family>/fetched` for a source with URLs, `<family>/imported` for a plug-in, and otherwise
    `raw/<family>`.
    """
    source = recipe.sources.given().get(family)
    return f"{family}/fetched" if source and is_fetched(source) else _listing(family, source)


def _listing(family: Family, source: Source | None) -> str:
    return f"{family}/imported" if source and _plugins_of(source) else raw_asset(family)


def _all_usable(output: Published) -> Verdict:
    figures, total = output.manifest.metadata, output.manifest.counts.total
    if not figures["unusable"]:
        return Verdict(True, f"{total} records")
    why = f"{figures['unusable']} of {total} records are unusable, first {figures['first_unusable']}"
    return Verdict(False, printable(why), {"unusable": figures["unusable"]})


def _check_as_listed(output: Published) -> Verdict:
    """Compare the catalogue with the receipts and sizes of the tars. The workers have verified each image."""
    kept = defaultdict[str, list[Row]](list)
    for row in (row for row in _url_rows(output) if row["status"] == "kept"):
        kept[row["tar"]].append(row)
    sizes = {file.uri: file.bytes for file in storage.list_files(storage.join(output.folder, "data"))}
    problems, intact, hashed = [], [], 0
    for tar in (file for file in output.manifest.files if file.path.endswith(".tar")):
        rows, size = kept.pop(tar.path, []), sizes.get(storage.join(output.folder, tar.path))
        if size != tar.bytes:
            problems.append(
                f"{tar.path} " + ("is missing" if size is None else f"has {size} of {tar.bytes} bytes")
            )
        elif len(rows) != tar.rows:
            problems.append(f"{tar.path} has {tar.rows} records, but {len(rows)} are kept")
        elif rows:
            intact.append(sorted(rows, key=lambda row: str(row["member"]))[:HASHED])
    problems += [f"{path} is not published" for path in kept]
    for rows in intact[:: len(intact) // _SAMPLED_TARS + 1]:
        members = _iter_members(uri := storage.join(output.folder, rows[0]["tar"]))
        for row in rows:
            span = next((span for name, *span in members if name == row["member"]), (0, 0))
            data = storage.read_range(uri, *span)
            if (len(data), hashlib.sha256(data).hexdigest()) != (row["bytes"], row["sha256"]):
                problems.append(f"{row['tar']}: {row['member']} differs from the download")
        hashed += len(rows)
    return no_problems(problems, f"the tars match the catalogue, {hashed} checksums verified", hashed=hashed)


def _iter_members(uri: str) -> Iterator[tuple[str, int, int]]:
    """Yield the name, offset and size of a tar's members, up to any damage. Only the headers are read."""
    offset, block = 0, tarfile.BLOCKSIZE
    with suppress(tarfile.HeaderError):
        while (
            one := tarfile.TarInfo.frombuf(storage.read_range(uri, offset, block), "utf-8", "replace")
        ).size >= 0:
            yield one.name, offset + block, one.size
            offset += block + one.size + -one.size % block


def _within_limits(output: Published) -> Verdict:
    rows = [row for row in _url_rows(output) if row["status"] == "kept"]
    problems = []
    for row in rows:
        limits = fetch_limits(output.settings.source, row["part"])
        if row["http_status"] != 200:
            problems.append(f"{row['source']} was kept with HTTP {row['http_status']}")
        if not 0 < row["bytes"] <= limits.max_bytes:
            problems.append(f"{row['source']} has {row['bytes']} bytes, the limit is {limits.max_bytes}")
    return no_problems(problems, f"{len(rows)} images are within the limits", kept=len(rows))


def _check_enough_reachable(output: Published) -> Verdict:
    rows = _url_rows(output)
    problems, errored = [], 0
    for part in sorted({row["part"] for row in rows}):
        statuses = [row["status"] for row in rows if row["part"] == part]
        limit = fetch_limits(output.settings.source, part).max_errored
        number = statuses.count("errored")
        errored += number
        if number > limit * len(statuses):
            share = f"{number} of {len(statuses)} URLs{f' of {part!r}' if part else ''} could not be reached"
            problems.append(f"{share}, the limit is {limit:.0%}: raise fetch.round to retry them")
    return no_problems(problems, f"{errored} of {len(rows)} URLs could not be reached", errored=errored)


def _url_rows(output: Published) -> list[Row]:
    """Return the catalogue rows of the records that have a URL."""
    columns = ["source", "status", "url", "http_status", "bytes", "sha256", "part", "tar", "member"]
    return [row for row in output.catalogue().select(columns).to_pylist() if row["url"] is not None]


ALL_USABLE = Check("all_usable", "The plug-in yields only usable records.", _all_usable, blocks=False)
AS_LISTED = Check(
    "as_listed",
    "The tars have the listed sizes and numbers of images, and a few sampled images match their checksums.",
    _check_as_listed,
)
WITHIN_LIMITS = Check("within_limits", "Kept images are complete and within the size limit.", _within_limits)
ENOUGH = Check(
    "enough", "The share of unreachable URLs is within the recipe's limit.", _check_enough_reachable
)
