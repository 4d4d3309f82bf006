"""The stages <family>/score_<name> and t2i/described: call a plug-in on each usable record of a drop.

The plug-in gets every usable record regardless of any limit, so changing a limit never calls it again. A
batch never spans two units, so an interrupted run gives the same values. A record on which the plug-in fails
is `errored`.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.families import families_with_records
from nextscale.infra.files import storage
from nextscale.infra.files.caches import write_entry
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import CATALOGUE, MEASURED_FIELDS, PLUGIN_FAILED, count_rows
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, digest
from nextscale.infra.plugins import return_values
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import histogram
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.common.runtime.decoding import decoding_threads
from nextscale.jobs.common.runtime.earlier import Earlier, earlier_rows
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.ray_units import require_gpus
from nextscale.jobs.common.runtime.unit_progress import count_reused, track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import (
    CHANGED_OUTCOME,
    in_order,
    kept_rows,
    quantiles,
    read_catalogue,
    read_parts,
    reject,
)
from nextscale.jobs.curate.originals import Row, ShardRows, cut, plan_units
from nextscale.jobs.curate.scores.builtin_settings import Unsafe, Watermark
from nextscale.jobs.curate.scores.inputs import OTHER_FRAMES, Item, read_items
from nextscale.jobs.curate.scores.settings import PerRecordSettings, score_name
from nextscale.jobs.curate.show import show
from nextscale.jobs.ingest.fetch.rounds import Pointer, read_pointer
from nextscale.jobs.ingest.sources import UNREADABLE
from nextscale.jobs.ingest.sources.shards import read_shards

BATCH_PIXELS = 100_000_000
"""The maximum number of pixels in a batch, which is about 300 MB. Batches of large images are cut short."""

_TEXTS = ("captions", "texts")
"""The parameter names through which a plug-in can request the text of each image."""

_MAX_LABELS = 100
"""The number of most frequent labels (texts that come with a score) that the manifest counts."""

_SUFFIX = ".values.parquet"
_METADATA_CHECKSUM = "metadata_checksum"
"""The name of the column that holds a checksum of a record's metadata, for plug-ins that score metadata.

It is stored in the units' tables, so that an old score is not reused after the metadata has changed. The
sample id would not show that, because it does not depend on the metadata. For other plug-ins, a clip has the
checksum of its candidate frames' times there, because a score must cover the frames that a document shows.
"""

_CANDIDATES = "candidate_times"
"""The column of `jobs.curate.video.candidates`, which is not imported because only videos need that code."""

_NOT_NEEDED = ("signature", "sentence_hashes", "truth")
_IDENTIFY = ("source", "sample_id", "sha256", "metadata")


def run(spec: JobSpec[PerRecordSettings], report: Reporter) -> Manifest:
    """Call the plug-in for every record that the input stage kept, and publish the values as a catalogue.

    Raises:
        UserError: the plug-in cannot be loaded, or fails for most records.
    """
    ((folder,),) = spec.inputs.values()
    return _score(spec, report, folder, Caller)


def _score(spec: JobSpec[PerRecordSettings], report: Reporter, folder: str, worker: type[Caller]) -> Manifest:
    """Call a scoring or captioning plug-in on the records that the input stage in `folder` kept.

    The values are published as a catalogue. A score also gets a histogram.
    """
    output = Output(spec.output)
    kept = kept_rows(read_catalogue(folder))
    rows = kept.select([name for name in kept.column_names if name not in _NOT_NEEDED]).to_pylist()
    units = plan_units(rows, read_shards(folder), None)
    if units:
        require_gpus(spec.resources, spec.settings.plugin.target)
    plugin = spec.settings.plugin
    if not plugin.gpus and spec.inference.device == "cuda":
        report.log(f"{plugin.target} runs on CPUs; for GPUs, set its `gpus`")
    arguments = spec, earlier_rows(spec.earlier, _SUFFIX)
    receipts = run_units(output, units, worker, report, spec.resources, arguments=arguments, noun="records")
    files, schema = [file for receipt in receipts for file in receipt.files], _schema(spec)
    values = read_parts(spec.output, files, schema)
    catalogue = in_order(reject(values, values["reason"].to_pylist(), values["detail"].to_pylist()))
    _raise_if_most_failed(spec, catalogue, receipts)
    figures: dict[str, Any] = {}
    if (name := score_name(spec.asset)) and len(found := catalogue[name].drop_null()):
        show(output, report, "scores", histogram(found.to_numpy(), f"Score: {name}", name))
        figures = {"quantiles": {name: quantiles(found)}}
    if label := plugin._label:
        figures["labels"] = {
            label: dict(Counter(catalogue[label].drop_null().to_pylist()).most_common(_MAX_LABELS))
        }
    return commit(spec, [output.publish_table(CATALOGUE, catalogue), *files], count_rows(catalogue), figures)


def _schema(spec: JobSpec[PerRecordSettings]) -> pa.Schema:
    name, label = score_name(spec.asset), spec.settings.plugin._label
    return pa.schema(
        [
            *MEASURED_FIELDS,
            (name, pa.float64()) if name else ("text", pa.string()),
            *([(label, pa.string())] if label else []),
        ]
    )


def _raise_if_most_failed(
    spec: JobSpec[PerRecordSettings], catalogue: pa.Table, receipts: list[Receipt]
) -> None:
    """Raise a `UserError` if the plug-in failed for most records, and let the next run retry their units."""
    failed = catalogue.filter(pc.equal(catalogue["reason"], PLUGIN_FAILED))
    if len(failed) <= max(1, len(catalogue) // 2):
        return
    for receipt in receipts:
        if receipt.counts.errored:
            Output(spec.output).forget_unit(receipt.unit)
    source, detail = (failed[name][0].as_py() for name in ("source", "detail"))
    what = f"{len(failed)} of {len(catalogue)} records errored, first {source}: {detail}"
    raise UserError(what, spec.settings.plugin.target, "Fix the plug-in")


class _UnreadableError(Exception):
    """The error for a record whose metadata cannot be read."""


class Caller:
    """A worker that loads a scoring or captioning plug-in on first use, and calls it on each unit."""

    def __init__(self, spec: JobSpec[PerRecordSettings], earlier: Earlier[Row] | None = None) -> None:
        self._spec, self._plugin, self._earlier = spec, spec.settings.plugin, earlier
        self._family = spec.asset.partition("/")[0]
        is_text = self._family in families_with_records("text", "dialogue")
        self._first = self._plugin.of or ("text" if is_text else "image")

    def __call__(self, unit: Unit[ShardRows]) -> Receipt:
        """Publish the plug-in's values for a unit as `data/<unit>.values.parquet`, cached if possible."""
        spec, output = self._spec, Output(self._spec.output)
        if spec.cache is None:
            return self._publish(unit)
        made_by = digest([spec.asset, spec.version, as_compared(self._plugin)])[:16]
        rows = [[*map(row.get, _IDENTIFY), *(row.get(_CANDIDATES) or ())] for row in unit.payload.rows]
        content = digest([unit.name, rows])
        place = storage.join(spec.cache, "plugins", made_by, f"{content[:32]}.json")
        return _run_cached(place, output, lambda: self._publish(unit))

    def _publish(self, unit: Unit[ShardRows]) -> Receipt:
        schema = _schema(self._spec)
        columns = schema.names[schema.names.index("shard") + 1 :]
        found = {row["source"]: self._find_earlier_row(row) for row in unit.payload.rows}
        count_reused(sum(map(bool, found.values())))
        if left := tuple(row for row in unit.payload.rows if not found[row["source"]]):
            values = track(self._values(replace(unit.payload, rows=left)), len(left))
            found |= {row["source"]: _outcome(columns, value) for row, value in values}
        rows = [(found[row["source"]] or CHANGED_OUTCOME) | self._identity(row) for row in unit.payload.rows]
        if self._first == "metadata" or any(_METADATA_CHECKSUM in row for row in rows):
            schema = schema.append(pa.field(_METADATA_CHECKSUM, pa.string()))
        table = pa.Table.from_pylist(rows, schema=schema)
        entry = Output(self._spec.output).publish_table(f"data/{unit.name}{_SUFFIX}", table)
        counts = count_rows(reject(table, table["reason"].to_pylist(), table["detail"].to_pylist()))
        return Receipt(unit=unit.name, files=(entry,), counts=counts)

    def _identity(self, row: Row) -> Row:
        identity = {name: row[name] for name in ("sample_id", "source", "shard")}
        if self._first == "metadata":
            return identity | {_METADATA_CHECKSUM: digest(row.get("metadata"))[:16]}
        return identity | (
            {_METADATA_CHECKSUM: digest(row[_CANDIDATES])[:16]} if row.get(_CANDIDATES) else {}
        )

    def _find_earlier_row(self, row: Row) -> Row | None:
        """Return the record's row from an earlier output if the plug-in's input was the same, else None."""
        found = self._earlier.get(row["sample_id"]) if self._earlier else None
        if found is None or found.get(_METADATA_CHECKSUM) != self._identity(row).get(_METADATA_CHECKSUM):
            return None
        return found if found["source"] == row["source"] or "names" not in self._extra_parameters else None

    def _values(self, part: ShardRows) -> Iterator[tuple[Row, Any]]:
        """Run the plug-in in batches, and yield each row with its value or its error.

        The value is None for a dialogue that has no image to score.
        """
        items = read_items(self._family, part, self._spec.settings, self._first in ("image", "file"))
        batches = (
            batch
            for some in cut(items, lambda _: 1, self._plugin.batch_size)
            for batch in cut(some, self._pixels, BATCH_PIXELS)
        )
        # Read this before the threads start, because only one thread may talk to the plug-in's host.
        asked, prepare = self._extra_parameters, self._prepare

        def decode(batch: list[Item]) -> list[tuple[Row, Any]]:
            return [(item.row, self._inputs(item, asked)) for item in batch]

        def load(batch: list[Item]) -> Load:
            pixels = list(map(self._pixels, batch))
            # Prepared images are small, so only the record that is being decoded counts.
            return Load(1, 3 * (max(pixels) if prepare else sum(pixels)))

        threads = decoding_threads(self._plugin.gpus > 0)
        for inputs in ahead(batches, decode, load, threads + 1, threads):
            ready = [one for _, one in inputs if isinstance(one, dict)]
            values = iter(self._call(ready) if ready else ())
            yield from ((row, next(values) if isinstance(one, dict) else one) for row, one in inputs)

    def _inputs(self, item: Item, asked: list[str]) -> dict[str, Any] | DecodeError | _UnreadableError | None:
        """Load one record's arguments for the plug-in. Return an error if that fails, or None to skip it."""
        names = {"names": item.row["source"]} if "names" in asked else {}
        if self._first == "text":
            return {"text": item.text} | names
        if self._first == "metadata":
            metadata = json.loads(item.row.get("metadata") or "{}")
            # Unreadable metadata is an error, because it might have said "all rights reserved".
            return (
                _UnreadableError(metadata[UNREADABLE])
                if UNREADABLE in metadata
                else {"metadata": metadata} | names
            )
        try:
            if self._first == "file":
                extracts = {"extracts": item.images.get("extracts", list)()} if "extracts" in asked else {}
                return {"file": item.files()} | extracts | names
            if not item.images:
                return None
            images = {
                name: load() for name, load in item.images.items() if name in {"image", *asked} - {"extracts"}
            }
        except DecodeError as error:
            return error
        if prepare := self._prepare:
            images = {"image": prepare(images["image"]), "others": list(map(prepare, images["others"]))}
        return images | {name: item.text for name in _TEXTS if name in asked} | names

    def _call(self, inputs: list[dict[str, Any]]) -> list[Any]:
        columns = {name: [one[name] for one in inputs] for name in inputs[0]}
        check: Any = return_values.number if score_name(self._spec.asset) else return_values.text
        if self._plugin._label:
            check = return_values.number_and_text
        return self._host.each(columns.pop(self._first), check=check, keywords=columns)

    def _pixels(self, item: Item) -> int:
        sides = [item.row.get(name) or 0 for name in ("width", "height")] if item.images else [0, 0]
        width, height = (sum(side) if isinstance(side, list) else side for side in sides)
        is_video = self._family in families_with_records("video")
        frames = 1 + OTHER_FRAMES if is_video and {"others", "extracts"} & {*self._extra_parameters} else 1
        return int(width * height) * frames

    @cached_property
    def _host(self) -> Host:
        plugin = self._plugin._runnable()
        return keep_loaded(("plug-in", plugin.model_dump_json()), lambda: Host(plugin))

    @cached_property
    def _prepare(self) -> Callable[[Any], Any] | None:
        """The preprocessing of a built-in classifier on a GPU, which the decoding threads take over."""
        options = self._plugin._builtin
        if not (self._plugin.gpus and isinstance(options, Unsafe | Watermark)):
            return None
        from nextscale.jobs.curate.scores.classifier import Preprocessor  # Other scores need no torch.

        return keep_loaded(("preprocessor", options.model), lambda: Preprocessor(options.model)).prepare

    @cached_property
    def _extra_parameters(self) -> list[str]:
        """The names of the plug-in's parameters after the first, through which it requests more inputs."""
        return self._host.parameters()[1:]


def _outcome(columns: list[str], value: Any) -> Row:
    """Convert a plug-in's value to its catalogue columns, or an error to a reason and a detail."""
    if isinstance(value, PluginError):
        return {"reason": PLUGIN_FAILED, "detail": value.detail}
    if isinstance(value, _UnreadableError):
        return {"reason": PLUGIN_FAILED, "detail": str(value)}
    if isinstance(value, DecodeError):
        return {"reason": PLUGIN_FAILED, "detail": f"the image cannot be decoded: {value.detail}"}
    return dict(zip(columns, value if isinstance(value, tuple) else (value,), strict=False))


def _run_cached(place: str, output: Output, work: Callable[[], Receipt]) -> Receipt:
    """Copy the result that the pointer file at `place` refers to, or run `work` and write that pointer."""
    if (made := read_pointer(place)) is not None:
        found = [(file, storage.join(made.output, file.path)) for file in made.receipt.files]
        # Reuse the result only if the copied files still match their entries in the receipt.
        if all(output.publish(file.path, storage.read_bytes(uri), file.rows) == file for file, uri in found):
            count_reused(made.receipt.counts.total)
            return made.receipt
    receipt = work()
    if not receipt.counts.errored:  # A retry may succeed, so such a result is not cached.
        pointer = Pointer(output=storage.way(place, output.uri), receipt=receipt)
        write_entry(place, pointer.model_dump_json().encode())
    return receipt
