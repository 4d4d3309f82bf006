"""Albums: pictures that appeared together, most of which show the same shape.

This shape is the album's *subject*: it keeps its kind, colour and size, while its place, its neighbours and
the background change. The other pictures of the album do not show it. No other look occurs twice in an album,
so two of its pictures share either the subject or nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product

from pydantic import BaseModel, ConfigDict

from nextscale.jobs.scenes.captions import Captions, caption
from nextscale.jobs.scenes.draw import draw, png_bytes
from nextscale.jobs.scenes.sample import Sample
from nextscale.jobs.scenes.truth import Clause, Truth, truth_of
from nextscale.jobs.scenes.world import COLORS, KINDS, SIZES, Scene, Scenes, random_for, sample_scene

MAX_PICTURES = 13
"""Limit for one album: each picture takes up to three looks that no other picture of the album has."""

_OTHERS = 3
"""Looks set aside for each picture."""
_PICTURES_PER_STRANGER = 3

Look = tuple[str, str]
"""Kind and colour."""


class AlbumTruth(BaseModel):
    """What is true of one picture, and the subject of its album, which the picture need not show."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    scene: Truth
    subject: Clause

    @property
    def shows_subject(self) -> bool:
        """Whether the picture shows the album's subject."""
        looks = [(clause.kind, clause.color, clause.size) for clause in self.scene.include]
        return (self.subject.kind, self.subject.color, self.subject.size) in looks


@dataclass(frozen=True)
class Album:
    """What the pictures of one album have in common, and which of them lack the subject."""

    look: Look
    size: str
    others: tuple[Look, ...]
    """Every other look, in random order."""
    strangers: frozenset[int]
    """Positions of the pictures without the subject."""


def sample_album(seed: int, number: int, pictures: int) -> Album:
    """Album number `number` of the world `seed`; a third of its pictures lack the subject.

    Raises:
        ValueError: an album needs at least two pictures, and no more than there are looks for.
    """
    if not 2 <= pictures <= MAX_PICTURES:
        raise ValueError(f"an album has 2 to {MAX_PICTURES} images, got {pictures}")
    rng = random_for("album", seed, number)
    looks = list(product(KINDS, COLORS))
    rng.shuffle(looks)
    strangers = rng.sample(range(pictures), pictures // _PICTURES_PER_STRANGER)
    return Album(looks[0], rng.choice(list(SIZES)), tuple(looks[1:]), frozenset(strangers))


def album_scene(seed: int, index: int, pictures: int, scenes: Scenes = sample_scene) -> tuple[Scene, Album]:
    """Scene number `index`, where every `pictures` scenes in a row form an album."""
    number, position = divmod(index, pictures)
    album = sample_album(seed, number, pictures)
    looks = list(album.others[_OTHERS * position : _OTHERS * (position + 1)])
    rng = random_for("album picture", seed, index)
    # Only the first picture with the subject may show it alone.
    fewest = 1 if position == min(set(range(pictures)) - album.strangers) else 2
    while True:
        layout = scenes(rng.getrandbits(31), 0)  # places and sizes of shapes, as in any scene
        if position in album.strangers:
            if len(layout.shapes) <= len(looks):
                break
        elif len(layout.shapes) >= fewest:
            places = [n for n, shape in enumerate(layout.shapes) if shape.size == album.size]
            if places:
                looks.insert(rng.choice(places), album.look)
                break
    shapes = [
        replace(shape, kind=kind, color=color)
        for shape, (kind, color) in zip(layout.shapes, looks, strict=False)
    ]
    return replace(layout, shapes=tuple(shapes)), album


def make_album_sample(
    seed: int,
    index: int,
    pictures: int,
    size: int,
    scenes: Scenes = sample_scene,
    captions: Captions = caption,
) -> Sample:
    """Record number `index`, size x size pixels; its truth is an `AlbumTruth` as JSON."""
    scene, album = album_scene(seed, index, pictures, scenes)
    kind, color = album.look
    truth = AlbumTruth(scene=truth_of(scene), subject=Clause(kind=kind, color=color, size=album.size))
    text = truth.model_dump_json(by_alias=True, exclude_none=True)
    return Sample(png_bytes(draw(scene, size)), captions(scene, seed, index), text)
