"""Find captions that many different images of a drop share, which no check of a single text can see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import pyarrow as pa

from nextscale.infra.words import fold, words
from nextscale.jobs.curate.catalogue import set_column
from nextscale.jobs.curate.texts.findings import DOUBT, EXCERPT, EXCERPT_LENGTH

SHARED, ALIKE = "shared", "alike"

DOUBTS = {
    SHARED: "the same long text as many other images or videos",
    ALIKE: "nearly the same answer as most other images, as if the model did not see them",
}
"""The doubts that come from comparing texts, with a description of each."""

_MIN_IMAGES = 8
_MIN_WORDS = 12
"""The number of words from which a text is too specific to be a class's name or a trigger phrase."""

_MIN_OVERLAP, _MIN_SHARE = 0.7, 0.9


def find_shared(texts: Mapping[int, str]) -> list[int]:
    """Return the keys of the long texts that at least `_MIN_IMAGES` images have."""
    counts = Counter(texts.values())
    shared = {text for text, n in counts.items() if n >= _MIN_IMAGES and len(words(text)) >= _MIN_WORDS}
    return [key for key, text in texts.items() if text in shared]


def doubt_shared_captions(clips: pa.Table) -> pa.Table:
    """Add a doubt to the kept clips whose caption many videos share. The clips of one video count once."""
    rows = clips.select(["status", "sha256", "caption", DOUBT, EXCERPT]).to_pylist()
    kept = [row for row in rows if row["status"] == "kept" and row["caption"]]
    captions = [caption for _, caption in {(row["sha256"], row["caption"]) for row in kept}]
    shared = {captions[number] for number in find_shared(dict(enumerate(captions)))}
    for row in (row for row in kept if row["caption"] in shared and not row[DOUBT]):
        row[DOUBT], row[EXCERPT] = SHARED, row[EXCERPT] or row["caption"][:EXCERPT_LENGTH]
    for name in (DOUBT, EXCERPT):
        clips = set_column(clips, name, [row[name] for row in rows], pa.string())
    return clips


def are_alike(answers: list[str]) -> bool:
    """Return whether nearly all of a model's answers consist of the same words. At most 256 are compared."""
    if len(answers) < _MIN_IMAGES:
        return False
    sets = [set(words(fold(text))) for text in answers[:: -(-len(answers) // 256)]]
    counts = Counter(word for one in sets for word in one)
    usual = {word for word, count in counts.items() if count > len(sets) / 2}
    alike = sum(len(one & usual) >= _MIN_OVERLAP * len(one | usual) for one in sets)
    return alike >= _MIN_SHARE * len(sets)
