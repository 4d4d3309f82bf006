"""Choose the cut-off of a search by content on some queries, and check it on other queries.

    python -m bench.curation.search_cutoff SUBJECTS FLOWERS [--cache FOLDER]

SUBJECTS is DreamBooth's dataset, and FLOWERS is TensorFlow's `flower_photos`. A photo matches a query if it
lies in one of the query's folders. The queries and their folders are model-labelled.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
from PIL import Image

from bench.harness import kept, write_result
from nextscale.pipelines.workspace.data.embeddings import SEARCH_MODEL

PER_SUBJECT, PER_FLOWER = 3, 8
FLOWERS = "daisy dandelion roses sunflowers tulips"

CHOOSING = {
    "a dog": "dog dog3 dog5 dog7 dog8",
    "sunflowers": "sunflowers",
    "a rose": "roses",
    "teapot": "teapot",
    "a photo of a backpack": "backpack backpack_dog",
    "a toy robot": "robot_toy",
    "sunglasses": "pink_sunglasses",
    "a bowl of blueberries": "berry_bowl",
    "a dandelion": "dandelion",
    "a boot": "fancy_boot",
} | dict.fromkeys(["a train", "pizza", "a photo of a horse", "a laptop", "a guitar", "an elephant"], "")
"""The queries on which the cut-off is chosen, each with the folders of its matches."""

CHECKING = {
    "a cat": "cat cat2",
    "tulips": "tulips",
    "a daisy": "daisy",
    "flowers": FLOWERS,
    "a can of beer": "can",
    "sneaker": "colorful_sneaker",
    "a stuffed sloth": "grey_sloth_plushie",
    "a photo of a vase": "vase",
    "a red cartoon character": "red_cartoon",
    "poop emoji": "poop_emoji",
} | dict.fromkeys(["a spaceship", "bicycle", "a photo of a piano", "a shark", "a fire engine", "a hat"], "")


def main() -> None:
    """Compare every query with every photo, choose the cut-off with the best F1, and write the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("subjects", type=Path)
    parser.add_argument("flowers", type=Path)
    parser.add_argument("--cache", type=Path, help="a folder that keeps the similarities")
    options = parser.parse_args()
    photos = [
        photo
        for root, count in ((options.subjects, PER_SUBJECT), (options.flowers, PER_FLOWER))
        for folder in sorted(filter(Path.is_dir, root.iterdir()))
        for photo in sorted(folder.glob("*.jpg"))[:count]
    ]
    with TemporaryDirectory() as folder:
        scores = kept(options.cache or Path(folder), "similarities", lambda: compare(photos))
    tried = {step / 200: count_matches(CHOOSING, photos, scores, step / 200) for step in range(30)}
    cutoff = max(tried, key=lambda one: tried[one]["f1"])
    figures = {"photos": len(photos), "cutoff": cutoff, "choosing": tried[cutoff]}
    checked = count_matches(CHECKING, photos, scores, cutoff)
    write_result("search-cutoff", figures | {"checking": checked}, ["torch", "transformers"])


def compare(photos: Sequence[Path]) -> dict[str, list[float]]:
    """Return the cosine similarity of each photo to each query, by query."""
    from nextscale.jobs.common.encoders.encoder import load_encoder

    encoder, queries = load_encoder(SEARCH_MODEL), [*CHOOSING, *CHECKING]
    images_ND = encoder.images(Image.open(one).convert("RGB") for one in photos).float()
    return dict(zip(queries, (encoder.texts(queries).float() @ images_ND.T).tolist(), strict=True))


def count_matches(
    queries: Mapping[str, str], photos: Sequence[Path], scores: Mapping[str, list[float]], cutoff: float
) -> dict[str, float]:
    """Return the precision and recall of a cut-off over all pairs of a query and a photo."""
    true_QN = np.array([[one.parent.name in own.split() for one in photos] for own in queries.values()])
    found_QN = np.array([scores[query] for query in queries]) >= cutoff
    hits, absent_Q = int((true_QN & found_QN).sum()), ~true_QN.any(axis=1)
    return {
        "precision": round(hits / max(1, int(found_QN.sum())), 3),
        "recall": round(hits / int(true_QN.sum()), 3),
        "f1": round(2 * hits / int(found_QN.sum() + true_QN.sum()), 3),
        "photos_found_for_absent_things": int(found_QN[absent_Q].sum()),
        "present_things_without_a_hit": int((~(true_QN & found_QN).any(axis=1) & ~absent_Q).sum()),
    }


if __name__ == "__main__":
    main()
