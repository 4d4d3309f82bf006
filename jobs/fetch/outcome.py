"""The outcome of one URL, and the ledger: one row per URL, with everything known about it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from nextscale.infra.catalogue import BASE_FIELDS, Status

LEDGER_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("url", pa.string()),
        ("http_status", pa.int32()),
        ("attempts", pa.int32()),  # over all rounds
        ("bytes", pa.int64()),
        ("sha256", pa.string()),
        ("content_type", pa.string()),
        ("caption", pa.string()),
        ("caption_problem", pa.string()),
        ("group", pa.string()),
        ("metadata", pa.string()),  # a JSON object: the source's other columns
        ("part", pa.string()),  # for a mix
        ("shard", pa.string()),
        ("tar", pa.string()),  # path in this output
        ("member", pa.string()),
        ("hosts", pa.list_(pa.string())),  # that were asked for a kept picture: more than one after redirects
    ]
)
"""One row per record of the raw shard. In a mix, records that are not URLs have null from `url` on."""

Row = dict[str, Any]


@dataclass(frozen=True)
class Outcome:
    """What the ledger says about one URL; if it is kept, with the picture's size, checksum and suffix."""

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
        """The outcome stored in a row of the ledger."""
        names = ("status", "reason", "detail", "http_status", "attempts", "bytes", "sha256", "content_type")
        suffix = row["member"].rpartition(".")[2] if row["member"] else None
        return cls(**{name: row[name] for name in names}, suffix=suffix, hosts=row.get("hosts"))


@dataclass(eq=False)
class RefusedError(Exception):
    """There is no picture at this URL for us, and retrying will not change that."""

    reason: str
    detail: str
    http_status: int | None = None


@dataclass(eq=False)
class TroubleError(Exception):
    """No answer, or a temporary failure: a retry may get the picture.

    `wait` is the wait that the server asks for, in seconds; `asked` is false if no request was sent.
    """

    reason: str
    detail: str
    http_status: int | None = None
    wait: float | None = None
    asked: bool = True
