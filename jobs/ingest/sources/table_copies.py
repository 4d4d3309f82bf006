"""Find the tables of a source that repeat another of its tables, so that no row is read twice."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo

_PACKED = re.compile(r"\.(gz|zst|zstd|bz2|xz)\Z", re.IGNORECASE)
_WORKBOOK = re.compile(r"(.*)\.xls[xm]", re.IGNORECASE | re.DOTALL)
_ARROW_CACHE = re.compile(r".*/cache-[0-9a-f]{16}(_\d+_of_\d+)?\.arrow", re.DOTALL)
_SAVED_SHARD = re.compile(r"(.*)/data-\d{5}-of-(\d{5})\.arrow", re.DOTALL)


def find_copies(files: Iterable[FileInfo]) -> dict[str, str]:
    """Map each copy, such as `a.csv.gz` or `a.xlsx` next to `a.csv`, to the reason to ignore it."""
    uris = dict.fromkeys(file.uri for file in files)
    has_parquet = any(uri.lower().endswith(".parquet") for uri in uris)
    copies = dict.fromkeys(_find_stale_shards(uris), "left by an earlier save: state.json does not list it")
    for uri in uris:
        if _PACKED.search(uri) and _PACKED.sub("", uri) in uris:
            copies[uri] = "the compressed copy of a file next to it"
        elif (book := _WORKBOOK.fullmatch(uri)) and any(f"{book[1]}.{one}" in uris for one in ("csv", "tsv")):
            copies[uri] = "a workbook next to a CSV file of the same name"
        elif _ARROW_CACHE.fullmatch(uri):
            copies[uri] = "a cache that Hugging Face datasets has derived from the other Arrow files"
        elif has_parquet and uri.lower().endswith((".arrow", ".feather")):
            copies[uri] = "an Arrow file in a source that has Parquet files, which may be converted from it"
    return copies


def _find_stale_shards(uris: Iterable[str]) -> Iterator[str]:
    """Yield the shards that `save_to_disk` has left behind when it saved another number of them."""
    folders = defaultdict[str, dict[str, str]](dict)
    for found in filter(None, map(_SAVED_SHARD.fullmatch, uris)):
        folders[found[1]][found[0]] = found[2]
    for folder, totals in folders.items():
        if len(set(totals.values())) > 1 and (state := storage.find_bytes(f"{folder}/state.json")):
            with suppress(ValueError, LookupError, TypeError, RecursionError):
                current = {f"{folder}/{one['filename']}" for one in json.loads(state)["_data_files"]}
                yield from sorted(totals.keys() - current)
