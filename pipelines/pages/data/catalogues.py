"""Search a stage's catalogues (Parquet tables of records) with DuckDB.

The files are queried in place, so there is no index to build or to go stale.
"""

from __future__ import annotations

import json
import math
import os
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import chain
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import MANIFEST, Output, digest, table_bytes
from nextscale.jobs.curate.catalogue import EARLIER
from nextscale.pipelines.pages.common.snapshot import Made
from nextscale.pipelines.pages.data.joined_catalogue import join_catalogues
from nextscale.pipelines.workspace.data.document_texts import read_document_texts

FACETS = (
    "status",
    "reason",
    "topic",
    "subtopic",
    "task",
    "subset",
    "class",
    "correction",
    "text_change",
    "text_doubt",
)
"""The catalogue columns with few distinct values, by which users can filter a search."""

TEXTS = ("text", "caption", "instruction", "reasoning", "question", "answer", "opening")
"""The catalogue columns that hold a record's text, which are searched and shown on its card."""

_NOT_SCORES = ("sample_id", "duplicate_of", "perceptual_hash", "offset")
"""The numeric catalogue columns that identify or locate a record."""

_SHOWN = "sample_id|source|status|reason|shard|unit|width|parents|intervals|candidate_times|reference|target"
_SHOWN += "|duplicate_of|correction|height|crop_left|crop_top|crop_side|unpadded_box"
_ON_WALLS = f"COLUMNS('^({_SHOWN}|{'|'.join(TEXTS)})$')"
_IDS = "SELECT unnest(?::UBIGINT[])"
_NAMES = "?::JSON::VARCHAR[]"
_THREADS = min(8, os.cpu_count() or 1)

Row = dict[str, Any]


def hash_text(text: str) -> str:
    """Return 16 hex digits for a text, which are the same after a browser has changed its line endings."""
    return digest(text.replace("\r\n", "\n").replace("\r", "\n"))[:16]


@dataclass(frozen=True)
class Record:
    """One row of a catalogue, together with the output that it belongs to."""

    made: Made
    row: Row

    @property
    def sample_id(self) -> str:
        """The record's sample id as users see it: 16 hex digits."""
        return format_id(self.row["sample_id"])

    @property
    def key(self) -> str:
        """The value by which a form selects this row. Identical files have one sample id, but two names."""
        return self.sample_id + hash_text(self.row["source"])


@dataclass(frozen=True)
class Search:
    """The conditions that the records of a search must meet, and their order."""

    words: str = ""
    """Space-separated words that must each occur in one of a record's texts, ignoring case."""
    source: str = ""
    """A substring that must occur in a record's source name, ignoring case."""
    among: tuple[str, ...] | None = None
    """The exact source names to find, in the order of the results. None means no such restriction."""
    order: str = ""
    """The score to sort by, after a minus for descending order. Records without the score come last."""
    limits: tuple[str, float | None, float | None] | None = None
    """A score that a record must have, with its lowest and highest allowed value. None means no limit."""
    packed_in: tuple[str, ...] | None = None
    """The local paths of the catalogues of some packs, in which a record must have been kept for training."""
    packs: tuple[int, ...] | None = None
    """The numbers of the packs among `packed_in` of which one must hold the record. None: any pack."""
    ids: tuple[int, ...] | None = None
    """The sample ids to find. None means no such restriction."""
    is_whole: bool = False
    """Whether the results need all their columns, and not only those that a gallery shows."""
    text_tables: tuple[str, ...] = ()
    """The local paths of tables of whole documents, in which `words` are searched too."""
    corrected: tuple[tuple[int, str], ...] = ()
    """The sample ids whose texts are corrected, with their new texts, in which `words` are searched too."""
    are_replaced: bool = False
    """Whether the texts in `corrected` replace whole documents, whose stored texts then do not match."""

    @property
    def columns(self) -> str:
        """The SQL expression for the columns of the results. A gallery also shows the scores in use."""
        return "*" if self.is_whole or self.order or self.limits else _ON_WALLS


@dataclass(frozen=True)
class Found:
    """A search result: one page of matching records, the total number of matches, and the facet counts.

    `facets` says, for each value of each facet, how many records would match if that value were selected.
    """

    records: list[Record]
    total: int
    facets: dict[str, Counter[str]] = field(default_factory=dict)


class Catalogues:
    """A thread-safe reader that searches and pages through catalogue files with DuckDB."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._lock, self._joining = folder, threading.Lock(), threading.Lock()
        limits = {
            "memory_limit": "400MB",
            "threads": _THREADS,
            "temp_directory": str(folder / "spill"),
        }
        config: dict[str, Any] = limits | {"autoinstall_known_extensions": False}
        self._database = duckdb.connect(config=config)
        self._threads = ThreadPoolExecutor(_THREADS)
        self._tally = lru_cache(64)(self._count)
        self._scores = lru_cache(1024)(self._list_scores)
        self.columns = lru_cache(1024)(self._columns)

    def search(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], start: int, number: int
    ) -> Found:
        """Return `number` matching records of a stage, skipping the first `start`, with the facet counts.

        The search includes records that earlier stages rejected. By default, results are ordered by drop and
        then by name, so that a page reads few files and its thumbnails are in few shards.

        Raises:
            UserError: a catalogue is damaged.
        """
        try:
            return self._search(outputs, search, facets, start, number)
        except (duckdb.Error, pa.ArrowException, OSError) as error:
            for made, path in self._files([one for own in outputs for one in (own, *own.details)]):
                if Output(made.folder).changed(one for one in made.manifest.files if one.path == path):
                    fix = f"Restore it, or remove the output's {MANIFEST} and run again"
                    raise UserError("A catalogue is damaged", storage.join(made.folder, path), fix) from error
            raise

    def list_matches(self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str]) -> pa.Table:
        """Return the `sample_id` and the `source` of all matching records."""
        where, values = _where(self._any_columns(outputs), *self._prepare(outputs, search, facets))
        query = f"SELECT sample_id, source FROM read_parquet(?, union_by_name = true) WHERE {where}"
        with self._database.cursor() as cursor:
            files = [self.local(*one) for one in self._files(outputs)]
            return cursor.sql(query, params=[files, *values]).to_arrow_table()

    def _prepare(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str]
    ) -> tuple[Search, dict[str, str]]:
        """Give a search the text tables that it needs, and leave out the facets that the outputs lack."""
        if search.words:
            tables = (self._text_table(made) for made in outputs if made.has_further_texts)
            search = replace(search, text_tables=tuple(tables))
        return search, {name: value for name, value in facets.items() if name in self._any_columns(outputs)}

    def _search(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], start: int, number: int
    ) -> Found:
        search, facets = self._prepare(outputs, search, facets)
        files = self._files(outputs)
        in_file, others = Counter[int](), {name: Counter[str]() for name in FACETS}
        for group in self._tally(outputs, replace(search, order="", is_whole=False)):
            differing = {name for name, value in facets.items() if group[name] != value}
            in_file[group["file_index"]] += 0 if differing else group["n"]
            for name in FACETS:
                if group.get(name) and differing <= {name}:
                    others[name][group[name]] += group["n"]
        counts = {name: values for name, values in others.items() if values}
        if search.order or search.among is not None:
            return Found(self._read_sorted(outputs, search, facets, start, number), in_file.total(), counts)
        skip, most = start, number
        reads = []
        for index, (made, path) in enumerate(files):
            if (taken := min(most, in_file[index] - skip)) > 0:
                where, values = _where(self.columns(made, path), search, facets)
                page = f"{where} LIMIT ? OFFSET ?", [*values, taken, skip]
                reads.append(self._threads.submit(self._read, made, path, search.columns, *page))
                most -= taken
            skip = max(0, skip - in_file[index])
        return Found([record for read in reads for record in read.result()], in_file.total(), counts)

    def _read_sorted(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], start: int, number: int
    ) -> list[Record]:
        """Return one page of the matching records in the order of a score, or else of `search.among`."""
        files, (rows, order, values) = self._files(outputs), self._select_rows(outputs, search, facets)
        query = f"SELECT file_index, file_row_number FROM {rows} ORDER BY {order} LIMIT ? OFFSET ?"
        page = [tuple(row.values()) for row in self._ask(query, [*values, number, start])]

        def read_file(index: int) -> list[Record]:
            rows = [row for other, row in page if other == index]
            where = f"file_row_number IN ({', '.join('?' * len(rows))})"
            return self._read(*files[index], search.columns, where, rows)

        found = self._threads.map(read_file, sorted({index for index, _ in page}))
        records = dict(zip(sorted(page), chain.from_iterable(found), strict=True))
        return [records[place] for place in page]

    def find_position(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str], source: str
    ) -> int | None:
        """Return the number of matches before the record with a name, or None if that record is no match."""
        rows, order, values = self._select_rows(outputs, *self._prepare(outputs, search, facets))
        numbered = f"SELECT source, row_number() OVER (ORDER BY {order}) - 1 AS position FROM {rows}"
        query = f"SELECT min(position) AS position FROM ({numbered}) WHERE source = ?"
        position: int | None = self._ask(query, [*values, source])[0]["position"]
        return position

    def _select_rows(
        self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str]
    ) -> tuple[str, str, list[Any]]:
        """Return the SQL for the matching rows, the SQL for their order, and the parameters of the rows."""
        where, values = _where(self._any_columns(outputs), search, facets)
        tables, order = "read_parquet(?, union_by_name = true)", "file_index, file_row_number"
        arguments: list[Any] = [[self.local(*one) for one in self._files(outputs)]]
        if search.order:
            direction = "DESC" if search.order[0] == "-" else "ASC"
            order = f"{_select_score(search.order.removeprefix('-'))} {direction} NULLS LAST, {order}"
        elif search.among is not None:
            tables += f" JOIN unnest({_NAMES}) WITH ORDINALITY AS ranked(_name, _rank) ON source = _name"
            order = f"_rank, {order}"
            arguments.append(json.dumps(list(dict.fromkeys(search.among))))
        return f"{tables} WHERE {where}", order, [*arguments, *values]

    def list_scores(self, outputs: Sequence[Made]) -> list[str]:
        """Return the sorted names of a stage's scores: the numeric columns of its catalogues."""
        return sorted({name for made in outputs for name in self._scores(made)})

    def named(self, outputs: Sequence[Made], sources: Sequence[str]) -> dict[str, Record]:
        """Look up records by their exact source names. Names that are not found are left out."""
        if not outputs or not sources:
            return {}
        found = self.search(tuple(outputs), Search(among=tuple(sources), is_whole=True), {}, 0, len(sources))
        return {record.row["source"]: record for record in found.records}

    def at(self, made: Made, rows: Sequence[int]) -> list[Record]:
        """Return the records with the given row numbers in an output's catalogue."""
        return self._read(
            made, CATALOGUE, _ON_WALLS, f"file_row_number IN ({', '.join('?' * len(rows))})", rows
        )

    def find_texts(self, outputs: Sequence[Made], ids: Sequence[int]) -> dict[int, list[str]]:
        """Return the texts of the documents with some sample ids. Of several outputs, the last one counts."""
        query = (
            f"SELECT sample_id, texts FROM read_parquet(?) WHERE sample_id IN ({_IDS}) ORDER BY file_index"
        )
        rows = (
            self._ask(query, [list(map(self._text_table, outputs)), _as_list(ids)]) if outputs and ids else []
        )
        return {row["sample_id"]: row["texts"] for row in rows}

    def _text_table(self, made: Made) -> str:
        """Return the local path of the table of an output's texts, which is written on first use."""
        local = self._folder / f"{digest([made.folder, made.content])[:24]}.texts.parquet"
        if not local.exists():
            table = read_document_texts(made.folder, made.manifest)
            storage.publish_bytes(str(local), table_bytes(table))
        return str(local)

    def local(self, made: Made, path: str = CATALOGUE) -> str:
        """Return a local path that DuckDB can read for an output's file: a symlink, or a downloaded copy.

        DuckDB would treat `*` and `[` in the original path as a glob, and would download an extension for S3.
        The catalogue of an output with `details` is joined with theirs on first use.
        """
        if made.details and path == CATALOGUE:
            return self._join_details(made)
        uri = storage.join(made.folder, path)
        local = self._folder / f"{digest([uri, made.content])[:24]}.parquet"
        if local.exists():  # Check before taking the lock, to avoid waiting for another file's download.
            return str(local)
        with self._lock:
            if not local.exists() and storage.is_remote(uri):
                storage.publish_bytes(str(local), storage.read_bytes(uri))
            elif not local.exists():
                # If the file is gone, `file_info` raises an error that names it.
                local.symlink_to(storage.file_info(uri).uri)
        return str(local)

    def _join_details(self, made: Made) -> str:
        """Return the local path of a catalogue with the scores and the rejected records of its `details`."""
        local = self._folder / f"{digest([one.content for one in (made, *made.details)])[:24]}.joined.parquet"
        if not local.exists():
            own = made.asset.key, self.local(replace(made, details=()))
            earlier = [(one.asset.key, self.local(one, path)) for one, path in self._files(made.details)]
            with self._joining:
                if not local.exists():
                    join_catalogues(own, earlier, local)
        return str(local)

    def _columns(self, made: Made, path: str = CATALOGUE) -> list[str]:
        return list(pq.read_schema(self.local(made, path)).names)

    def _list_scores(self, made: Made) -> list[str]:
        try:
            fields = pq.read_schema(self.local(made))
        except pa.ArrowException:
            return []  # The search reports that the catalogue is damaged.
        numeric = (
            one.name for one in fields if pa.types.is_floating(one.type) or pa.types.is_integer(one.type)
        )
        return [name for name in numeric if name not in _NOT_SCORES]

    def _any_columns(self, outputs: Sequence[Made]) -> list[str]:
        """Return the union of the outputs' catalogue columns. Older outputs may lack some columns."""
        return list({name for made in outputs for name in self.columns(made)})

    def _files(self, outputs: Sequence[Made]) -> list[tuple[Made, str]]:
        earlier = [(made, EARLIER) for made in outputs if made.rows.get(EARLIER)]
        return [*((made, CATALOGUE) for made in outputs), *earlier]

    def _count(self, outputs: tuple[Made, ...], search: Search) -> list[Row]:
        """Count the records that match a search, grouped by file and by the values of all facets."""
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
    """Build the SQL `WHERE` condition of a search, and its parameters. User input goes only into those."""
    conditions: list[tuple[str, Sequence[Any]]] = [
        (f'"{name}" = ?', [facets[name]]) for name in FACETS if name in facets
    ]
    names = [name for name in TEXTS if name in columns]
    # The source's caption is searched only if the record has no final text yet.
    if names[:2] == ["text", "caption"]:
        names[:2] = ["coalesce(text, caption)"]
    # The flags ask for a literal, case-insensitive match, which is faster than `lower` and `contains`.
    texts = [f"regexp_matches({name}, ?, 'il')" for name in names]
    for word in search.words.split():
        tests, values = list(texts), list[Any]([word] * len(texts))
        if search.text_tables:
            matches = "regexp_matches(array_to_string(texts, ' '), ?, 'il')"
            tests.append(f"sample_id IN (SELECT sample_id FROM read_parquet(?) WHERE {matches})")
            values += [list(search.text_tables), word]
        condition = " OR ".join(tests) or "false"
        if search.corrected:
            replaced = [id_ for id_, _ in search.corrected if search.are_replaced]
            matching = [id_ for id_, text in search.corrected if word.lower() in text.lower()]
            condition = f"({condition}) AND sample_id NOT IN ({_IDS}) OR sample_id IN ({_IDS})"
            values += [_as_list(replaced), _as_list(matching)]
        conditions.append((condition, values))
    if search.ids is not None:
        conditions.append((f"sample_id IN ({_IDS})", [_as_list(search.ids)]))
    if search.source:
        conditions.append(("regexp_matches(source, ?, 'il')", [search.source]))
    if search.among is not None:
        conditions.append((f"source IN (SELECT unnest({_NAMES}))", [json.dumps(search.among)]))
    if search.limits:
        name, low, high = search.limits
        limits = [-math.inf if low is None else low, math.inf if high is None else high]
        conditions.append((f"{_select_score(name) if name in columns else 'NULL'} BETWEEN ? AND ?", limits))
    if search.packed_in is not None:
        packed = "SELECT sample_id, unnest(packs) AS pack FROM read_parquet(?) WHERE status = 'kept'"
        read = "" if search.packs is None else f"WHERE pack IN ({_IDS})"
        values = [list(search.packed_in), *([] if search.packs is None else [_as_list(search.packs)])]
        conditions.append(
            (f"status = 'kept' AND sample_id IN (SELECT sample_id FROM ({packed}) {read})", values)
        )
    where = " AND ".join(f"({condition})" for condition, _ in conditions)
    return where or "true", [value for _, values in conditions for value in values]


def _as_list(numbers: Sequence[int]) -> str:
    """Format numbers as the parameter of `_IDS`. DuckDB converts a long Python list very slowly."""
    return f"[{','.join(map(str, numbers))}]"


def _select_score(name: str) -> str:
    """Return the SQL expression for a score, with NaN as null. A plug-in's column may have any name."""
    quoted = name.replace('"', '""')
    return f"""nullif("{quoted}"::DOUBLE, 'nan'::DOUBLE)"""
