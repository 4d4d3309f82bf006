"""Generate edits of a whole scene: background, lighting, zoom, viewpoint, text and style.

An edit is used only if the scene stays recognisable, which is not always so under other lighting, as outlines
or in greyscale.
"""

from __future__ import annotations

import functools
import itertools
import math
import random
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial

from PIL import Image, ImageDraw, ImageFont, ImageOps

from nextscale.jobs.curate.edit.operations.whole import grayscale
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.editing.edit import (
    Look,
    Painter,
    SceneEdit,
    claims,
    claims_of,
    has_room,
    looks,
    new_relations,
    say,
)
from nextscale.jobs.sample_data.scenes.editing.refer import single_targets
from nextscale.jobs.sample_data.scenes.truth import Clause, Relation, Truth
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    COLORS,
    KINDS,
    RGB,
    SIZES,
    Scene,
    nearest_color,
)

Effect = Callable[[Image.Image], Image.Image]
"""A function that maps an image's colours pixel by pixel, independently of position."""

_PALETTE = BACKGROUNDS | COLORS
_CONTRAST = 80.0
"""The Euclidean RGB distance from the background at which a shape is clearly visible."""
_MOST_COVER = 0.45

_LIGHTS: dict[str, Effect] = {
    "third": lambda picture: picture.point(lambda value: value * 2 / 3),
    "half": lambda picture: picture.point(lambda value: value / 2),
    "double": lambda picture: picture.point(lambda value: min(255, 2 * value)),
    "fade": lambda picture: picture.point(lambda value: (value + 255) / 2),
}
_LIGHT_WORDS: dict[str, tuple[str, ...]] = {
    "third": ("Darken the whole picture by a third", "Make everything a third darker"),
    "half": (
        "Make the whole picture half as bright",
        "Darken everything to half its brightness",
        "Halve the brightness of the picture",
    ),
    "double": ("Make the whole picture twice as bright", "Double the brightness of the picture"),
    "fade": ("Lighten the whole picture halfway to white", "Fade everything halfway to white"),
}

_NEARER = ("Zoom in on", "Take a closer look at", "Move the camera closer to")
_FURTHER = ("Zoom out", "Zoom out a little", "Show the scene from further away")

_MIRROR = ("Mirror the picture", "Flip the picture horizontally", "Swap left and right")
_TURNS = (
    ("Turn the picture by 90 degrees clockwise", "Rotate the picture a quarter turn to the right"),
    ("Turn the picture upside down", "Rotate the picture by 180 degrees"),
    ("Turn the picture by 90 degrees counterclockwise", "Rotate the picture a quarter turn to the left"),
)
_TURNING_KINDS = ("circle", "square", "cross")
"""The kinds of shape that look the same after a 90-degree rotation. All kinds look the same when mirrored."""

_WORDS = ("HELLO", "STOP", "OPEN", "HOME", "PLAY", "YES", "WOW", "NEW", "LOVE", "GO")
_TEXT_PLACES = {"at the top": 0.14, "at the bottom": 0.86, "in the middle": 0.5}
_TEXT_GAP = 0.05
_TEXT_HEIGHT, _TEXT_WIDTH = 0.24, 0.8
_STROKE = 0.008
"""The extra stroke width of letters, as a fraction of the image's side."""
_REFERENCE = 256

_NEGATIVE = ("Invert all colors", "Turn the picture into a negative", "Show the negative of this picture")
_GRAY = ("Make the picture black and white", "Remove all color from it", "Turn the picture grayscale")
_OUTLINES = (
    "Show only the outlines",
    "Turn the picture into a line drawing",
    "Draw outlines, not filled shapes",
)
_HOLLOW_FROM = {"star": 0.4, "cross": 0.3}
"""The smallest side at which each narrow-armed kind of shape is still hollow when rendered as an outline."""


def background(scene: Scene, rng: random.Random) -> SceneEdit:
    """Build an edit that changes the background colour and keeps the shapes."""
    color, wrong = rng.sample([name for name in BACKGROUNDS if name != scene.background], 2)
    after = replace(scene, background=color)
    text = say(
        rng,
        f"Make the background {color}",
        f"Change the background to {color}",
        f"Change the background from {scene.background} to {color}",
        f"Replace the {scene.background} background with a {color} one",
    )
    mistakes = {"color": replace(scene, background=wrong)}
    return SceneEdit("background", text, scene, after, claims_of("background", after), mistakes=mistakes)


def lighting(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that darkens or brightens the image enough to change the background's colour name.

    Return None if no such change keeps the shapes visible.
    """
    lights = []
    for light, effect in _LIGHTS.items():
        ground = nearest_color(_apply_to_color(effect, BACKGROUNDS[scene.background]), _PALETTE)
        if ground in BACKGROUNDS and ground != scene.background and _stays_clear(scene, effect):
            lights.append((light, ground))
    if not lights:
        return None
    light, ground = rng.choice(lights)
    truth = claims("lighting", _without_colors(scene), ground)
    text = say(rng, *_LIGHT_WORDS[light])
    return SceneEdit("lighting", text, scene, scene, truth, partial(_draw_with, effect=_LIGHTS[light]))


def find_light(instruction: str) -> str | None:
    """Return the name of the light that an instruction asks for, or None if it asks for none."""
    text = instruction.lower()
    return next((name for name, words in _LIGHT_WORDS.items() if any(w.lower() in text for w in words)), None)


def light_color(light: str, color: RGB) -> RGB:
    """Return the colour that `color` has under the light of this name."""
    return _apply_to_color(_LIGHTS[light], color)


def list_lit_colors(color: RGB) -> list[RGB]:
    """Return the colours that `color` has under each of the lights."""
    return [light_color(light, color) for light in _LIGHTS]


def zoom(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that zooms in on one shape or zooms out, or return None if neither suits the scene."""
    found: list[tuple[Scene | None, tuple[str, ...]]] = []
    for target in single_targets(scene, rng):
        shape = scene.shapes[min(target.members)]
        if shape.size != "large":
            words = tuple(f"{start} {target.words}" for start in _NEARER)
            found.append((_zoom_scene(scene, shape.x, shape.y, shape.size, "large"), words))
    for old in ("large", "medium"):
        if any(shape.size == old for shape in scene.shapes):
            found.append((_zoom_scene(scene, 0.5, 0.5, old, "small"), _FURTHER))
    possible = [(after, words) for after, words in found if after]
    if not possible:
        return None
    after, wordings = rng.choice(possible)
    return SceneEdit("zoom", say(rng, *wordings), scene, after, claims_of("zoom", after))


def viewpoint(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that mirrors or rotates the scene, or return None if no spatial relation changes."""
    after = replace(scene, shapes=tuple(replace(s, x=1 - s.x) for s in scene.shapes))
    views: list[tuple[Scene, tuple[str, ...]]] = [(after, _MIRROR)]
    if all(shape.kind in _TURNING_KINDS for shape in scene.shapes):
        after = scene
        for words in _TURNS:  # Each view is rotated 90 degrees further.
            after = replace(after, shapes=tuple(replace(s, x=1 - s.y, y=s.x) for s in after.shapes))
            views.append((after, words))
    options: list[tuple[Scene, tuple[str, ...], tuple[Look, Relation, Look]]] = []
    for after, wordings in views:
        seen = looks(after)
        single = [n for n, look in enumerate(seen) if seen.count(look) == 1]
        for first, second in itertools.permutations(single, 2):
            new = new_relations(scene, after, first, second)
            options += [(after, wordings, (seen[first], relation, seen[second])) for relation in new]
    if not options:
        return None
    after, wordings, relation = rng.choice(options)
    truth = claims("viewpoint", looks(after), scene.background, relation)
    return SceneEdit("viewpoint", say(rng, *wordings), scene, after, truth)


def text(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that writes a word in an empty area, or return None if there is no room for it."""
    ground = BACKGROUNDS[scene.background]
    visible = [c for c in ("white", "black", *COLORS) if math.dist(_PALETTE[c], ground) >= _CONTRAST]
    color, word = rng.choice(visible), rng.choice(_WORDS)
    free = [(where, y) for where, y in _TEXT_PLACES.items() if _is_free(scene, word, y)]
    if not free:
        return None
    where, y = rng.choice(free)
    wording = say(
        rng,
        f'Write "{word}" in {color} {where}',
        f'Add the word "{word}" {where} in {color}',
        f'Put the text "{word}" {where}, in {color} letters',
    )
    claimed = claims_of("text", scene)
    more = Clause(count=len(scene.shapes) + 1)  # The detector finds the letters as further shapes.
    truth = claimed.model_copy(update={"include": (*claimed.include, more), "exclude": ()})
    paint = partial(_draw_with_word, word=word, color=color, y=y)
    return SceneEdit("text", wording, scene, scene, truth, paint)


def style(scene: Scene, rng: random.Random) -> SceneEdit:
    """Build an edit that re-renders the scene as outlines, as a negative, or in greyscale."""
    found: list[tuple[str, Truth, Painter]] = []
    if all(s.side >= _HOLLOW_FROM.get(s.kind, 0) for s in scene.shapes):
        # The detector does not recognise a hollow outline as any kind of filled shape.
        filled = [Clause(kind=kind) for kind in KINDS]
        truth = claims(
            "style", [(None, s.color, None) for s in scene.shapes], scene.background, exclude=filled
        )
        found.append((say(rng, *_OUTLINES), truth, partial(draw, outlines=True)))
    ground = nearest_color(_apply_to_color(ImageOps.invert, BACKGROUNDS[scene.background]), _PALETTE)
    negative = {
        color: nearest_color(_apply_to_color(ImageOps.invert, COLORS[color]), COLORS) for color in COLORS
    }
    truth = claims("style", [(s.kind, negative[s.color], s.size) for s in scene.shapes], ground)
    found.append((say(rng, *_NEGATIVE), truth, partial(_draw_with, effect=ImageOps.invert)))
    wording = say(rng, *_GRAY)
    colors = dict.fromkeys(shape.color for shape in scene.shapes)
    grays = {nearest_color(_apply_to_color(grayscale, COLORS[color]), COLORS) for color in colors}
    if _stays_clear(scene, grayscale) and grays.isdisjoint(colors):
        colorful = [Clause(color=color) for color in colors]
        truth = claims("style", _without_colors(scene), scene.background, exclude=colorful)
        found.append((wording, truth, partial(_draw_with, effect=grayscale)))
    wording, truth, paint = rng.choice(found)
    return SceneEdit("style", wording, scene, scene, truth, paint)


def _without_colors(scene: Scene) -> list[Look]:
    return [(shape.kind, None, shape.size) for shape in scene.shapes]


def _draw_with(scene: Scene, size: int, effect: Effect) -> Image.Image:
    return effect(draw(scene, size))


@functools.cache
def _apply_to_color(effect: Effect, color: RGB) -> RGB:
    """Return the RGB colour that results from applying an effect to `color`."""
    red, green, blue = effect(Image.new("RGB", (1, 1), color)).tobytes()
    return red, green, blue


def _stays_clear(scene: Scene, effect: Effect) -> bool:
    """Return whether every shape stays clearly distinguishable from the background after an effect.

    The shapes must also cover a small enough area, because a shape's new colour may resemble a background
    colour, and the detector then chooses by area.
    """
    ground = _apply_to_color(effect, BACKGROUNDS[scene.background])
    covered = sum(s.side**2 for s in scene.shapes)
    distances = (math.dist(_apply_to_color(effect, COLORS[s.color]), ground) for s in scene.shapes)
    return covered < _MOST_COVER and min(distances) >= _CONTRAST


def _zoom_scene(scene: Scene, x: float, y: float, old: str, new: str) -> Scene | None:
    """Zoom a scene around (x, y), which becomes the centre, so that shapes of size `old` get the size `new`.

    Shapes that end up entirely outside the image are removed.

    Returns:
        The zoomed scene, or None if a shape would be cut off by the edge or get a size that has no name.
    """
    factor = SIZES[new] / SIZES[old]
    shapes = []
    for s in scene.shapes:
        seen = replace(
            s, x=0.5 + (s.x - x) * factor, y=0.5 + (s.y - y) * factor, side=s.side * factor, size=new
        )
        if max(abs(seen.x - 0.5), abs(seen.y - 0.5)) - seen.side / 2 >= 0.5:
            continue
        if s.size != old:
            return None
        shapes.append(seen)
    found = replace(scene, shapes=tuple(shapes))
    return found if has_room(found) else None


@lru_cache(maxsize=256)
def _fit_font(word: str, size: int) -> ImageFont.FreeTypeFont:
    """Return Pillow's built-in font at the largest size at which the word fits an image of side `size`."""
    face = ImageFont.load_default(_TEXT_HEIGHT * size)
    narrower = min(1, _TEXT_WIDTH * size / face.getlength(word))
    face = ImageFont.load_default(_TEXT_HEIGHT * size * narrower)
    assert isinstance(face, ImageFont.FreeTypeFont), "Pillow was built without FreeType"
    return face


def _is_free(scene: Scene, word: str, y: float) -> bool:
    """Return whether a word centred at height `y` would stay clear of all shapes and of the image's edge."""
    left, top, right, bottom = _fit_font(word, _REFERENCE).getbbox(word, anchor="mm")
    width, height = (length / _REFERENCE + 2 * _STROKE for length in (right - left, bottom - top))
    if max(width / 2, height / 2 + abs(y - 0.5)) > 0.5:
        return False
    return all(
        abs(s.x - 0.5) >= (s.side + width) / 2 + _TEXT_GAP
        or abs(s.y - y) >= (s.side + height) / 2 + _TEXT_GAP
        for s in scene.shapes
    )


def _draw_with_word(scene: Scene, size: int, word: str, color: str, y: float) -> Image.Image:
    """Render a scene with a word written on it, centred at height `y`."""
    picture, side = draw(scene, size), 4 * size
    layer = Image.new("L", (side, side))
    stroke = round(_STROKE * side)
    ImageDraw.Draw(layer).text(
        (side / 2, y * side), word, 255, _fit_font(word, side), anchor="mm", stroke_width=stroke
    )
    picture.paste(_PALETTE[color], mask=layer.reduce(4))
    return picture
