"""Which caption file belongs to an image or video, in a folder or a tar, and what it says."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from nextscale.infra.git_lfs import POINTER
from nextscale.infra.text import decode_file
from nextscale.jobs.sources import MAX_CAPTION_BYTES
from nextscale.jobs.sources.names import CAPTIONS, PICTURES, VIDEOS, split


def named_after(caption: str) -> str:
    """The extension of the file that a caption is named after: `jpg` for `a.jpg.txt`, empty for `a.txt`."""
    ending = split(caption.rpartition(".")[0])[1]
    return ending if ending in PICTURES or ending in VIDEOS else ""


def caption_for(path: str, captions: Iterable[str], endings: Collection[str]) -> str | None:
    """The caption file of an image or video, among those that share its name.

    `a.png.txt` belongs to `a.png` alone. Only if that is gone, as after a conversion, and no other could be
    meant, does it describe `a.jpg`.

    Args:
        path: the image or video.
        captions: paths of the caption files.
        endings: extensions of all images, or all videos, of that name.
    """
    own = split(path)[1]

    def rank(caption: str) -> tuple[bool, bool, int, bool]:
        ending = named_after(caption)
        return ending != own, ending != "", CAPTIONS.index(split(caption)[1]), path not in caption

    fitting = [one for one in captions if len(endings) == 1 or named_after(one) in (own, "")]
    return min(fitting, key=rank) if len(fitting) > 1 else next(iter(fitting), None)


def decode_caption(data: bytes) -> tuple[str | None, str | None]:
    """The content of a caption file as (text, problem), of which exactly one is set; see `decode_file`."""
    if len(data) > MAX_CAPTION_BYTES:
        return None, "caption_long"
    if data.startswith(POINTER):
        return None, "git_lfs_pointer"
    try:
        return decode_file(data), None
    except UnicodeDecodeError:
        return None, "caption_not_utf8"
