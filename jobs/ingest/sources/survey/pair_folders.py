"""Recognise the two folders, or the two kinds of name, of the inputs and the outputs of edits."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations

from nextscale.jobs.ingest.sources.layouts.pair_names import is_pattern
from nextscale.jobs.ingest.sources.readers.pairs import NUMBERED
from nextscale.jobs.ingest.sources.selection.split_names import is_split
from nextscale.jobs.ingest.sources.survey.roles import AFTER, AUXILIARY, BEFORE

_DEPTH = 3
"""The number of folder levels below the source in which the two folders are searched for."""
_NUMBER = re.compile(r"[-_ ]?\d{1,2}$")
_SPLITS = re.compile(r"train|test|val|dev|\d+$", re.IGNORECASE)
_LAST_WORD, _FIRST_WORD = re.compile(r"[-_ ./][^\W\d_]+\Z"), re.compile(r"[^\W\d_]+[-_ ](?=[^/]+\Z)")
_WORD = r"(?i)(?<![a-z])(%s)(?![a-z])"
_INPUT_WORD = re.compile(_WORD % "before|source|src|in(put)?|orig(inal)?|control|cond(ition|label)?|start")
_OUTPUT_WORD = re.compile(_WORD % "after|target|tgt|dst|out(put)?|edited|result|gt|end")
_MIN_PAIRED = 0.8
"""The fraction of a folder's images that must have a partner, if only their names suggest pairs."""


@dataclass(frozen=True)
class PairFolders:
    """Sibling folders whose images have the same names, as paths below the source, or patterns of names."""

    inputs: tuple[str, ...]
    outputs: str
    is_clear: bool
    """Whether the names of the folders suggest edits. Otherwise, the images may only be numbered alike."""

    def describe(self) -> str:
        """Return a phrase such as `edits in control/ and target/`."""
        doubt = "" if self.is_clear else " (their direction is a guess)"
        if is_pattern(self.outputs):
            return f"edits named {', '.join(self.inputs)} and {self.outputs}{doubt}"
        return f"edits in {'/, '.join(self.inputs)}/ and {self.outputs}/{doubt}"


def find_pairs(paths: Sequence[str]) -> PairFolders | None:
    """Find the most likely inputs and outputs of edits, by folder or by name, from a source's images."""
    found = [one for one in (find_pair_folders(paths), _find_pair_names(paths)) if one]
    return max(found, key=lambda one: one.is_clear, default=None)


def _find_pair_names(paths: Sequence[str]) -> PairFolders | None:
    """Find two words, such as `before` and `after`, with which nearly all images form pairs."""
    stems, names = {path.rpartition(".")[0] for path in paths}, defaultdict[str, set[str]](set)
    for stem in stems:
        if last := _LAST_WORD.search(stem):
            names[f"*{last[0]}"].add(stem[: last.start()])
        if first := _FIRST_WORD.match(stem):
            names[f"{first[0]}*"].add(stem[first.end() :])
    roles = [one for one in names if _INPUT_WORD.search(one) or not AUXILIARY.search(one)]
    commonest = sorted(roles, key=lambda one: (-len(names[one]), one))[:4]
    names["*"] = stems
    for pair in (*combinations(commonest, 2), *((one, "*") for one in commonest)):
        count = len(names[pair[0]] & names[pair[1]])
        if count >= 2 and 2 * count >= _MIN_PAIRED * len(stems):
            before, after = sorted(pair, key=_rank_pattern)
            # Photo libraries keep `a-edited.jpg` or `a_original.jpg` beside `a.jpg`, without any instruction.
            is_condition = bool(re.search("(?i)cond|control", before))
            is_clear = is_condition or (_rank_pattern(before), _rank_pattern(after)) == (-1, 1)
            return PairFolders((before,), after, is_clear)
    return None


def _rank_pattern(pattern: str) -> int:
    """Return -1 if a pattern's word suggests inputs, 1 if it suggests outputs, and otherwise 0."""
    return -1 if _INPUT_WORD.search(pattern) else 1 if _OUTPUT_WORD.search(pattern) else 0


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
