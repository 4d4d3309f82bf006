"""Find the tables of a source that repeat another of its tables, so that no row is read twice."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar, read_schema
from nextscale.jobs.ingest.sources.tabular.values import holds_pictures

_PACKED = re.compile(r"\.(gz|zst|zstd|bz2|xz)\Z", re.IGNORECASE)
_WORKBOOK = re.compile(r"(.*)\.xls[xm]", re.IGNORECASE | re.DOTALL)
_ARROW_CACHE = re.compile(r".*/cache-[0-9a-f]{16}(_\d+_of_\d+)?\.arrow", re.DOTALL)
_SAVED_SHARD = re.compile(r"(.*)/data-\d{5}-of-(\d{5})\.arrow", re.DOTALL)


def find_copies(files: Iterable[FileInfo]) -> dict[str, str]:
    """Map each copy, such as `a.csv.gz` or `a.xlsx` next to `a.csv`, to the reason to ignore it."""
    uris = {file.uri: file for file in files}
    parquet = [file for uri, file in uris.items() if uri.lower().endswith(".parquet")]
    copies = dict.fromkeys(_find_stale_shards(uris), "left by an earlier save: state.json does not list it")
    for uri in uris:
        if _PACKED.search(uri) and _PACKED.sub("", uri) in uris:
            copies[uri] = "the compressed copy of a file next to it"
        elif (book := _WORKBOOK.fullmatch(uri)) and any(f"{book[1]}.{one}" in uris for one in ("csv", "tsv")):
            copies[uri] = "a workbook next to a CSV file of the same name"
        elif _ARROW_CACHE.fullmatch(uri):
            copies[uri] = "a cache that Hugging Face datasets has derived from the other Arrow files"
        elif is_arrow(uri) and any(_may_be_converted(uris[uri], one) for one in parquet):
            copies[uri] = (
                "an Arrow file beside Parquet files with its columns, which may be converted from it"
            )
    return copies


def _may_be_converted(arrow: FileInfo, parquet: FileInfo) -> bool:
    """Return whether a Parquet file has an Arrow file's images or most of its columns, or one is damaged."""
    if (own := read_schema(arrow)) is None or (other := read_schema(parquet)) is None:
        return True
    shared = [field for field in own if field.name in other.names]
    return 2 * len(shared) > len(own) or any(holds_pictures(field.type) for field in shared)


def _find_stale_shards(uris: Iterable[str]) -> Iterator[str]:
    """Yield the shards that `save_to_disk` has left behind when it saved another number of them."""
    folders = defaultdict[str, dict[str, str]](dict)
    for found in filter(None, map(_SAVED_SHARD.fullmatch, uris)):
        folders[found[1]][found[0]] = found[2]
    for folder, totals in folders.items():
        if len(set(totals.values())) > 1 and (state := storage.find_bytes(f"{folder}/state.json")):
            with suppress(ValueError, LookupError, TypeError, RecursionError):
                current = {f"{folder}/{one['filename']}" for one in json.loads(state)["_data_files"]}
                if current.isdisjoint(totals):
                    what = f"it lists {min(current).rpartition('/')[2]}, but the folder has only other shards"
                    raise UserError(what, f"{folder}/state.json", "Save or copy the dataset again")
                yield from sorted(totals.keys() - current)


def columnar_files(files: Sequence[FileInfo]) -> list[FileInfo]:
    """Return the Parquet and Arrow files among `files`, without those that `find_copies` reports."""
    found = [file for file in files if is_columnar(file.uri)]
    copies = find_copies(found)
    return [file for file in found if file.uri not in copies]
