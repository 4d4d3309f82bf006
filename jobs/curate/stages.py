"""Two kinds of stage that every family has: measure records, and decide which to keep.

`measure` reads the records of a drop and stores their measures. It applies no threshold, so changing a
threshold does not decode anything again. `publish_decided` publishes decisions made from stored measures
alone. `writing.py` then publishes the kept records as documents.

A record that crashes its worker or raises an exception is marked `errored`, and does not affect the other
records. If most records error, the cause is probably not in the data, so the run fails. A record whose file
changes during the run is also `errored`, with the reason `source_changed`, but never fails the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Any, cast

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
from nextscale.jobs.common.runtime.earlier import ROW_RANGES, Earlier, earlier_row_ranges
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
from nextscale.jobs.curate.forgotten import REASON, ForgottenImages, read_signatures, rename_embedded
from nextscale.jobs.curate.once import Work, once
from nextscale.jobs.curate.record_keys import hash_record
from nextscale.jobs.curate.unchanged import RANGE, Rows, UnchangedFiles, join_rows
from nextscale.jobs.curate.unchanged import SUFFIX as SUFFIX
from nextscale.jobs.ingest.sources import AnyRecord, Record, VideoRecord
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file, make_changed_record
from nextscale.jobs.ingest.sources.places import video_of
from nextscale.jobs.ingest.sources.selection.rows import has_content
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards, read_shards, without_versions

_SPLIT = pa.field(SPLIT, pa.string())

Row = dict[str, Any]


@dataclass(frozen=True)
class Measures[R: AnyRecord]:
    """The functions and the schema that define how one family's records are read and measured."""

    record: type[R]
    read: Callable[[Shard], Iterator[R]]
    """A function that yields a shard's records one at a time, in a fixed order.

    It must not decode anything, because the whole shard is given up if reading crashes the workers.
    """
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
    find_earlier: Callable[[R, int], list[Row] | None] = lambda _record, _key: None
    """A function that returns a record's rows in an earlier output, given its `hash_record`, or else None."""
    split_shards: Callable[[list[Shard], str | None], list[Shard]] = lambda shards, _cache: shards
    """A function that splits a drop's listed shards for this and later stages, given the home's cache."""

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
    shards = measures.split_shards(read_shards(folder), spec.cache)
    takedowns = storage.sha256(spec.forgotten) if spec.forgotten and spec.cache else ""
    images = ForgottenImages(read_signatures(spec.forgotten)) if spec.forgotten else None
    measured = earlier_row_ranges(spec.earlier, is_cheap=measures.record is Record)
    measures = replace(measures, find_earlier=partial(_find_earlier, measured, images))
    if images:
        measures = replace(measures, row=partial(_measure_unless_forgotten, measures, images))
    is_counted = all(shard.records for shard in shards)
    units = [Unit(shard.name, shard, shard.records if is_counted else 1) for shard in shards]
    session = new_session()
    work = once(spec, partial(measure_shard, output=output, measures=measures, session=session))
    if spec.cache:
        unchanged = UnchangedFiles(spec, measures.record, measures.full_schema, takedowns, images)
        work = partial(_update_shard, output, measures, session, unchanged, work)
    counted = noun if is_counted else "shards"
    receipts = run_units(output, units, work, report, spec.resources, noun=counted, tries=TRIES_IF_COUNTED)
    close_attempts(output, report)
    files = [file for receipt in receipts for file in receipt.files]
    scores = read_parts(spec.output, files, _drop_fields(measures.full_schema, measures.hidden))
    catalogue = in_order(_set_status(scores))
    _check_errors(output, receipts, catalogue, noun, report)
    if images:
        _report_recognised(catalogue, images, report)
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


def _update_shard(
    output: Output,
    measures: Measures[Any],
    session: str,
    unchanged: UnchangedFiles,
    read_all: Work,
    unit: Unit[Shard],
) -> Receipt:
    """Publish a shard's table, reading only the files that have no earlier rows.

    `read_all` processes the shard instead if none of its files is known, or if a worker has crashed on it.
    """
    bundles, receipt = unchanged.split(unit.payload), None
    reused = unchanged.find(bundles)
    if reused and not (attempts := Attempts(output, unit.name, session)).died_before:
        parts: dict[int, Rows] | None = reused
        if others := [number for number in range(len(bundles.keys)) if number not in reused]:
            attempts.begin("shard")
            new = _measure_span(measures, bundles.select(others))
            spans = bundles.locate_rows(new["source"].to_pylist())
            parts = None if spans is None else reused | {at: Rows(new, span) for at, span in spans.items()}
        if parts:
            count_reused(sum(len(rows.span) for rows in reused.values()))
            table = join_rows((parts[number] for number in sorted(parts)), unit.name)
            receipt = _publish_shard(unit, output, measures, table)
    if receipt is None:
        receipt, reused = read_all(unit), {}
    unchanged.remember(bundles, reused, receipt)
    return receipt


def measure_shard(unit: Unit[Shard], output: Output, measures: Measures[Any], session: str) -> Receipt:
    """Measure the records of one shard and publish their table."""
    attempts = Attempts(output, unit.name, session)
    if attempts.died_before:
        table = pa.concat_tables(
            _measure_isolating_crashes(unit, output, measures, attempts), promote_options="default"
        )
    else:
        attempts.begin("shard")
        table = _measure_span(measures, unit.payload)
    return _publish_shard(unit, output, measures, table)


def _publish_shard(unit: Unit[Shard], output: Output, measures: Measures[Any], table: pa.Table) -> Receipt:
    ranges = [[one[0], start, one[1]] for start, one in enumerate(table[RANGE.name].to_pylist()) if one]
    table = table.drop_columns(RANGE.name)
    table = drop_empty_columns(table, [SPLIT, *(field.name for field in measures.optional)])
    entry = output.publish_table(f"data/{unit.name}{SUFFIX}", table)
    counts = count_rows(_set_status(table))
    return Receipt(unit=unit.name, files=(entry,), counts=counts, metadata={ROW_RANGES: ranges})


def _measure_isolating_crashes(
    unit: Unit[Shard], output: Output, measures: Measures[Any], attempts: Attempts
) -> list[pa.Table]:
    """Measure a shard on which a worker crashed earlier, isolating the records that cause crashes."""
    shard = unit.payload
    if attempts.deaths_in_a_row("read") >= DEATHS_OF_ONE:
        # The name includes the shard, because one file can have several unreadable shards.
        place = f"{shard.files[0].uri}#{shard.name}-unread"
        lost = (f"{place}-{number:09d}" for number in range(max(1, shard.records)))
        return [_make_crashed_rows(measures, shard, lost, "reading the shard")]
    attempts.begin("read")
    sources = [record.source for record in measures.read(shard)]
    return attempts.work(
        Span(0, len(sources)),
        Parts(output, unit.name, _identity, _identity),
        lambda span: _measure_span(measures, shard, span.start, span.end),
        lambda span: _make_crashed_rows(
            measures, shard, iter(sources[span.start : span.end]), "measuring it alone"
        ),
    )


def _measure_span(measures: Measures[Any], shard: Shard, start: int = 0, end: int | None = None) -> pa.Table:
    """Measure a shard's records from index `start` to `end`, without holding them all in memory."""
    records = islice(measures.read(shard), start, end)
    rows = (row for record in track(records) for row in _reuse_or_measure(measures, record, shard))
    return pa.Table.from_pylist(list(measures.complete(rows)), schema=measures.full_schema.append(RANGE))


def _reuse_or_measure(measures: Measures[Any], record: AnyRecord, shard: Shard) -> list[Row]:
    """Return a record's rows from an earlier output if the record is unchanged, or else measure it."""
    key = hash_record(record, shard.part)
    if key is not None and (earlier := measures.find_earlier(record, key)):
        rows = [row | {"shard": shard.name} for row in earlier]
        count_reused(len(rows))
    else:
        rows = list(_measure_record(measures, record, shard))
        # Only a video is read again while it is measured, so its file may have changed since the hash.
        if isinstance(record, VideoRecord) and hash_record(record, shard.part) != key:
            return rows
    if key is not None and rows and all(row.get("reason") not in (*ERRORED, REASON) for row in rows):
        rows[0][RANGE.name] = [key, len(rows)]
    return rows


def _find_earlier(
    earlier: Earlier[list[Row]], images: ForgottenImages | None, record: AnyRecord, key: int
) -> list[Row] | None:
    """Return a record's rows in an earlier output under its current name, unless it was taken down."""
    if not (rows := earlier.get(key)):
        return None
    name = rows[0]["source"]
    name = name if name == record.source else video_of(name)
    if name != record.source:
        # The sample id and the detail of an unusable record may depend on its name.
        if any(row["reason"] not in (None, REASONS[TEST]) for row in rows):
            return None
        rows = [row | {"source": record.source + row["source"].removeprefix(name)} for row in rows]
        rows = [rename_embedded(row, name, record.source) for row in rows]
    return None if images and any(images.has(row, record) for row in rows) else rows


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
    return pa.Table.from_pylist(rows, schema=measures.full_schema.append(RANGE))


def _identity(table: pa.Table) -> pa.Table:
    return table


def _set_status(scores: pa.Table) -> pa.Table:
    """Set each row's status from its reason, so that only rows without a reason are kept."""
    return reject(scores, scores["reason"].to_pylist(), scores["detail"].to_pylist())


def _drop_fields(schema: pa.Schema, names: tuple[str, ...]) -> pa.Schema:
    return pa.schema([field for field in schema if field.name not in names])
