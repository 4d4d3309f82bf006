"""Match caption files to their images or videos, in a folder or a tar, and decode them."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from itertools import islice

from nextscale.infra.files.git_lfs import POINTER
from nextscale.infra.files.text import decode_file, is_legacy
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, VIDEOS, split

_SEARCHED_FILES, _JOINED_FILES = 4096, 128
_NUMBER = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?")
_BOX_HEADER = re.compile(r"(imagesource|gsd):.*")


def named_after(caption: str) -> str:
    """Return the media extension in a caption file's name: `jpg` for `a.jpg.txt`, and empty for `a.txt`."""
    ending = split(caption.rpartition(".")[0])[1]
    return ending if ending in PICTURES or ending in VIDEOS else ""


def caption_for(path: str, captions: Iterable[str], endings: Collection[str]) -> str | None:
    """Choose the caption file of an image or video among the caption files that share its stem.

    `a.png.txt` belongs to `a.png` alone. It is used for `a.jpg` only if that is the sole image of this stem,
    as after a format conversion.

    Args:
        path: the path of the image or video.
        captions: the paths of the candidate caption files.
        endings: the extensions of all images, or all videos, with this stem.
    """
    own = split(path)[1]

    def rank(caption: str) -> tuple[bool, bool, int, bool]:
        ending = named_after(caption)
        return ending != own, ending != "", CAPTIONS.index(split(caption)[1]), path not in caption

    fitting = [one for one in captions if len(endings) == 1 or named_after(one) in (own, "")]
    return min(fitting, key=rank) if len(fitting) > 1 else next(iter(fitting), None)


def holds_boxes(text: str) -> bool:
    """Return whether a text is a detector's labels, in which each line has a class and at least four numbers.

    This covers YOLO, whose class is a number, and KITTI, DOTA and Open Images, whose class is a word.
    """
    lines = [re.split(r"[\s,;]+", line.strip()) for line in text.splitlines() if line.strip()]
    rows = [line for line in lines if not _BOX_HEADER.fullmatch(line[0])]
    numbers = [sum(map(bool, map(_NUMBER.fullmatch, row))) for row in rows]
    return bool(rows) and all(4 <= count >= len(row) - 1 for row, count in zip(rows, numbers, strict=True))


def join_captions(files: Iterable[bytes]) -> bytes:
    """Join the first caption files of a folder or a tar that are not Unicode, to show their code page."""
    legacy = (one for one in islice(files, _SEARCHED_FILES) if is_legacy(one))
    return b"\n".join(islice(legacy, _JOINED_FILES))


def decode_caption(data: bytes, neighbours: Callable[[], bytes] = bytes) -> tuple[str | None, str | None]:
    """Decode a caption file with `decode_file`. Return `(text, None)`, or `(None, problem)` if unusable.

    `neighbours` returns the captions that were saved with this one, from `join_captions`.
    """
    if len(data) > MAX_CAPTION_BYTES:
        return None, "caption_long"
    if data.startswith(POINTER):
        return None, "git_lfs_pointer"
    try:
        return decode_file(data, neighbours), None
    except UnicodeDecodeError:
        return None, "caption_not_utf8"
