"""This module declares the stages that precede curation: importing from a plug-in, and downloading URLs."""

from __future__ import annotations

import hashlib
import re

from nextscale.assets.checks import Check, Published, Row, Verdict, no_problems, read_member
from nextscale.assets.ingest.reader_corrections import reader_version_fields
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.document import Family
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.ingest.sources.discover import raw_asset
from nextscale.jobs.ingest.sources.settings import (
    FetchSettings,
    Source,
    _plugins_of,
    fetch_limits,
    is_fetched,
)

HASHED = 64
"""The approximate number of downloaded images per tar whose checksum is verified. They are evenly spaced."""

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
    expected = {(row["tar"], row["member"]): row for row in _url_rows(output) if row["status"] == "kept"}
    problems, hashed = [], 0
    for path in output.manifest.paths(".tar"):
        step = max(1, sum(tar == path for tar, _ in expected) // HASHED)
        with output.tar(path) as tar:
            # The catalogue describes only the last image of a record. The other names end in a number.
            pictures = (one for one in tar if not re.fullmatch(r".*\.(json|\d+)", one.name))
            for number, member in enumerate(pictures):
                row = expected.pop((path, member.name), None)
                is_hashed = number % step == 0
                checksum = hashlib.sha256(read_member(tar, member)).hexdigest() if is_hashed else None
                hashed += is_hashed
                if row is None:
                    problems.append(f"{path}: {member.name} is published but not kept")
                elif row["bytes"] != member.size or checksum not in (None, row["sha256"]):
                    problems.append(f"{path}: {member.name}, image {number}, differs from the download")
    problems += [f"{path}: {name} is not published" for path, name in sorted(expected, key=str)]
    return no_problems(problems, f"the tars match the catalogue, {hashed} checksums verified", hashed=hashed)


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
    f"The tars contain each kept image once (all sizes and {HASHED} checksums per tar are verified).",
    _check_as_listed,
)
WITHIN_LIMITS = Check("within_limits", "Kept images are complete and within the size limit.", _within_limits)
ENOUGH = Check(
    "enough", "The share of unreachable URLs is within the recipe's limit.", _check_enough_reachable
)
