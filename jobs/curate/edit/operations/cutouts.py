"""Make synthetic edits of cut-out objects, placed on a plain background or on a photo from the same tar.

The background behind a removed object is real, because the object was never part of it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from nextscale.jobs.common.media.images import fit
from nextscale.jobs.curate.edit.operations import colours
from nextscale.jobs.curate.edit.operations.compose import (
    COLORS,
    Box,
    Ground,
    Placed,
    Shot,
    Thing,
    canvas_size,
    close_up,
    compose,
    is_clear,
    plain_ground,
)
from nextscale.jobs.curate.edit.operations.made import CannotEditError, Made, encode
from nextscale.jobs.curate.edit.operations.material import Material
from nextscale.jobs.curate.edit.operations.names import NAMELESS
from nextscale.jobs.curate.edit.operations.wording import say
from nextscale.jobs.curate.edit.settings import SyntheticSettings
from nextscale.jobs.ingest.sources.settings import EditTask

Edit = tuple[Shot, Shot, str]
"""An edit before rendering: the composition before, the composition after, and the instruction."""

_ALONE: Box = (0.5, 0.66)
_ONE_OF_TWO: Box = (0.42, 0.6)
_SMALL, _LARGE = (0.3, 0.36), (0.54, 0.66)
_PLACES: dict[str, Box] = {
    "on the left": (0.27, 0.52),
    "on the right": (0.73, 0.52),
    "in the middle": (0.5, 0.52),
}
_GOALS: tuple[dict[str, Box], ...] = (
    {"to the left": (0.25, 0.52), "to the middle": (0.5, 0.52), "to the right": (0.75, 0.52)},
    {"to the top": (0.5, 0.27), "to the middle": (0.5, 0.5), "to the bottom": (0.5, 0.73)},
)
"""The destinations of a moved object, by phrase: one set for horizontal moves and one for vertical moves."""
_MOVED: Box = (0.42, 0.46)
_BESIDE_SHARE, _NEARER_SHARE = 0.5, 0.7
_CLOSE_UP = 0.5


@dataclass(frozen=True)
class Cast:
    """The ingredients of a cut-out edit: one or two objects, two backgrounds and a random generator."""

    thing: Thing
    other: Thing | None
    """A second object with a different name, or None if the tar has no usable one."""
    ground: Ground
    new_ground: Ground
    rng: random.Random

    def beside(self) -> Thing | None:
        """Decide at random whether a second object appears next to the edited object, and return it or None.

        The probability is one half. The result is always None if the edited object has no name, or if there
        is no second object.
        """
        return self.other if self.thing.named and self.rng.random() < _BESIDE_SHARE else None


def make_cutout_edit(
    material: Material,
    task: EditTask,
    company: Sequence[Material],
    rng: random.Random,
    settings: SyntheticSettings,
) -> Made:
    """Render the images and write the instruction for an edit of a cut-out object, such as its removal.

    Args:
        material: the cut-out.
        task: one of CUTOUT_TASKS.
        company: all images of the tar, from which other objects and backgrounds are taken.
        rng: the random generator that decides all other details.
        settings: the stage's settings, for the size limits.

    Raises:
        CannotEditError: the edit is impossible, with the reason `object_too_small`, `no_name`,
            `no_other_object` or `color_unclear`.
        DecodeError: an image cannot be read.
    """
    thing = _thing(material, settings)
    other: Thing | None = None
    others = [one for one in company if one.kind == "cutout" and one.name and one.name != thing.name]
    if others:
        with suppress(CannotEditError):
            other = _thing(rng.choice(others), settings)
    size = canvas_size(thing, _ALONE, settings.synthetic.max_side, rng)
    things = [thing, other] if other else [thing]
    photos = [one for one in company if one.kind == "picture" and one.is_whole]
    ground = _ground(photos, things, size, rng, settings)
    named = [one for one in photos if one.name and one.name.indefinite != ground.words]
    new_ground = _ground(named, things, size, rng, settings, ground.words)
    before, after, instruction = _MAKERS[task](Cast(thing, other, ground, new_ground, rng))
    parents = dict.fromkeys([thing.parent, *before.parents, *after.parents])
    return Made(encode(compose(before)), encode(compose(after)), instruction, tuple(parents))


def _thing(material: Material, settings: SyntheticSettings) -> Thing:
    layer, limit = material.layer(settings.max_pixels), settings.synthetic.min_object
    if max(layer.size) < limit:
        detail = f"{layer.width}x{layer.height} pixels, the limit is {limit}"
        raise CannotEditError("object_too_small", detail)
    return Thing(layer, material.name or NAMELESS, material.name is not None, material.sample_id)


def _ground(
    photos: Sequence[Material],
    things: Sequence[Thing],
    size: tuple[int, int],
    rng: random.Random,
    settings: SyntheticSettings,
    without: str = "",
) -> Ground:
    """Choose a random background among the photos and plain colours, except for the colour `without`.

    Each photo is as likely as each colour.
    """
    number = rng.randrange(len(photos) + len(COLORS))
    if number >= len(photos):
        return plain_ground(size, things, rng, without)
    photo = photos[number]
    words = photo.name.indefinite if photo.name else ""
    return Ground(fit(photo.picture(settings.max_pixels), *size), words, photo.sample_id)


def _add(cast: Cast) -> Edit:
    if not cast.thing.named:
        raise CannotEditError("no_name", "what is added has to be told")
    what, rng = cast.thing.name.indefinite, cast.rng
    verb = rng.choice(("Add", "Add", "Put", "Place"))
    if beside := cast.beside():
        here, there = _side_by_side(cast.thing, beside, rng)
        side = "left" if here.at[0] < there.at[0] else "right"
        text = say(
            rng, f"{verb} {what} to the {side} of {beside.name.definite}", f"{verb} {what} on the {side}"
        )
        return Shot(cast.ground, (there,)), Shot(cast.ground, (there, here)), text
    where, at = rng.choice(list(_PLACES.items()))
    after = Shot(cast.ground, (Placed(cast.thing, at, _ONE_OF_TWO),))
    return Shot(cast.ground), after, say(rng, f"{verb} {what} {where}")


def _remove(cast: Cast) -> Edit:
    what, rng = cast.thing.name.definite, cast.rng
    here = Placed(cast.thing, rng.choice(list(_PLACES.values())), _ALONE)
    left: tuple[Placed, ...] = ()
    if beside := cast.beside():
        here, there = _side_by_side(cast.thing, beside, rng)
        left = (there,)
    text = say(
        rng,
        f"Remove {what}",
        f"Remove {what} from the picture",
        f"Delete {what}",
        f"Erase {what}",
        f"Get rid of {what}",
    )
    return Shot(cast.ground, (*left, here)), Shot(cast.ground, left), text


def _replace(cast: Cast) -> Edit:
    if cast.other is None:
        raise CannotEditError("no_other_object", "nothing else in the tar has a name")
    old, new, rng = cast.thing.name.definite, cast.other.name.indefinite, cast.rng
    at = rng.choice(list(_PLACES.values()))
    before = Shot(cast.ground, (Placed(cast.thing, at, _ALONE),))
    after = Shot(cast.ground, (Placed(cast.other, at, _ALONE),))
    text = say(rng, f"Replace {old} with {new}", f"Swap {old} for {new}", f"Turn {old} into {new}")
    return before, after, text


def _recolour(cast: Cast) -> Edit:
    rng = cast.rng
    painted = colours.paint(cast.thing.layer, rng, lambda layer: is_clear(layer, cast.ground))
    if painted is None:
        raise CannotEditError("color_unclear", "no colour would cover most of the object and stand out")
    layer, color = painted
    here = Placed(cast.thing, rng.choice(list(_PLACES.values())), _ALONE)
    what = cast.thing.name.definite
    text = say(
        rng,
        f"Make {what} {color}",
        f"Change the color of {what} to {color}",
        f"Paint {what} {color}",
        f"Color {what} {color}",
    )
    there = replace(here, thing=replace(cast.thing, layer=layer))
    return Shot(cast.ground, (here,)), Shot(cast.ground, (there,)), text


def _move(cast: Cast) -> Edit:
    rng, what = cast.rng, cast.thing.name.definite
    (_, start), (where, goal) = rng.sample(list(rng.choice(_GOALS).items()), 2)
    before, after = (Shot(cast.ground, (Placed(cast.thing, at, _MOVED),)) for at in (start, goal))
    return before, after, say(rng, f"Move {what} {where}", f"Shift {what} {where}")


def _resize(cast: Cast) -> Edit:
    rng, what = cast.rng, cast.thing.name.definite
    small, large = (Shot(cast.ground, (Placed(cast.thing, (0.5, 0.52), box),)) for box in (_SMALL, _LARGE))
    if rng.random() < 0.5:
        return small, large, say(rng, f"Make {what} bigger", f"Make {what} larger", f"Enlarge {what}")
    return large, small, say(rng, f"Make {what} smaller", f"Shrink {what}", f"Scale {what} down")


def _background(cast: Cast) -> Edit:
    rng, what, ground = cast.rng, cast.thing.name.definite, cast.new_ground
    here = (Placed(cast.thing, rng.choice(list(_PLACES.values())), _ALONE),)
    if ground.parent is None:
        text = say(
            rng,
            f"Make the background {ground.words}",
            f"Change the background to plain {ground.words}",
            f"Put {what} in front of a plain {ground.words} background",
        )
    else:
        text = say(rng, f"Change the background to {ground.words}", f"Put {what} in front of {ground.words}")
    return Shot(cast.ground, here), Shot(ground, here), text


def _zoom(cast: Cast) -> Edit:
    rng, what = cast.rng, cast.thing.name.definite
    if rng.random() < _NEARER_SHARE:
        wide = Shot(cast.ground, (Placed(cast.thing, rng.choice(list(_PLACES.values())), _SMALL),))
        return (
            wide,
            close_up(wide, _CLOSE_UP),
            say(rng, f"Zoom in on {what}", f"Take a closer look at {what}"),
        )
    wide = Shot(cast.ground, (Placed(cast.thing, (0.5, 0.5), _SMALL),))
    return close_up(wide, _CLOSE_UP), wide, say(rng, "Zoom out", f"Show {what} from further away")


_MAKERS: dict[EditTask, Callable[[Cast], Edit]] = {
    "add": _add,
    "remove": _remove,
    "replace": _replace,
    "recolour": _recolour,
    "move": _move,
    "resize": _resize,
    "background": _background,
    "zoom": _zoom,
}
CUTOUT_TASKS = frozenset(_MAKERS)


def _side_by_side(thing: Thing, other: Thing, rng: random.Random) -> tuple[Placed, Placed]:
    """Place two objects side by side, choosing at random which is on the left."""
    here, there = rng.sample([_PLACES["on the left"], _PLACES["on the right"]], 2)
    return Placed(thing, here, _ONE_OF_TWO), Placed(other, there, _ONE_OF_TWO)
