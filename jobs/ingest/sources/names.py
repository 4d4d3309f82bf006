"""Decide from their names which files in a folder or tar are images or videos.

Files that share a name, such as `a.jpg` and `a.txt`, belong together. The images in such a group are the
files with an image extension. If there are none, every file whose extension is not known to be something else
counts as an image. So images and videos are found under any name. A file's real format is decided later, from
its content.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from unicodedata import normalize

# fmt: off
PICTURES = frozenset({
    "apng", "avif", "bmp", "dib", "gif", "heic", "heif", "jfi", "jfif", "jif", "jp2", "jpe", "jpeg", "jpg",
    "jxl", "pjp", "pjpeg", "png", "svg", "tif", "tiff", "webp",
})
"""The lower-case file extensions of images, including formats that cannot be decoded."""

VIDEOS = frozenset({
    "3g2", "3gp", "asf", "avi", "divx", "f4v", "flv", "m2t", "m2ts", "m4v", "mkv", "mov", "mp4", "mpe",
    "mpeg", "mpg", "mts", "ogv", "qt", "ts", "vob", "webm", "wmv",
})
"""The file extensions of videos. Audio, descriptions and previews of the same name are not separate videos.
"""

MARKDOWN = frozenset({"markdown", "md", "mdown", "mdx", "mkd"})
HTML = frozenset({"htm", "html", "shtml", "xhtml"})

CAPTIONS = ("txt", "caption", "text")
"""The file extensions of caption files, in order of precedence."""

DATA = frozenset({
    *CAPTIONS, "arrow", "ass", "cfg", "cls", "css", "csv", "db", "feather", "h5", "htm", "html", "idx",
    "index", "ini", "ipynb", "js", "json", "jsonl", "log", "md", "md5", "npy", "npz", "parquet", "pdf",
    "pickle", "pkl", "pt", "pth", "py", "pyc", "rst", "safetensors", "sh", "sha256", "sqlite", "srt", "tsv",
    "url", "vtt", "xlsm", "xlsx", "xml", "xmp", "yaml", "yml",
})
"""The extensions of non-media files that lie next to media: texts, subtitles, tables, tensors and programs.
"""
# fmt: on

_ENDING = re.compile(r"\.(?!\d+$)\w{1,16}", re.ASCII)
"""The pattern of a file extension. It does not match the end of `Screenshot at 10.12.33` or `photo.0001`."""
_TAIL = re.compile(
    rf"(.+\.(?:{'|'.join(PICTURES | VIDEOS)}))[?&:;!@].*", re.ASCII | re.IGNORECASE | re.DOTALL
)
"""The pattern of a file name that a downloader left with a URL's tail: `a.jpg?w=600` or `a.jpg:large`."""


@lru_cache(maxsize=1 << 10)
def split(path: str) -> tuple[str, str]:
    """Split a path into the stem that related files share and the lower-case extension, which may be empty.

    `a.JPG`, `a.jpg?w=600`, `a.txt`, `a.jpg.txt` and `a.jpg.json` all have the stem `a`. The stem is
    normalised to NFC, because macOS writes an accented letter as two characters.
    """
    folder, slash, name = normalize("NFC", path).rpartition("/")
    stem, ending = _cut(name)
    if ending in (*CAPTIONS, "json") and _cut(stem)[1] in PICTURES | VIDEOS:
        stem = _cut(stem)[0]
    return f"{folder}{slash}{stem}", ending


def is_page(path: str) -> bool:
    """Return whether a file has the extension of a Markdown or HTML page."""
    ending = path.rpartition(".")[2].lower()
    return ending in MARKDOWN or ending in HTML


def of_kind[T](kind: frozenset[str], files: Sequence[T], ending: Callable[[T], str]) -> list[T]:
    """Select the images or videos among files that share a stem. `kind` is `PICTURES` or `VIDEOS`.

    If no file has an extension in `kind`, return the files that are neither known data files nor images.
    """
    known = [file for file in files if ending(file) in kind]
    return known or [file for file in files if ending(file) not in DATA | PICTURES]


def _cut(name: str) -> tuple[str, str]:
    stem, dot, ending = name.rpartition(".")
    if stem and _ENDING.fullmatch(dot + ending):
        return stem, ending.lower()
    tail = _TAIL.fullmatch(name)
    return _cut(tail[1]) if tail else (name, "")
