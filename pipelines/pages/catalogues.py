"""Search the catalogues of a stage with DuckDB, where they are: there is no index to build or to go stale."""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.document import format_id
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST, Output, digest
from nextscale.jobs.curate.catalogue import EARLIER
from nextscale.pipelines.pages.home import Made

FACETS = ("status", "reason", "topic", "subtopic", "task", "subset", "class")
"""Columns with few values, by which people narrow a search."""

TEXTS = ("text", "caption", "instruction", "reasoning", "question", "answer", "opening")
"""Columns with a record's words."""

_SHOWN = "sample_id|source|status|reason|shard|unit|width|parents|intervals|reference|target"
_ON_WALLS = f"COLUMNS('^({_SHOWN}|{'|'.join(TEXTS)})$')"
_THREADS = min(8, os.cpu_count() or 1)

Row = dict[str, Any]


@dataclass(frozen=True)
class Record:
    """A row of an output's catalogue."""

    made: Made
    row: Row

    @property
    def sample_id(self) -> str:
        """As users see it."""
        return format_id(self.row["sample_id"])


@dataclass(frozen=True)
class Search:
    """What records must have."""

    words: str = ""
    """Each must be in one of their texts, in any case."""
    source: str = ""
    """A part of their name."""
    among: tuple[str, ...] | None = None
    """Their whole name is one of these; they come in this order."""


@dataclass(frozen=True)
class Found:
    """A page of the records that match, how many do, and how many would with another value of a facet."""

    records: list[Record]
    total: int
    facets: dict[str, Counter[str]] = field(default_factory=dict)


class Catalogues:
    """Reads catalogues; for any number of threads."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._lock = folder, threading.Lock()
        limits = {
            "memory_limit": "400MB",
            "threads": _THREADS,
            "temp_directory": str(folder / "spill"),
        }
        config: dict[str, Any] = limits | {"autoinstall_known_extensions": False}
        self._database = duckdb.connect(config=config)
        self._threads = ThreadPoolExecutor(_THREADS)
        self._tally = lru_cache(64)(self._count)
        self.columns = lru_cache(1024)(self._columns)

    def search(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], start: int, number: int
    ) -> Found:
        """Find records of a stage, and those that earlier stages rejected, by drop and then by name.

        In that order, a page needs few files, and its thumbnails are in few shards.

        Raises:
            UserError: a catalogue is damaged.
        """
        try:
            return self._search(outputs, search, facets, start, number)
        except (duckdb.Error, pa.ArrowException, OSError) as error:
            for made, path in self._files(outputs):
                if Output(made.folder).changed(one for one in made.manifest.files if one.path == path):
                    fix = f"Restore it, or remove the output's {MANIFEST} and run again"
                    raise UserError("A catalogue is damaged", storage.join(made.folder, path), fix) from error
            raise

    def _search(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], start: int, number: int
    ) -> Found:
        facets = {name: value for name, value in facets.items() if name in self._any_columns(outputs)}
        files = self._files(outputs)
        in_file, others = Counter[int](), {name: Counter[str]() for name in FACETS}
        for group in self._tally(outputs, search):
            differing = {name for name, value in facets.items() if group[name] != value}
            in_file[group["file_index"]] += 0 if differing else group["n"]
            for name in FACETS:
                if group.get(name) and differing <= {name}:
                    others[name][group[name]] += group["n"]
        skip, most = (start, number) if search.among is None else (0, in_file.total())
        # Single records are wanted whole; a wall reads only what it shows.
        wanted = _ON_WALLS if search.among is None else "*"
        reads = []
        for index, (made, path) in enumerate(files):
            if (taken := min(most, in_file[index] - skip)) > 0:
                where, values = _where(self.columns(made, path), search, facets)
                page = f"{where} LIMIT ? OFFSET ?", [*values, taken, skip]
                reads.append(self._threads.submit(self._read, made, path, wanted, *page))
                most -= taken
            skip = max(0, skip - in_file[index])
        records = [record for read in reads for record in read.result()]
        if (order := search.among) is not None:
            records = sorted(records, key=lambda record: order.index(record.row["source"]))[start:][:number]
        return Found(records, in_file.total(), {name: counts for name, counts in others.items() if counts})

    def named(self, outputs: Sequence[Made], sources: Sequence[str]) -> dict[str, Record]:
        """The records with these names, as far as they exist."""
        if not outputs or not sources:
            return {}
        found = self.search(tuple(outputs), Search(among=tuple(sources)), {}, 0, len(sources))
        return {record.row["source"]: record for record in found.records}

    def at(self, made: Made, rows: Sequence[int]) -> list[Record]:
        """The records at some positions in a catalogue."""
        return self._read(
            made, CATALOGUE, _ON_WALLS, f"file_row_number IN ({', '.join('?' * len(rows))})", rows
        )

    def local(self, made: Made, path: str = CATALOGUE) -> str:
        """A file of an output under a name of ours: a link, or a copy from an object store.

        DuckDB reads `*` and `[` in a path as a pattern, and would download an extension for S3.
        """
        uri = storage.join(made.folder, path)
        local = self._folder / f"{digest([uri, made.content])[:24]}.parquet"
        if local.exists():  # without waiting for the download of another
            return str(local)
        with self._lock:
            if not local.exists() and storage.is_remote(uri):
                storage.publish_bytes(str(local), storage.read_bytes(uri))
            elif not local.exists():
                local.symlink_to(storage.file_info(uri).uri)  # which names the file if it is gone
        return str(local)

    def _columns(self, made: Made, path: str = CATALOGUE) -> list[str]:
        return list(pq.read_schema(self.local(made, path)).names)

    def _any_columns(self, outputs: Sequence[Made]) -> list[str]:
        """Older outputs may lack some."""
        return list({name for made in outputs for name in self.columns(made)})

    def _files(self, outputs: Sequence[Made]) -> list[tuple[Made, str]]:
        earlier = [(made, EARLIER) for made in outputs if made.rows.get(EARLIER)]
        return [*((made, CATALOGUE) for made in outputs), *earlier]

    def _count(self, outputs: tuple[Made, ...], search: Search) -> list[Row]:
        """How many records match, by file and by the values of all facets."""
        columns = self._any_columns(outputs)
        where, values = _where(columns, search, {})
        facets = ", ".join(f'"{name}"' for name in FACETS if name in columns)
        tables = "read_parquet(?, union_by_name = true)"
        query = f"SELECT file_index, {facets}, count(*) AS n FROM {tables} WHERE {where} GROUP BY ALL"
        return self._ask(query, [[self.local(*file) for file in self._files(outputs)], *values])

    def _read(self, made: Made, path: str, columns: str, where: str, values: Sequence[Any]) -> list[Record]:
        rows = self._ask(
            f"SELECT {columns} FROM read_parquet(?) WHERE {where}", [self.local(made, path), *values]
        )
        return [Record(made, row) for row in rows]

    def _ask(self, query: str, values: Sequence[Any]) -> list[Row]:
        with self._database.cursor() as cursor:
            rows = cursor.execute(query, values).fetchall()
            names = [column[0] for column in cursor.description]
        return [dict(zip(names, row, strict=True)) for row in rows]


def _where(columns: Sequence[str], search: Search, facets: Mapping[str, str]) -> tuple[str, list[Any]]:
    """A condition and its parameters. Nothing that people type becomes part of the SQL."""
    conditions: list[tuple[str, Sequence[str]]] = [
        (f'"{name}" = ?', [facets[name]]) for name in FACETS if name in facets
    ]
    names = [name for name in TEXTS if name in columns]
    if names[:2] == ["text", "caption"]:  # the source's caption counts only until there is a final one
        names[:2] = ["coalesce(text, caption)"]
    # Literally and in any case; this takes less time than `lower` and `contains`.
    texts = [f"regexp_matches({name}, ?, 'il')" for name in names]
    conditions += [(" OR ".join(texts) or "false", [word] * len(texts)) for word in search.words.split()]
    if search.source:
        conditions.append(("regexp_matches(source, ?, 'il')", [search.source]))
    if search.among is not None:
        conditions.append((f"source IN ({', '.join('?' * len(search.among)) or 'NULL'})", search.among))
    where = " AND ".join(f"({condition})" for condition, _ in conditions)
    return where or "true", [value for _, values in conditions for value in values]
