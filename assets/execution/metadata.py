"""What an asset's page shows: pictures, counts, reasons, figures and columns."""

from __future__ import annotations

import base64
from typing import Any
from urllib.parse import quote, urlencode

import dagster as dg
import pyarrow.parquet as pq

from nextscale.assets.columns import describe_column
from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.manifest import Manifest, Output
from nextscale.jobs.data_cards.settings import MARKDOWN

INLINE_CHARACTERS = 1000
"""Dagster hides Markdown of this length or more behind a link."""


def page_description(key: str, words: str) -> str:
    """An asset's description as Markdown, with a link to its page of `nextscale up` and its cover picture.

    Only the description comes before the columns. Cards in the graph show its first line, and Dagster cuts
    it off at 260 pixels, so the picture is last. It has no alternative text, which lists would print.
    """
    page, cover = (quote(f"/{route}/{key}") for route in ("assets", "cover"))
    return f"{words}\n\n[Open this asset's page]({page})\n\n[![]({cover})]({page})"


def output_metadata(
    key: str, folder: str, manifest: Manifest, more: dict[str, Any] | None = None, has_pages: bool = True
) -> dict[str, Any]:
    """Metadata of an asset's finished output, and `more`, in the order shown: pictures first, JSON last."""
    stored = Output(folder).pictures()
    pictures = {}
    if stored and has_pages:
        pictures["current pictures"] = _linked_pictures(key, manifest.partition, list(stored))
    pictures |= {f"picture: {name}": picture_markdown(name, uri) for name, uri in stored.items()}
    if MARKDOWN in manifest.paths(".md"):
        pictures["card"] = dg.MetadataValue.md(storage.read_bytes(storage.join(folder, MARKDOWN)).decode())
    values = pictures | _manifest_metadata(folder, manifest) | (more or {}) | _columns(key, folder, manifest)
    return dict(sorted(values.items(), key=lambda entry: _json_length(entry[1])))


def counts_metadata(counts: Counts) -> dict[str, Any]:
    """The outcomes of the records, and the reasons."""
    values: dict[str, Any] = {
        "in": counts.total,
        "kept": counts.kept,
        "rejected": sum(counts.rejected.values()),
        "errored": counts.errored,
    }
    if counts.rejected:
        values["reasons"] = dg.MetadataValue.md(reasons_table(counts))
    return values


def _manifest_metadata(folder: str, manifest: Manifest) -> dict[str, Any]:
    """Metadata that needs only the manifest."""
    values = counts_metadata(manifest.counts) | {
        "files": len(manifest.files),
        "bytes": sum(file.bytes for file in manifest.files),
        "path": dg.MetadataValue.path(folder),
        "fingerprint": manifest.fingerprint,
    }
    return values | {f"figure: {name}": _value(value) for name, value in manifest.metadata.items()}


def reasons_table(counts: Counts) -> str:
    """Why records were rejected, most frequent reason first, as a Markdown table."""
    ordered = sorted(counts.rejected.items(), key=lambda pair: (-pair[1], pair[0]))
    rows = [f"| {reason} | {number} | {number / counts.total:.1%} |" for reason, number in ordered]
    return "\n".join(["| reason | records | share |", "|---|---|---|", *rows])


def picture_markdown(name: str, uri: str) -> dg.MarkdownMetadataValue:
    """A stored picture as Markdown with the picture embedded; jobs keep them small enough for an event."""
    data = storage.read_bytes(uri)
    kind = "webp" if data[8:12] == b"WEBP" else "png"
    return dg.MetadataValue.md(f"![{name}](data:image/{kind};base64,{base64.b64encode(data).decode()})")


def _linked_pictures(key: str, partition: str | None, names: list[str]) -> dg.MarkdownMetadataValue:
    """As many pictures as Dagster shows without a click, by their addresses in `nextscale up`.

    These lead to the partition's current output; only embedded pictures tell what an earlier one looked like.
    """
    queries = (urlencode({"drop": partition or "", "name": name}) for name in names)
    lines = [f"![](/cover/{quote(key)}?{query})\n\n" for query in queries]
    while sum(map(len, lines)) >= INLINE_CHARACTERS:
        lines.pop()
    return dg.MetadataValue.md("".join(lines))


def _value(value: Any) -> Any:
    """A figure in the form that Dagster shows best."""
    if value is None:
        return dg.MetadataValue.null()
    if isinstance(value, bool | int | float | str):
        return value
    return dg.MetadataValue.json(value)


def _json_length(value: Any) -> int:
    return len(str(value.data)) if isinstance(value, dg.JsonMetadataValue) else 0


def _columns(key: str, folder: str, manifest: Manifest) -> dict[str, Any]:
    """The columns of the first Parquet file, for the UI's Columns tab, and its number of rows."""
    tables = manifest.paths(".parquet")
    if not tables:
        return {}
    with storage.open_input(storage.join(folder, tables[0])) as stream:
        schema = pq.read_schema(stream)
    columns = [dg.TableColumn(one.name, str(one.type), describe_column(key, one.name)) for one in schema]
    rows = sum(file.rows for file in manifest.files if file.path == tables[0])
    return {"dagster/column_schema": dg.TableSchema(columns), "dagster/row_count": rows}
