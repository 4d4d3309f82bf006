"""Derive a subject's name from the name of its folder, for sources with `one_subject_per_folder`."""

from __future__ import annotations

import re

UNNAMED = "subject"
"""The word that prompts use for a subject whose name is not known."""

_WORD = re.compile(r"[^\d_\-./#\s]+")
_LEADING = {"a", "an", "the", "my", "our"}
_GENERIC = re.compile(r"(im(age|g)|photo|pic|picture|instance|subject|id|dataset)s?|data|train|val|test|zip")


def name_subject(folder: str) -> str:
    """Return the words for a prompt that name the subject of a folder: `pets/my_dog2/images` gives `dog`.

    The name comes from the innermost folder that has a descriptive word. It is `UNNAMED` if none has.

    Args:
        folder: the folder's path below the source's own folder.
    """
    for name in reversed(re.split("[/#]", folder)):
        words = [word for word in _WORD.findall(name) if not _GENERIC.fullmatch(word.lower())]
        if words and words[0].lower() in _LEADING:
            del words[0]
        # A single Latin letter is part of a code, such as `n000050`.
        if any(len(word) > 1 or not word.isascii() for word in words):
            return " ".join(words)
    return UNNAMED
