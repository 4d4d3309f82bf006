"""Write a dataset of scenes with one large shape, and generate its tests.

A scene's *look* is its kind of shape, its colour and its background. The shape is near the centre, and its
position and size vary a little. No training image has one of a tenth of the 120 looks, while the tests have
all of them. Each kind and colour has a synonym that some training texts use, and another that none uses.
"""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from PIL import Image

from nextscale.jobs.curate.subject.documents import instruction
from nextscale.jobs.curate.subject.folder_names import UNNAMED
from nextscale.jobs.sample_data.scenes.checks import Parts, join_texts, list_images
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.tasks import Example
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, KINDS, Scene, Shape


class Look(NamedTuple):
    """The three attributes of a scene that a text can state."""

    kind: str | None
    colour: str | None
    background: str | None


LOOKS = [Look(*one) for one in itertools.product(KINDS, COLORS, BACKGROUNDS)]
TRAINED_LOOKS = sorted(random.Random("trained looks").sample(LOOKS, 108))

SYNONYMS = {
    "red": ("crimson", "scarlet"),
    "orange": ("amber", "tangerine"),
    "yellow": ("lemon", "golden"),
    "green": ("lime", "emerald"),
    "cyan": ("aqua", "turquoise"),
    "blue": ("cobalt", "navy"),
    "purple": ("plum", "violet"),
    "pink": ("blush", "rosy"),
    "circle": ("dot", "disc"),
    "square": ("block", "box"),
    "triangle": ("wedge", "pyramid"),
    "star": ("pentagram", "asterisk"),
    "cross": ("plus", "crucifix"),
}
"""The synonym that training uses, and the synonym that is held back, for each colour and kind."""

_SYNONYM_FRACTION = 0.2
_CAPTIONS = (
    "a {colour} {kind} on a {background} background",
    "a picture of a {colour} {kind} on {background}",
    "{colour} {kind}, {background} background",
    "on {background}, a {colour} {kind}",
    "a {kind} in {colour} against {background}",
    "one {colour} {kind} with a {background} backdrop",
    "a {background} image showing a {colour} {kind}",
    "a {kind}, coloured {colour}, on {background}",
    "a simple {colour} {kind} over {background}",
    "drawing of a {colour} {kind} on a {background} ground",
)
_EDITS = {
    "colour": ("Make it {}.", "Paint the shape {}.", "Change its colour to {}.", "Recolour the shape in {}."),
    "kind": ("Turn it into a {}.", "Replace the shape with a {}.", "Change the shape to a {}."),
    "background": ("Make the background {}.", "Change the background to {}.", "Put it on {}."),
}
_SETTING = "on a {} background"
_COUNTS = {"images": 3000, "edits": 1500, "subjects": 300}


def write_dataset(folder: Path, side: int, families: Sequence[str] = tuple(_COUNTS)) -> None:
    """Write captioned images, edits and subjects of `side` pixels into subfolders. Finished ones are kept."""
    writers = {"images": _iter_images, "edits": _iter_edits, "subjects": _iter_subjects}
    for name in (one for one in families if not (folder / one).exists()):
        partial_folder = folder / f".{name}"
        for path, look, text in writers[name]():
            file = partial_folder / path
            file.parent.mkdir(parents=True, exist_ok=True)
            # Both images of an edit have the same file name, and so the same position and size.
            _draw(look, side, f"{name}/{path.rpartition('/')[2] if name == 'edits' else path}").save(file)
            if text:
                file.with_suffix(".txt").write_text(text, encoding="utf-8")
        partial_folder.rename(folder / name)


def make_generations(count: int, is_held_back: bool = False) -> list[Example]:
    """Return prompts that are no training caption. With `is_held_back`, they have only unseen synonyms."""
    rng, known = random.Random("test prompts"), {text for _, _, text in _iter_images()}
    examples = []
    for look in _choose_looks("prompts", count):
        captions = (_write_caption(look, rng, is_held_back) for _ in itertools.count())
        prompt = next(caption for caption in captions if caption not in known)
        examples.append(Example([prompt], partial(shows, look)))
    return examples


def make_descriptions(count: int, side: int) -> list[Example]:
    """Return new images to describe."""
    return [
        Example([_draw(look, side, f"test description {n}")], partial(names, look), "text", max_text=20)
        for n, look in enumerate(_choose_looks("descriptions", count))
    ]


def make_edits(count: int, side: int) -> list[Example]:
    """Return new images, each with an instruction that changes one attribute and names no other."""
    rng, examples = random.Random("test edits"), []
    for number, look in enumerate(_choose_looks("edits", count)):
        after, text = _choose_edit(look, LOOKS, rng)
        examples.append(Example([_draw(look, side, f"test edit {number}"), text], partial(shows, after)))
    return examples


def make_subjects(count: int, side: int) -> list[Example]:
    """Return new images, each with a request for its shape on another background. No text names the shape."""
    rng, examples = random.Random("test subjects"), []
    for number, look in enumerate(_choose_looks("subjects", count)):
        background = rng.choice([one for one in BACKGROUNDS if one != look.background])
        text = instruction(UNNAMED, "same", _SETTING.format(background), number)
        check = partial(shows, look._replace(background=background))
        examples.append(Example([_draw(look, side, f"test subject {number}"), text], check))
    return examples


def find_look(result: Parts) -> Look:
    """Return the look that the verifier finds in a result's last image, which must have exactly one shape."""
    if not (images := list_images(result)):
        return Look(None, None, None)
    found = find_shapes(images[-1].resize((64, 64), Image.Resampling.BICUBIC))
    if len(found.regions) != 1:
        return Look(None, None, found.background)
    return Look(found.regions[0].kind, found.regions[0].color, found.background)


def shows(look: Look, result: Parts) -> bool:
    """Return whether a result's image has exactly this look."""
    return find_look(result) == look


def names(look: Look, result: Parts) -> bool:
    """Return whether a result's text names all three attributes of a look, and no other attribute."""
    return list_named(join_texts(result)) == set(look)


def list_named(text: str) -> set[str]:
    """Return the kinds, colours and backgrounds that a text names, directly or by a synonym."""
    meanings = {synonym: word for word, synonyms in SYNONYMS.items() for synonym in synonyms}
    words = {meanings.get(word, word) for word in re.findall("[a-z]+", text.lower())}
    return words & {*KINDS, *COLORS, *BACKGROUNDS}


def get_look(example: Example) -> Look:
    """Return the look that an example expects."""
    assert isinstance(example.check, partial)
    return Look(*example.check.args[0])


def draw_expected(example: Example, side: int) -> Image.Image:
    """Draw an image of the look that an example expects."""
    return _draw(get_look(example), side, f"expected {join_texts(example.question)}")


def _iter_images() -> Iterator[tuple[str, Look, str]]:
    rng = random.Random("images")
    for number in range(_COUNTS["images"]):
        look = rng.choice(TRAINED_LOOKS)
        yield f"{number:05d}.png", look, _write_caption(look, rng)


def _iter_edits() -> Iterator[tuple[str, Look, str]]:
    rng = random.Random("edits")
    for number in range(_COUNTS["edits"]):
        look = rng.choice(TRAINED_LOOKS)
        yield f"control/{number:05d}.png", look, ""
        yield f"target/{number:05d}.png", *_choose_edit(look, TRAINED_LOOKS, rng)


def _iter_subjects() -> Iterator[tuple[str, Look, str]]:
    rng = random.Random("subjects")
    for number in range(_COUNTS["subjects"]):
        subject = rng.choice(TRAINED_LOOKS)
        for position, look in enumerate(one for one in TRAINED_LOOKS if one[:2] == subject[:2]):
            yield f"{number:05d}/{position}.png", look, _SETTING.format(look.background)


def _choose_looks(purpose: str, count: int) -> list[Look]:
    """Return test looks, among which all looks are about equally frequent."""
    order = random.Random(f"test looks {purpose}").sample(LOOKS, len(LOOKS))
    return list(itertools.islice(itertools.cycle(order), count))


def _choose_edit(look: Look, allowed: Sequence[Look], rng: random.Random) -> tuple[Look, str]:
    """Return a look that differs in one attribute, and the instruction that asks for it."""
    while True:
        attribute, other = rng.choice(list(_EDITS)), rng.choice(LOOKS)
        after = look._replace(**{attribute: getattr(other, attribute)})
        if after != look and after in allowed:
            return after, rng.choice(_EDITS[attribute]).format(_choose_word(getattr(after, attribute), rng))


def _write_caption(look: Look, rng: random.Random, is_held_back: bool = False) -> str:
    choose: Callable[[str], str] = partial(_choose_word, rng=rng, is_held_back=is_held_back)
    caption = rng.choice(_CAPTIONS).format(**{name: choose(word) for name, word in look._asdict().items()})
    return re.sub(r"\ba (?=[aeiou])", "an ", caption)


def _choose_word(word: str, rng: random.Random, is_held_back: bool = False) -> str:
    if word not in SYNONYMS:
        return word
    trained, held_back = SYNONYMS[word]
    return held_back if is_held_back else trained if rng.random() < _SYNONYM_FRACTION else word


def _draw(look: Look, side: int, seed: str) -> Image.Image:
    rng = random.Random(seed)
    x, y, size = (0.5 + rng.uniform(-limit, limit) for limit in (0.015, 0.015, 0.02))
    shape = Shape(str(look.kind), str(look.colour), "large", x, y, size)
    return draw(Scene((shape,), str(look.background)), side)
