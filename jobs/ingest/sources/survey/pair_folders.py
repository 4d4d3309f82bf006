"""Recognise two folders that hold the inputs and the outputs of edits, as `kind: pairs` reads them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from nextscale.jobs.ingest.sources.readers.pairs import NUMBERED
from nextscale.jobs.ingest.sources.selection.split_names import is_split
from nextscale.jobs.ingest.sources.survey.roles import AFTER, AUXILIARY, BEFORE

_DEPTH = 3
"""The number of folder levels below the source in which the two folders are searched for."""
_NUMBER = re.compile(r"[-_ ]?\d{1,2}$")
_SPLITS = re.compile(r"train|test|val|dev|\d+$", re.IGNORECASE)


@dataclass(frozen=True)
class PairFolders:
    """Sibling folders whose images have the same names, as paths below the source."""

    inputs: tuple[str, ...]
    outputs: str
    is_clear: bool
    """Whether the names of the folders suggest edits. Otherwise, the images may only be numbered alike."""


def find_pair_folders(paths: Iterable[str]) -> PairFolders | None:
    """Find the most likely folders of inputs and outputs from the paths of a source's images."""
    names = defaultdict[str, defaultdict[str, set[str]]](lambda: defaultdict(set))
    for path in paths:
        parts = (path.rpartition(".")[0] or path).split("/")
        for depth in range(min(_DEPTH, len(parts) - 1)):
            parent = "".join(f"{part}/" for part in parts[:depth])
            names[parent][parts[depth]].add("/".join(parts[depth + 1 :]))
    found = [one for parent, folders in names.items() for one in _pair_siblings(parent, folders)]
    if not found:
        return None
    best = max(found, key=lambda one: (one[0].is_clear, one[1]))[0]
    # `kind: pairs` finds both folders in every split.
    split = best.outputs.partition("/")[0] + "/"
    if not is_split(split[:-1]) or not best.outputs.startswith(split):
        return best
    inputs = tuple(one.removeprefix(split) for one in best.inputs)
    return PairFolders(inputs, best.outputs.removeprefix(split), best.is_clear)


def _pair_siblings(parent: str, folders: dict[str, set[str]]) -> Iterator[tuple[PairFolders, int]]:
    """Yield the pair of folders among siblings, if there is one, with its number of matching images."""
    siblings = sorted(name for name in folders if not AUXILIARY.search(name))
    outputs = [name for name in siblings if AFTER.search(name)]
    inputs = [name for name in siblings if BEFORE.search(name) and name not in outputs]
    is_clear = bool(inputs and (outputs or re.match("(?i)control|condition", inputs[0])))
    if len(siblings) == 2 and (inputs or outputs or not any(map(_SPLITS.match, siblings))):
        inputs = inputs or [name for name in siblings if name not in outputs[:1]][:1]
        outputs = [name for name in siblings if name != inputs[0]]
    if not inputs or not outputs:
        return
    before, after = folders[inputs[0]], folders[outputs[0]]
    matching = len(after & (before | {NUMBERED.sub("", name) for name in before}))
    if 2 * matching >= len(after) if is_clear else before == after:
        # Further inputs are in folders whose names differ only by a number, such as `control_2`.
        numbered = [name for name in inputs if _NUMBER.sub("", name) == _NUMBER.sub("", inputs[0])]
        numbered.sort(key=lambda name: (len(name), name))
        yield (
            PairFolders(tuple(f"{parent}{name}" for name in numbered), f"{parent}{outputs[0]}", is_clear),
            matching,
        )
