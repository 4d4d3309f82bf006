"""The stages t2i/located and t2i/surveyed: find a square around each photo's subject, and embed the photo.

The first of these stages in a recipe measures every decodable photo. No threshold applies here, so changing a
filter or the number of photos to keep measures nothing again. With a shortlist, t2i/surveyed measures all
photos coarsely, and t2i/located measures only those of t2i/shortlisted. A unit is measured on one thread, so
an interrupted run gives the same results.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property, partial
from itertools import chain

import pyarrow as pa
import torch
from torch import Tensor

from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts, count_rows
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.encoders.memory import worker_bytes
from nextscale.jobs.common.media.images import decode_covering
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.runtime.decoding import LazyImage
from nextscale.jobs.common.runtime.earlier import Earlier, earlier_rows
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import kept_rows, mark_changed, quantiles, read_catalogue, read_parts
from nextscale.jobs.curate.originals import (
    Row,
    ShardRows,
    plan_units,
    prefetch_originals,
    select_rows,
    take_earlier,
)
from nextscale.jobs.curate.stages import read_record_order
from nextscale.jobs.curate.t2i.main_subject.attention import SETTING, Square, SubjectFinder
from nextscale.jobs.curate.t2i.main_subject.columns import EMBEDDING, MEASURES, PROMINENCE, SCHEMA, SUFFIX
from nextscale.jobs.curate.t2i.settings import LocateSettings
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.model.exports.errors import blame_setting

BLAMED = (SETTING, "Use a DINOv2, such as facebook/dinov2-small")
"""The recipe key and the advice to show in the error message if the DINOv2 model cannot be loaded."""

_DECODED_SIDE = 336
"""The side that a reduced JPEG keeps, which is twice the side at which its subject is searched."""

_COPIED_COLUMNS = ("sample_id", "source", "status", "reason", "detail", "shard", "width", "height")
_UNIT_COLUMNS = ("sample_id", "source", "shard", "bytes", "sha256", "width", "height")


def run(spec: JobSpec[LocateSettings], report: Reporter) -> Manifest:
    """Find the subjects of the drop's decodable or shortlisted photos, and publish the crops and embeddings.

    This stage rejects nothing.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    output, folder = Output(spec.output), only_input(spec, "t2i/scored")
    kept = kept_rows(read_catalogue(spec.inputs.get("t2i/shortlisted", [folder])[0]))
    units = plan_units(select_rows(kept, _UNIT_COLUMNS), read_shards(folder))
    receipts = run_units(
        output,
        units,
        LocateWorker,
        report,
        spec.resources,
        arguments=(spec, earlier_rows(spec.earlier, SUFFIX)),
        noun="images",
        worker_bytes=worker_bytes([spec.settings.encoder]) if len(units) > 1 or spec.resources.stage else 0,
    )
    files = [file for receipt in receipts for file in receipt.files]
    schema = pa.schema([SCHEMA.field(name) for name in ("source", *MEASURES)])
    measured = {row["source"]: row for row in read_parts(spec.output, files, schema).to_pylist()}
    catalogue, sources = kept.select(_COPIED_COLUMNS), kept["source"].to_pylist()
    for name in MEASURES:
        values = [measured.get(source, {}).get(name) for source in sources]
        catalogue = catalogue.append_column(name, pa.array(values, SCHEMA.field(name).type))
    catalogue = mark_changed(catalogue, set(sources) - measured.keys())
    figures = {PROMINENCE: quantiles(kept_rows(catalogue)[PROMINENCE])}
    return commit(spec, [output.publish_table(CATALOGUE, catalogue), *files], count_rows(catalogue), figures)


class LocateWorker:
    """A worker that finds each photo's main subject and embedding with DINOv2, loaded on first use."""

    def __init__(self, spec: JobSpec[LocateSettings], earlier: Earlier[Row]) -> None:
        torch.set_num_threads(1)
        self._spec, self._earlier = spec, earlier

    def __call__(self, unit: Unit[ShardRows]) -> Receipt:
        """Find the subject crop and the embedding of each photo in a unit, and publish them as a table.

        The table is `data/<unit>.subjects.parquet`.
        """
        found, others = take_earlier(unit.payload, self._earlier)
        order = read_record_order(only_input(self._spec, "t2i/scored"), others.shard) if found else None
        missing: list[Row] = []
        side = _DECODED_SIDE if self._spec.inference.reduced_decoding else None

        def unmeasured() -> Iterator[LazyImage]:
            originals = prefetch_originals(others, self._spec.settings.source)
            for row, data in track(originals, len(others.rows)):
                missing.append({"sample_id": row["sample_id"], "source": row["source"]})
                load = partial(decode_covering, data, side, self._spec.settings.max_pixels)
                yield LazyImage(load, row["width"] * row["height"])

        for row, (square, embedding_D) in zip(missing, self._find_subjects(unmeasured()), strict=True):
            values = (square.left, square.top, square.side, round(square.prominence, 4))
            row.update(zip(MEASURES, values, strict=True))
            row[EMBEDDING] = embedding_D.numpy().astype("<f2").tobytes()
            found[row["source"]] = row
        rows = [found[name] for name in order or found if name in found]
        table = pa.Table.from_pylist(rows, schema=SCHEMA)
        entry = Output(self._spec.output).publish_table(f"data/{unit.name}{SUFFIX}", table)
        counts = Counts(total=unit.size, kept=len(rows), errored=unit.size - len(rows))
        return Receipt(unit=unit.name, files=(entry,), counts=counts)

    def _find_subjects(self, images: Iterator[LazyImage]) -> list[tuple[Square, Tensor]]:
        """Return each photo's square and embedding. Without photos, the network is not loaded."""
        settings = self._spec.settings
        if (first := next(images, None)) is None:
            return []
        find = self._finder.find_coarsely if settings.coarse else self._finder.find_each
        return find(chain([first], images), settings.min_side)

    @cached_property
    def _finder(self) -> SubjectFinder:
        arguments = self._spec.settings.encoder, Runner.of(self._spec)
        with blame_setting(*BLAMED):
            return keep_loaded(("subject finder", *arguments), partial(SubjectFinder, *arguments))
