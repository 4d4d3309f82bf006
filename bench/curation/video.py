"""Measure the CPU time of video curation relative to plain decoding, and its peak memory by video length.

The stages run in sequence on one core, over synthetic videos and over any real videos that you give:

    python -m bench.curation.video --videos folder

Times are CPU time, which other processes hardly affect. Memory is measured on a short video and on a long one
that repeats it.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, replace
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import av
import cv2
import pyarrow as pa

from bench.harness import write_result
from nextscale.jobs.common.media.videos import Frame, encode
from nextscale.jobs.curate.video.clips import open_video, split
from nextscale.jobs.curate.video.filter import decide
from nextscale.jobs.curate.video.flow import dis_flow
from nextscale.jobs.curate.video.motion import SIDE, STEP, measure
from nextscale.jobs.curate.video.score import SCHEMA, score_row
from nextscale.jobs.curate.video.select import select
from nextscale.jobs.curate.video.settings import SelectSettings, VideoCuration, VideoFilterSettings
from nextscale.jobs.curate.video.track import INTERVALS
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.sample_data.scenes.videos import FPS, frames, sample_video

PACKAGES = ["av", "numpy", "opencv-python-headless", "scenedetect-headless"]
SEED = 2026
MOTIONS = ("pan", "object", "object and pan", "cut")
SECONDS = 20.0
"""The length of the short synthetic video, in seconds."""

SHARD = Shard("0", ())
RECIPE = VideoCuration()
FILTER = VideoFilterSettings(filters=RECIPE.filters, duplicates=RECIPE.duplicates, classes=RECIPE.classes)
SELECT = SelectSettings(motion=RECIPE.motion, max_frames=RECIPE.max_frames)


def main() -> None:
    """Time the curation stages, measure their peak memory, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--videos", type=Path, help="a folder with nothing but real videos")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each stage; medians are reported")
    parser.add_argument(
        "--repeats", type=int, default=60, help="how often the long video shows the short one"
    )
    options = parser.parse_args()
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    cv2.setNumThreads(1)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        small, short, long = draw(folder, options.repeats)
        sets = {"drawn_256x256": small, "drawn_640x360": [short]}
        if options.videos:
            sets["real"] = sorted(options.videos.iterdir())
        list(stages(small))  # Warm up.
        figures: dict[str, Any] = {name: compare(paths, options.rounds) for name, paths in sets.items()}
        with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
            peaks = pool.map(peak_mib, (short, long))
            figures["peak_mib"] = dict(zip((short.stem, long.stem), peaks, strict=True))
    write_result("video", figures, PACKAGES)


def draw(folder: Path, repeats: int) -> tuple[list[Path], Path, Path]:
    """Write synthetic test videos, and return the paths of the small, the short and the long videos.

    The small videos are 256x256, like those of the `scenes` source. The other two are 640x360, and the long
    one repeats the short one `repeats` times.
    """
    small = [folder / f"{motion}.mp4" for motion in MOTIONS]
    for number, path in enumerate(small):
        path.write_bytes(encode(frames(sample_video(SEED, number, path.stem), 256), FPS))
    shown = list(frames(replace(sample_video(SEED, 0, "object"), seconds=SECONDS), 640))
    short, long = (folder / f"{times * SECONDS:.0f}_seconds.mp4" for times in (1, repeats))
    write_h264(short, shown, 1)
    write_h264(long, shown, repeats)
    return small, short, long


def write_h264(path: Path, shown: Iterable[Frame], times: int) -> None:
    """Crop 640x640 frames to the central 640x360, and write them `times` times over as an H.264 video.

    The frames are encoded only once, and the packets are repeated.
    """
    with av.open(str(path), "w") as file:
        stream = file.add_stream("libx264", round(FPS))
        stream.width, stream.height, stream.pix_fmt = 640, 360, "yuv420p"
        pictures = (av.VideoFrame.from_ndarray(frame.pixels_hw3[140:500]) for frame in shown)
        packets = [packet for picture in (*pictures, None) for packet in stream.encode(picture)]
        for _ in range(times):
            for packet in packets:
                file.mux(packet)
                assert packet.pts is not None
                assert packet.dts is not None
                length = round(SECONDS / packet.time_base)
                packet.pts, packet.dts = packet.pts + length, packet.dts + length


def compare(paths: list[Path], rounds: int) -> dict[str, Any]:
    """Time each curation stage, and return its videos per second and its time relative to plain decoding."""
    found: defaultdict[str, list[float]] = defaultdict(list)
    for _ in range(rounds):
        start = time.process_time()
        for name in stages(paths):
            found[name].append(time.process_time() - start)
            print(name, round(found[name][-1], 3), flush=True)
            start = time.process_time()
    seconds = {name: statistics.median(values) for name, values in found.items()}
    seconds["all_stages"] = sum(seconds.values()) - seconds["decoding"]
    return {
        "videos": len(paths),
        "seconds": round(sum(map(length, paths)), 1),
        "rounds": rounds,
        "videos_per_second": {name: round(len(paths) / value, 2) for name, value in seconds.items()},
        "time_over_decoding": {
            name: round(value / seconds["decoding"], 3) for name, value in seconds.items()
        },
    }


def length(path: Path) -> float:
    """Return the duration of a video file in seconds, or 0 if it is unknown."""
    with open_video(VideoRecord(path.name, str(path))) as video:
        return video.seconds or 0.0


def stages(paths: list[Path]) -> Iterator[str]:
    """Decode the videos and then run each curation stage, yielding a stage's name when it finishes."""
    for path in paths:
        with av.open(str(path)) as file:
            file.streams.video[0].codec_context.thread_count = 1
            for _ in file.decode(video=0):
                pass
    yield "decoding"
    videos = [VideoRecord(path.name, str(path)) for path in paths]
    clips = [clip for video in videos for clip in split(video) if clip.reason is None]
    yield "cuts"
    scores = pa.Table.from_pylist([score_row(clip, SHARD) for clip in clips], SCHEMA)
    yield "looks"
    tracks = pa.array([track(clip) for clip in clips], INTERVALS)
    yield "flow"
    decide(scores, FILTER, SEED)
    select(scores.append_column("intervals", tracks), SELECT)
    yield "decision"


def track(clip: VideoRecord) -> list[dict[str, Any]]:
    """Measure a clip's motion as `video/tracked` does, and return one row for each time interval."""
    with open_video(clip) as video:
        shown = video.frames(clip.start, clip.end or 0, 1 / STEP, SIDE)
        return [asdict(interval) for interval in measure(shown, dis_flow)]


def peak_mib(path: Path) -> float:
    """Split, score and track a video, and return this process's peak resident memory in MiB."""
    cv2.setNumThreads(1)
    for clip in split(VideoRecord(path.name, str(path))):
        score_row(clip, SHARD)
        track(clip)
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return round(int(status.partition("VmHWM:")[2].split()[0]) / 1024, 1)


if __name__ == "__main__":
    main()
