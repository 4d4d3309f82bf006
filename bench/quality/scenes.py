"""Measure how well an exported model reconstructs, edits and describes unseen scenes, and tells stories.

    python -m bench.quality.scenes [--model builtin] [--scenes 200]

Generated images are verified from their pixels. General text-to-image accuracy is measured by
`evaluation/<stage>/fixed_prompts` instead; see the model card.
"""

from __future__ import annotations

import argparse
import itertools
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from scipy.stats import binomtest

from bench.harness import write_result
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes.captions import phrase
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.edits import draw_edit
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.truth import (
    Clause,
    Relation,
    Truth,
    groups_of,
    offsets,
    relation_between,
    truth_of,
)
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    COLORS,
    KINDS,
    SIZES,
    Scene,
    random_for,
    sample_scene,
)
from nextscale.model.exports.exported import Exported, read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.exports.shipped_models import export_part
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.inference.outputs import images, texts

PACKAGES = ["torch", "transformers"]
TASKS: tuple[EditTask, ...] = ("recolour", "add", "remove", "move")
SEED = 1_000_000
"""The seed of the test scenes. It is large because trainings use small seeds."""
SIZE = 64
RECONSTRUCTED = 1000

WAYS: dict[str, Relation] = {"left": "left of", "right": "right of", "up": "above", "down": "below"}
NUMBERS = {"a": 1, "an": 1, "two": 2, "three": 3, "four": 4}
ONE_OF = {name: "|".join(words) for name, words in (("number", NUMBERS), ("size", SIZES), ("color", COLORS))}
PHRASE = re.compile(
    rf"\b({ONE_OF['number']}) (?:({ONE_OF['size']}) )?(?:({ONE_OF['color']}) )?({'|'.join(KINDS)})(?:e?s)?\b"
)
BACKGROUND = re.compile(rf"\b({'|'.join(BACKGROUNDS)}) background")


def main() -> None:
    """Score the model's edits, layouts, stories, descriptions and reconstructions, and record the result."""
    options = parse()
    folder = find_exported(options.model)
    settings = read_exported(folder)
    generator = load_generator(
        f"{folder}/transformer",
        str(export_part(folder, "decoder")),
        settings.levels[settings.level],
        settings.text_tokenizer,
    )
    edits = {task: share(edited(generator, settings, task, options.scenes)) for task in TASKS}
    print(edits, flush=True)
    scenes = [sample_scene(SEED, number) for number in range(options.scenes)]
    told = [describe(generator, settings, scene, seed) for seed, scene in enumerate(scenes)]
    stories = [story(generator, settings, seed) for seed in range(options.scenes)]
    figures = {
        "edits": edits,
        "two_groups": share(drew_groups(generator, settings, seed) for seed in range(options.scenes)),
        "stories": {name: share(story[name] for story in stories) for name in stories[0]},
        "claims": share(itertools.chain(*map(claims, told, scenes, strict=False))),
        "claims_held_against_other_scenes": share(
            itertools.chain(*map(claims, told, scenes[1:], strict=False))
        ),
        "reconstructions": share(
            reconstructed(generator, sample_scene(SEED, n)) for n in range(RECONSTRUCTED)
        ),
    }
    write_result(f"scenes-{Path(folder).name}", figures, PACKAGES)


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default="builtin", help="a folder that `nextscale export` wrote")
    parser.add_argument("--scenes", type=int, default=200, help="for each task")
    return parser.parse_args()


def share(verdicts: Iterable[bool]) -> dict[str, Any]:
    """Return the fraction of true verdicts, their total number, and the 95% Wilson confidence interval."""
    right = list(verdicts) or [False]
    interval = binomtest(sum(right), len(right)).proportion_ci(method="wilson")
    return {
        "right": round(sum(right) / len(right), 3),
        "of": len(right),
        "interval": [round(float(end), 3) for end in interval],
    }


def reconstructed(generator: Generator, scene: Scene) -> bool:
    """Return whether a scene's image still passes the verifier after the tokenizer encodes and decodes it."""
    tokenizer, schedule = generator.tokenizer, generator.schedule
    codes = tokenizer.encode(to_tensor([draw(scene, SIZE)]).to(tokenizer.code_use.device), schedule)
    return verify(to_images(tokenizer.decode(codes, schedule))[0], truth_of(scene)).passed


def edited(generator: Generator, settings: Exported, task: EditTask, count: int) -> Iterator[bool]:
    """Have the model make `count` edits of one task, and yield whether each result passes the verifier."""
    edits = (draw_edit(sample_scene(SEED, n), task, random_for(task, SEED, n)) for n in itertools.count())
    for seed, edit in enumerate(itertools.islice(filter(None, edits), count)):
        ask = Ask(edit.instruction, (edit.picture_before(SIZE),))
        (written,) = generator.write(ask, [seed], settings.sampling)
        yield verify(images(written)[0], edit.truth).passed


def drew_groups(generator: Generator, settings: Exported, seed: int) -> bool:
    """Generate an image of two groups of shapes in a spatial relation, and return whether it is correct.

    An example prompt is "two red circles left of a blue star". The image must show exactly these shapes, in
    that relation.
    """
    scene = sample_scene(SEED, seed, groups=1)
    (one, count), (other, others) = groups_of(scene)[:: 1 if seed % 2 else -1]
    relation = relation_between(one, other)
    prompt = f"{phrase(one.kind, count, one.color)} {relation} {phrase(other.kind, others, other.color)}"
    include = (
        Clause(kind=one.kind, color=one.color, count=count, position=(relation, 1)),
        Clause(kind=other.kind, color=other.color, count=others),
    )
    truth = Truth(tag="position", include=include, exclude=(Clause(count=count + others + 1),))
    return verify(generator.sample(prompt, [seed], settings.sampling)[0], truth).passed


def story(generator: Generator, settings: Exported, seed: int) -> dict[str, bool]:
    """Generate a two-image story about one shape, and return which of four checks it passes.

    Returns:
        Whether the story has two images (`goes_on`), whether its text says which way the right shape moves
        (`names_its_shape`), whether both images show only that shape (`keeps_its_shape`), and whether the
        shape moves that way (`moves_as_told`).
    """
    scene = sample_scene(SEED, seed)
    kind, color = scene.shapes[0].kind, scene.shapes[0].color
    prompt = f"a story about {phrase(kind, 1, color)} on a {scene.background} background"
    (written,) = generator.write(Ask(prompt, (), "interleaved", 40, 2), [seed], settings.sampling)
    found = [find_shapes(image).regions for image in images(written)]
    kept = [[(region.kind, region.color) for region in regions] for regions in found] == [[(kind, color)]] * 2
    told = re.fullmatch(
        rf"The {color} {kind} moves (?:to the )?({'|'.join(WAYS)})\.", "".join(texts(written)[:1])
    )
    moved = False
    if kept and told:
        ((before,), (after,)) = found
        along, across = offsets(WAYS[told[1]], after.x - before.x, after.y - before.y)
        moved = along > max(abs(across), 2 / SIZE)
    return {
        "goes_on": len(found) == 2,
        "names_its_shape": bool(told),
        "keeps_its_shape": kept,
        "moves_as_told": moved,
    }


def describe(generator: Generator, settings: Exported, scene: Scene, seed: int) -> str:
    """Have the model describe the image of a scene, and return the description in lower case."""
    ask = Ask("", (draw(scene, SIZE),), mode="text", max_text=40)
    (written,) = generator.write(ask, [seed], settings.sampling)
    return " ".join(texts(written)).lower()


def claims(text: str, scene: Scene) -> Iterator[bool]:
    """Parse a description's claims about shapes and the background, and yield whether each is true."""
    for count, size, color, kind in PHRASE.findall(text):
        yield _holds(scene, Clause(kind=kind, count=NUMBERS[count], size=size or None, color=color or None))
    for background in BACKGROUND.findall(text):
        yield background == scene.background


def _holds(scene: Scene, claim: Clause) -> bool:
    found = [
        shape
        for shape in scene.shapes
        if shape.kind == claim.kind
        and claim.color in (None, shape.color)
        and claim.size in (None, shape.size)
    ]
    return len(found) >= claim.count


if __name__ == "__main__":
    main()
