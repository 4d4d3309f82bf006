"""Tell by their names which of the files in a folder or tar are pictures, or videos.

Files that share a name, such as `a.jpg` and `a.txt`, belong together. The pictures among them are those with
a picture's extension; if there are none, all files whose extension is not known to be something else. So
pictures are found under any name, and so are videos. What a file really is, is decided by its content.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TypeVar
from unicodedata import normalize

T = TypeVar("T")

# fmt: off
PICTURES = frozenset({
    "apng", "avif", "bmp", "dib", "gif", "heic", "heif", "jfi", "jfif", "jif", "jp2", "jpe", "jpeg", "jpg",
    "jxl", "pjp", "pjpeg", "png", "svg", "tif", "tiff", "webp",
})
"""Extensions of pictures, in lower case, including formats that cannot be read."""

VIDEOS = frozenset({
    "3g2", "3gp", "asf", "avi", "divx", "f4v", "flv", "m2t", "m2ts", "m4v", "mkv", "mov", "mp4", "mpe",
    "mpeg", "mpg", "mts", "ogv", "qt", "ts", "vob", "webm", "wmv",
})
"""Extensions of videos. Sound, descriptions and previews of the same name are no videos of their own."""

CAPTIONS = ("txt", "caption", "text")
"""Extensions of captions; if there are several, the first counts."""

DATA = frozenset({
    *CAPTIONS, "arrow", "ass", "cfg", "cls", "css", "csv", "db", "h5", "htm", "html", "idx", "index", "ini",
    "ipynb", "js", "json", "jsonl", "log", "md", "md5", "npy", "npz", "parquet", "pdf", "pickle", "pkl", "pt",
    "pth", "py", "pyc", "rst", "safetensors", "sh", "sha256", "sqlite", "srt", "tsv", "url", "vtt", "xml",
    "xmp", "yaml", "yml",
})
"""Extensions of texts, subtitles, tables, tensors and programs, which lie next to pictures and videos."""
# fmt: on

_ENDING = re.compile(r"\.(?!\d+$)\w{1,16}", re.ASCII)
"""Does not match parts of names that contain dots, such as `Screenshot at 10.12.33` or `photo.0001`."""
_TAIL = re.compile(
    rf"(.+\.(?:{'|'.join(PICTURES | VIDEOS)}))[?&:;!@].*", re.ASCII | re.IGNORECASE | re.DOTALL
)
"""A name followed by the rest of a URL, as some downloaders leave it: `a.jpg?w=600` and `a.jpg:large`."""


@lru_cache(maxsize=1 << 10)
def split(path: str) -> tuple[str, str]:
    """Split a path into the name that files share and the extension in lower case, which may be empty.

    `a.JPG`, `a.jpg?w=600` and `a.txt` share `a`, and so do `a.jpg.txt` and `a.jpg.json`. In the name, an
    accented letter is one character, though Macs write two.
    """
    folder, slash, name = normalize("NFC", path).rpartition("/")
    stem, ending = _cut(name)
    if ending in (*CAPTIONS, "json") and _cut(stem)[1] in PICTURES | VIDEOS:
        stem = _cut(stem)[0]
    return f"{folder}{slash}{stem}", ending


def of_kind(kind: frozenset[str], files: Sequence[T], ending: Callable[[T], str]) -> list[T]:
    """The PICTURES or VIDEOS among files that share a name."""
    known = [file for file in files if ending(file) in kind]
    return known or [file for file in files if ending(file) not in DATA | PICTURES]


def _cut(name: str) -> tuple[str, str]:
    stem, dot, ending = name.rpartition(".")
    if stem and _ENDING.fullmatch(dot + ending):
        return stem, ending.lower()
    tail = _TAIL.fullmatch(name)
    return _cut(tail[1]) if tail else (name, "")
