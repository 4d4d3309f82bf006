"""Make videos with known truth from real footage: transitions, slideshows, overlays, smears and copies.

Shapes: H, W pixels; 3 is RGB.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import av
import cv2
import numpy as np
import numpy.typing as npt
from PIL import Image, ImageDraw, ImageFont

from nextscale.jobs.common.media.videos import Video

Pixels = npt.NDArray[np.uint8]

FPS = 15
WIDTH, HEIGHT = 384, 256

_NEWS = "Rain is expected in the north + Markets close higher + The new bridge opens on Monday + "
_Y, _X = np.mgrid[0 : 1 : HEIGHT * 1j, 0 : 1 : WIDTH * 1j]


def read_footage(path: Path, seconds: float, zoom: float = 1.0) -> list[Pixels]:
    """Return the start of a video at `FPS`, as frames [H, W, 3] that show 1 / `zoom` of each side."""
    with Video(path.open("rb")) as video:
        frames = list(video.frames(end=seconds, short_side=round(HEIGHT * zoom)))
    times_n = np.array([frame.time for frame in frames])
    nearest = (int(np.abs(times_n - time).argmin()) for time in np.arange(0, times_n[-1], 1 / FPS))
    return [crop_centre(frames[number].pixels_hw3, zoom) for number in nearest]


def crop_centre(pixels_hw3: Pixels, zoom: float) -> Pixels:
    """Enlarge an image around its centre until it covers a frame, and then by the factor `zoom`."""
    height, width = pixels_hw3.shape[:2]
    scale = zoom * max(WIDTH / width, HEIGHT / height)
    move_23 = np.array([[scale, 0, (WIDTH - scale * width) / 2], [0, scale, (HEIGHT - scale * height) / 2]])
    flags, border = cv2.INTER_CUBIC, cv2.BORDER_REFLECT
    return np.asarray(cv2.warpAffine(pixels_hw3, move_23, (WIDTH, HEIGHT), flags=flags, borderMode=border))


def write_video(path: Path, frames: Iterable[Pixels], crf: int = 23) -> None:
    """Encode frames as H.264 at `FPS`, unless the file exists."""
    if path.exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as file:
        stream = file.add_stream("libx264", FPS, {"crf": str(crf), "threads": "1", "preset": "veryfast"})
        for number, frame_hw3 in enumerate(frames):
            if not number:
                stream.height, stream.width = frame_hw3.shape[:2]
            file.mux(stream.encode(av.VideoFrame.from_ndarray(np.ascontiguousarray(frame_hw3), "rgb24")))
        file.mux(stream.encode())


def _mix(old_HW3: Pixels, new_HW3: Pixels, weight_HW: npt.ArrayLike) -> Pixels:
    weight_HW1 = np.asarray(weight_HW, np.float32)[..., None]
    return np.asarray(np.rint(old_HW3 * (1 - weight_HW1) + new_HW3 * weight_HW1), np.uint8)


def _fade_through(level: int) -> Callable[[Pixels, Pixels, float], Pixels]:
    return lambda old, new, done: _mix(
        np.full_like(old, level), new if done > 0.5 else old, abs(2 * done - 1)
    )


def _cover(old_HW3: Pixels, new_HW3: Pixels, done: float) -> Pixels:
    edge = round(WIDTH * (1 - done))
    return np.concatenate([old_HW3[:, :edge], new_HW3[:, : WIDTH - edge]], axis=1)


def _push(old_HW3: Pixels, new_HW3: Pixels, done: float) -> Pixels:
    return np.concatenate([old_HW3, new_HW3])[round(HEIGHT * done) :][:HEIGHT]


TRANSITIONS: dict[str, Callable[[Pixels, Pixels, float], Pixels]] = {
    "dissolve": _mix,
    "fade through black": _fade_through(0),
    "fade through white": _fade_through(255),
    "wipe": lambda old, new, done: _mix(old, new, done > _X),
    "iris": lambda old, new, done: _mix(old, new, np.hypot(_X - 0.5, _Y - 0.5) < 0.71 * done),
    "cover": _cover,
    "push": _push,
}
"""The functions that mix an old and a new frame, given the fraction of the transition that is done."""


def join_shots(old: Sequence[Pixels], new: Sequence[Pixels], kind: str, frames: int) -> list[Pixels]:
    """Join two shots with a transition that overlaps `frames` of each. With no frames, it is a cut."""
    steps = zip(old[len(old) - frames :], new, np.arange(1, frames + 1) / (frames + 1), strict=False)
    return [*old[: len(old) - frames], *(TRANSITIONS[kind](*step) for step in steps), *new[frames:]]


def repeat_footage(frames: Sequence[Pixels], count: int) -> list[Pixels]:
    """Return `count` frames of a shot, which is played forwards and backwards if it is too short."""
    loop = [*frames, *frames[-2:0:-1]]
    return [loop[number % len(loop)] for number in range(count)]


def add_overlay(frames: Sequence[Pixels], kind: str, seed: int) -> list[Pixels]:
    """Draw one of `OVERLAYS` over frames, with a size, place and speed that depend on `seed`."""
    rng = np.random.default_rng(seed)
    size, speed = int(rng.integers(14, 28)), rng.uniform(40, 130) / FPS
    top = int(rng.choice([10, HEIGHT * 0.72, HEIGHT - size - 16]))
    font, shown = ImageFont.load_default(size), []
    for number, frame_HW3 in enumerate(frames):
        image = Image.fromarray(frame_HW3)
        pen = ImageDraw.Draw(image)
        if kind == "ticker":
            pen.rectangle([0, top - 2, WIDTH, top + size + 6], fill="navy")
        texts = {
            "clock": ((12, 10), f"12:{seed:02d}:{number // FPS:02d}.{number * 67 % 1000:03d}"),
            "subtitles": ((30, HEIGHT - size - 16), _NEWS[number // 12 * 7 :][:30]),
            "credits": ((90, -speed * number / 2), "\n".join(_NEWS.split() * 3)),
        }
        place, text = texts.get(kind, ((-speed * number, top), _NEWS * 4))
        pen.text(place, text, font=font, fill="white", stroke_width=1, stroke_fill="black")
        shown.append(np.asarray(image))
    return shown


OVERLAYS = ("ticker", "transparent ticker", "clock", "subtitles", "credits")


def smear(frame_HW3: Pixels, length: int, degrees: float) -> Pixels:
    """Blur a frame along a line of `length` pixels, as a jolt of the camera does."""
    line_LL = np.zeros((length, length), np.float32)
    line_LL[length // 2] = 1
    turn_23 = cv2.getRotationMatrix2D((length // 2, length // 2), degrees, 1)
    kernel_LL = cv2.warpAffine(line_LL, turn_23, (length, length))
    return np.asarray(cv2.filter2D(frame_HW3, -1, kernel_LL / kernel_LL.sum()), np.uint8)
