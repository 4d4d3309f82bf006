"""Generate short text documents about scenes: which shapes there are, where they are, and how many.

Text n of a given seed is always the same. Some texts are deliberately flawed, like texts on the web, so that
the filters have something to reject.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass
from typing import Literal, get_args

from nextscale.jobs.sample_data.scenes.captions import RELATION_WORDS, listed, phrase
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, groups_of, holds
from nextscale.jobs.sample_data.scenes.world import Scene, Scenes, random_for, sample_scene

Flaw = Literal["repeated", "rewritten", "short", "symbols", "repeated_lines", "numbers"]
FLAWS: tuple[Flaw, ...] = get_args(Flaw)

FLAWED_SHARE = 0.1

OPENINGS = ("Look at this picture.", "Here is a small picture.", "Imagine a drawing.", "This is a scene.")
_NUMBERS = ("no", "one", "two", "three", "four")


@dataclass(frozen=True)
class SceneText:
    """A generated text about scenes, with the deliberate flaw that it has, if any."""

    text: str
    flaw: Flaw | None


def write_text(seed: int, index: int, scenes: Scenes = sample_scene) -> SceneText:
    """Generate text `index` for a seed. One text in ten has a flaw, such as repeating an earlier text."""
    rng = random_for("text flaw", seed, index)
    flaw = rng.choice(FLAWS) if rng.random() < FLAWED_SHARE else None
    if flaw in ("repeated", "rewritten"):
        earlier = range(index - 1, max(-1, index - 20), -1)
        sound = (n for n in earlier if random_for("text flaw", seed, n).random() >= FLAWED_SHARE)
        original = next(sound, None)
        if original is None:
            return SceneText(_write_clean_text(seed, index, scenes), None)
        text = _write_clean_text(seed, original, scenes)
        if flaw == "rewritten":
            text += " This was written down again by somebody else."
        return SceneText(text, flaw)
    text = _write_clean_text(seed, index, scenes)
    if flaw == "short":
        text = text.split(".")[0] + "."
    elif flaw == "symbols":
        text = " ".join(f"# {word} ..." for word in text.split())
    elif flaw == "repeated_lines":
        text = "\n".join([text.splitlines()[0]] * 8)
    elif flaw == "numbers":
        text = " ".join(str(rng.randrange(10_000)) for _ in range(120))
    return SceneText(text, flaw)


def _write_clean_text(seed: int, index: int, scenes: Scenes) -> str:
    """Generate a flawless text that describes three or four scenes, each in a paragraph of true sentences."""
    rng = random_for("text", seed, index)
    shown = [scenes(seed, 10 * index + number) for number in range(rng.choice((3, 4)))]
    return "\n".join(_paragraph(rng, scene) for scene in shown)


def _paragraph(rng: random.Random, scene: Scene) -> str:
    shown = listed([phrase(shape.kind, count, shape.color) for shape, count in groups_of(scene)])
    number, noun = _NUMBERS[len(scene.shapes)], "shape" if len(scene.shapes) == 1 else "shapes"
    colors = {shape.color for shape in scene.shapes}
    absent = [color for color in ("red", "green", "blue", "yellow", "purple") if color not in colors]
    sentences = [
        rng.choice(OPENINGS),
        f"It shows {shown} on a {scene.background} background.",
        *_relations(scene),
        rng.choice(
            (
                f"If you count the {noun}, you find {number}.",
                f"How many shapes are there in all? The answer is {number}.",
                f"That makes {number} {noun} in the picture.",
            )
        ),
        f"There is nothing {rng.choice(absent)} in it, and that is true of the whole picture.",
    ]
    return " ".join(sentences)


def _relations(scene: Scene) -> list[str]:
    """Return sentences on where the first shape lies relative to each other shape.

    A pair is skipped if its relation is unclear, or if either shape's kind and colour are not unique.
    """
    first, *others = scene.shapes
    looks = Counter((shape.kind, shape.color) for shape in scene.shapes)
    sentences = []
    for other in others:
        found = [name for name in RELATIONS if holds(name, first.x - other.x, first.y - other.y)]
        if found and looks[first.kind, first.color] == looks[other.kind, other.color] == 1:
            where = f"{RELATION_WORDS[found[0]][-1]} the {other.color} {other.kind}"
            sentences.append(f"The {first.color} {first.kind} is {where}.")
    return sentences
