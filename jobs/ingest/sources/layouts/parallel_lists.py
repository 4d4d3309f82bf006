"""Read two text files whose lines belong together, such as CogVideoX's `videos.txt` and `prompts.txt`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.files.text import decode_file
from nextscale.jobs.ingest.sources.layouts.list_rows import MAX_WHOLE_BYTES, Row
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, read_file
from nextscale.jobs.ingest.sources.names import VIDEOS, split

_VIDEO_LISTS = ("videos.txt", "video.txt")
_IMAGE_LISTS = ("images.txt", "image.txt")
_CAPTION_LISTS = ("prompts.txt", "prompt.txt", "captions.txt", "caption.txt")
_SEPARATOR = re.compile(r"[\t,;|#]")


def find_parallel_lists(files: Iterable[FileInfo], kind: frozenset[str]) -> dict[FileInfo, FileInfo]:
    """Map each list of the paths of images or videos to the list of their captions beside it."""
    known = {file.uri.lower(): file for file in files}
    found: dict[FileInfo, FileInfo] = {}
    for uri, file in known.items():
        for name in _VIDEO_LISTS if kind == VIDEOS else _IMAGE_LISTS:
            if uri.endswith((f"/{name}", f"#{name}")):
                beside = (known.get(uri.removesuffix(name) + other) for other in _CAPTION_LISTS)
                found |= {file: captions} if (captions := next(filter(None, beside), None)) else {}
    return found


def read_parallel_lists(paths: FileInfo, captions: FileInfo, kind: frozenset[str]) -> list[Row] | None:
    """Join the lines of two lists to rows, or return None if the lists are not parallel.

    They are not parallel if the first list does not hold a path per line, or if the second list names the
    files itself, as the `captions.txt` of Flickr8k does.

    Raises:
        UserError: the lists differ in length, or one cannot be read.
    """
    left = _read_lines(paths)
    if not _are_mostly_paths(left, kind):
        return None
    right = _read_lines(captions)
    # The first line may be a header.
    if _are_mostly_paths([_SEPARATOR.split(line, 1)[0].strip('" ') for line in right[1:]], kind):
        return None
    if len(left) != len(right):  # Blank lines only count if both files have them, or a caption is missing.
        left, right = list(filter(None, left)), list(filter(None, right))
    if len(left) != len(right):
        problem = f"{len(left):,} paths, but {captions.uri.rpartition('/')[2]} has {len(right):,} captions"
        raise UserError(problem, paths.uri, "Give both files one line per file, in the same order")
    return [
        {"file_name": path, "caption": text} for path, text in zip(left, right, strict=True) if path or text
    ]


def _are_mostly_paths(texts: Sequence[str], kind: frozenset[str]) -> bool:
    return 2 * sum(split(text)[1] in kind for text in texts) > sum(map(bool, texts))


def _read_lines(file: FileInfo) -> list[str]:
    if file.bytes > MAX_WHOLE_BYTES:
        raise UserError(f"over {MAX_WHOLE_BYTES:,} bytes", file.uri, "Split the dataset, or use a table")
    try:
        text = decode_file(read_file(file))
    except (UnicodeDecodeError, DamagedZipError) as error:
        raise UserError("not readable as text", file.uri, "Save it as UTF-8") from error
    # `splitlines` would also split a caption at characters such as U+2028.
    return [
        line.strip() for line in text.replace("\r\n", "\n").replace("\r", "\n").removesuffix("\n").split("\n")
    ]
