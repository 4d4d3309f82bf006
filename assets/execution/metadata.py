"""This module builds the metadata on an asset's page in Dagster: images, counts, metrics and columns."""

from __future__ import annotations

import base64
from typing import Any
from urllib.parse import quote, urlencode

import dagster as dg

from nextscale.assets.columns import describe_column
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, open_table
from nextscale.jobs.pack.data_cards.settings import MARKDOWN

INLINE_CHARACTERS = 1000
"""The length in characters from which Dagster hides Markdown metadata behind a link."""


def page_description(key: str, words: str) -> str:
    """Return an asset's description as Markdown, with its cover image and a link to its page in the web UI.

    The description is the only element that Dagster shows above the columns. The cards in the graph show its
    first line, and Dagster cuts it off at 260 pixels, so the image comes last. The image has no alternative
    text, because lists of assets would print it.
    """
    page, cover = (quote(f"/{route}/{key}") for route in ("assets", "cover"))
    return f"{words}\n\n[Open this asset's page]({page})\n\n[![]({cover})]({page})"


def output_metadata(
    key: str,
    folder: str,
    manifest: Manifest,
    more: dict[str, Any] | None = None,
    has_pages: bool = True,
    draws_later: bool = False,
) -> dict[str, Any]:
    """Return the Dagster metadata for a finished output, including the entries in `more`.

    The entries are in display order, with images first and JSON values last. If an asset `draws_later`, its
    first preview is linked, and the web UI draws it when Dagster's page shows the link.
    """
    stored = Output(folder).pictures()
    pictures = {}
    if (stored or draws_later) and has_pages:
        pictures["current pictures"] = _linked_pictures(key, manifest.partition, list(stored) or [""])
    pictures |= {f"picture: {name}": picture_markdown(name, uri) for name, uri in stored.items()}
    if MARKDOWN in manifest.paths(".md"):
        pictures["card"] = dg.MetadataValue.md(storage.read_bytes(storage.join(folder, MARKDOWN)).decode())
    values = pictures | _manifest_metadata(folder, manifest) | (more or {}) | _columns(key, folder, manifest)
    return dict(sorted(values.items(), key=lambda entry: _json_length(entry[1])))


def counts_metadata(counts: Counts) -> dict[str, Any]:
    """Return Dagster metadata with the counts of kept, rejected and errored records, and the reasons."""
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
    """Return the Dagster metadata that comes from the manifest: counts, sizes, fingerprint and metrics."""
    values = counts_metadata(manifest.counts) | {
        "files": len(manifest.files),
        "bytes": sum(file.bytes for file in manifest.files),
        "path": dg.MetadataValue.path(folder),
        "fingerprint": manifest.fingerprint,
    }
    return values | {f"figure: {name}": _value(value) for name, value in manifest.metadata.items()}


def reasons_table(counts: Counts) -> str:
    """Return a Markdown table of the rejection reasons and their record counts, the most frequent first."""
    ordered = sorted(counts.rejected.items(), key=lambda pair: (-pair[1], pair[0]))
    rows = [f"| {reason} | {number} | {number / counts.total:.1%} |" for reason, number in ordered]
    return "\n".join(["| reason | records | share |", "|---|---|---|", *rows])


def picture_markdown(name: str, uri: str) -> dg.MarkdownMetadataValue:
    """Read a stored image, and return it as Markdown metadata with the image embedded in base64.

    Jobs keep their preview images small enough for a Dagster event.
    """
    data = storage.read_bytes(uri)
    kind = "webp" if data[8:12] == b"WEBP" else "png"
    return dg.MetadataValue.md(f"![{name}](data:image/{kind};base64,{base64.b64encode(data).decode()})")


def _linked_pictures(key: str, partition: str | None, names: list[str]) -> dg.MarkdownMetadataValue:
    """Return Markdown that shows an output's preview images through their URLs in the web UI.

    The list is cut to the length that Dagster displays without a click. The URLs always lead to the
    partition's current output, so only embedded images show an earlier output.
    """
    queries = (urlencode({"drop": partition or "", "name": name}) for name in names)
    lines = [f"![](/cover/{quote(key)}?{query})\n\n" for query in queries]
    while sum(map(len, lines)) >= INLINE_CHARACTERS:
        lines.pop()
    return dg.MetadataValue.md("".join(lines))


def _value(value: Any) -> Any:
    """Convert a metric to Dagster metadata: a scalar, null for None, or else JSON."""
    if value is None:
        return dg.MetadataValue.null()
    if isinstance(value, bool | int | float | str):
        return value
    return dg.MetadataValue.json(value)


def _json_length(value: Any) -> int:
    return len(str(value.data)) if isinstance(value, dg.JsonMetadataValue) else 0


def _columns(key: str, folder: str, manifest: Manifest) -> dict[str, Any]:
    """Return Dagster metadata with the columns and the row count of an output's first Parquet file."""
    tables = manifest.paths(".parquet")
    if not tables:
        return {}
    with open_table(storage.join(folder, tables[0])) as parquet:
        schema = parquet.schema_arrow
    columns = [dg.TableColumn(one.name, str(one.type), describe_column(key, one.name)) for one in schema]
    rows = sum(file.rows for file in manifest.files if file.path == tables[0])
    return {"dagster/column_schema": dg.TableSchema(columns), "dagster/row_count": rows}
