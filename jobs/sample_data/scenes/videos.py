"""Generate synthetic videos of scenes with moving shapes or a moving camera, and their ground truth.

Video curation should keep clips in which the scene changes, and reject those in which only the camera moves.
Every video therefore has one kind of motion, and `KEEP` says which kinds are worth keeping.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageDraw

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.sample_data.scenes.captions import listed, phrase
from nextscale.jobs.sample_data.scenes.draw import place
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, groups_of, offsets
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    CENTRES,
    COLORS,
    MAX_SHAPES,
    Scene,
    Shape,
    put,
    random_for,
    sample_scene,
    too_close,
)

KEEP: dict[str, bool] = {
    "static": False,
    "noise": False,
    "flicker": False,
    "pan": False,
    "zoom": False,
    "roll": False,
    "shake": False,
    "object": True,
    "objects": True,
    "object and pan": True,
    "cut": True,
}
"""Whether curation should keep each kind of motion, which is true if the scene itself changes."""

STEP = "step"
"""A kind of motion that is generated only on request: one shape moves to a neighbouring cell of the grid."""

FPS = 8.0
SECONDS = (2, 10)

_PAN, _ZOOM, _ROLL, _SHAKE = (0.15, 0.35), (1.2, 1.6), (0.15, 0.5), 0.008
"""The ranges of camera motion over a whole video, and the amplitude of camera shake.

Pan and shake are fractions of the image's side, zoom is a factor, and roll is in radians.
"""
_MIN_STEP, _MIN_SPEED = 0.25, 0.05
"""The minimum distance that a moving shape travels in a video, and its minimum speed per second.

Both are fractions of the image's side.
"""
STEP_TIMES = (0.125, 1.625)
"""The times in seconds at which a step begins and ends, so the shape rests in the first and last frames."""
_GAP = 0.02
_NOISE, _FLICKER = 12.0, 0.25
"""The standard deviation of sensor noise on a 0..255 scale, and the fraction of brightness lost to flicker.
"""
_TEXTURE, _WORLD, _SMOOTH = 36, 3, 4
"""Three constants for rendering synthetic videos.

`_TEXTURE` is the amplitude (0..255) of the background's texture. `_WORLD` is the background's side as a
multiple of the frame's side. `_SMOOTH` is the supersampling factor that antialiases the shapes.
"""


@dataclass(frozen=True)
class Camera:
    """The pose of a video's camera: its offset, zoom factor and rotation."""

    x: float = 0.0
    """The horizontal offset from the centre of the scene, as a fraction of the scene's side."""
    y: float = 0.0
    zoom: float = 1.0
    angle: float = 0.0
    """The camera's rotation in radians."""


@dataclass(frozen=True)
class Video:
    """The description of one synthetic video: how its scene changes and how its camera moves.

    The scene changes from `before` to `after` between the times `begin` and `end`, with a cut if they are
    equal. The camera moves throughout the video.
    """

    motion: str
    """The kind of motion, which is `STEP` or one of the keys of `KEEP`."""
    seconds: float
    before: Scene
    after: Scene
    begin: float
    end: float
    camera: Camera
    """The camera's pose at the end of the video. It starts at `Camera()`."""
    textured: bool
    seed: str
    """The random seed for the background texture, the noise and the camera shake."""
    names_shapes: bool = True
    """Whether the video's texts say what the scene shows. Otherwise they speak only of "the shape"."""

    @property
    def keep(self) -> bool:
        """Whether curation should keep the video, because its scene changes."""
        return self.motion == STEP or KEEP[self.motion]

    def scene(self, time: float) -> Scene:
        """Return the scene at a time in seconds, with moving shapes at their interpolated positions."""
        if self.begin == self.end:
            return self.before if time < self.begin else self.after
        done = min(max((time - self.begin) / (self.end - self.begin), 0.0), 1.0)
        shapes = (
            replace(a, x=a.x + done * (b.x - a.x), y=a.y + done * (b.y - a.y))
            for a, b in zip(self.before.shapes, self.after.shapes, strict=True)
        )
        return replace(self.before, shapes=tuple(shapes))

    def in_view(self, time: float) -> list[Shape]:
        """Return the shapes at a time in seconds, with their positions as seen through the camera."""
        camera = self.camera_at(time)
        cos, sin = math.cos(camera.angle) * camera.zoom, math.sin(camera.angle) * camera.zoom
        found = []
        for shape in self.scene(time).shapes:
            x, y = shape.x - 0.5 - camera.x, shape.y - 0.5 - camera.y
            found.append(replace(shape, x=0.5 + cos * x + sin * y, y=0.5 - sin * x + cos * y))
        return found

    def camera_at(self, time: float) -> Camera:
        """Return the camera's pose at a time in seconds."""
        done, end = time / self.seconds, self.camera
        x, y = done * end.x, done * end.y
        if self.motion == "shake":
            rng = random.Random(f"{self.seed} shake")
            waves = [(rng.uniform(3, 12), rng.uniform(0, 2 * math.pi)) for _ in range(4)]
            a, b, c, d = (_SHAKE * math.sin(speed * time + phase) for speed, phase in waves)
            x, y = x + a + b, y + c + d
        return Camera(x, y, end.zoom**done, done * end.angle)


def sample_video(seed: int, index: int, motion: str | None = None) -> Video:
    """Sample the description of video `index` for a seed. Its kind of motion is random unless given."""
    rng = random_for("video", seed, index)
    kind = rng.choice(list(KEEP))
    motion = kind if motion is None else motion
    seconds = float(rng.randint(*SECONDS))
    scene = sample_scene(rng.getrandbits(31), 0)
    video = Video(motion, seconds, scene, scene, 0.0, 0.0, Camera(), True, f"{seed} {index}")
    if motion == "cut":
        other = sample_scene(rng.getrandbits(31), 0)
        while {(s.kind, s.color) for s in other.shapes} & {(s.kind, s.color) for s in scene.shapes}:
            other = sample_scene(rng.getrandbits(31), 0)
        at = rng.uniform(0.25, 0.75) * seconds
        video = replace(video, after=other, begin=at, end=at)
    elif "object" in motion:
        video = _add_moving_shapes(rng, video, 2 if motion == "objects" else 1)
    elif motion == STEP:
        video = _add_step(rng, video)
    camera = _camera(rng, motion)
    return replace(
        video, camera=camera, textured=camera != Camera() or motion == "shake" or rng.random() < 0.5
    )


def frames(video: Video, size: int, fps: float = FPS) -> Iterator[Frame]:
    """Render a video at `size` pixels per side, and yield one frame at a time."""
    grounds = {
        scene.background: _render_background(video, scene, size) for scene in (video.before, video.after)
    }
    rng = random.Random(f"{video.seed} light")
    for number in range(round(video.seconds * fps)):
        time = number / fps
        scene, camera = video.scene(time), video.camera_at(time)
        picture = _view(grounds[scene.background], camera, size)
        for shape in scene.shapes:
            picture.paste(COLORS[shape.color], mask=_mask(shape, camera, size))
        yield Frame(time, _add_noise_or_flicker(np.asarray(picture), video.motion, rng))


def write_story(video: Video, times: Sequence[float]) -> list[str]:
    """Return a description of a video at the first time, and of each change between consecutive times."""
    scene = video.scene(times[0])
    shown = listed([phrase(shape.kind, count, shape.color) for shape, count in groups_of(scene)])
    about = f"{shown} on a {scene.background} background" if video.names_shapes else "a shape"
    return [f"a story about {about}", *(transition(video, *pair) for pair in pairwise(times))]


def transition(video: Video, start: float, end: float) -> str:
    """Return one true sentence that describes how a video's scene changes between two times."""
    before, after = video.scene(start), video.scene(end)
    if before == after:
        return "Nothing changes."
    if video.begin == video.end:
        shown = listed([phrase(shape.kind, count, shape.color) for shape, count in groups_of(after)])
        return f"The scene changes to {shown} on a {after.background} background."
    moves = []
    for old, new in zip(before.shapes, after.shapes, strict=True):
        dx, dy = new.x - old.x, new.y - old.y
        if dx or dy:
            way = max(RELATIONS, key=lambda relation: offsets(relation, dx, dy)[0]).removesuffix(" of")
            towards = {"above": "up", "below": "down"}.get(way, f"to the {way}")
            name = f"{old.color} {old.kind}" if video.names_shapes else "shape"
            moves.append(f"the {name} moves {towards}")
    text = listed(moves)
    return f"{text[0].upper()}{text[1:]}."


def _add_moving_shapes(rng: random.Random, video: Video, count: int) -> Video:
    """Return the video with a new random scene in which `count` shapes move without touching any other."""
    while True:
        scene = sample_scene(rng.getrandbits(31), 0)
        looks = {(shape.kind, shape.color) for shape in scene.shapes}
        if len(looks) == len(scene.shapes) and count <= len(scene.shapes) < MAX_SHAPES:
            shapes = list(scene.shapes)
            for number in range(count):
                x, y = rng.random(), rng.random()
                shapes[number] = put(shapes[number], x, y, _GAP)
            begin = rng.uniform(0, 0.4) * video.seconds
            moved = replace(video, before=scene, after=replace(scene, shapes=tuple(shapes)), begin=begin)
            steps = [math.dist((a.x, a.y), (b.x, b.y)) for a, b in zip(scene.shapes, shapes, strict=True)]
            shortest = min(steps[:count])
            moved = replace(moved, end=min(video.seconds, begin + shortest / _MIN_SPEED))
            if shortest >= _MIN_STEP and _shapes_stay_apart(moved):
                return moved


def _add_step(rng: random.Random, video: Video) -> Video:
    """Return the shortest video of a new random scene in which one shape moves to a neighbouring cell."""
    cell, (begin, end) = CENTRES[1] - CENTRES[0], STEP_TIMES
    while True:
        scene = sample_scene(rng.getrandbits(31), 0)
        shapes = list(scene.shapes)
        number, (right, down) = rng.randrange(len(shapes)), rng.choice(list(RELATIONS.values()))
        x, y = shapes[number].x + right * cell, shapes[number].y + down * cell
        is_on_grid = max(abs(x - 0.5), abs(y - 0.5)) < 1.5 * cell
        if is_on_grid and len(groups_of(scene)) == len(shapes) < MAX_SHAPES:
            shapes[number] = put(shapes[number], x, y, _GAP)
            after = replace(scene, shapes=tuple(shapes))
            moved = replace(video, seconds=float(SECONDS[0]), before=scene, after=after, begin=begin, end=end)
            if _shapes_stay_apart(moved):
                return moved


def _shapes_stay_apart(video: Video) -> bool:
    """Return whether all shapes of a video stay apart while they move."""
    for step in range(11):
        shapes = video.scene(video.begin + step / 10 * (video.end - video.begin)).shapes
        if any(too_close(a, b, _GAP) for n, a in enumerate(shapes) for b in shapes[:n]):
            return False
    return True


def _camera(rng: random.Random, motion: str) -> Camera:
    """Sample the camera's final pose for this kind of motion."""
    sign = rng.choice((-1, 1))
    if "pan" in motion:
        length, angle = rng.uniform(*_PAN), rng.uniform(0, 2 * math.pi)
        return Camera(length * math.cos(angle), length * math.sin(angle))
    if motion == "zoom":
        return Camera(zoom=rng.uniform(*_ZOOM) ** sign)
    if motion == "roll":
        return Camera(angle=sign * rng.uniform(*_ROLL))
    return Camera()


def _render_background(video: Video, scene: Scene, size: int) -> Image.Image:
    """Render a scene's background, extended beyond the frame, with a texture if the video has one."""
    side = _WORLD * size
    ground = Image.new("RGB", (side, side), BACKGROUNDS[scene.background])
    if not video.textured:
        return ground
    rng = random.Random(f"{video.seed} {scene.background}")
    detail = Image.new("L", (side, side), 128)
    for cells in (144, 48, 16):  # Coarser layers get more weight.
        layer = Image.frombytes("L", (cells, cells), rng.randbytes(cells * cells))
        detail = Image.blend(detail, layer.resize((side, side), Image.Resampling.BICUBIC), 0.5)
    light_hw1 = (np.asarray(detail, np.float32)[..., None] - 128) * (2 * _TEXTURE / 128)
    # The colour is moved away from 0 and 255, so that little of the texture is clipped.
    ground_hw3 = np.clip(np.asarray(ground), _TEXTURE, 255 - _TEXTURE)
    return Image.fromarray(np.clip(ground_hw3 + light_hw1, 0, 255).astype(np.uint8))


def _view(ground: Image.Image, camera: Camera, size: int) -> Image.Image:
    """Return the part of the extended background that the camera sees, as an image of side `size`."""
    cos, sin = math.cos(camera.angle) / camera.zoom, math.sin(camera.angle) / camera.zoom
    half, middle_x, middle_y = size / 2, (_WORLD / 2 + camera.x) * size, (_WORLD / 2 + camera.y) * size
    place_of = (cos, -sin, middle_x - half * (cos - sin), sin, cos, middle_y - half * (sin + cos))
    return ground.transform((size, size), Image.Transform.AFFINE, place_of, Image.Resampling.BICUBIC)


def _mask(shape: Shape, camera: Camera, size: int) -> Image.Image:
    """Return an antialiased mask of the pixels that a shape covers, as seen through the camera."""
    side = size * _SMOOTH
    cos, sin = math.cos(camera.angle) * camera.zoom, math.sin(camera.angle) * camera.zoom
    corners = []
    # These coordinates are relative to the centre of the scene.
    for u, v in place(shape.kind, shape.x, shape.y, shape.side, 1):
        x, y = u - camera.x, v - camera.y
        corners.append(((0.5 + cos * x + sin * y) * side - 0.5, (0.5 - sin * x + cos * y) * side - 0.5))
    mask = Image.new("L", (side, side))
    ImageDraw.Draw(mask).polygon(corners, fill=255)
    return mask.reduce(_SMOOTH)


def _add_noise_or_flicker(
    pixels_hw3: npt.NDArray[np.uint8], motion: str, rng: random.Random
) -> npt.NDArray[np.uint8]:
    """Add sensor noise or brightness flicker to a frame, if that is the video's kind of motion."""
    if motion == "noise":
        # The sum of two uniform bytes has a standard deviation of 104.
        bytes_2hw3 = np.frombuffer(rng.randbytes(2 * pixels_hw3.size), np.uint8).reshape(2, *pixels_hw3.shape)
        change = (bytes_2hw3.sum(axis=0, dtype=np.float32) - 255) * (_NOISE / 104)
        return np.asarray(np.clip(pixels_hw3 + change, 0, 255), np.uint8)
    if motion == "flicker":
        light = 1 - rng.uniform(0, _FLICKER)
        return np.asarray(pixels_hw3 * np.float32(light), np.uint8)
    return pixels_hw3
