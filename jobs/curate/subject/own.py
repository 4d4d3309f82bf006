"""The source's own verdict on a pair: from the truth of drawn scenes, else from captions and folder names.

The truth of scenes is verified: the subject must be visible in the pixels of both pictures. For a picture
without a caption, the last part of its group's name is used, as in folders `dog/`, `backpack/`. Words, from a
small taxonomy (`curation.subject.words`), identify the class, not the individual: two captions that say
`a dog` need not show the same dog. If a caption is missing and no word is shared, the encoder decides.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import get_args

from PIL import Image

from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.subject.settings import SubjectType
from nextscale.jobs.media.images import decode
from nextscale.jobs.media.words import fold, whole_words
from nextscale.jobs.vlm.answers import SubjectVerdict


@dataclass(frozen=True)
class Told:
    """One picture of a pair, with what its source says about it."""

    image: bytes
    pixels: int
    """Width times height, as scored: no larger picture is decoded."""
    caption: str | None
    truth: str | None
    group: str


@dataclass(frozen=True)
class Own:
    """The source's verdict; if nothing is shared, `reason` and `detail` say why."""

    verdict: SubjectVerdict
    same: bool = False
    """Whether the pictures share the same subject, or only its kind."""
    reason: str | None = None
    detail: str | None = None


def own_verdict(reference: Told, target: Told, words: SubjectWords, look_alike: bool = False) -> Own:
    """The source's verdict on a pair; `look_alike` is whether a published encoder finds one kind in both."""
    told = (reference, target)
    if reference.truth and target.truth and (known := oracle().subject(reference.truth, target.truth)):
        return _by_scene(told, *known)
    # The last part of the name of a folder or page; empty for the source's own folder.
    texts = [one.caption or PurePosixPath(one.group).name.replace("_", " ") for one in told]
    if shared := words(*texts):
        return Own(shared)
    if all(one.caption for one in told):
        return _nothing("dissimilar_captions", "no word of the taxonomy is in both")
    if not look_alike:
        return _nothing("no_caption", "and no word of the taxonomy in the name of its folder")
    either = " ".join(texts)
    return Own(words(either, either) or SubjectVerdict(shared=True, kind="object", subject="subject"))


def _by_scene(told: Sequence[Told], subject: object, words: str, is_in_both: bool) -> Own:
    if not is_in_both:
        return _nothing("no_shared_subject", f"not in both: {words}")
    if not all(sees(decode(one.image, one.pixels), subject) for one in told):
        return _nothing("subject_not_seen", f"the pixels of one show no {words.partition(' ')[2]}")
    return Own(SubjectVerdict(shared=True, kind="object", subject=words), same=True)


def sees(picture: Image.Image, subject: object) -> bool:
    """Whether a scene's pixels show a shape."""
    return oracle().sees(picture, subject)


def _nothing(reason: str, detail: str) -> Own:
    return Own(SubjectVerdict(shared=False, kind="none", subject=""), reason=reason, detail=detail)


_KINDS: tuple[SubjectType, ...] = get_args(SubjectType)
_WORD = re.compile(r"[^\W\d_]+")


class SubjectWords:
    """Finds the subject that two captions share."""

    def __init__(self, words: Mapping[SubjectType, Sequence[str]]) -> None:
        self._kinds = {
            _singular(fold(word)): kind for kind in reversed(_KINDS) for word in words.get(kind, ())
        }
        self._others = whole_words(word for word in self._kinds if not word.isascii())
        """Words that are not ASCII are matched as they are written."""

    def __call__(self, one: str, other: str) -> SubjectVerdict | None:
        """The first word in `other`, of the first kind, that both texts share; None if they share none."""
        elsewhere = set(self._known(one))
        shared = [word for word in self._known(other) if word in elsewhere]
        if not shared:
            return None
        subject = min(shared, key=lambda word: _KINDS.index(self._kinds[word]))
        return SubjectVerdict(shared=True, kind=self._kinds[subject], subject=subject)

    def _known(self, text: str) -> list[str]:
        """The words of the taxonomy in a text, in its order."""
        text = fold(text)
        found = [(match.start(), match[0]) for match in self._others.finditer(text)]
        for match in _WORD.finditer(text):
            found += [(match.start(), form) for form in _singulars(match[0]) if form in self._kinds][:1]
        return [word for _, word in sorted(found)]


def _singulars(word: str) -> tuple[str, ...]:
    """Possible singulars of a word; shoes and tomatoes, vases and buses end alike, so both are tried."""
    either = word.endswith(("oes", "ses", "zes"))
    return (_singular(word), word[:-2]) if either else (_singular(word),)


def _singular(word: str) -> str:
    """The singular of a regular English plural; if both `s` and `es` could be the ending, only the `s` is
    removed. Other words are unchanged."""
    if len(word) > 3 and word.endswith("ies"):
        return word[:-3] + "y"
    if len(word) > 3 and word.endswith(("ches", "shes", "sses", "xes")):
        return word[:-2]
    if len(word) > 3 and word.endswith("s") and not word.endswith(("ss", "us")):
        return word[:-1]
    return word
