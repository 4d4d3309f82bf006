"""Define the outcome of downloading a URL, and the ledger, which is the table with one row per URL."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from nextscale.infra.outputs.catalogue import BASE_FIELDS, Status

LEDGER_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("url", pa.string()),
        ("http_status", pa.int32()),
        ("attempts", pa.int32()),  # the total over all rounds
        ("bytes", pa.int64()),
        ("sha256", pa.string()),
        ("content_type", pa.string()),
        ("caption", pa.string()),
        ("caption_problem", pa.string()),
        ("group", pa.string()),
        ("metadata", pa.string()),  # a JSON object: the source's other columns
        ("part", pa.string()),  # the name of the part, in a mix
        ("shard", pa.string()),
        ("tar", pa.string()),  # the tar's path, relative to this output
        ("member", pa.string()),
        # The hosts that were contacted for a kept image. Redirects add more than one.
        ("hosts", pa.list_(pa.string())),
    ]
)
"""The columns of the download ledger, which has one row per record of the raw shard.

In a mix, records that are not URLs have nulls in the columns that describe a download.
"""

Row = dict[str, Any]


@dataclass(frozen=True)
class Outcome:
    """The result of downloading one URL. A kept image also has its size, checksum and file extension."""

    status: Status
    reason: str | None = None
    detail: str | None = None
    http_status: int | None = None
    attempts: int = 0
    bytes: int | None = None
    sha256: str | None = None
    content_type: str | None = None
    suffix: str | None = None
    hosts: list[str] | None = field(default=None, compare=False)

    @classmethod
    def of_row(cls, row: Row) -> Outcome:
        """Build the outcome that is stored in a row of the ledger."""
        names = ("status", "reason", "detail", "http_status", "attempts", "bytes", "sha256", "content_type")
        suffix = row["member"].rpartition(".")[2] if row["member"] else None
        return cls(**{name: row[name] for name in names}, suffix=suffix, hosts=row.get("hosts"))


@dataclass(eq=False)
class RefusedError(Exception):
    """A permanent download failure: the URL has no image that we may use, so it is not retried."""

    reason: str
    detail: str
    http_status: int | None = None


@dataclass(eq=False)
class TroubleError(Exception):
    """A temporary download failure, such as a timeout or a busy server, which a retry may overcome.

    `wait` is the pause that the server requests, in seconds. `asked` is false if no request was sent.
    """

    reason: str
    detail: str
    http_status: int | None = None
    wait: float | None = None
    asked: bool = True
