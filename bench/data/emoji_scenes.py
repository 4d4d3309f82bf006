"""Compose emoji on backgrounds, render and caption the compositions, and decide which are held out.

An emoji (a *thing*) has one of two sizes, its corner lies on a 16-pixel lattice, and it sits on a white card.
It therefore covers whole cells of the token grid, and these cells look the same in every position and on
every background.
"""

from __future__ import annotations

import hashlib
import random
import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache

from PIL import Image, ImageDraw

from bench.data.emoji_things import Thing

SIDE, _LARGE, _SMALL = 96, 64, 32
_RIM, _SMOOTH = 8, 4
"""The white card's margin around the emoji in pixels, and the supersampling factor for its round corners."""
LAYOUTS = ("alone", "small", "pair")

BACKGROUNDS = {
    "white": (255, 255, 255),
    "blue": (160, 205, 250),
    "green": (175, 225, 165),
    "pink": (250, 190, 215),
}
"""The RGB colour of each background. A caption that names no background means white."""

PLACES = {
    "top left": (16, 16),
    "top": (32, 16),
    "top right": (48, 16),
    "left": (16, 32),
    "center": (32, 32),
    "right": (48, 32),
    "bottom left": (16, 48),
    "bottom": (32, 48),
    "bottom right": (48, 48),
}
"""The pixel coordinates of a small emoji's top left corner, for each named position."""

_RELATIONS = {
    ("left", "right"): (
        "{0} and {1}",
        "{0} next to {1}",
        "{0} left of {1}",
        "{0} to the left of {1}",
        "{1} right of {0}",
        "{1} to the right of {0}",
    ),
    ("top", "bottom"): ("{0} above {1}", "{0} over {1}", "{1} below {0}", "{1} under {0}"),
}
_FRAMES = (
    "{}",
    "{}",
    "{}",
    "{}",
    "an emoji of {}",
    "an icon of {}",
    "an image of {}",
    "a drawing of {}",
    "draw {}",
)
_ON_BACKGROUND = ("{} on {}", "{} on a {} background", "{}, {} background")
_SYNONYM_SHARE = 0.1


@dataclass(frozen=True)
class Scene:
    """A composition on a background: one large emoji, one small emoji at a position, or two small emoji."""

    things: tuple[Thing, ...]
    places: tuple[str, ...]
    """The position of each small emoji, as a key of `PLACES`. It is empty for a large emoji."""
    background: str

    @property
    def layout(self) -> str:
        """The name of the scene's layout: `alone` (one large emoji), `small` or `pair`."""
        return LAYOUTS[len(self.places)]

    @property
    def boxes(self) -> list[tuple[int, int, int, int]]:
        """The bounding box of each emoji, as left, top, right and bottom in pixels."""
        side = _SMALL if self.places else _LARGE
        corners = (PLACES[place] for place in self.places or ["top left"])
        return [(x, y, x + side, y + side) for x, y in corners]

    @property
    def is_held_out(self) -> bool:
        """Whether this scene is excluded from the training data.

        For each emoji, a hash selects one coloured background and one position that are held out. A tenth of
        all emoji pairs are held out too.
        """
        names, colours = [thing.name for thing in self.things], list(BACKGROUNDS)[1:]
        return (
            any(self.background == colours[_hash("background", name) % len(colours)] for name in names)
            or any(
                place == list(PLACES)[_hash("place", name) % len(PLACES)]
                for name, place in zip(names, self.places, strict=False)
            )
            or (len(names) == 2 and _hash(*sorted(names)) % 10 == 0)
        )

    def image(self, shade: Sequence[int] = (0, 0, 0)) -> Image.Image:
        """Render the scene as an RGB image, with `shade` subtracted from the background's colour channels."""
        colour = tuple(value - less for value, less in zip(BACKGROUNDS[self.background], shade, strict=True))
        image = Image.new("RGB", (SIDE, SIDE), colour)
        image.paste("white", mask=_card(*self.boxes[0][:2], *self.boxes[-1][2:]))
        for thing, box in zip(self.things, self.boxes, strict=True):
            glyph = _resized(thing, box[2] - box[0])
            image.paste(glyph, box, glyph)
        return image

    def caption(self, rng: random.Random, synonyms: bool = True) -> str:
        """Return a randomly worded caption for the scene.

        If `synonyms` is false, each emoji is always called by its own name.
        """
        small = "small " if self.layout == "small" and rng.random() < 0.5 else ""
        nouns = [_noun(thing, small, rng, synonyms) for thing in self.things]
        if self.layout == "pair":
            text = rng.choice(_RELATIONS[self.places[0], self.places[1]]).format(*nouns)
        elif self.layout == "small":
            text = f"{nouns[0]} {rng.choice(_phrases(self.places[0]))}"
        else:
            text = nouns[0]
        if self.background != "white" or rng.random() < 0.25:
            text = rng.choice(_ON_BACKGROUND).format(text, self.background)
        return rng.choice(_FRAMES).format(text)


def random_scene(
    layout: str, thing: Thing, things: Sequence[Thing], rng: random.Random, held_out: bool
) -> Scene:
    """Sample a scene that shows `thing` in the given layout, from the held-out or from the training split.

    In the `pair` layout, the second emoji is chosen from `things`.
    """
    while True:
        background = rng.choice(["white", *BACKGROUNDS])
        if layout == "pair":
            pair = rng.sample([thing, rng.choice(things)], 2)
            scene = Scene(tuple(pair), rng.choice(list(_RELATIONS)), background)
        else:
            scene = Scene((thing,), (rng.choice(list(PLACES)),) if layout == "small" else (), background)
        if scene.is_held_out == held_out and len(set(scene.things)) == len(scene.things):
            return scene


def caption_words() -> set[str]:
    """Return every word that captions can contain, apart from the names of the emoji."""
    templates = [*_FRAMES, *_ON_BACKGROUND, *(one for ways in _RELATIONS.values() for one in ways)]
    texts = [*templates, *BACKGROUNDS, *(one for place in PLACES for one in _phrases(place)), "an the small"]
    return set(re.findall("[a-z]+|,", " ".join(texts)))


def _noun(thing: Thing, adjective: str, rng: random.Random, synonyms: bool) -> str:
    is_synonym = synonyms and thing.synonyms and rng.random() < _SYNONYM_SHARE
    noun = adjective + (rng.choice(thing.synonyms) if is_synonym else thing.name)
    is_plural = noun.endswith("s") and not noun.endswith(("ss", "us"))
    indefinite = "" if is_plural else "an " if noun[0].lower() in "aeiou" else "a "
    return rng.choice([indefinite, indefinite, "", "the "]) + noun


def _phrases(place: str) -> tuple[str, ...]:
    if " " in place:
        return f"at the {place}", f"in the {place} corner"
    return ("in the center", "in the middle") if place == "center" else (f"at the {place}", f"on the {place}")


@cache
def _card(left: int, top: int, right: int, bottom: int) -> Image.Image:
    """Return the mask of a card with round corners that surrounds the given box."""
    mask = Image.new("L", (_SMOOTH * SIDE, _SMOOTH * SIDE))
    x0, y0, x1, y1 = (_SMOOTH * at for at in (left - _RIM, top - _RIM, right + _RIM, bottom + _RIM))
    ImageDraw.Draw(mask).rounded_rectangle((x0, y0, x1 - 1, y1 - 1), 2 * _RIM * _SMOOTH, 255)
    return mask.reduce(_SMOOTH)


@cache
def _resized(thing: Thing, side: int) -> Image.Image:
    return thing.glyph.resize((side, side), Image.Resampling.BICUBIC)


def _hash(*words: str) -> int:
    return int.from_bytes(hashlib.sha256("\n".join(words).encode()).digest()[:8])
