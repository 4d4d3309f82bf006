"""The stage video/selected: keep clips in which something moves or changes, and choose their frames.

The decisions are a pure function of the stored measures. A clip is judged by its liveliest two seconds. Only
frames that pass the image filters, are not smeared and differ from each other are chosen.
"""

from __future__ import annotations

from itertools import chain

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject, set_column
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.video.candidates import CANDIDATES, MIN_GAP, list_candidates
from nextscale.jobs.curate.video.moments import Row, clip_measures, moments
from nextscale.jobs.curate.video.rules import (
    COMPARISONS,
    FRAME_MEASURES,
    FRAME_RULES,
    MOTION_RULES,
    SAME_FRAMES,
    SMEARED,
)
from nextscale.jobs.curate.video.settings import FrameFilters, SelectSettings
from nextscale.jobs.curate.video.show import show_motion

_STILL = {"change": 0.0, "speed": 0.0, "camera": 0.0, "magnitude": 0.0, "direction_variance": 0.0}
"""The motion measures, all zero, that are assigned to a clip with a single frame."""


def run(spec: JobSpec[SelectSettings], report: Reporter) -> Manifest:
    """Select clips by their motion, and publish the catalogue, frame strips and a chart of the thresholds."""
    folder = only_input(spec, "video/tracked")
    catalogue = select(kept_rows(read_catalogue(folder)), spec.settings)
    show_motion(Output(spec.output), report, catalogue, folder, spec.settings.motion)
    frames = [len(times) for times in kept_rows(catalogue)["frames"].to_pylist()]
    return publish_decided(spec, report, catalogue, folder, {"frames": sum(frames)}, "clips")


def select(clips: pa.Table, settings: SelectSettings) -> pa.Table:
    """Reject clips with too little motion or too few fit frames, and choose the frames of the kept clips.

    This adds each clip's motion measures, sets `status`, `reason` and `detail`, and stores the chosen times
    in `frames`.
    """
    tracks = clips["intervals"].to_pylist()
    measures = [clip_measures(track) if track else {**_STILL, "camera_kind": "static"} for track in tracks]
    for name in (*_STILL, "camera_kind"):
        type_ = pa.string() if name == "camera_kind" else pa.float64()
        clips = set_column(clips, name, [found[name] for found in measures], type_)
    reasons, details = judge(clips, MOTION_RULES[settings.motion.mode], settings.motion)
    # A single frame cannot make a document, whatever the limits are.
    reasons = [reason if track else "static" for track, reason in zip(tracks, reasons, strict=True)]
    frames: list[list[float] | None] = [None] * len(clips)
    known = {"intervals", "width", "height", CANDIDATES, FRAME_MEASURES, COMPARISONS} & {*clips.column_names}
    for row, clip in enumerate(clips.select(sorted(known)).to_pylist()):
        if reasons[row] is None:
            unfit, alike = (
                _find_unfit_frames(clip, settings.frame_filters),
                _find_alike(clip, settings.frame_filters),
            )
            times = moments(
                tracks[row], settings.motion, settings.max_frames, unfit, list_candidates(clip), alike
            )
            if len(times) >= 2:
                frames[row] = times
            else:
                too_close = ("short", f"no two frames around its motion are {MIN_GAP:g} second apart")
                reasons[row], details[row] = next(chain(unfit.values(), alike.values()), too_close)
    return set_column(reject(clips, reasons, details), "frames", frames, pa.list_(pa.float64()))


def _find_unfit_frames(clip: Row, limits: FrameFilters) -> dict[float, tuple[str, str]]:
    """Return the reason and detail of each of a clip's candidates that fails a filter, by its time."""
    size = {"width": clip["width"], "height": clip["height"]}
    frames = [frame | size for frame in clip.get(FRAME_MEASURES) or ()]
    if not frames:
        return {}
    table, rules = pa.Table.from_pylist(frames), FRAME_RULES
    if compared := clip.get(COMPARISONS):
        table = table.append_column(SMEARED.measure, pa.array([one[SMEARED.measure] for one in compared]))
        rules += (SMEARED,)
    return {
        frame["time"]: (reason, f"{detail}, at {frame['time']:.1f} seconds")
        for frame, reason, detail in zip(frames, *judge(table, rules, limits), strict=True)
        if reason
    }


def _find_alike(clip: Row, limits: FrameFilters) -> dict[tuple[float, float], tuple[str, str]]:
    """Return the reason and detail of each pair of candidates that are nearly the same, by their times."""
    times = list_candidates(clip)
    differences = {
        (earlier, time): difference
        for time, compared in zip(times, clip.get(COMPARISONS) or (), strict=False)
        for earlier, difference in zip(times, compared["differences"], strict=False)
    }
    table = pa.table({SAME_FRAMES.measure: pa.array(differences.values(), pa.float64())})
    return {
        pair: (reason, f"{detail}, at {pair[0]:.1f} and {pair[1]:.1f} seconds")
        for pair, reason, detail in zip(differences, *judge(table, [SAME_FRAMES], limits), strict=True)
        if reason
    }
