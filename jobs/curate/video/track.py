"""The stage video/tracked: measure the motion in every clip that passed the filters.

No thresholds are applied here. The stage stores each clip's intervals (see `motion.py`). It also stores the
image measures and thumbnails of the clip's candidate frames (see `candidates.py`), and compares these frames
with each other and with the images that were taken down.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, fields
from functools import partial
from itertools import pairwise
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
from PIL import Image

from nextscale.infra.config.inference import Inference
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, digest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.common.runtime.earlier import ROW_RANGES, Earlier, Row, earlier_row_ranges, key_of
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.unit_progress import count_reused, track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import (
    drop_empty_columns,
    kept_rows,
    mark_changed,
    read_catalogue,
    read_parts,
    reject,
)
from nextscale.jobs.curate.forgotten import REASON, ForgottenImages, read_signatures
from nextscale.jobs.curate.originals import ShardRows, list_unread, plan_units
from nextscale.jobs.curate.pictures import measures as pictures
from nextscale.jobs.curate.pictures.measures import THUMBNAIL_SIDE
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.video.candidates import CANDIDATES, compare_candidates, list_candidates
from nextscale.jobs.curate.video.clips import open_video
from nextscale.jobs.curate.video.flow import Flow, compute_reduced, dis_flow, open_flow
from nextscale.jobs.curate.video.motion import SIDE, STEP, Interval, Pixels, measure
from nextscale.jobs.curate.video.originals import UNAVAILABLE, read_again, rows_of
from nextscale.jobs.curate.video.rules import COMPARISONS, FRAME_MEASURES, MEASURED
from nextscale.jobs.curate.video.settings import RaftFlow, TrackSettings
from nextscale.jobs.curate.video.show import flow_colours, show_flows
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.model.images.encoding import encode_image

INTERVALS = pa.list_(
    pa.struct([(f.name, pa.string() if f.name == "camera_kind" else pa.float64()) for f in fields(Interval)])
)
TRACKS = pa.schema(
    [
        pa.field("source", pa.string(), nullable=False),
        ("intervals", INTERVALS),  # null, like the other columns, if the video is gone or forgotten
        (CANDIDATES, pa.list_(pa.float64())),
        # JPEGs of the candidate frames.
        ("thumbnails", pa.list_(pa.binary())),
        ("flow", pa.binary()),  # JPEG: a frame of the liveliest interval, and its flow in colours
        (FRAME_MEASURES, pa.list_(pa.struct([(name, pa.float64()) for name in ("time", *MEASURED)]))),
        # Each candidate's relative sharpness, and its difference from each earlier candidate.
        (
            COMPARISONS,
            pa.list_(
                pa.struct([("relative_sharpness", pa.float64()), ("differences", pa.list_(pa.float64()))])
            ),
        ),
    ]
)

_OPTIONAL = (CANDIDATES, FRAME_MEASURES, COMPARISONS)
"""The columns that synthetic scenes lack."""


def run(spec: JobSpec[TrackSettings], report: Reporter) -> Manifest:
    """Measure the motion in every kept clip of the drop.

    A clip is rejected only if its downloaded video is gone, or if one of its frames is a forgotten image.

    Raises:
        UserError: the weights of the optical flow model cannot be loaded.
    """
    output, folder = Output(spec.output), only_input(spec, "video/filtered")
    kept = kept_rows(read_catalogue(folder))
    units = plan_units(rows_of(kept, ["source", "shard", "bytes", "sha256"]), read_shards(folder), None)
    flow, resources = spec.settings.flow, spec.resources
    if isinstance(flow, RaftFlow):
        resources = resources.model_copy(update={"workers": resources.workers or spec.inference.workers})
        if flow.device == "cpu" and spec.inference.wants_gpu:
            report.log("RAFT runs on CPUs; for GPUs, set curation.video.flow.device=cuda")
    forgotten = ForgottenImages(read_signatures(spec.forgotten)) if spec.forgotten else None
    # The stored rows lack the frames' signatures, so a takedown makes the stage search all frames again.
    takedowns = storage.sha256(spec.forgotten) if spec.forgotten else ""
    arguments = (
        output,
        spec.settings,
        spec.inference,
        forgotten,
        earlier_row_ranges(spec.earlier),
        takedowns,
    )
    receipts = run_units(output, units, Tracker, report, resources, arguments=arguments, noun="clips")
    files = [file for receipt in receipts for file in receipt.files]
    found = read_parts(spec.output, files, pa.schema(map(TRACKS.field, ("source", "intervals", *_OPTIONAL))))
    assert found["source"].equals(kept["source"]), "some clips were not measured"
    taken_down = {source for receipt in receipts for source in receipt.metadata.get(REASON, ())}
    lost = zip(found["source"].to_pylist(), found["intervals"].is_null().to_pylist(), strict=True)
    reasons = [
        REASON if source in taken_down else UNAVAILABLE if is_lost else None for source, is_lost in lost
    ]
    kept = kept.drop_columns(list({CANDIDATES} & {*kept.column_names}))
    for name in found.column_names[1:]:
        kept = kept.append_column(name, found[name])
    catalogue = reject(kept, reasons, [None] * len(kept))
    changed = {source for receipt in receipts for source in receipt.metadata.get(SOURCE_CHANGED, ())}
    catalogue = mark_changed(catalogue, changed)
    show_flows(output, report, kept_rows(catalogue))
    return publish_decided(spec, report, catalogue, folder, {}, "clips", tuple(files))


class Tracker:
    """A worker that loads the optical flow method once, and measures the motion in each unit's clips."""

    def __init__(
        self,
        output: Output,
        settings: TrackSettings,
        inference: Inference | None = None,
        forgotten: ForgottenImages | None = None,
        earlier: Earlier[list[Row]] | None = None,
        takedowns: str = "",
    ) -> None:
        """Load the flow method. `takedowns` is the checksum of the signatures behind `forgotten`."""
        self._earlier, self._takedowns = earlier, takedowns
        cv2.setNumThreads(1)  # The other cores belong to other workers.
        self._output, self._settings, self._forgotten = output, settings, forgotten
        flow = keep_loaded((settings.flow, inference), partial(open_flow, settings.flow, inference))
        self._check = None if flow is dis_flow else partial(compute_reduced, flow)

    def __call__(self, unit: Unit[ShardRows]) -> Receipt:
        """Measure the motion in a unit's clips, and publish the results as `data/<unit>.motion.parquet`."""
        clips = read_again(
            unit.payload,
            self._settings.source,
            self._settings.max_bytes,
            skip_changed=True,
            is_done=self._is_done,
        )
        rows: list[Row] = []
        ranges = []
        for row, clip in track(clips):
            key = self._compute_key(row, clip)
            if earlier := self._earlier.get(key) if self._earlier else None:
                count_reused()
                rows.append(earlier[0] | {"source": clip.source})
            else:
                rows.append(self._row(clip, row.get(CANDIDATES)))
            if "intervals" in rows[-1]:
                ranges.append([key, len(rows) - 1, 1])
        changed = list_unread(unit.payload, (row["source"] for row in rows))
        rows += [{"source": source} for source in changed]
        table = drop_empty_columns(pa.Table.from_pylist(rows, schema=TRACKS), _OPTIONAL)
        entry = self._output.publish_table(f"data/{unit.name}.motion.parquet", table)
        counts = Counts(total=unit.size, kept=unit.size - len(changed), errored=len(changed))
        metadata: dict[str, Any] = {ROW_RANGES: ranges}
        if changed:
            metadata[SOURCE_CHANGED] = changed
        if taken_down := [row["source"] for row in rows if row.get(REASON)]:
            metadata[REASON] = taken_down
        return Receipt(unit=unit.name, files=(entry,), counts=counts, metadata=metadata)

    def _compute_key(self, row: Row, clip: VideoRecord) -> int:
        inputs = row | {"shard": None, "source": None}
        return key_of(digest([inputs, clip.start, clip.end, clip.reason, clip.truth, self._takedowns]))

    def _is_done(self, row: Row, clip: VideoRecord) -> bool:
        return bool(self._earlier and self._earlier.get(self._compute_key(row, clip)))

    def _row(self, clip: VideoRecord, candidates: list[float] | None) -> dict[str, Any]:
        if clip.reason is not None:
            return {"source": clip.source}
        assert clip.end is not None
        seen: dict[float, Pixels] = {}

        def frames() -> Iterator[Frame]:
            for frame in video.frames(clip.start, clip.end or 0, 1 / STEP, SIDE, also=candidates or ()):
                seen[frame.time] = frame.pixels_hw3
                yield frame

        with open_video(clip) as video:
            intervals = measure(frames(), dis_flow, self._check)
        if candidates:
            # In a damaged video, a seek may miss frames that decoding from the start has found.
            candidates = [time for time in candidates if time in seen]
            intervals = intervals if candidates else ()
        row: dict[str, Any] = {"source": clip.source, CANDIDATES: candidates}
        row["intervals"] = [asdict(interval) for interval in intervals]
        times = list_candidates(row)
        measures = [pictures.measure(Image.fromarray(seen[time])) | {"time": time} for time in times]
        if self._forgotten and any(map(self._forgotten.has_copy, measures)):
            return {"source": clip.source, REASON: True}
        is_lively = any(interval.change for interval in intervals)
        return row | {
            FRAME_MEASURES: None if clip.truth else measures,
            COMPARISONS: None if clip.truth else compare_candidates(seen, times),
            "thumbnails": [_jpeg(seen[time]) for time in times],
            "flow": _flow_picture(intervals, seen, self._check if self._check and is_lively else dis_flow),
        }


def _flow_picture(intervals: tuple[Interval, ...], seen: dict[float, Pixels], flow: Flow) -> bytes | None:
    """Render a JPEG preview of a frame from the liveliest interval next to its optical flow.

    The two halves are arranged so that the preview is nearly square.
    """
    if not intervals:
        return None
    most = max(intervals, key=lambda interval: (interval.change, interval.magnitude))
    middle = (most.start + most.end) / 2
    before, after = next(pair for pair in pairwise(seen) if pair[1] >= middle)
    frame_hw3, flow_hw2 = seen[before], flow(seen[before][None], seen[after][None])[0]
    height, width, _ = frame_hw3.shape
    pair = np.concatenate([frame_hw3, flow_colours(flow_hw2)], axis=int(width * width < 2 * height * height))
    return _jpeg(pair, 2 * THUMBNAIL_SIDE)


def _jpeg(pixels_hw3: Pixels, side: int = THUMBNAIL_SIDE) -> bytes:
    picture = Image.fromarray(pixels_hw3)
    picture.thumbnail((side, side))
    return encode_image(picture, "JPEG", quality=80)
