"""Generate albums for subject-driven generation: groups of scene images, most of which show the same shape.

This shape is the album's *subject*. It keeps its kind, colour and size, while its position, its neighbours
and the background change. The remaining images of the album do not show it. No other look (kind and colour)
occurs twice in an album, so two of its images share either the subject or nothing.

In albums of *lone* shapes, every image has one shape, and no caption says which. The pairs of such an album
can only be solved by reading the reference image.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product

from pydantic import BaseModel, ConfigDict

from nextscale.jobs.sample_data.scenes.captions import Captions, caption
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.sample import Sample
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth, truth_of
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    CENTRES,
    COLORS,
    KINDS,
    SIZES,
    Scene,
    Scenes,
    is_held_out,
    place_name,
    random_for,
    sample_scene,
    sample_shape,
)

MAX_PICTURES = 13
"""The maximum number of images in a synthetic album (a group of images that share a subject).

Each image needs up to three combinations of shape and colour that no other image of the album uses.
"""

_OTHERS = 3
"""The number of looks (kind and colour) reserved for each image's shapes other than the subject."""
_PICTURES_PER_STRANGER = 3

UNNAMED = "a shape"
"""The words for a subject whose kind and colour an instruction must not reveal."""

Look = tuple[str, str]
"""A shape's appearance, as (kind, colour)."""


class AlbumTruth(BaseModel):
    """The ground truth of one album image: its own scene, and the album's subject, which it may not show."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    scene: Truth
    subject: Clause
    name: str | None = None
    """The words with which instructions refer to the subject. None names its size, colour and kind."""

    @property
    def shows_subject(self) -> bool:
        """Whether the image shows the album's subject."""
        looks = [(clause.kind, clause.color, clause.size) for clause in self.scene.include]
        return (self.subject.kind, self.subject.color, self.subject.size) in looks


@dataclass(frozen=True)
class Album:
    """The plan of one album: its subject, the looks of other shapes, and the images without the subject."""

    look: Look
    size: str
    others: tuple[Look, ...]
    """All (kind, colour) pairs other than the subject's, in random order."""
    strangers: frozenset[int]
    """The indices within the album of the images that do not show the subject."""


def sample_album(seed: int, number: int, pictures: int) -> Album:
    """Sample the plan of album `number` for a seed. A third of its images do not show the subject.

    Raises:
        ValueError: the number of images is below 2 or above `MAX_PICTURES`.
    """
    if not 2 <= pictures <= MAX_PICTURES:
        raise ValueError(f"an album has 2 to {MAX_PICTURES} images, got {pictures}")
    rng = random_for("album", seed, number)
    looks = list(product(KINDS, COLORS))
    rng.shuffle(looks)
    strangers = rng.sample(range(pictures), pictures // _PICTURES_PER_STRANGER)
    return Album(looks[0], rng.choice(list(SIZES)), tuple(looks[1:]), frozenset(strangers))


def album_scene(seed: int, index: int, pictures: int, scenes: Scenes = sample_scene) -> tuple[Scene, Album]:
    """Generate the scene for image `index` of the synthetic albums, and return it with its album's plan.

    Every `pictures` consecutive images form an album, in which most images show the same shape.
    """
    number, position = divmod(index, pictures)
    album = sample_album(seed, number, pictures)
    looks = list(album.others[_OTHERS * position : _OTHERS * (position + 1)])
    rng = random_for("album picture", seed, index)
    # Only the first image with the subject may show the subject alone.
    fewest = 1 if position == min(set(range(pictures)) - album.strangers) else 2
    while True:
        # An ordinary scene provides the positions and sizes of the shapes.
        layout = scenes(rng.getrandbits(31), 0)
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
    """Render album image `index` at `size` pixels per side, with its caption and its `AlbumTruth` as JSON."""
    scene, album = album_scene(seed, index, pictures, scenes)
    kind, color = album.look
    truth = AlbumTruth(scene=truth_of(scene), subject=Clause(kind=kind, color=color, size=album.size))
    text = truth.model_dump_json(by_alias=True, exclude_none=True)
    return Sample(png_bytes(draw(scene, size)), captions(scene, seed, index), text)


def make_lone_sample(seed: int, index: int, pictures: int, size: int) -> Sample:
    """Render image `index` of the albums of lone shapes, with its caption and its `AlbumTruth` as JSON.

    The images of an album go through the grid's cells and the backgrounds in a random order, and skip the
    cells in which their shape is held out.
    """
    number, position = divmod(index, pictures)
    album, order = sample_album(seed, number, pictures), random_for("album places", seed, number)
    cells = order.sample(range(len(CENTRES) ** 2), len(CENTRES) ** 2)
    background = order.sample(list(BACKGROUNDS), len(BACKGROUNDS))[position % len(BACKGROUNDS)]
    look = album.others[position] if position in album.strangers else album.look
    rng = random_for("album picture", seed, index)
    placed = (sample_shape(rng, look, album.size, cell) for cell in cells)
    shapes = [shape for shape in placed if not is_held_out(*look, shape.x, shape.y)]
    scene = Scene((shapes[position % len(shapes)],), background)
    subject = Clause(kind=album.look[0], color=album.look[1], size=album.size)
    truth = AlbumTruth(scene=build_lone_truth(scene), subject=subject, name=UNNAMED)
    text = truth.model_dump_json(by_alias=True, exclude_none=True)
    return Sample(png_bytes(draw(scene, size)), write_lone_caption(scene), text)


def build_lone_truth(scene: Scene) -> Truth:
    """Build the ground truth of a scene with one shape, including the shape's position."""
    truth, (shape,) = truth_of(scene), scene.shapes
    placed = truth.include[0].model_copy(update={"place": place_name(shape.x, shape.y)})
    return truth.model_copy(update={"include": (placed,)})


def write_lone_caption(scene: Scene) -> str:
    """Write a caption that gives only the position of a scene's single shape, and the background."""
    (shape,) = scene.shapes
    return f"{UNNAMED} at the {place_name(shape.x, shape.y)} on a {scene.background} background"
