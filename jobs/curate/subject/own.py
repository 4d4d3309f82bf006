"""Decide without a VLM whether two images share a subject, from the source's own data.

Synthetic scenes are judged by their ground truth, which is verified: the subject must be visible in the
pixels of both images. If the source states the same subject for both images, the source is believed. Other
images are judged by their captions. For an image without a caption, the last part of its group's name is
used, as in the folders `dog/` and `backpack/`.

Keywords from a small taxonomy (`curation.subject.words`) identify the class and not the individual: two
captions that say `a dog` need not show the same dog. If a caption is missing and no keyword is shared, the
encoder's similarity decides.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import get_args

from PIL import Image

from nextscale.infra.words import fold, whole_words
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.vlm.answers import SubjectVerdict
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.subject.folder_names import UNNAMED
from nextscale.jobs.curate.subject.settings import SubjectType
from nextscale.jobs.ingest.sources import STATED_SUBJECT

_MAX_SUBJECT_LENGTH = 80


@dataclass(frozen=True)
class Told:
    """One image of a pair, with the caption, ground truth and group that its source provides."""

    image: bytes
    pixels: int
    """The image's width times height as measured earlier, which serves as the limit for decoding."""
    caption: str | None
    truth: str | None
    group: str


@dataclass(frozen=True)
class Own:
    """A verdict on whether two images share a subject, made without a VLM from the source's own data.

    That data is a ground truth, captions or folder names. `reason` and `detail` explain a rejection.
    """

    verdict: SubjectVerdict
    same: bool = False
    """Whether both images show the same individual subject, and not only the same kind of subject."""
    reason: str | None = None
    detail: str | None = None


def own_verdict(reference: Told, target: Told, words: SubjectWords, look_alike: bool = False) -> Own:
    """Decide whether two images share a subject, from their ground truth, captions or folder names.

    `look_alike` says whether a pretrained encoder finds the images similar enough to show the same kind of
    subject.
    """
    told = (reference, target)
    if reference.truth and target.truth and (known := oracle().subject(reference.truth, target.truth)):
        return _judge_scenes(told, *known)
    if (stated := read_stated_subject(reference.truth)) and stated == read_stated_subject(target.truth):
        if stated == UNNAMED and (shared := words(reference.caption or "", target.caption or "")):
            return Own(shared, same=True)
        named = words(stated, stated)
        # Some datasets name a subject by a style word, as in `mosaic vase`.
        kind = named.kind if named and named.kind != "style" else "object"
        return Own(SubjectVerdict(shared=True, kind=kind, subject=stated), same=True)
    # Without a caption, use the last part of the folder's or page's name. This is empty for the source's root
    # folder.
    texts = [one.caption or PurePosixPath(one.group).name.replace("_", " ") for one in told]
    if shared := words(*texts):
        return Own(shared)
    if all(one.caption for one in told):
        return _reject("dissimilar_captions", "no word of the taxonomy is in both")
    if not look_alike:
        return _reject("no_caption", "and no word of the taxonomy in the name of its folder")
    either = " ".join(texts)
    return Own(words(either, either) or SubjectVerdict(shared=True, kind="object", subject=UNNAMED))


def read_stated_subject(truth: str | None) -> str | None:
    """Return the subject that an image's column `truth` states, cut to a length that fits an instruction."""
    stated = json.loads(truth or "{}").get(STATED_SUBJECT)
    return stated[:_MAX_SUBJECT_LENGTH] if isinstance(stated, str) else None


def _judge_scenes(told: Sequence[Told], subject: object, words: str, is_in_both: bool) -> Own:
    """Judge a pair of synthetic scenes by their ground truth, and check the subject in their pixels."""
    if not is_in_both:
        return _reject("no_shared_subject", f"not in both: {words}")
    if not all(sees(decode(one.image, one.pixels), subject) for one in told):
        return _reject("subject_not_seen", f"the pixels of one show no {words.partition(' ')[2]}")
    return Own(SubjectVerdict(shared=True, kind="object", subject=words), same=True)


def sees(picture: Image.Image, subject: object) -> bool:
    """Return whether the image of a synthetic scene visibly contains the given subject."""
    return oracle().sees(picture, subject)


def _reject(reason: str, detail: str) -> Own:
    return Own(SubjectVerdict(shared=False, kind="none", subject=""), reason=reason, detail=detail)


_KINDS: tuple[SubjectType, ...] = get_args(SubjectType)
_WORD = re.compile(r"[^\W\d_]+")


class SubjectWords:
    """A matcher that finds a subject keyword, such as `dog`, which occurs in both of two captions."""

    def __init__(self, words: Mapping[SubjectType, Sequence[str]]) -> None:
        self._kinds = {
            _singular(fold(word)): kind for kind in reversed(_KINDS) for word in words.get(kind, ())
        }
        self._others = whole_words(word for word in self._kinds if not word.isascii())
        """The pattern for the keywords that are not ASCII, which are matched exactly as written."""

    def __call__(self, one: str, other: str) -> SubjectVerdict | None:
        """Return a verdict that names a subject keyword found in both texts, or None if they share none.

        Among several shared keywords, the highest-ranking subject type wins, and then the first keyword in
        `other`.
        """
        elsewhere = set(self._find_keywords(one))
        shared = [word for word in self._find_keywords(other) if word in elsewhere]
        if not shared:
            return None
        subject = min(shared, key=lambda word: _KINDS.index(self._kinds[word]))
        return SubjectVerdict(shared=True, kind=self._kinds[subject], subject=subject)

    def _find_keywords(self, text: str) -> list[str]:
        """Return the taxonomy's keywords that occur in a text, in the order of their occurrence."""
        text = fold(text)
        found = [(match.start(), match[0]) for match in self._others.finditer(text)]
        for match in _WORD.finditer(text):
            found += [(match.start(), form) for form in _singulars(match[0]) if form in self._kinds][:1]
        return [word for _, word in sorted(found)]


def _singulars(word: str) -> tuple[str, ...]:
    """Return the possible singular forms of a word.

    Both endings are tried where plurals are ambiguous, as in shoes and tomatoes, or vases and buses.
    """
    either = word.endswith(("oes", "ses", "zes"))
    return (_singular(word), word[:-2]) if either else (_singular(word),)


def _singular(word: str) -> str:
    """Return the singular of a regular English plural, and any other word unchanged.

    If the ending could be either `s` or `es`, only the `s` is removed.
    """
    if len(word) > 3 and word.endswith("ies"):
        return word[:-3] + "y"
    if len(word) > 3 and word.endswith(("ches", "shes", "sses", "xes")):
        return word[:-2]
    if len(word) > 3 and word.endswith("s") and not word.endswith(("ss", "us")):
        return word[:-1]
    return word
