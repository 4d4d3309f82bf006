"""Serve a video record as a short MP4 file, for the viewer's player.

The clip is decoded as in curation, and encoded again. So the untrusted file never reaches a browser, any
source format plays, and the rest of the video, which may have been forgotten, is not sent.
"""

from __future__ import annotations

import io
import sys
import threading
from collections.abc import Iterable
from fractions import Fraction
from typing import TYPE_CHECKING, Any

from fastapi import APIRouter, HTTPException, Response

from nextscale.infra.families import SOURCE_SPECS, families_with_records
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.pipelines.pages.common.model_snapshot import view_as_model
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.data.catalogues import Record
from nextscale.pipelines.pages.site import Here

if TYPE_CHECKING:
    from nextscale.jobs.common.media.videos import Frame

SHORT_SIDE, FRAME_RATE = 480, 30
"""The largest shorter side of a played clip in pixels, and its highest number of frames per second."""

_BT709, _SRGB, _LIMITED_RANGE = 1, 13, 1
"""FFmpeg's numbers for the colour matrix and primaries, the transfer function and the range of a clip."""

_MILLISECOND = Fraction(1, 1000)
_encoding = threading.Lock()

routes = APIRouter()


@routes.get("/clip/{key:path}")
def clip(site: Here, key: str, name: str, drop: str = "", model: str = "") -> Response:
    """Return a clip of the measuring stage `key` as an H.264 video without sound."""
    home = view_as_model(site.home.last_look(), model)
    has_clips = any(SOURCE_SPECS[one].measuring_stage == key for one in families_with_records("video"))
    record = site.catalogues.named([home.stage(key).output(drop)] if has_clips else [], [name]).get(name)
    if record is None or record.row["status"] != "kept" or record.sample_id in home.forgotten:
        raise HTTPException(404, "There is no such clip.")
    if home.project.recipe.curation.blur_faces:
        raise HTTPException(404, "The clip is not played, because its faces are not blurred.")
    try:
        with _encoding:
            data = _transcode(home, record)
    except DecodeError as error:
        raise HTTPException(404, f"This clip cannot be decoded: {error.detail}.") from error
    return Response(data, 200, {"Cache-Control": "private, max-age=3600"}, "video/mp4")


def _transcode(home: Snapshot, record: Record) -> bytes:
    """Read a clip from its source, and encode it. Raise a `UserError` if its file has changed or vanished."""
    # These imports load Ray.
    from nextscale.jobs.curate.originals import ShardRows
    from nextscale.jobs.curate.video.clips import open_video
    from nextscale.jobs.curate.video.originals import read_again

    made, row = record.made, record.row
    settings: Any = made.asset.settings(home.project.recipe, made.partition)
    shard = next(one for one in read_shards(made.folder) if one.name == row["shard"])
    _, found = next(read_again(ShardRows(shard, (row,)), settings.source, sys.maxsize, downloads=False))
    if found.video is None:
        raise HTTPException(404, "The downloaded video is no longer in this machine's cache.")
    with open_video(found) as video:
        return _encode(video.frames(row["start"], row["end"], FRAME_RATE, SHORT_SIDE), row["start"])


def _encode(frames: Iterable[Frame], start: float) -> bytes:
    """Encode frames at their own times since `start`, so that the player can find the chosen frames."""
    import av

    file = io.BytesIO()
    with av.open(file, "w", format="mp4") as container:
        stream = container.add_stream("libx264", FRAME_RATE, {"preset": "ultrafast"})
        stream.pix_fmt, stream.codec_context.time_base = "yuv420p", _MILLISECOND
        # Without these tags, a browser guesses the colour matrix from the height, and shifts the colours.
        context = stream.codec_context
        context.colorspace = context.color_primaries = _BT709
        context.color_trc, context.color_range = _SRGB, _LIMITED_RANGE
        for number, frame in enumerate(frames):
            if number == 0:  # This pixel format needs even sides.
                stream.height, stream.width = (side + side % 2 for side in frame.pixels_hw3.shape[:2])
            encoded = av.VideoFrame.from_ndarray(frame.pixels_hw3).reformat(
                stream.width, stream.height, "yuv420p", dst_colorspace=_BT709, dst_color_range=_LIMITED_RANGE
            )
            encoded.pts, encoded.time_base = round(1000 * (frame.time - start)), _MILLISECOND
            container.mux(stream.encode(encoded))
        container.mux(stream.encode())
    return file.getvalue()
