"""Recognise a dataset's splits in the names of its folders and files.

The keywords and separators are those of Hugging Face `datasets`, in any case. Unlike `datasets`, this module
also looks at the neighbours of a name, so that `train/` beside `car/` and `boat/` stays a class.

It also knows *compound* names, in which a keyword is joined to a qualifier, such as `testdev` and `minival`.
The qualifiers are a fixed list, so that words such as `testimony` and `interval` are no splits.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache

from nextscale.infra.outputs.splits import TEST, TRAIN, VALIDATION
from nextscale.jobs.ingest.sources.tabular.columns import column_key

_COLUMNS = ("split", "datasplit", "datasetsplit", "splitname", "partition", "set", "subset")
"""The names of columns that hold splits if their values have keywords, normalised by `column_key`."""

_MIN_TOPICS = 5
"""The number of differently named tables from which a keyword in one more name may be part of a topic."""

_KEYWORDS = {
    **dict.fromkeys(("training", "train"), TRAIN),
    **dict.fromkeys(("validation", "valid", "val", "dev"), VALIDATION),
    **dict.fromkeys(("testing", "test", "evaluation", "eval"), TEST),
}
_ANY = "|".join(_KEYWORDS)
_SEPARATOR = "[-._ 0-9]"
_FILLER = "set|split|data|images?|imgs?|videos?"

_PREFIX = "mini|tiny|small|public|private|hidden"
_SUFFIX = "mini|tiny|small|lite|full|public|private|std|standard|challenge|easy|hard|seen|unseen|iid|ood"
_VALIDATION = "validation|valid|val|dev"
_COMPOUND = (
    rf"(?P<test>(?:{_PREFIX}|{_VALIDATION})[-_]?(?:test|eval)|(?:test|eval)[-_]?(?:{_SUFFIX}|{_VALIDATION})"
    r"|test[-_]?(?-i:[AB])|(?:hold|held)[-_]?out)"
    rf"|(?:{_PREFIX})[-_]?(?:{_VALIDATION})|(?:{_VALIDATION})[-_]?(?:{_SUFFIX})"
)

_IN_NAME = rf"(?<![^-._ 0-9])(?i:(%s)(?:{_FILLER})?)(?={_SEPARATOR}|[A-Z](?![A-Z])|\Z)"
_WHOLE_NAME = rf"(?i)(?:(?:{_FILLER}){_SEPARATOR}+)?(%s)(?:{_SEPARATOR}*(?:{_FILLER}))?{_SEPARATOR}*(?:zip)?"
_KEYWORD, _PLAIN = re.compile(_IN_NAME % _ANY), re.compile(_WHOLE_NAME % _ANY)
# CoNLL writes `testa`. That is also a word, so it does not count as a whole name among classes.
_COMPOUND_KEYWORD = re.compile(_IN_NAME % _COMPOUND.replace("(?-i:[AB])", "[ab]"))
_PLAIN_COMPOUND = re.compile(_WHOLE_NAME % _COMPOUND)
_SHARD = re.compile(r"(?:.*/)?data/(\w+(?:\.\w+)*)-\d{5}-of-\d{5}[^/]*\.[^/]*", re.DOTALL)


def find_keyword(name: str) -> str | None:
    """Return `train`, `validation` or `test` if a name such as `seg_val2017` has a keyword for that split."""
    return _search_keyword(name)[0]


def find_split_column(columns: Iterable[str]) -> str | None:
    """Return the column whose name most suggests that it holds splits, or None if no name does."""
    keys = {column_key(name): name for name in columns}
    return next((keys[key] for key in _COLUMNS if key in keys), None)


def find_tagged_split(tags: Iterable[object]) -> str | None:
    """Return the tag that is the name of a split. Any other split outranks the training split."""
    named = [tag for tag in tags if isinstance(tag, str) and is_simple_split(tag)]
    return min(named, key=lambda tag: find_keyword(tag) == TRAIN, default=None)


def find_tag_column(rows: Sequence[Mapping[str, object]]) -> str | None:
    """Return `tags` if most rows have a split among their tags, as in FiftyOne's exports.

    A few photos that are tagged `train` or `test` show what those words say.
    """
    tagged = sum(isinstance(tags := row.get("tags"), list) and bool(find_tagged_split(tags)) for row in rows)
    return "tags" if 2 * tagged > len(rows) else None


def is_split(name: str) -> bool:
    """Return whether a name, such as `train`, `val2017` or `test-dev`, says nothing but which split it is."""
    return is_simple_split(name) or _PLAIN_COMPOUND.fullmatch(name) is not None


def is_simple_split(name: str) -> bool:
    """Return whether a name is that of a split, and has no qualifier such as `mini`."""
    return _PLAIN.fullmatch(name) is not None


def remove_keyword(name: str) -> str:
    """Return what a split's name says besides the split, such as `cats` for `cats_train`."""
    pattern = _COMPOUND_KEYWORD if _search_keyword(name)[1] else _KEYWORD
    return pattern.sub("", name, count=1).strip("-._ ")


def may_have_keyword(paths: Iterable[str]) -> bool:
    """Return whether any path may name a split. This is much quicker than examining each path."""
    text = "\n".join(paths).lower()
    return any(word in text for word in ("train", "val", "dev", "test", "hold", "held", "-of-"))


def find_split_folders(folders: Iterable[str]) -> dict[str, str]:
    """Return the folders that are splits, with their splits, given the folders that hold records.

    A split contains no other split, so `test/train/` is the class `train` in the split `test`.
    """
    children = defaultdict[str, set[str]](set)
    for folder in filter(None, folders):
        names = folder.split("/")
        for depth, name in enumerate(names):
            children["".join(f"{one}/" for one in names[:depth])].add(name)
    found: dict[str, str] = {}
    parents = [""]
    while parents:
        parent = parents.pop()
        splits = _choose_among_siblings(children[parent])
        found |= {parent + name: split for name, split in splits.items()}
        parents += (f"{parent}{name}/" for name in children[parent] if name not in splits)
    return found


def find_enclosing(folder: str, splits: Mapping[str, str]) -> str | None:
    """Return the split of a folder or of the folder that contains it, given `find_split_folders`' result."""
    while folder and folder not in splits:
        folder = folder.rpartition("/")[0]
    return splits.get(folder)


def find_shard_splits(paths: Iterable[str]) -> dict[str, str]:
    """Return the split of each path of the form `data/SPLIT-00000-of-00004.parquet`, whatever its name."""
    return {path: found[1] for path in paths if "-of-" in path and (found := _SHARD.fullmatch(path))}


def find_file_splits(paths: Collection[str], *, are_records: bool) -> dict[str, str]:
    """Return the split of each file whose own name has one.

    Args:
        are_records: whether each file is one image or video. A photo may well be called `road test.jpg`, so
            such names count only if they give several splits, and if most of the files have one.
    """
    found = {path: split for path in paths if (split := find_keyword(path.rpartition("/")[2]))}
    if are_records:
        return found if len(set(found.values())) > 1 and 2 * len(found) > len(paths) else {}
    # Among many tables with names of their own, `web-dev` is a topic, unless there is also a table `web`.
    stems = {path: path.rpartition("/")[2].partition(".")[0].lower() for path in paths}
    plain = {stems[path].rstrip("-_ 0123456789") for path in paths if path not in found}
    if TRAIN in found.values() or len(plain) < max(_MIN_TOPICS, 2 * len(found)):
        return found
    rests = {path: remove_keyword(stems[path]).rstrip("-_ 0123456789") for path in found}
    are_splits = any(is_split(stems[path]) or rest in plain or not rest for path, rest in rests.items())
    return found if are_splits else {}


@lru_cache(maxsize=1 << 12)
def _search_keyword(name: str) -> tuple[str | None, bool]:
    """Return the split that a name has a keyword for, and whether that keyword is a compound."""
    if found := _KEYWORD.search(name):
        return _KEYWORDS[found[1].lower()], False
    if found := _COMPOUND_KEYWORD.search(name):
        return TEST if found["test"] else VALIDATION, True
    return None, False


def _choose_among_siblings(names: Collection[str]) -> dict[str, str]:
    """Return the sibling folders that are splits rather than classes, with their splits."""
    found = {name: split for name in names if (split := find_keyword(name))}
    by_rest = defaultdict[str, set[str]](set)
    for name, split in found.items():
        by_rest["" if is_simple_split(name) else remove_keyword(name).lower()].add(split)
    is_paired = any(len(splits) > 1 for splits in by_rest.values())
    is_all = len(found) == len(names) and len(set(found.values())) > 1
    if is_all or (is_paired and 2 * len(found) >= len(names)):
        return found
    # Among classes, `steam train` and `blood test` are classes too. No class is called just `val` or `test`.
    plain = {name: split for name, split in found.items() if is_split(name)}
    others = {name: split for name, split in plain.items() if split != TRAIN}
    return plain if len(names) - len(plain) <= len(others) else others
