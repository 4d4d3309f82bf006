"""Two kinds of stage that every family has: measure records, and decide which to keep.

`measure` reads the records of a drop and stores their measures. It applies no threshold, so changing a
threshold does not decode anything again. `publish_decided` publishes decisions made from stored measures
alone. `writing.py` then publishes the kept records as documents.

A record that crashes its worker or raises an exception is marked `errored`, and does not affect the other
records. If most records error, the cause is probably not in the data, so the run fails. A record whose file
changes during the run is also `errored`, with the reason `source_changed`, but never fails the run.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, cast

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import is_disk_full
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts, count_rows
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_manifest, read_table
from nextscale.infra.outputs.splits import REASONS, SPLIT, TEST
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.attempts import (
    DEATHS_OF_ONE,
    UNEXPECTED,
    WORKER_DIED,
    Attempts,
    Parts,
    Span,
    close_attempts,
    die,
    new_session,
)
from nextscale.jobs.common.runtime.unit_progress import count_reused, track
from nextscale.jobs.common.runtime.units import TRIES_IF_COUNTED, Unit, run_units
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    EARLIER,
    ERRORED,
    drop_empty_columns,
    in_order,
    list_changed,
    publish_stage,
    read_parts,
    reject,
    rejected_before,
)
from nextscale.jobs.curate.forgotten import REASON, ForgottenImages, read_signatures
from nextscale.jobs.curate.unchanged import KEYS, UnchangedRecords, hash_record
from nextscale.jobs.curate.unchanged import SUFFIX as SUFFIX
from nextscale.jobs.ingest.sources import AnyRecord, VideoRecord, has_content
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.file_keys import FileKeys
from nextscale.jobs.ingest.sources.importing import hash_job, split_large_files
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file, make_changed_record
from nextscale.jobs.ingest.sources.places import video_of
from nextscale.jobs.ingest.sources.read import erase_records, import_drafts, load_records, read_records
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import (
    Shard,
    get_listed_name,
    publish_shards,
    read_shards,
    without_versions,
)

_SPLIT = pa.field(SPLIT, pa.string())

Row = dict[str, Any]


@dataclass(frozen=True)
class Measures[R: AnyRecord]:
    """The functions and the schema that define how one family's records are read and measured."""

    record: type[R]
    source: Source
    max_bytes: int
    """The size above which an image, a video or a text is rejected without being read."""
    row: Callable[[R, Shard], Row]
    """A function that measures a record and returns its catalogue row.

    The row of an unusable record has a `reason`, which comes from the source or from decoding.
    """
    schema: pa.Schema
    """The columns of a row: `sample_id`, `source`, `reason`, `detail` and the measures.

    `write` also needs the columns `shard` and `bytes`.
    """
    hidden: tuple[str, ...] = ()
    """The columns that are stored only in the per-shard tables, because they are too large for the catalogue.
    """
    split: Callable[[R], Iterable[R]] = lambda record: (record,)
    """A function that splits a record into records that are measured separately, such as a video's clips."""
    optional: tuple[pa.Field, ...] = ()
    """Further columns, which are stored only if some row has a value. Other outputs then keep their bytes."""
    complete: Callable[[Iterable[Row]], Iterable[Row]] = lambda rows: rows
    """A function that adds the measures which are faster to compute for many rows at once."""

    def import_shard(self, shard: Shard, key: int | None) -> Iterator[Draft]:
        """Yield a shard's drafts. Nothing is decoded, because a crash here gives up the whole shard."""
        return import_drafts(self.source, shard, self.max_bytes, key)

    def read(self, shard: Shard) -> Iterator[R]:
        """Yield a shard's records one at a time, in a fixed order, without storing anything."""
        return cast(Iterator[R], read_records(self.source, shard, self.max_bytes))

    @property
    def full_schema(self) -> pa.Schema:
        """The schema with the optional columns, which always include `split`."""
        return pa.schema([*self.schema, *self.optional, _SPLIT])


def measure(
    spec: JobSpec[Any], report: Reporter, measures: Measures[Any], noun: str
) -> tuple[pa.Table, list[FileEntry]]:
    """Measure every record of the drop, shard by shard, and reject only the records that cannot be read.

    The job's only input is the listing of the records. This function publishes `data/<shard>.scores.parquet`
    and the catalogue.

    Returns:
        The catalogue, and the entries of all published files, to pass to `commit`.

    Raises:
        UserError: most records errored.
    """
    if spec.version in spec.earlier_versions:
        # An incomplete output of older code is being repeated. That code's rows must not be mixed with new
        # rows, because their MinHash signatures, for example, may not be comparable.
        spec = spec.model_copy(update={"cache": None, "earlier": ()})
    output = Output(spec.output)
    ((folder,),) = spec.inputs.values()
    shards = split_large_files(spec, report, measures.source, read_shards(folder), measures.max_bytes)
    images = ForgottenImages(read_signatures(spec.forgotten)) if spec.forgotten else None
    if images:
        measures = replace(measures, row=partial(_measure_unless_forgotten, measures, images))
    is_counted = all(shard.records for shard in shards)
    units = [Unit(shard.name, shard, shard.records if is_counted else 1) for shard in shards]
    unchanged = UnchangedRecords(spec, measures.record, measures.full_schema, images)
    work = partial(
        measure_shard,
        output=output,
        measures=measures,
        session=new_session(),
        unchanged=unchanged,
        salt=hash_job(spec),
    )
    counted = noun if is_counted else "shards"
    receipts = run_units(output, units, work, report, spec.resources, noun=counted, tries=TRIES_IF_COUNTED)
    close_attempts(output, report)
    files = [file for receipt in receipts for file in receipt.files]
    scores = read_parts(spec.output, files, _drop_fields(measures.full_schema, measures.hidden))
    catalogue = in_order(_set_status(scores))
    _check_errors(output, receipts, catalogue, noun, report)
    if images:
        _report_recognised(catalogue, images, report)
        _erase_forgotten(catalogue, measures.source, shards)
    published = [
        output.publish_table(CATALOGUE, catalogue),
        publish_shards(output, without_versions(shards)),
    ]
    # A plain listing has no catalogue, but a download stage has one with the records that it rejected.
    if storage.exists(storage.join(folder, CATALOGUE)):
        earlier = rejected_before(folder)
        # A download has one checksum, for example, whereas an edit has a list of them.
        unlike = [
            one.name
            for one in catalogue.schema
            if one.name in earlier.column_names and earlier.field(one.name).type != one.type
        ]
        published.append(output.publish_table(EARLIER, earlier.drop_columns(unlike)))
    return catalogue, [*published, *files]


def read_scores(folder: str, schema: pa.Schema, without: tuple[str, ...] = ()) -> pa.Table:
    """Read the stored measures of a drop's usable records (the rows without a reason), sorted by source."""
    files = [file for file in read_manifest(folder).files if file.path.endswith(SUFFIX)]
    return read_parts(folder, files, _drop_fields(schema, without).append(_SPLIT), only_usable=True)


def read_record_order(folder: str, shard: Shard) -> list[str]:
    """Return the names of a shard's records in the order of the source, from a measuring stage's output."""
    table = read_table(storage.join(folder, f"data/{shard.name}{SUFFIX}"), ["source"])
    return cast(list[str], table["source"].to_pylist())


def publish_decided(
    spec: JobSpec[Any],
    report: Reporter,
    catalogue: pa.Table,
    folder: str,
    figures: dict[str, Any],
    noun: str,
    more: tuple[FileEntry, ...] = (),
) -> Manifest:
    """Publish the catalogue and the manifest of a stage that keeps or rejects records by stored measures.

    `folder` is the finished input stage. `figures` becomes the manifest's metadata, and `more` lists any
    other files that the stage has published.
    """
    report.progress(len(catalogue), len(catalogue), noun)
    files = [*publish_stage(Output(spec.output), catalogue, folder), *more]
    return commit(spec, files, count_rows(catalogue), figures)


def _check_errors(
    output: Output, receipts: list[Receipt], catalogue: pa.Table, noun: str, report: Reporter
) -> None:
    """Log the number of errored records, or fail the run if most records errored.

    Before failing, the receipts of the affected units are removed, so that the next run measures them again.

    Raises:
        UserError: most records errored.
    """
    counts = sum((receipt.counts for receipt in receipts), Counts())
    errored = counts.errored - len(list_changed(catalogue))
    if errored <= max(1, counts.total // 2):
        if errored:
            again = f"to retry them, remove {output.uri}"
            report.log(f"{errored} {noun} could not be measured; the catalogue says why; {again}")
        return
    failed = [receipt for receipt in receipts if receipt.counts.errored]
    rows = catalogue.select(["source", "reason", "detail"]).to_pylist()
    first = next(row for row in rows if row["reason"] in ERRORED - {SOURCE_CHANGED})
    for receipt in failed:
        output.forget_unit(receipt.unit)
    why = f"{first['reason']}: {first['detail']}"
    what = f"{errored} of {counts.total} {noun} could not be measured, the first because of {why}"
    raise UserError(what, first["source"], "Fix the cause and run again")


def measure_shard(
    unit: Unit[Shard],
    output: Output,
    measures: Measures[Any],
    session: str,
    unchanged: UnchangedRecords | None = None,
    salt: str = "",
) -> Receipt:
    """Import the records of one shard, measure those that are not `unchanged`, and publish their table."""
    shard, attempts = unit.payload, Attempts(output, unit.name, session)
    keys = FileKeys(measures.source, shard, salt)
    work = _ShardWork(measures, shard, unchanged, keys, keys.hash_shard())
    if died_before := attempts.died_before:
        table = pa.concat_tables(
            _measure_isolating_crashes(work, output, attempts), promote_options="default"
        )
    elif unchanged and (table := unchanged.find_shard(work.key, shard.name)) is not None:
        count_reused(len(table))
    else:
        attempts.begin("shard")
        table = work.measure_span()
    row_keys = table[KEYS.name].to_pylist()
    table = drop_empty_columns(
        table.drop_columns(KEYS.name), [SPLIT, *(one.name for one in measures.optional)]
    )
    entry, counts = output.publish_table(f"data/{unit.name}{SUFFIX}", table), count_rows(_set_status(table))
    if unchanged:
        is_whole = not (counts.errored or died_before or work.key in work.changed)
        unchanged.remember(entry.sha256, row_keys, work.key if is_whole else None)
    return Receipt(unit=unit.name, files=(entry,), counts=counts)


@dataclass
class _ShardWork:
    """The measuring of one shard. `key` is the key of all its files, if it has one."""

    measures: Measures[Any]
    shard: Shard
    unchanged: UnchangedRecords | None
    keys: FileKeys
    key: int | None
    changed: set[int] = field(default_factory=set)
    """The keys whose files have changed while they were read."""

    def measure_span(self, start: int = 0, end: int | None = None) -> pa.Table:
        """Measure the records from index `start` to `end`, without holding all their media in memory."""
        measures, read = self.measures, [self.key] if self.key else []
        drafts = islice(measures.import_shard(self.shard, self.key), start, end)
        found: deque[_Found] = deque()  # The loading runs ahead of the measuring.

        def iter_needed() -> Iterator[Draft]:
            for draft in drafts:
                found.append(self._look_up(draft))
                yield Draft(draft.record) if found[-1].rows else draft

        def iter_rows() -> Iterator[Row]:
            for record in track(load_records(measures.source, self.shard, iter_needed(), measures.max_bytes)):
                files, rows, content = found.popleft()
                if not rows:
                    read.extend(filter(None, [files]))
                    rows, content = self._reuse_or_measure(record)
                else:
                    count_reused(len(rows))
                is_reusable = ERRORED.isdisjoint(row.get("reason") for row in rows)
                for number, row in enumerate(rows):
                    keys = [len(rows), content, files] if is_reusable and not number else None
                    yield row | {"shard": self.shard.name, KEYS.name: keys}

        rows = list(measures.complete(iter_rows()))
        self.changed |= self.keys.find_changed(read) if self.unchanged else set()
        for keys in (row[KEYS.name] for row in rows if self.changed and row[KEYS.name]):
            keys[2] = None if keys[2] in self.changed else keys[2]
        return pa.Table.from_pylist(rows, schema=measures.full_schema.append(KEYS))

    def _look_up(self, draft: Draft) -> _Found:
        if not (self.unchanged and (files := self.keys.hash_draft(draft))):
            return _Found(None, [], None)
        return _Found(files, *self.unchanged.find_rows(files, draft.record, is_loaded=False))

    def _reuse_or_measure(self, record: AnyRecord) -> tuple[list[Row], int | None]:
        """Return a loaded record's rows, with the key of its content if they may be reused by that key."""
        key = hash_record(record, self.shard.part)
        if self.unchanged and (rows := self.unchanged.find_rows(key, record, is_loaded=True)[0]):
            count_reused(len(rows))
            return rows, key
        rows = list(_measure_record(self.measures, record, self.shard))
        # Only a video is read again while it is measured, so its file may have changed since the hash.
        has_changed = isinstance(record, VideoRecord) and hash_record(record, self.shard.part) != key
        return rows, None if has_changed or any(row.get("reason") == REASON for row in rows) else key


class _Found(NamedTuple):
    """The key of a draft's files, with any earlier rows and the key of their content."""

    files: int | None
    rows: list[Row]
    content: int | None


def _erase_forgotten(catalogue: pa.Table, source: Source, shards: list[Shard]) -> None:
    """Delete what the import has copied of the records that were taken down."""
    rows = catalogue.filter(pc.equal(catalogue["reason"], REASON))
    names = frozenset(map(video_of, rows["source"].to_pylist()))
    affected = set(rows["shard"].to_pylist()) if len(rows) else set()
    for shard in {get_listed_name(one.name): one for one in shards if one.name in affected}.values():
        erase_records(source, shard, names)


def _measure_isolating_crashes(work: _ShardWork, output: Output, attempts: Attempts) -> list[pa.Table]:
    """Measure a shard on which a worker crashed earlier, isolating the records that cause crashes."""
    shard, measures = work.shard, work.measures
    if attempts.deaths_in_a_row("read") >= DEATHS_OF_ONE:
        # The name includes the shard, because one file can have several unreadable shards.
        place = f"{shard.files[0].uri}#{shard.name}-unread"
        lost = (f"{place}-{number:09d}" for number in range(max(1, shard.records)))
        return [_make_crashed_rows(measures, shard, lost, "reading the shard")]
    attempts.begin("read")
    sources = [draft.record.source for draft in measures.import_shard(shard, work.key)]
    return attempts.work(
        Span(0, len(sources)),
        Parts(output, shard.name, _identity, _identity),
        lambda span: work.measure_span(span.start, span.end),
        lambda span: _make_crashed_rows(
            measures, shard, iter(sources[span.start : span.end]), "measuring it alone"
        ),
    )


def _measure_record(measures: Measures[Any], record: AnyRecord, shard: Shard) -> Iterator[Row]:
    """Split a record into its parts, and yield each part's row. An error in one part spares the others."""
    split = {SPLIT: record.split} if record.split else {}
    # A test record is measured before it is rejected, so that its copies in the training data can be found.
    if record.reason == REASONS[TEST] and has_content(record):
        rows = _measure_record(measures, record.with_fields(reason=None, detail=None), shard)
        left_out = {"reason": record.reason, "detail": record.detail}
        yield from (row if row.get("reason") else row | left_out for row in rows)
        return
    parts = iter(measures.split(record))
    while True:
        part = record
        try:
            part = next(parts)
            row = measures.row(part, shard)
        except StopIteration:
            return
        except MemoryError:
            die()
        except Exception as error:
            row = measures.row(_explain_failure(measures.record, part, error), shard)
        yield row | split


def _explain_failure[R: AnyRecord](kind: type[R], record: AnyRecord, error: Exception) -> R:
    """Build the errored record that replaces a record whose measurement raised an exception.

    Raises:
        Exception: `error` itself, if the record is not its cause, as when the disk has failed.
    """
    # Readers do not open videos, so a video that has vanished is noticed only here.
    if isinstance(record, VideoRecord) and is_missing_file(error):
        return make_changed_record(kind, record.source)
    is_of_disk = isinstance(error, OSError) and error.errno and type(error).__module__ == "builtins"
    if is_of_disk or is_disk_full(error) or isinstance(error, UserError):
        raise error
    detail = " ".join(f"{type(error).__name__}: {error}".split())[:200]
    return kind(record.source, reason=UNEXPECTED, detail=detail)


def _measure_unless_forgotten(
    measures: Measures[Any], images: ForgottenImages, record: AnyRecord, shard: Shard
) -> Row:
    """Measure a record, but return only its name, id and the reason `forgotten` if it was taken down."""
    row = measures.row(record, shard)
    if not images.has(row, record):
        return row
    return measures.row(measures.record(record.source, reason=REASON), shard) | {
        "sample_id": row["sample_id"]
    }


def _report_recognised(catalogue: pa.Table, images: ForgottenImages, report: Reporter) -> None:
    """Name the records that are left out as forgotten, although they differ from every forgotten record."""
    rows = catalogue.filter(pc.equal(catalogue["reason"], REASON)).select(["sample_id", "source"]).to_pylist()
    if names := [row["source"] for row in rows if row["sample_id"] not in images.ids]:
        report.log(
            f"records that stay out, because they have a file of a forgotten record: {len(names):,}, "
            f"such as {', '.join(names[:3])}"
        )


def _make_crashed_rows(measures: Measures[Any], shard: Shard, sources: Iterator[str], doing: str) -> pa.Table:
    """Build errored rows with the reason `worker_died` for records that repeatedly crashed workers."""
    detail = f"{DEATHS_OF_ONE} workers died while {doing}; a worker with more memory may succeed"
    lost = (measures.record(source, reason=WORKER_DIED, detail=detail) for source in sources)
    rows = [measures.row(record, shard) for record in lost]
    return pa.Table.from_pylist(rows, schema=measures.full_schema.append(KEYS))


def _identity(table: pa.Table) -> pa.Table:
    return table


def _set_status(scores: pa.Table) -> pa.Table:
    """Set each row's status from its reason, so that only rows without a reason are kept."""
    return reject(scores, scores["reason"].to_pylist(), scores["detail"].to_pylist())


def _drop_fields(schema: pa.Schema, names: tuple[str, ...]) -> pa.Schema:
    return pa.schema([field for field in schema if field.name not in names])
