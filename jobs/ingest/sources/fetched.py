"""Define the links of a URL list, and write and read the tars that hold their downloaded images.

The tars are in WebDataset format. Each image has a JSON member with its caption and metadata, followed by its
original bytes. The JSON comes first, so that images that are not needed are never read.
"""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import groupby
from operator import attrgetter
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.ingest.sources import Record, Selectable, canonical
from nextscale.jobs.ingest.sources.drafts import Draft, list_urls
from nextscale.jobs.ingest.sources.listings.changed_files import CHANGED_DETAIL
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.shards import Shard

LEDGER, URL_LEDGER = ".ledger.parquet", ".urls.parquet"
"""The suffixes of a shard's download logs. One has a row per record, and one per URL of each web page."""


@dataclass(frozen=True)
class Link(Selectable):
    """An image URL from a source's list, with its caption and metadata; see `Record` for the fields.

    An unusable link has a `reason` and no URL.
    """

    source: str
    url: str | None = None
    caption: str | None = None
    caption_problem: str | None = None
    group: str | None = None
    metadata: str | None = None
    reason: str | None = None
    detail: str | None = None


@dataclass(frozen=True)
class PageLinks(Link):
    """The image URLs of a web page. `caption` is the page's text, and `url` is None."""

    urls: tuple[str, ...] = ()
    has_local_images: bool = False


def picture_members(
    key: str, suffix: str, link: Link, picture: bytes, earlier: Sequence[bytes] = ()
) -> dict[str, bytes]:
    """Build the tar members of a downloaded image, keyed by name: its JSON, then its bytes.

    If the record has several images, the `earlier` images lie in between, and their names end in a number.
    """
    entry = {name: value for name, value in asdict(link).items() if value is not None}
    if link.metadata is not None:
        entry["metadata"] = json.loads(link.metadata)
    numbered = {f"{key}.{number}": image for number, image in enumerate(earlier)}
    return {f"{key}.json": (canonical(entry) or "").encode(), **numbered, f"{key}.{suffix}": picture}


def pictures_tar(members: Mapping[str, bytes]) -> bytes:
    """Build a reproducible tar, with the members in the given order and fixed times, owners and modes."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name, data in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            header.mode = 0o644
            tar.addfile(header, io.BytesIO(data))
    return buffer.getvalue()


def add_downloads(
    drafts: Iterator[Draft], shard: Shard, root: Root, wanted: frozenset[str] | None
) -> Iterator[Draft]:
    """Replace the URLs in a table's drafts by the images in the shard's tars, which are in the same order.

    The drafts whose download was rejected are left out.
    """
    tars = Shard(shard.name, tuple(file for file in shard.files[1:] if "paths" not in facts_of(file)))
    groups = (list(own) for _, own in groupby(iter_pictures(tars, 1 << 62, wanted), attrgetter("source")))
    images = next(groups, None)
    for draft in drafts:
        if not (urls := list_urls(draft)):
            yield draft
        elif images and images[0].source == root.name(draft.record.source):
            if json.loads(images[0].metadata or "{}").get("urls") == urls:
                found = (one.image or b"" for one in images)
                yield draft.with_media([next(found) if isinstance(one, str) else one for one in draft.media])
            else:
                yield draft.reject(SOURCE_CHANGED, CHANGED_DETAIL)
            images = next(groups, None)


def iter_pictures(
    shard: Shard, max_bytes: int, wanted: Container[str] | None, verifies: bool = True
) -> Iterator[Record]:
    """Yield the image records in a shard's tars of downloads, restricted to `wanted` if that is given.

    Raises:
        UserError: `verifies` is set, and an image differs from the checksum in its download log.
    """
    for file in shard.files:
        assert file.uri.endswith(".tar"), f"{file.uri} lists URLs; its images are in <family>/fetched"
        checksums = _read_checksums(file.uri) if verifies else {}
        with storage.open_input(file.uri) as stream, open_checked_tar(stream) as tar:
            entry: dict[str, Any] = {}
            for member in tar:
                content = tar.extractfile(member)
                assert content is not None, f"{member.name} is not a file"
                if member.name.endswith(".json"):
                    entry = json.loads(content.read())
                elif wanted is None or entry["source"] in wanted:
                    too_large = member.size > max_bytes
                    data = None if too_large else content.read()
                    if data and checksums.get(member.name) not in (None, hashlib.sha256(data).hexdigest()):
                        fix = (
                            f"Remove the folder {file.uri.rpartition('/data/')[0]}, then run the recipe again"
                        )
                        raise UserError(f"the tar is damaged: {member.name} has changed", file.uri, fix)
                    yield Record(
                        entry["source"],
                        data,
                        entry.get("caption"),
                        entry.get("caption_problem"),
                        group=entry.get("group"),
                        reason="too_many_bytes" if too_large else None,
                        detail=f"{member.size} bytes, the limit is {max_bytes}" if too_large else None,
                        metadata=canonical(entry.get("metadata", {})),
                        split=entry.get("split"),
                    )


def _read_checksums(tar: str) -> dict[str, str]:
    """Return the hex SHA-256 of a tar's images by member name, from its shard's download log.

    The log of web pages has all images. For other records with several images, the log has only the last.
    """
    logs = (tar.rpartition("-")[0] + suffix for suffix in (URL_LEDGER, LEDGER))
    if (log := next(filter(storage.exists, logs), None)) is None:
        return {}
    path, records = "/".join(tar.split("/")[-2:]), defaultdict[str, list[str]](list)
    for row in read_table(log, ["status", "url", "tar", "member", "sha256"]).to_pylist():
        if row["status"] == "kept" and row["url"] and row["tar"] == path:
            records[row["member"]].append(row["sha256"])
    checksums = {member: own[-1] for member, own in records.items()}
    for member, own in records.items():  # `picture_members` numbers the images before the last.
        checksums |= {f"{member.partition('.')[0]}.{number}": one for number, one in enumerate(own[:-1])}
    return checksums
