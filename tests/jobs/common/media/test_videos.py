"""Videos, good and bad: what is decoded of them, and what is said about the rest."""

import ctypes
import io
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np
import psutil
import pytest
from av.video.reformatter import Colorspace, ColorTrc
from made_videos import Pixels, joined, make_video, moving
from PIL import Image
from tests.platforms import needs_linux

from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.media.videos import Frame, Video, encode

FORMATS = {
    "mp4": {"format": "mp4"},
    "fragmented mp4": {"format": "mp4", "muxer": {"movflags": "frag_keyframe+empty_moov"}},
    "mkv": {"format": "matroska"},
    "webm": {"format": "webm", "codec": "libvpx"},
    "ts": {"format": "mpegts"},
    "avi": {"format": "avi"},
    "old avi": {"format": "avi", "codec": "mpeg4"},
}


def opened(data: bytes, **limits: float) -> Video:
    return Video(io.BytesIO(data), **limits)  # type: ignore[arg-type]


def read(data: bytes, **which: Any) -> tuple[list[Frame], str | None]:
    with opened(data) as video:
        return list(video.frames(**which)), video.damage


def times(frames: list[Frame]) -> list[float]:
    return [frame.time for frame in frames]


def far(a: Pixels, b: Pixels) -> float:
    return float(np.abs(a.astype(float) - b).mean())


# Good videos ---------------------------------------------------------------------------------


def test_what_is_encoded_is_decoded() -> None:
    frames = [Frame(number / 8, picture) for number, picture in enumerate(moving(9, 33, 35))]
    data = encode(frames, 8)
    assert data == encode(frames, 8)
    found, damage = read(data)
    assert times(found) == times(frames)
    assert all((a.pixels_hw3 == b.pixels_hw3).all() for a, b in zip(found, frames, strict=True))
    assert damage is None


@pytest.mark.parametrize("kind", FORMATS)
def test_a_stretch_has_the_frames_that_reading_everything_has(kind: str) -> None:
    pictures = moving(60)
    data = make_video(pictures, **FORMATS[kind])  # type: ignore[arg-type]
    everything, damage = read(data)
    assert damage is None
    assert times(everything) == [round(number / 25, 3) for number in range(60)]
    assert all(far(a.pixels_hw3, b) < 8 for a, b in zip(everything, pictures, strict=True))
    stretch, _ = read(data, start=0.99, end=2.0)
    expected = everything[25:50]
    assert times(stretch) == times(expected)
    assert all((a.pixels_hw3 == b.pixels_hw3).all() for a, b in zip(stretch, expected, strict=True))


@pytest.mark.parametrize(
    ("codec", "pixels", "container"),
    [
        ("libx265", "yuv420p10le", "mp4"),
        ("libsvtav1", "yuv420p", "mp4"),
        ("libvpx-vp9", "yuva420p", "webm"),
        ("prores_ks", "yuva444p10le", "mov"),
        ("mpeg2video", "yuv420p", "mpeg"),
        ("wmv2", "yuv420p", "asf"),
        ("flv1", "yuv420p", "flv"),
        ("mjpeg", "yuvj420p", "avi"),
    ],
)
def test_common_codecs(codec: str, pixels: str, container: str) -> None:
    pictures = moving(6)
    options = {"x265-params": "log-level=none"} if codec == "libx265" else {}
    # Under root, SVT-AV1 leaves the calling thread with real-time priority, which starves other tests.
    with ThreadPoolExecutor(1) as pool:
        encoded = pool.submit(
            make_video, pictures, codec=codec, pixels=pixels, format=container, options=options
        )
    found, _ = read(encoded.result())
    assert len(found) == 6
    assert all(far(a.pixels_hw3, b) < 12 for a, b in zip(found, pictures, strict=True))


LATE = {name: FORMATS[name] for name in ("mp4", "mkv", "webm", "ts")} | {
    "piece of an mp4": {"format": "mp4", "muxer": {"movflags": "frag_keyframe+delay_moov+frag_discont"}},
    "flv": {"format": "flv", "codec": "flv1"},
    "live flv": {"format": "flv", "codec": "flv1", "muxer": {"flvflags": "no_duration_filesize"}},
    "wmv": {"format": "asf", "codec": "wmv2"},
}


@pytest.mark.parametrize(
    ("options", "first"),
    [
        *((options, first) for options in LATE.values() for first in (1, 600, 20_000)),
        *((FORMATS[name], 600) for name in ("avi", "old avi")),
    ],
)
def test_time_stamps_that_start_late_change_nothing(options: dict[str, Any], first: int) -> None:
    pictures = moving(50)
    data = make_video(pictures, times=[first + number / 25 for number in range(50)], **options)
    with opened(data) as video:
        stretch, everything = list(video.frames(1.0, 1.1)), list(video.frames())
        assert (video.seconds, video.damage) == (pytest.approx(2, abs=0.1), None)
    assert times(everything) == [round(number / 25, 3) for number in range(50)]
    assert times(stretch) == [1.0, 1.04, 1.08]
    assert (stretch[0].pixels_hw3 == everything[25].pixels_hw3).all()


@pytest.mark.parametrize("sound", [0, 0.1])
def test_a_truncated_video_that_starts_late_is_damaged(sound: float) -> None:
    late = [600 + number / 25 for number in range(150)]
    data = make_video(moving(150), times=late, format="matroska", sound=sound)
    assert read(data)[1] is None
    assert "of 6.0 seconds" in str(read(data[: len(data) * 2 // 3])[1])


def test_frames_are_chosen_by_time_not_by_number() -> None:
    moments = [0.0, 0.04, 0.08, 1.0, 1.04, 3.52, 3.56, 4.2]
    data = make_video(moving(8), times=moments, format="matroska")
    assert times(read(data)[0]) == moments
    assert times(read(data, rate=1)[0]) == [0.0, 1.0, 3.52, 4.2]
    assert times(read(data, start=1.02, rate=2)[0]) == [1.04, 3.52, 4.2]


def test_larger_frames_are_scaled_down_and_smaller_ones_are_not_scaled_up() -> None:
    data = make_video(moving(2, 96, 64))
    assert read(data, short_side=32)[0][0].pixels_hw3.shape == (32, 48, 3)
    assert read(data, short_side=500)[0][0].pixels_hw3.shape == (64, 96, 3)


TURN = 0x10000


@pytest.mark.parametrize(
    ("matrix", "expected"),
    [
        ((0, TURN, -TURN, 0), lambda picture: np.rot90(picture, -1)),
        ((-TURN, 0, 0, -TURN), lambda picture: np.rot90(picture, 2)),
        ((0, -TURN, TURN, 0), np.rot90),
        ((-TURN, 0, 0, TURN), np.fliplr),
    ],
    ids=["clockwise", "upside down", "counter-clockwise", "mirrored"],
)
def test_videos_are_upright(matrix: tuple[int, ...], expected: object) -> None:
    picture = moving(1)[0]
    data = make_video([picture])
    a, b, c, d = (number.to_bytes(4, "big", signed=True) for number in matrix)
    start = data.index(TURN.to_bytes(4, "big") + bytes(12), data.index(b"tkhd"))
    data = data[:start] + a + b + bytes(4) + c + d + data[start + 20 :]
    with opened(data) as video:
        (frame,) = video.frames()
        assert frame.pixels_hw3.shape == (video.height, video.width, 3)
    assert far(frame.pixels_hw3, expected(picture)) < 8  # type: ignore[operator]


@pytest.mark.parametrize(
    ("aspect", "size"),
    [("2", (192, 64)), ("1/2", (96, 128)), ("50", (96, 64))],
    ids=["wide", "tall", "absurd"],
)
def test_pixels_become_square(aspect: str, size: tuple[int, int]) -> None:
    with opened(make_video(moving(1), format="matroska", aspect=Fraction(aspect))) as video:
        assert (video.width, video.height) == size
        assert next(iter(video.frames())).pixels_hw3.shape == (size[1], size[0], 3)


def test_of_interlaced_frames_one_field_is_used() -> None:
    combed = np.full((64, 96, 3), 40, np.uint8)
    combed[::2] = 200
    options = {"flags": "+ildct+ilme", "x264-params": "tff=1", "crf": "1"}
    ((frame, *_), _) = read(make_video([combed] * 3, pixels="yuv444p", options=options))
    assert far(frame.pixels_hw3, np.full_like(combed, 200)) < 8


@pytest.mark.parametrize("pixels", ["yuv420p", "yuv422p", "yuv444p"])
def test_white_is_white_and_no_grey_is_darker(pixels: str) -> None:
    picture = np.repeat(np.linspace(0, 255, 6).astype(np.uint8), 16)[None, :, None].repeat(64, 0).repeat(3, 2)
    ((frame,), _) = read(make_video([picture], pixels=pixels, options={"qp": "1"}))
    assert np.abs(frame.pixels_hw3[:, 8::16].astype(int) - picture[:, 8::16]).max() <= 1


LEVELS = {
    "black": ((64, 64, 64), (64, 64, 64), (0, 0, 0)),
    "grey card": ((397, 397, 397), (397, 397, 397), (101, 101, 101)),
    "white": ((573, 573, 573), (721, 721, 721), (243, 243, 243)),
    "yellow": ((569, 572, 381), (713, 719, 316), (240, 240, 0)),
    "cyan": ((485, 567, 571), (538, 709, 718), (20, 240, 240)),
    "green": ((474, 566, 368), (512, 706, 296), (16, 242, 0)),
    "lamp": ((940, 940, 940), (940, 940, 940), (255, 255, 255)),
}
"""Levels of red, green and blue in 10 bits with PQ and HLG (BT.2408, BT.2111), and how they look in sRGB."""


@pytest.mark.parametrize("curve", [ColorTrc.SMPTE2084, ColorTrc.ARIB_STD_B67])
def test_hdr_videos_look_like_others(curve: ColorTrc) -> None:
    levels = np.array([level[curve == ColorTrc.ARIB_STD_B67] for level in LEVELS.values()])
    columns = np.repeat((levels - 64) / 876 * 65535, 16, axis=0).round().astype(np.uint16)
    picture = av.VideoFrame.from_ndarray(np.tile(columns, (64, 1, 1)), "rgb48le")
    frame = picture.reformat(format="yuv444p10le", dst_colorspace=Colorspace.BT2020)
    frame.color_trc = curve
    file = io.BytesIO()
    with av.open(file, "w", format="matroska") as container:
        stream = container.add_stream("ffv1", 25, width=frame.width, height=64, pix_fmt="yuv444p10le")
        stream.codec_context.color_trc = curve
        stream.codec_context.colorspace = 9
        container.mux(stream.encode(frame))
        container.mux(stream.encode())
    ((found,), _) = read(file.getvalue())
    expected = np.array([level[2] for level in LEVELS.values()])
    assert np.abs(found.pixels_hw3[32, 8::16].astype(int) - expected).max() < 15  # 8 bits are few for PQ


def test_colours_of_hd_videos_are_in_their_own_standard() -> None:
    red = av.VideoFrame.from_ndarray(np.tile(np.uint8([220, 30, 30]), (720, 1280, 1)))
    yuv = red.reformat(format="yuv420p", dst_colorspace="ITU709").to_ndarray()
    file = io.BytesIO()
    with av.open(file, "w", format="matroska") as container:
        stream = container.add_stream("ffv1", 25, width=1280, height=720, pix_fmt="yuv420p")
        container.mux(stream.encode(av.VideoFrame.from_ndarray(yuv, "yuv420p")))
        container.mux(stream.encode())
    ((frame,), _) = read(file.getvalue(), short_side=16)
    assert np.abs(frame.pixels_hw3.reshape(-1, 3).mean(0) - [220, 30, 30]).max() < 6


# Odd ones ------------------------------------------------------------------------------------


def test_a_size_that_changes() -> None:
    later = [0.88 + number / 25 for number in range(20)]
    first = make_video(moving(20, 96, 64), format="mpegts")
    second = make_video(moving(20, 192, 128), format="mpegts", times=later)
    found, damage = read(first + second)
    assert len(found) == 40
    assert {frame.pixels_hw3.shape for frame in found} == {(64, 96, 3)}
    assert damage is None


@pytest.mark.integration
def test_a_recording_that_has_sound_for_a_while() -> None:
    """It is in the middle, so that FFmpeg does not know it when the file is opened."""
    noise = np.random.default_rng(0).integers(0, 256, (60, 64, 96, 3), np.uint8)
    how: dict[str, Any] = {"format": "mpegts", "options": {"qp": "5"}}
    sound = {"sound": 2, "muxer": {"mpegts_start_pid": "255"}}
    data = b"".join(
        make_video(noise, times=[start + number / 25 for number in range(60)], **how, **more)
        for start, more in ((0, {}), (2.48, sound), (4.88, {}))
    )
    found, damage = read(data)
    assert (len(found), damage) == (180, None)


def test_times_that_run_backwards_for_a_moment() -> None:
    """As in recordings that were joined, too: whatever is read, a frame has the same time."""
    found, damage = read(joined(moving(125)))
    assert damage is None
    assert times(found) == [round(number / 25, 3) for number in range(105)]
    for frame in found[60::9]:
        ((again, *_), _) = read(joined(moving(125)), start=frame.time)
        assert again.time == frame.time
        assert (again.pixels_hw3 == frame.pixels_hw3).all()


@pytest.mark.parametrize("kind", ["mkv", "mpg", "torn mkv"])
def test_chosen_frames_are_found_again_where_seeking_is_inexact(kind: str) -> None:
    how = (
        {"format": "mpeg", "codec": "mpeg2video", "options": {"bf": "2"}} if kind == "mpg" else FORMATS["mkv"]
    )
    data = make_video(moving(100), **how)  # type: ignore[arg-type]
    if kind == "torn mkv":
        middle = len(data) // 2
        data = data[:middle] + data[middle - 1000 :]
    chosen = read(data, start=1.2, rate=1)[0]
    again, _ = read(data, start=1.2, only=times(chosen))
    assert times(again) == times(chosen)
    assert all((a.pixels_hw3 == b.pixels_hw3).all() for a, b in zip(again, chosen, strict=True))


class Counted(io.BytesIO):
    """A file that counts what is read of it."""

    count = 0

    def read(self, size: int | None = -1) -> bytes:
        data = super().read(size)
        self.count += len(data)
        return data


@pytest.mark.integration
@pytest.mark.parametrize("kind", [*(kind for kind in FORMATS if kind != "fragmented mp4"), "hevc"])
def test_of_a_long_video_only_the_stretch_is_read(kind: str) -> None:
    """Otherwise, each of its clips would take as long as the whole video. Fragments are all looked at."""
    quick = {"x265-params": "log-level=none", "preset": "ultrafast"}
    how = FORMATS.get(kind, {"codec": "libx265", "options": quick})
    noise = np.random.default_rng(0).integers(0, 256, (40, 64, 96, 3), np.uint8)
    data = make_video([*noise] * 10, **how)  # type: ignore[arg-type]
    for start in (10.0, 10.2, 10.4):
        file = Counted(data)
        with Video(file) as video:
            assert times(list(video.frames(start, only=[10.4, 10.6]))) == [10.4, 10.6]
            assert file.count < len(data) / 2


def test_times_that_start_again_end_the_video() -> None:
    """As in recordings that were joined; seeking could not tell their frames apart."""
    part = make_video(moving(40), format="mpegts")
    found, damage = read(part + part)
    assert len(found) == 40
    assert damage == "its time stamps start again after 1.6 seconds"


@pytest.mark.parametrize("kind", ["avi", "old avi", "mkv"])
def test_seeking_works_without_an_index(kind: str) -> None:
    how = FORMATS[kind] | ({"muxer": {"live": "1"}} if kind == "mkv" else {})
    data = make_video(moving(100), **how).replace(b"idx1", b"JUNK")  # type: ignore[arg-type]
    everything, _ = read(data)
    found, damage = read(data, start=2.98, end=3.2)
    assert times(found) == [3.0, 3.04, 3.08, 3.12, 3.16]
    assert damage is None
    assert all((a.pixels_hw3 == b.pixels_hw3).all() for a, b in zip(found, everything[75:80], strict=True))


def memory_in_use() -> int:
    """Bytes of this process, without the freed ones that glibc keeps, in which a leak could hide."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)
    return psutil.Process().memory_info().rss


@pytest.mark.integration
@needs_linux("malloc_trim")
def test_many_videos_leave_nothing_behind() -> None:
    good, bad = make_video(moving(5, 320, 240)), make_video(moving(5, 320, 240), format="matroska")[:400]

    def look(count: int) -> int:
        for _ in range(count):
            read(good)
            with pytest.raises(DecodeError):
                opened(bad)
        return memory_in_use()

    before = look(20)
    assert look(100) - before < 10_000_000


def test_one_frame() -> None:
    with opened(make_video(moving(1))) as video:
        assert times(list(video.frames())) == [0.0]
        assert list(video.frames(start=5)) == []


@pytest.mark.parametrize(
    ("container", "codec"),
    [("mp4", "libx264"), ("matroska", "libx264"), ("flv", "flv1"), ("mpegts", "libx264")],
)
def test_sound_that_goes_on_is_no_damage(container: str, codec: str) -> None:
    data = make_video(moving(30), format=container, codec=codec, sound=5)
    found, damage = read(data)
    assert (len(found), damage) == (30, None)


def test_a_file_that_ends_within_its_sound_is_damaged() -> None:
    data = make_video(moving(30), format="matroska", sound=5)
    assert "of 5.0 seconds" in str(read(data[: len(data) // 2])[1])


def test_no_duration_and_no_frame_rate() -> None:
    live = make_video(moving(10), format="matroska", muxer={"live": "1"})
    with opened(live) as video:
        assert video.seconds is None or video.seconds == pytest.approx(0.4, abs=0.1)
        assert len(list(video.frames())) == 10
        assert video.damage is None
    data = make_video(moving(10), format="avi", codec="mpeg4")
    rate = data.index(b"strh") + 8 + 20  # scale and rate
    still, _ = read(data[:rate] + bytes(8) + data[rate + 8 :])
    assert len(still) == 10
    assert times(still) == sorted(set(times(still)))


@pytest.mark.integration
def test_an_hour_needs_no_more_memory_than_a_minute() -> None:
    data = make_video(moving(60) * 60, codec="mpeg4", fps=1)
    count, before = 0, memory_in_use()
    with opened(data) as video:
        assert video.seconds == 3600
        for _ in video.frames():
            count += 1
        assert times(list(video.frames(start=3000, end=3002))) == [3000, 3001]
    assert count == 3600
    assert memory_in_use() - before < 50_000_000


# Bad ones ------------------------------------------------------------------------------------


def animation(kind: str) -> bytes:
    file = io.BytesIO()
    first, *others = [Image.fromarray(picture) for picture in moving(3)]
    first.save(file, kind, save_all=True, append_images=others)
    return file.getvalue()


BAD = {
    "empty": (b"", "empty_file"),
    "text": (b"hello\n" * 100, "not_a_video"),
    "page": (b"<!DOCTYPE html><html><body>Not found</body></html>", "not_a_video"),
    "gif": (animation("GIF"), "not_a_video"),
    "webp": (animation("WEBP"), "not_a_video"),
    "sound": (make_video(sound=0.5), "no_video"),
    "no index": (make_video(moving(20))[:-1500], "corrupt"),
    "unknown codec": (make_video(moving(3)).replace(b"avc1", b"zzz1"), "unsupported_format"),
    "only a header": (make_video(moving(20), format="matroska")[:300], "corrupt"),
}


@pytest.mark.parametrize("kind", BAD)
def test_a_file_that_cannot_be_read_has_a_reason(kind: str, tmp_path: Path) -> None:
    data, reason = BAD[kind]
    (tmp_path / "a.mp4").write_bytes(data)
    before = psutil.Process().num_fds()
    file = (tmp_path / "a.mp4").open("rb")
    with pytest.raises(DecodeError) as found:
        Video(file)
    assert found.value.reason == reason
    assert found.value.detail
    assert file.closed
    assert psutil.Process().num_fds() <= before  # The garbage collector may close files of other tests.


def test_limits_are_checked_before_decoding() -> None:
    data = make_video(moving(30), fps=1)
    for limits, reason in (
        ({"max_pixels": 96 * 64 - 1}, "too_many_pixels"),
        ({"max_seconds": 29}, "too_long"),
    ):
        with pytest.raises(DecodeError) as found:
            opened(data, **limits)
        assert found.value.reason == reason
    with opened(data, max_pixels=96 * 64, max_seconds=30) as video:
        assert len(list(video.frames())) == 30


def test_a_video_that_hides_its_length_is_read_up_to_the_limit() -> None:
    data = make_video(moving(30), fps=1, format="matroska", muxer={"live": "1"})
    with opened(data, max_seconds=9) as video:
        assert len(list(video.frames())) == 10
        assert "first 9 seconds" in str(video.damage)


@pytest.mark.parametrize("kind", [kind for kind in FORMATS if kind != "mp4"])
def test_a_truncated_video_is_read_up_to_the_damage(kind: str) -> None:
    data = make_video(moving(100), **FORMATS[kind])  # type: ignore[arg-type]
    everything, _ = read(data)
    found, damage = read(data[: len(data) * 6 // 10])
    assert 20 < len(found) < 75
    assert all((a.pixels_hw3 == b.pixels_hw3).all() for a, b in zip(found[:20], everything, strict=False))
    assert damage or kind in ("ts", "fragmented mp4")  # these do not say how long they are


@pytest.mark.parametrize("kind", ["mp4", "mkv", "ts"])
def test_damage_in_the_middle_costs_only_what_depends_on_it(kind: str) -> None:
    data = make_video(moving(100), **FORMATS[kind])  # type: ignore[arg-type]
    everything = {frame.time: frame for frame in read(data)[0]}
    middle = len(data) // 2
    found, damage = read(data[:middle] + bytes(300) + data[middle + 300 :])
    assert damage
    assert 40 < len(found) < 100
    assert found[-1].time > 3.4
    assert far(found[-1].pixels_hw3, everything[found[-1].time].pixels_hw3) < 2


class Failing(io.BytesIO):
    """A file on a network that fails after a while."""

    reads = 0

    def read(self, size: int | None = -1) -> bytes:
        self.reads += 1
        if self.reads > 8:
            raise ConnectionResetError("the network is gone")
        return super().read(size)


def test_a_failing_network_is_no_damage() -> None:
    noise = np.random.default_rng(0).integers(0, 256, (40, 64, 96, 3), np.uint8)
    data = make_video(noise, options={"qp": "5"}, muxer={"movflags": "faststart"})
    with pytest.raises(ConnectionResetError), Video(Failing(data)) as video:
        list(video.frames())


def test_a_playlist_opens_no_other_file(tmp_path: Path) -> None:
    (tmp_path / "secret.ts").write_bytes(make_video(moving(20), format="mpegts"))
    hls = "#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:1,\nsecret.ts\n#EXT-X-ENDLIST\n"
    for name, text in {
        "a.m3u8": hls,
        "b.mp4": hls,
        "c.txt": "ffconcat version 1.0\nfile secret.ts\n",
    }.items():
        (tmp_path / name).write_text(text)
        with pytest.raises(DecodeError, match="not_a_video"):
            Video((tmp_path / name).open("rb"))
    for name in ("a.m3u8", "c.txt"):  # without limits, FFmpeg reads the other file
        with av.open(str(tmp_path / name)) as container:
            assert len(list(container.decode(video=0))) == 20
