"""Decode untrusted video bytes into frames with PyAV.

FFmpeg reads only the given stream. Playlists and other formats that refer to files or URLs are not opened.
One frame is in memory at a time, however long the video is. The pixels do not depend on the number of threads
or on the type of processor.

    with Video(storage.open_input(uri)) as video:
        for frame in video.frames(start=12.5, end=20.0, rate=2, short_side=256):
            ...
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from fractions import Fraction
from typing import IO, Any, Self

import av
import numpy as np
import numpy.typing as npt
from av.sidedata.sidedata import Type as SideData
from av.stream import Disposition
from av.video.reformatter import Colorspace, Interpolation

from nextscale.jobs.common.media import hdr
from nextscale.jobs.common.media.images import DecodeError

MAX_PIXELS = 20_000_000
"""The default limit on a frame's width times height. It admits 5K video, but not 8K."""

MAX_SECONDS = 4 * 3600.0
"""The default limit on a video's duration, in seconds."""

_FORMATS = "mov,mp4,m4a,3gp,3g2,mj2,matroska,webm,avi,mpegts,mpeg,flv,asf,ogg"
"""FFmpeg's names of the allowed container formats. None of them makes FFmpeg open other files."""

_NAMES = "MP4, MOV, Matroska, WebM, AVI, MPEG, FLV, WMV and Ogg"

_MAGIC = re.compile(
    rb".{4}(ftyp|moov|mdat|wide|free|skip)|\x1a\x45\xdf\xa3|RIFF.{4}AVI |\x47.{187}\x47|\0\0\1\xba|FLV\1"
    rb"|\x30\x26\xb2\x75|OggS",
    re.DOTALL,
)
"""The pattern of the first bytes of the allowed container formats."""

_HEAD_BYTES = 189

_USUAL_FPS = 25

_MAX_JITTER = 1.0
"""The number of seconds by which time stamps may run backwards before decoding stops.

After a smaller jump, frames are skipped until the time stamps have caught up.
"""

_LATE_START = 0.25
"""The first time stamp, in seconds, from which a declared duration may be an end time instead of a length."""

_MEASURED_FORMATS = ("mpegts", "mpeg", "ogg")
"""The formats that declare no duration. FFmpeg measures their length from the first and last time stamps."""

_MIN_INTACT_FRACTION = 0.9
"""The fraction of its declared duration that a video must reach to count as intact."""

_SCALING = (
    Interpolation.AREA | Interpolation.ACCURATE_RND | Interpolation.BITEXACT | Interpolation.FULL_CHR_H_INT
)
"""FFmpeg's flags for resizing frames reproducibly.

Without `FULL_CHR_H_INT`, white would come out as 253, and pairs of columns would share a colour.
"""

_UNSPECIFIED = 2
_HD_HEIGHT = 720
"""The frame height from which an unspecified colour space is taken as BT.709 instead of BT.601."""

_MAX_STRETCH = 4
"""The largest plausible pixel aspect ratio. Beyond it, the file is assumed wrong and pixels square."""

_SAME_SHAPE = 0.02
"""The relative difference up to which aspect ratios count as equal. Encoders round 1080 lines to 1088."""

Size = tuple[int, int]
"""The width and height of a displayed frame, in pixels."""

Box = tuple[int, int, int, int]
"""A rectangle in a displayed frame as left, top, right and bottom pixels. Right and bottom are exclusive."""


@dataclass(frozen=True)
class Frame:
    """A decoded video frame as a player displays it: rotated upright, and with square pixels."""

    time: float
    """The time since the first frame of the video, in seconds, rounded to the millisecond."""
    pixels_hw3: npt.NDArray[np.uint8]
    """The frame's 8-bit RGB pixels, of shape [height, width, 3]."""


class Video:
    """An open video file whose frames can be decoded. It must be closed to release FFmpeg's memory.

    `width` and `height` are the displayed size in pixels. `fps` is the average frame rate, or 0 if the file
    does not state it. `seconds` is the duration that the file declares, if any. All times count from the
    first frame, whatever its time stamp. `damage` describes the first unreadable part that `frames` has found
    so far. `reshaped` is the time and the size of the first frame of another aspect ratio that `frames` has
    yielded, as when a phone is turned during a recording.
    """

    def __init__(
        self, file: IO[bytes], max_pixels: int = MAX_PIXELS, max_seconds: float = MAX_SECONDS
    ) -> None:
        """Open a video and decode its first frame.

        Args:
            file: a seekable stream, which is closed with the video.
            max_pixels: the limit on width times height, which is checked before a frame is decoded.
            max_seconds: the limit on the declared duration. If the file declares no duration, frames after
                this time are not read.

        Raises:
            DecodeError: with reason `empty_file`, `not_a_video`, `no_video`, `unsupported_format`,
                `too_many_pixels`, `too_long` or `corrupt`.
            OSError: the stream cannot be read at the moment.
        """
        self.damage: str | None = None
        self.reshaped: tuple[float, Size] | None = None
        self._file, self._max_pixels, self._max_seconds = file, max_pixels, max_seconds
        self._container: Any = None
        self._zero, self._reached = 0.0, -math.inf
        self._first_stamp = -math.inf
        try:
            frames = self._decode()
            zero, first = next(frames, (0.0, None))
            if first is None:
                raise DecodeError("corrupt", self.damage or "no frames")
            self._first_stored = first.width, first.height
            self.width, self.height = self._displayed_size(first)
            if self._is_avi():
                # An AVI cannot start late, so FFmpeg writes its first frame at 0 and a gap after it.
                second, _ = next(frames, (zero, None))
                if (before := round(second - self._step, 3)) >= zero + _MAX_JITTER:
                    zero = self._first_stamp = before
            self._zero = zero
            self.seconds = self._read_duration()
            self._whole, self._corner = (self.width, self.height), (0, 0)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close FFmpeg's container and the underlying file."""
        if self._container is not None:
            self._container.close()
        self._file.close()

    def resize(self, size: Size) -> None:
        """Decode frames at `size` from now on, instead of the first frame's size, and remove any crop."""
        self.width, self.height = size
        self._whole, self._corner = (self.width, self.height), (0, 0)

    def crop(self, box: Box) -> None:
        """Crop all frames that are decoded from now on to `box`, and set `width` and `height` to its size.

        The box is relative to the uncropped frame.

        Raises:
            ValueError: the box is empty, or not inside the frame.
        """
        left, top, right, bottom = box
        if not (0 <= left < right <= self._whole[0] and 0 <= top < bottom <= self._whole[1]):
            raise ValueError(f"{box} is not inside a frame of {self._whole[0]}x{self._whole[1]} pixels")
        self._corner, self.width, self.height = (left, top), right - left, bottom - top

    def frames(
        self,
        start: float = 0.0,
        end: float = math.inf,
        rate: float | None = None,
        short_side: int | None = None,
        only: Collection[float] | None = None,
        also: Collection[float] = (),
    ) -> Iterator[Frame]:
        """Yield the frames between two times, in order and all of the same size.

        Only one such iteration can be in progress at a time. Damaged frames, and frames that depend on them,
        are skipped and reported in `damage`. A frame of another aspect ratio gets black bars.

        Args:
            start: the start time in seconds, inclusive.
            end: the end time in seconds, exclusive.
            rate: the number of frames to sample per second, by their time stamps. None yields all frames.
            short_side: the maximum length of the shorter side. Larger frames are scaled down.
            only: the times of the frames to yield, taken from an earlier iteration. Decoding stops after
                the last of these times. If that iteration had another `start`, a damaged video may lack some.
            also: the times of further frames to yield, between the frames that `rate` samples.

        Raises:
            OSError: the stream cannot be read at the moment.
        """
        scale = min(1.0, short_side / min(self.width, self.height)) if short_side else 1.0
        width, height = (max(1, round(side * scale)) for side in self._whole)
        columns, rows = (
            _scale_range(first, length, scale, whole)
            for first, length, whole in zip(
                self._corner, (self.width, self.height), (width, height), strict=True
            )
        )
        time = due = start
        last = math.inf if only is None else max(only, default=-math.inf)
        for time, frame in self._decode_near(start):
            if time >= end:
                return
            if time > self._max_seconds:
                self._note(f"only the first {self._max_seconds:.0f} seconds are read")
                return
            if time >= due or time in also:
                if only is None or time in only:
                    pixels_hw3 = self._fit_frame(time, frame, width, height)
                    yield Frame(time, np.ascontiguousarray(pixels_hw3[rows, columns]))
                if time >= last:
                    return
                if rate is not None:
                    due = round(start + (math.floor((time - start) * rate + 1e-6) + 1) / rate, 3)
        if (
            self.seconds is not None
            and max(time + self._step, self._reached - self._zero) < self.seconds * _MIN_INTACT_FRACTION
        ):
            self._note(f"it ends after {time + self._step:.1f} of {self.seconds:.1f} seconds")

    def _fit_frame(self, time: float, frame: av.VideoFrame, width: int, height: int) -> npt.NDArray[np.uint8]:
        """Convert a frame to pixels of the given size without stretching it, and note a change of shape."""
        own = self._displayed_size(frame)
        if math.isclose(own[0] / own[1], self._whole[0] / self._whole[1], rel_tol=_SAME_SHAPE):
            return _pixels(frame, width, height)
        self.reshaped = self.reshaped or (time, own)
        scale = min(width / own[0], height / own[1])
        columns, rows = (max(1, round(side * scale)) for side in own)
        bars = [(gap // 2, gap - gap // 2) for gap in (height - rows, width - columns, 0)]
        return np.pad(_pixels(frame, columns, rows), bars)

    def _decode_near(self, start: float) -> Iterator[tuple[float, av.VideoFrame]]:
        """Seek to `start` or an earlier time, and yield the decoded frames from there with their times.

        In formats without an index, and in some with one, a seek lands on the first key frame after the
        requested time. So earlier times are tried too. If no seek works, decoding starts at the first frame.
        """
        back = 0.0
        while back < start:
            damage, frames = self.damage, self._decode(start - back)
            first = next(frames, None)
            if first is not None and first[0] <= start:
                yield first
                yield from frames
                return
            self.damage, back = damage, 4 * back or 1.0
        yield from self._decode()

    def _decode(self, start: float | None = None) -> Iterator[tuple[float, av.VideoFrame]]:
        """Yield the decoded frames with their times, from the beginning or after seeking to `start`."""
        time, damaged = -math.inf, False
        try:
            if start is None:
                self._open()
            else:
                offset = round((start + self._zero) / self._stream.time_base)
                self._container.seek(offset, stream=self._stream)
            for packet in self._packets():
                try:
                    frames = packet.decode()
                except av.FFmpegError:
                    damaged, frames = True, []
                for frame in frames:
                    damaged = frame.is_corrupt or (damaged and not frame.key_frame)
                    if not damaged:
                        stamp = self._time(frame, time)
                        # If time stamps repeat, seeking cannot tell the frames apart.
                        if stamp < time - _MAX_JITTER:
                            self._note(f"its time stamps start again after {time:.1f} seconds")
                            return
                        if stamp > time:
                            time = stamp
                            yield time, frame
                if damaged:
                    self._note(f"frames after {max(0.0, time):.1f} seconds are damaged")
        except av.FFmpegError as error:
            self._note(f"{error.strerror}, after {max(0.0, time):.1f} seconds")

    def _packets(self) -> Iterator[av.Packet[av.VideoStream]]:
        """Yield the packets of the video stream, and record the time at which the latest packet ends.

        A screen recording's last frame may last for seconds. The other streams count if the video stream
        declares no duration, because the file's duration may then be that of the audio.
        """
        # PyAV may raise IndexError at the end if a stream, such as a second audio track, began after the file
        # was opened.
        with suppress(IndexError):
            for packet in self._container.demux(*([self._stream] if self._stream.duration else [])):
                if packet.pts is not None:
                    end = float((packet.pts + (packet.duration or 0)) * packet.time_base)
                    self._reached = max(self._reached, end)
                if packet.stream.index == self._stream.index:
                    yield packet

    def _time(self, frame: av.VideoFrame, last: float) -> float:
        """Return a frame's time in seconds since the first frame.

        A frame without a time stamp is placed one frame interval after `last`.
        """
        # AVI has no time stamps. FFmpeg numbers its frames in the order in which they are stored.
        stamp = frame.dts if self._is_avi() else frame.pts
        if stamp is None:
            return 0.0 if last == -math.inf else round(last + self._step, 3)
        return round(max(float(stamp * self._stream.time_base), self._first_stamp) - self._zero, 3)

    def _open(self) -> None:
        """Open the file at its start, and check its header."""
        if self._container is not None:
            self._container.close()
        self._file.seek(0)
        head = self._file.read(_HEAD_BYTES)
        self._file.seek(0)
        if not head:
            raise DecodeError("empty_file", "0 bytes")
        # This limit catches frames that are larger than the header says. It is doubled because decoders round
        # sizes up before they compare.
        limits = {"max_pixels": str(2 * self._max_pixels)}
        options = {"format_whitelist": _FORMATS, "protocol_whitelist": "none", **limits}
        try:
            self._container = av.open(self._file, options=options)
        except av.FFmpegError as error:
            if _MAGIC.match(head):
                raise DecodeError("corrupt", f"{error.strerror}: no complete header or index") from error
            raise DecodeError("not_a_video", f"not one of {_NAMES}") from error
        self._stream = self._container.streams.best("video")
        if self._stream is None or self._stream.disposition & Disposition.attached_pic:
            raise DecodeError("no_video", "only audio, subtitles or cover art")
        if self._stream.codec_context is None:
            raise DecodeError("unsupported_format", "there is no decoder for it")
        self._stream.codec_context.thread_count = 1  # many workers decode in parallel
        self._stream.codec_context.options = limits
        self._read_header()

    def _read_header(self) -> None:
        """Read the frame size and the frame rate, and enforce the size limit."""
        width, height = self._stream.codec_context.width, self._stream.codec_context.height
        if width * height > self._max_pixels:
            detail = f"{width}x{height} pixels, the limit is {self._max_pixels}"
            raise DecodeError("too_many_pixels", detail)
        self.fps = float(self._stream.average_rate or self._stream.guessed_rate or 0)
        self._step = 1 / (self.fps or _USUAL_FPS)

    def _is_avi(self) -> bool:
        return bool(self._container.format.name == "avi")

    def _read_duration(self) -> float | None:
        """Return the declared number of seconds from the first frame to the end, and enforce its limit.

        If the time stamps start late, some programs declare the video's length, and others the time at which
        it ends. The read position changes.
        """
        stream, container, start = self._stream, self._container, self._zero
        if stream.duration:
            declared, origin = float(stream.duration * stream.time_base), start
        elif container.duration:
            declared, origin = container.duration / av.time_base, (container.start_time or 0) / av.time_base
        else:
            return None
        seconds: float = declared
        if start >= _LATE_START and container.format.name not in _MEASURED_FORMATS:
            is_end = declared > start and not self._has_packets_after(declared + origin / 2)
            seconds = round(max(0.0, declared - start + (0.0 if is_end else origin)), 3)
        if seconds > self._max_seconds:
            raise DecodeError("too_long", f"{seconds:.0f} seconds, the limit is {self._max_seconds:.0f}")
        return seconds

    def _has_packets_after(self, stamp: float) -> bool:
        """Return whether any stream continues after a time stamp in seconds. Nothing is decoded."""
        with suppress(av.FFmpegError):  # If seeking fails, the packets are read from the start.
            self._container.seek(round(stamp / self._stream.time_base), stream=self._stream)
        with suppress(av.FFmpegError, IndexError):
            return any(one.pts and one.pts * one.time_base > stamp for one in self._container.demux())
        return False

    def _displayed_size(self, frame: av.VideoFrame) -> tuple[int, int]:
        """Return the width and height of a frame once it is upright and has square pixels."""
        # The container describes only the first size. A broadcast may change its pixels' shape too.
        is_first_size = (frame.width, frame.height) == self._first_stored
        stretch = float(
            (self._stream if is_first_size else self._stream.codec_context).sample_aspect_ratio or 1
        )
        if not 1 / _MAX_STRETCH <= stretch <= _MAX_STRETCH:
            stretch = 1.0
        width, height = round(frame.width * max(1, stretch)), round(frame.height / min(1, stretch))
        return (height, width) if _is_turned(_matrix(frame)) else (width, height)

    def _note(self, damage: str) -> None:
        self.damage = self.damage or damage


def _scale_range(first: int, length: int, scale: float, whole: int) -> slice:
    """Return the slice of a resized frame that shows a range of the original's rows or columns.

    The range has `length` pixels from `first` on. `scale` is the resize factor, and `whole` is the resized
    frame's height or width.
    """
    start = min(math.ceil(first * scale), whole - 1)
    return slice(start, start + max(1, round(length * scale)))


def _pixels(frame: av.VideoFrame, width: int, height: int) -> npt.NDArray[np.uint8]:
    """Convert a decoded frame to upright sRGB pixels of the given size."""
    matrix, curve = _matrix(frame), frame.color_trc
    if _is_turned(matrix):
        width, height = height, width
    colours = Colorspace.ITU709 if frame.colorspace == _UNSPECIFIED and frame.height >= _HD_HEIGHT else None
    if frame.interlaced_frame:  # Every second line was filmed at another moment, so it is dropped.
        whole = frame.to_ndarray(format="rgb24", src_colorspace=colours, interpolation=_SCALING, threads=1)
        frame = av.VideoFrame.from_ndarray(whole[::2])
    scaled = frame.reformat(width, height, "rgb24", src_colorspace=colours, interpolation=_SCALING, threads=1)
    pixels_hw3 = np.asarray(scaled.to_ndarray(), np.uint8)
    return _turn_upright(hdr.to_srgb(pixels_hw3, curve) if curve in (hdr.PQ, hdr.HLG) else pixels_hw3, matrix)


def _matrix(frame: av.VideoFrame) -> tuple[int, int, int, int]:
    """Return a frame's display matrix as FFmpeg's a, b, c, d, where x' = ax + cy and y' = bx + dy."""
    if SideData.DISPLAYMATRIX not in frame.side_data:
        return 1, 0, 0, 1
    a, b, _, c, d = np.frombuffer(bytes(frame.side_data[SideData.DISPLAYMATRIX]), np.int32)[:5].tolist()
    return a, b, c, d


def _is_turned(matrix: tuple[int, int, int, int]) -> bool:
    """Return whether a display matrix swaps rows and columns."""
    a, b, _, _ = matrix
    return abs(b) > abs(a)


def _turn_upright(
    pixels_hw3: npt.NDArray[np.uint8], matrix: tuple[int, int, int, int]
) -> npt.NDArray[np.uint8]:
    """Apply a display matrix to a frame by mirroring it and rotating it by multiples of 90 degrees."""
    a, b, c, d = matrix
    if _is_turned(matrix):
        pixels_hw3, a, d = pixels_hw3.swapaxes(0, 1), c, b
    return np.ascontiguousarray(pixels_hw3[:: -1 if d < 0 else 1, :: -1 if a < 0 else 1])


def encode(frames: Iterable[Frame], fps: float) -> bytes:
    """Encode RGB frames of equal size as a lossless MP4. Equal frames give equal bytes."""
    file = io.BytesIO()
    with av.open(file, "w", format="mp4", container_options={"fflags": "+bitexact"}) as container:
        stream = container.add_stream("libx264rgb", Fraction(fps).limit_denominator(1000), {"qp": "0"})
        stream.cctx.pix_fmt = "rgb24"
        stream.codec_context.thread_count = 1
        for number, frame in enumerate(frames):
            if number == 0:
                stream.cctx.height, stream.cctx.width, _ = frame.pixels_hw3.shape
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame.pixels_hw3)))
        container.mux(stream.encode())
    return file.getvalue()
