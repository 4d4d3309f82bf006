"""Support the dataset conventions of kohya's training scripts.

A folder's name can hold a caption, and a caption file can hold several alternative captions, one per line.
"""

from __future__ import annotations

import re
from itertools import pairwise

_FOLDER = re.compile(r"[1-9]\d{0,2}_(?P<caption>.*[^\W\d_].*)")
"""The pattern of a kohya folder name, which is a repeat count followed by a caption.

Years and zero-padded numbers, as in `2019_rome` and `01_intro`, are not repeat counts.
"""

_WORD = re.compile(r"[^\W\d_]+")
_MARKUP = re.compile(r"[-*•#{}\[\]\"<]|\d+[.)] |[\w ]{1,24}:( |$)")
"""The pattern of a line that starts like a list item, like JSON, or with a label such as `Style:`."""

_ENDS = (".", "!", "?", "。", "！", "？", '"', "”")
_WRAP_WIDTH = 40

# fmt: off
_OPENERS = frozenset({"a", "an", "one", "two", "three", "four", "five", "several", "some", "many"})
_LINKS = frozenset({
    "a", "an", "the", "and", "or", "but", "of", "in", "on", "at", "to", "by", "for", "from", "with", "under",
    "is", "are", "that", "which", "while", "its", "their", "his", "her", "as",
})
"""The words that never end a caption, so a line that ends with one continues on the next line."""
_REFERRING = _LINKS - _OPENERS | {
    "it", "they", "he", "she", "this", "these", "there", "behind", "above", "below", "overall",
}
"""The words that, at the start of a line, show that it continues or refers to an earlier line."""
# fmt: on


def folder_caption(folder: str, root: str) -> str | None:
    """Return the caption in a folder name such as `10_zwx kite`, or None if the name has no caption.

    `root` is the source's folder, which may be `folder` itself.
    """
    parent, _, name = folder.replace("#", "/").rpartition("/")
    found = _FOLDER.fullmatch(name)
    # People also number their project folders, so the source's own folder needs more evidence.
    if found is None or (folder == root and " " not in name and not parent.endswith("/img")):
        return None
    return found["caption"].strip()


def is_kohya(folder: str) -> bool:
    """Return whether a folder has a kohya-style name, such as `10_zwx kite`."""
    return folder_caption(folder, "") is not None


def captions_in(text: str, by_lines: bool) -> list[str]:
    """Split a caption file's text into its lines if they are alternative captions, or else keep it whole.

    Args:
        text: the file's content.
        by_lines: whether the file is in a kohya folder, where lines are alternatives unless they are wrapped
            prose. In other folders, or if there are empty lines in between, each line must also read like a
            caption of its own.
    """
    all_lines = [line.strip() for line in text.strip().splitlines()]
    lines = [line for line in all_lines if line]
    if len(lines) < 2 or _is_wrapped(lines):
        return [text]
    return lines if (by_lines and all(all_lines)) or _stand_alone(lines) else [text]


def _is_wrapped(lines: list[str]) -> bool:
    """Guess whether lines are wrapped prose, in which a sentence continues from one line to the next."""
    width = max(map(len, lines))
    is_filled = width >= _WRAP_WIDTH and all(
        len(line) + 1 + len(after.split()[0]) > width for line, after in pairwise(lines)
    )
    # Tags are often in lower case, whatever the captions around them are like.
    prose = [not _is_tags(line) for line in lines]
    is_sentence = all(prose[:-1]) and lines[-1].endswith(_ENDS)
    for line, after in pairwise(lines):
        if line.endswith(_ENDS):
            continue
        if line.split()[-1] in _LINKS or (line.endswith((",", ";", ":", "-")) and not after.endswith(",")):
            return True
        restarts = _first_word(after) in {*_OPENERS, _first_word(lines[0])} or _is_tags(after)
        if is_filled and (is_sentence or not restarts):
            return True
        if not after[0].isupper() and not restarts and (is_sentence or _first_word(after) in _LINKS):
            return True
    return False


def _stand_alone(lines: list[str]) -> bool:
    """Guess whether lines are independent captions of the same image.

    They are if each line introduces its subject anew, or if most lines share words with the first.
    """
    if any(_MARKUP.match(line) or re.search(r"[.!?] +[A-Z]", line) for line in lines):
        return False
    firsts = [_first_word(line) for line in lines]
    if _REFERRING.intersection(firsts[1:]):
        return False
    words = [set(_WORD.findall(line.lower())) - _LINKS for line in lines]
    alike = sum(bool(words[0] & other) for other in words[1:])
    return _OPENERS.issuperset(firsts) or 2 * alike >= len(lines)


def _is_tags(line: str) -> bool:
    return line.count(",") >= 2 and len(line.split()) <= 2 * (line.count(",") + 1)


def _first_word(line: str) -> str:
    return line.split()[0].lower().strip(",")
