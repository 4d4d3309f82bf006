"""Write the source data of the `emoji` recipe: captioned emoji compositions, and a text tokenizer for them.

    python -m bench.data.emoji_data ./emoji-data

The same font, CLDR release and options give the same files. THIRD_PARTY_NOTICES.md credits the data.
"""

from __future__ import annotations

import argparse
import io
import random
import shutil
import sys
from collections.abc import Iterator, Sequence
from itertools import count, islice
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from bench.data.emoji_scenes import Scene, random_scene
from bench.data.emoji_text import write_text_tokenizer
from bench.data.emoji_things import CLDR, FONT, Thing, read_things
from nextscale.infra.errors import UserError

IMAGES = 30_000
SHARD_IMAGES = 2_500
TURNS = ("alone", "pair", "alone", "pair", "small")
"""The cycle of layouts. Each entry is used once for every emoji before the next entry starts."""

_SHADES = 4
"""The number of slightly different values that each colour channel of a background can take.

Curation keeps only one of several identical images. A single large emoji has only three training backgrounds
but needs many captions, so the shades make its images distinct.
"""
MOST_IMAGES = 300_000
"""The maximum dataset size. Beyond it, there are too few background shades to keep all images distinct."""


def main() -> None:
    """Write the emoji dataset to the folder named on the command line."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path, help="a new folder")
    parser.add_argument("--images", type=int, default=IMAGES)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--font", type=Path, default=FONT, help="NotoColorEmoji.ttf")
    parser.add_argument("--cldr", type=Path, default=CLDR, help="CLDR's folder `common`")
    options = parser.parse_args()
    if not 1 <= options.images <= MOST_IMAGES:
        parser.error(f"--images must be from 1 to {MOST_IMAGES}")
    try:
        things = read_things(options.font, options.cldr)
        write_source(options.folder, things, options.images, options.seed)
    except UserError as error:
        sys.exit(str(error))
    print(f"{options.folder}: {options.images:,} images of {min(options.images, len(things)):,} things")


def write_source(folder: Path, things: Sequence[Thing], images: int, seed: int) -> None:
    """Write the captioned images as Parquet to `folder/images`, and the text tokenizer to `folder/text`.

    The folder appears atomically, once it is complete.

    Raises:
        UserError: the folder already exists.
    """
    if folder.exists():
        raise UserError("it exists already", str(folder), "Remove it, or name another folder")
    unfinished = folder.with_name(f".{folder.name}.unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    (unfinished / "images").mkdir(parents=True)
    samples = islice(training_samples(things, seed), images)
    for number in range(0, images, SHARD_IMAGES):
        rows = [
            {"image": _png(scene, shade), "caption": caption}
            for scene, shade, caption in islice(samples, SHARD_IMAGES)
        ]
        pq.write_table(pa.Table.from_pylist(rows), unfinished / f"images/{number:06d}.parquet")
    write_text_tokenizer(unfinished / "text", things)
    unfinished.rename(folder)


def training_samples(things: Sequence[Thing], seed: int) -> Iterator[tuple[Scene, tuple[int, ...], str]]:
    """Yield an endless stream of training samples, as tuples of scene, background shade and caption.

    Held-out scenes are skipped, and no image occurs twice.
    """
    rng, used = random.Random(seed), set()
    for turn in count():
        for thing in rng.sample(things, len(things)):
            while True:
                scene = random_scene(TURNS[turn % len(TURNS)], thing, things, rng, held_out=False)
                shade = tuple(rng.randrange(_SHADES) for _ in "RGB")
                if (scene, shade) not in used:
                    break
            used.add((scene, shade))
            yield scene, shade, scene.caption(rng)


def _png(scene: Scene, shade: Sequence[int]) -> bytes:
    scene.image(shade).save(data := io.BytesIO(), "PNG", compress_level=1)
    return data.getvalue()


if __name__ == "__main__":
    main()
