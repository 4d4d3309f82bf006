"""Measure how accurately the motion filter keeps or drops clips, with `mode: residual` and the paper's rule.

Synthetic clips have a known correct decision. The segments of real videos are model-labelled. To include
them, name the folder with the videos:

    python -m bench.curation.video_motion --videos folder --raft WEIGHTS

The folder also gives stills for hard camera moves, with and without an object that moves. With `--raft`, the
real and the hard clips are measured again with the small RAFT model.

The thresholds were tuned on other seeds. The paper's rule uses the best thresholds that were found for it.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import torch

from bench.harness import write_result
from nextscale.infra.files.checksums import checksum
from nextscale.jobs.common.media.videos import Frame, Video
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.video.flow import Flow, Flows, Frames, compute_reduced, dis_flow, open_flow
from nextscale.jobs.curate.video.moments import clip_measures
from nextscale.jobs.curate.video.motion import SIDE, STEP, measure
from nextscale.jobs.curate.video.rules import MOTION_RULES
from nextscale.jobs.curate.video.settings import PaperMotion, RaftFlow, ResidualMotion
from nextscale.jobs.sample_data.scenes.videos import KEEP, frames, sample_video

SEED = 2026
MODES = (ResidualMotion(), PaperMotion())


@dataclass(frozen=True)
class Stretch:
    """A segment of a real video, model-labelled with whether the motion filter should keep it."""

    video: str
    start: float
    end: float
    keep: bool
    shows: str
    crop: tuple[float, float, float, float] = (0, 0, 1, 1)
    """The left, top, right and bottom edges of the region to use, as fractions of the frame's size."""


STRETCHES = (
    Stretch("bikes.mp4", 0, 1.19, True, "a bus drives by below"),
    Stretch("bikes.mp4", 1.2, 3.03, True, "a man and a taxi pass"),
    Stretch("bikes.mp4", 3.04, 4.3, True, "cars pass"),
    Stretch("bikes.mp4", 4.4, 5.47, False, "a cyclist waits, hand-held"),
    Stretch("bikes.mp4", 5.48, 7.47, True, "cars behind a fence"),
    Stretch("bikes.mp4", 7.48, 8.5, True, "a man walks by"),
    Stretch("bikes.mp4", 8.7, 9.67, False, "a parked bicycle behind a post, the camera travels"),
    Stretch("bikes.mp4", 4.4, 5.47, False, "a parked taxi, hand-held", (0, 0, 0.5, 1)),
    Stretch("bigbuckbunny.mp4", 0, 2.4, True, "a rabbit gets up"),
    Stretch("bigbuckbunny.mp4", 2.4, 5.3, True, "a rabbit stretches"),
    Stretch("bigbuckbunny.mp4", 0, 5.3, False, "a meadow", (0.62, 0, 1, 1)),
    *(Stretch("vtest.avi", start, start + 4, True, "people walk") for start in range(0, 76, 4)),
    *(
        Stretch("vtest.avi", start, start + 10, False, "a lawn", (0, 0.6, 0.45, 1))
        for start in range(0, 40, 10)
    ),
    Stretch("vtest.avi", 20, 40, False, "a building", (0.42, 0, 0.72, 0.15)),
)


HARD_MOVES = {
    "pan": (20, 1.0, 0),
    "fast pan": (55, 1.0, 0),
    "zoom": (0, 1.06, 0),
    "fast zoom": (0, 1.18, 0),
    "roll": (0, 1.0, 4),
    "fast roll": (0, 1.0, 12),
}
"""The camera's motion in a quarter of a second: a shift in pixels, a zoom factor and an angle in degrees."""


def main() -> None:
    """Evaluate both motion rules on the clips, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--videos", type=Path, help="a folder with bikes.mp4, bigbuckbunny.mp4 and vtest.avi")
    parser.add_argument("--each", type=int, default=6, help="generated clips of each kind")
    parser.add_argument("--raft", type=Path, help="a file with the weights of the small RAFT model")
    options = parser.parse_args()
    cv2.setNumThreads(1)
    figures: dict[str, Any] = {"generated": compare(generated(options.each))}
    if options.videos:
        figures |= {"real": compare(real(options.videos)), "hard": compare(hard(options.videos))}
    if options.videos and options.raft:
        torch.set_num_threads(1)
        check = partial(compute_reduced, open_flow(RaftFlow(weights=str(options.raft))))
        figures["raft"] = {
            "weights": {"file": options.raft.name, "sha256": checksum(options.raft)},
            "real": compare(real(options.videos), check),
            "hard": compare(hard(options.videos), check),
        }
    write_result("video-motion", figures, ["opencv-python-headless", "numpy", "torchvision"])


def generated(each: int) -> Iterator[tuple[str, bool, list[Frame]]]:
    """Yield `each` synthetic clips per kind of motion, as tuples of name, whether to keep it, and frames."""
    for index in range(each * len(KEEP)):
        video = sample_video(SEED, index, list(KEEP)[index % len(KEEP)])
        yield f"{video.motion} {index}", video.keep, list(frames(video, SIDE, 1 / STEP))


def real(folder: Path) -> Iterator[tuple[str, bool, list[Frame]]]:
    """Yield the labelled segments of the real videos, as tuples of name, whether to keep it, and frames."""
    for part in STRETCHES:
        with Video((folder / part.video).open("rb")) as video:
            shown = [
                Frame(frame.time, _crop(frame.pixels_hw3, part.crop))
                for frame in video.frames(part.start, part.end, 1 / STEP)
            ]
        yield f"{part.video} {part.start}-{part.end}: {part.shows}", part.keep, shown


def hard(folder: Path) -> Iterator[tuple[str, bool, list[Frame]]]:
    """Yield two seconds of each of `HARD_MOVES` over a frame of each video, with and without an object."""
    for name in sorted({part.video for part in STRETCHES}):
        with Video((folder / name).open("rb")) as video:
            still_hw3 = cv2.resize(next(video.frames(4)).pixels_hw3, (684, 384))
        for (move, (pixels, factor, degrees)), has_object in product(HARD_MOVES.items(), (False, True)):
            shown = []
            for step in range(9):
                view_23 = cv2.getRotationMatrix2D((342, 192), degrees * step, factor**step)
                view_23[:, 2] -= (114 + pixels * (step - 4), 64)
                frame_hw3 = cv2.warpAffine(still_hw3, view_23, (456, 256), borderMode=cv2.BORDER_REFLECT)
                if has_object:
                    frame_hw3[40 + 14 * step :][:48, 200:248] = 255 - still_hw3[150:198, 300:348]
                shown.append(Frame(step * STEP, np.asarray(frame_hw3, np.uint8)))
            yield f"{name}: {move}{', with an object' * has_object}", has_object, shown


def compare(clips: Iterable[tuple[str, bool, list[Frame]]], check: Flow | None = None) -> dict[str, Any]:
    """Return each motion rule's accuracy and mistakes on the clips, and the CPU cost of measuring motion."""
    pairs = flows = 0

    def counted(before: Frames, after: Frames) -> Flows:
        nonlocal flows
        flows += len(before)
        return dis_flow(before, after)

    wrong: dict[str, list[str]] = {limits.mode: [] for limits in MODES}
    count, filmed, seconds = 0, 0.0, 0.0
    for name, keep, shown in clips:
        start = time.process_time()
        intervals = [asdict(interval) for interval in measure(shown, counted, check)]
        seconds += time.process_time() - start
        count, filmed, pairs = count + 1, filmed + shown[-1].time - shown[0].time, pairs + len(shown) - 1
        clip = pa.Table.from_pylist([clip_measures(intervals)])
        for limits in MODES:
            ((reason,), _) = judge(clip, MOTION_RULES[limits.mode], limits)
            if (reason is None) != keep:
                wrong[limits.mode].append(f"{name} ({reason or 'kept'})")
        print(name, keep, clip.to_pylist()[0], flush=True)
    return {
        "clips": count,
        "accuracy": {mode: round(1 - len(names) / count, 3) for mode, names in wrong.items()},
        "mistakes": wrong,
        "processor_seconds_per_second": round(seconds / filmed, 3),
        "pairs_that_need_flow": round(flows / 2 / pairs, 3),  # Flow runs forwards and backwards.
    }


def _crop(pixels_hw3: Frames, crop: tuple[float, float, float, float]) -> Frames:
    height, width = pixels_hw3.shape[:2]
    left, top, right, bottom = crop
    return pixels_hw3[int(top * height) : int(bottom * height), int(left * width) : int(right * width)]


if __name__ == "__main__":
    main()
