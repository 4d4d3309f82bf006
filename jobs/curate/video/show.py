"""Draw the charts of video curation: clips by outcome, frame strips, optical flow, limits and a funnel."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image, ImageOps

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.previews import load_preview
from nextscale.jobs.common.charts.sheets import SampleRow, contact_sheet, sample_grid
from nextscale.jobs.common.charts.style import (
    GREEN,
    INK,
    MUTED,
    ORANGE,
    RED,
    dress,
    encode_figure,
    new_figure,
)
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.curate.pictures.thumbnails import thumbnails_of
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.show import Row, by_reason, sample, show, show_stages, title_of
from nextscale.jobs.curate.video.candidates import list_candidates
from nextscale.jobs.curate.video.rules import MOTION_RULES
from nextscale.jobs.curate.video.settings import MotionLimits, PaperMotion, ResidualMotion
from nextscale.jobs.ingest.sources.places import video_of

STAGES = ("scored", "filtered", "tracked", "selected", "interleaved")
SHEET_CLIPS = 18
FLOWS = 5
STRIPS = 4
STRIP_FRAMES = 6
DOCUMENTS = 3

_WHEEL = 128
_SMALL = 0.001
"""The value below which the motion chart's log axes become linear, so that they can show zero."""
_STILL = 0.5
"""The flow length in pixels below which the flow is drawn in white."""


def show_clips(output: Output, report: Reporter, catalogue: pa.Table, scored: str) -> None:
    """Publish contact sheets of the clips' middle frames, for the kept clips and for each rejection reason.

    Args:
        output: the stage's output.
        report: the receiver of the sheets' locations.
        catalogue: the clips' rows. Clips without a decoded frame are left out.
        scored: the output folder of the finished stage that has the thumbnails.
    """
    seen = catalogue.filter(catalogue["width"].is_valid())
    sheets = by_reason(seen, SHEET_CLIPS)
    images = thumbnails_of(scored, (row for rows in sheets.values() for row in rows))
    for name, rows in sheets.items():
        labels = [row["detail"] or _size(row) for row in rows]
        sheet = contact_sheet([images[row["source"]] for row in rows], labels, title=title_of(name))
        show(output, report, name, sheet)


def show_flows(output: Output, report: Reporter, clips: pa.Table) -> None:
    """Publish a sheet of sample frames beside their optical flow, with a colour wheel as the legend."""
    moving = [any(interval["magnitude"] for interval in track) for track in clips["intervals"].to_pylist()]
    if rows := sample(clips.filter(pa.array(moving, pa.bool_())), FLOWS):
        flows = (_read_tracked(row, output.uri, "flow") for row in rows)
        images = [_wheel(), *map(load_preview, flows)]
        labels = ["colour: direction; paler: slower", *map(_motion, rows)]
        sheet = contact_sheet(images, labels, columns=3, cell=200, title="Frames and their optical flow")
        show(output, report, "flow", sheet)


def show_motion(
    output: Output, report: Reporter, catalogue: pa.Table, tracked: str, limits: MotionLimits
) -> None:
    """Publish frame strips of kept and rejected clips, and a chart that compares both motion rules.

    The chosen frames are marked in the strips.

    Args:
        output: the stage's output.
        report: the receiver of the charts' locations.
        catalogue: the clips' rows, with their motion measures and the column `frames`.
        tracked: the output folder of the finished stage that has the thumbnails.
        limits: the settings of the motion rule that made the decisions.
    """
    for name, rows in by_reason(catalogue, STRIPS).items():
        sheet = sample_grid(
            [_strip(row, tracked) for row in rows],
            title_of(name) + (" (marked: chosen frames)" if name == "kept" else ""),
        )
        show(output, report, name, sheet)
    if len(catalogue):
        show(output, report, "motion", _limits_chart(catalogue, limits))


def show_documents(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """Publish a funnel chart of all stages, and a sheet of sample interleaved documents.

    Each row of the sheet is one document, with every frame above the text that precedes it. The documents are
    from different videos if possible.
    """
    show_stages(output, report, catalogue, STAGES, "Clips kept by each stage")
    found = list(islice((pair for tar in tars for pair in CuratedTar(output.uri, tar)), 8 * DOCUMENTS))
    if not found:
        return
    before: Counter[str] = Counter()  # The number of documents seen so far from each video.
    order = []
    for document, _ in found:
        name = video_of(document.metadata["source"])
        order.append(before[name])
        before[name] += 1
    chosen = [found[at] for at in sorted(range(len(found)), key=order.__getitem__)[:DOCUMENTS]]
    columns = max(len(media) for _, media in chosen)
    rows = [[*_frames(*pair), *[(None, "")] * (columns - len(pair[1]))] for pair in chosen]
    images, labels = zip(*(frame for row in rows for frame in row), strict=True)
    sheet = contact_sheet(
        images, labels, columns, 120, "Documents: each frame with the text that precedes it"
    )
    show(output, report, "documents", sheet)


def flow_colours(flow_hw2: npt.NDArray[np.float32]) -> npt.NDArray[np.uint8]:
    """Render optical flow as an RGB image, with direction as hue and relative length as saturation."""
    length_hw, angle_hw = cv2.cartToPolar(flow_hw2[..., 0], flow_hw2[..., 1], angleInDegrees=True)
    longest = max(float(np.quantile(length_hw, 0.99)), 2 * _STILL)
    saturation_hw = np.where(length_hw > _STILL, np.minimum(length_hw / longest, 1), 0)
    hsv_hw3 = np.stack([angle_hw, saturation_hw, np.ones_like(angle_hw)], axis=2).astype(np.float32)
    return np.asarray(cv2.cvtColor(hsv_hw3, cv2.COLOR_HSV2RGB) * 255, np.uint8)


def _wheel() -> Image.Image:
    """Draw the colour wheel that is the legend for the flow's directions."""
    x_hw, y_hw = np.meshgrid(*2 * [np.arange(_WHEEL, dtype=np.float32) - (_WHEEL - 1) / 2])
    colours_hw3 = flow_colours(np.stack([x_hw, y_hw], axis=2))
    colours_hw3[np.hypot(x_hw, y_hw) > _WHEEL / 2] = 255
    return Image.fromarray(colours_hw3)


def _motion(track: Row) -> str:
    """Return a label with the camera motion and the changed fraction of a clip's liveliest interval."""
    most = max(track["intervals"], key=lambda interval: (interval["change"], interval["magnitude"]))
    return f"camera: {most['camera_kind']}; {most['change']:.1%} changed"


def _strip(clip: Row, tracked: str) -> SampleRow:
    """Build a row of thumbnails of a clip's candidate frames, with the chosen frames outlined in green."""
    thumbnails = _read_tracked(clip, tracked, "thumbnails")
    images = []
    for time, data in islice(zip(list_candidates(clip), thumbnails, strict=True), STRIP_FRAMES):
        image = _open(data, 90)
        images.append(ImageOps.expand(image, 3, GREEN) if time in (clip["frames"] or ()) else image)
    words = clip["detail"] or f"{clip['change']:.1%} changed"
    return SampleRow(f"{words}; camera: {clip['camera_kind']}", images, [None] * len(images))


def _read_tracked(clip: Row, tracked: str, column: str) -> Any:
    """Read one clip's value in a column of the per-shard motion table that `video/tracked` stored."""
    table = read_table(storage.join(tracked, f"data/{clip['shard']}.motion.parquet"), ["source", column])
    (found,) = table.filter(pc.equal(table["source"], clip["source"]))[column].to_pylist()
    return found


def _limits_chart(clips: pa.Table, limits: MotionLimits) -> bytes:
    """Draw a scatter plot of the clips for each of the two motion rules, coloured by that rule's verdict."""
    figure = new_figure(8.4, 3.8)
    others = PaperMotion() if isinstance(limits, ResidualMotion) else ResidualMotion()
    for place, one in enumerate((limits, others), start=1):
        axes = figure.add_subplot(1, 2, place)
        lines: tuple[float | None, float]
        if isinstance(one, ResidualMotion):
            x, y, lines = "camera", "change", (None, one.min_change)
            names = "camera speed, diagonals per second", "share of the frame with other motion"
        else:
            x, y, lines = "magnitude", "direction_variance", (one.min_magnitude, one.min_direction_variance)
            names = "flow magnitude, diagonals per second", "variance of flow directions"
        reasons = np.array([reason or "kept" for reason in judge(clips, MOTION_RULES[one.mode], one)[0]])
        for reason, colour in (("kept", GREEN), ("static", MUTED), ("camera_motion", RED)):
            some = clips.filter(pa.array(reasons == reason))
            label = f"{reason.replace('_', ' ')}: {len(some)}"
            axes.scatter(some[x].to_numpy(), some[y].to_numpy(), s=22, c=colour, alpha=0.7, label=label)
        for line, draw in zip(lines, (axes.axvline, axes.axhline), strict=True):
            if line is not None:
                draw(line, color=ORANGE, linewidth=1.2)
        for axis, set_limits in ((x, axes.set_xlim), (y, axes.set_ylim)):
            set_limits(-_SMALL / 3, 2 * max(pc.max(clips[axis]).as_py(), 10 * _SMALL))
        axes.set_xscale("symlog", linthresh=_SMALL)
        axes.set_yscale("symlog", linthresh=_SMALL)
        dress(axes, f"{one.mode} ({'in use' if place == 1 else 'for comparison'})")
        axes.set_xlabel(names[0], fontsize=9)
        axes.set_ylabel(names[1], fontsize=9)
        axes.legend(frameon=False, fontsize=8, labelcolor=INK)
    return encode_figure(figure)


def _frames(document: Document, media: Media) -> list[tuple[Image.Image, str]]:
    """Return thumbnails of a document's frames, each paired with the text that precedes it."""
    frames, text = [], ""
    for segment in document.segments:
        if isinstance(segment, TextSegment):
            text = segment.text
        else:
            frames.append((_open(media[segment.member], 120), text))
            text = ""
    return frames


def _open(data: bytes, side: int) -> Image.Image:
    """Decode an image and downscale it to at most `side` pixels a side."""
    picture = load_preview(data)
    picture.thumbnail((side, side))
    return picture


def _size(clip: Row) -> str:
    return f"{clip['width']}x{clip['height']}, {clip['end'] - clip['start']:.1f} s"
