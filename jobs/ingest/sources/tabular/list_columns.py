"""Guess which columns of a list hold the paths and the captions, from their names and some rows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.tabular.columns import column_key

Rows = Sequence[Mapping[str, Any]]

# fmt: off
_PATHS = (
    "image", "img", "video", "file", "path", "filepath", "image_path", "img_path", "video_path", "media_path",
    "image_file", "video_file", "image_name", "video_name", "image_id", "video_id", "name",
)
# fmt: on
_CAPTIONS = ("caption", "captions", "text", "prompt")
KNOWN_NAMES = frozenset({"file_name", *_PATHS, *_CAPTIONS, "title", "description", "comment"})
INSTRUCTION_NAMES = (
    "instruction",
    "edit_instruction",
    "edit_prompt",
    "editing_instruction",
    "instructions",
    "edit",
)
"""The usual names of the column or key that holds an edit's instruction, in order of preference."""

_TIME = r"(clip|segment|time|t)?{}(time|timestamp|s|secs?|seconds)?"
_START, _END = re.compile(_TIME.format("(start|begin|from)")), re.compile(_TIME.format("(end|stop|to)"))
_PAIR_OF_TIMES = re.compile(r"\s*\[[^][,]+,[^][,]+\]\s*")
_PATH_KEYS = frozenset(map(column_key, ("file_name", *_PATHS)))
_LIKE_CAPTIONS = re.compile(r".*(caption|prompt|description).*|(alt)?te?xt(en)?|alt|title|desc|sentences?")
_NO_CAPTIONS = re.compile(
    r"licen[cs]e|author|artist|credit|copyright|camera|lens|source|negative|reason|error"
)
_WORD = re.compile(r"(?<!\S)[^\W\d_]+(?=[,.!?]?(?!\S))|[\u0e00-\u0e7f\u3040-\u9fff]")
"""The pattern of one word. In scripts without spaces, each character counts as a word."""


def columns_of(rows: Rows) -> list[str]:
    """Return the names of all columns that occur in the rows, in order of first appearance."""
    return list(dict.fromkeys(name for row in rows for name in row))


def sample_columns(rows: Iterable[Mapping[str, Any]], size: int) -> Rows:
    """Return the rows that hold the first `size` texts of each column, however late a column is filled."""
    counts, sample = Counter[str](), []
    for row in rows:
        if filled := [name for name, value in row.items() if counts[name] < size and texts_in(value)]:
            counts.update(filled)
            sample.append(row)
    return sample


def texts_in(value: Any) -> list[str]:
    """Return the non-blank strings in a cell, which may hold a single value or a list."""
    return [one for one in (value if isinstance(value, list) else [value]) if _is_filled(one)]


def path_columns(rows: Rows, kind: frozenset[str]) -> list[str]:
    """Return the columns in which most values are file paths with an extension in `kind`.

    `kind` is `PICTURES` or `VIDEOS`.
    """

    def is_path(text: str) -> bool:
        is_url = text.lstrip().lower().startswith(("http://", "https://"))
        return not is_url and split(re.sub(r"#\d$", "", text.strip()))[1] in kind

    return [name for name in columns_of(rows) if _mostly(is_path, rows, name)]


def name_columns(rows: Rows) -> list[str]:
    """Return the columns whose names suggest file paths, even if their values have no extensions."""
    return [name for name in columns_of(rows) if column_key(name) in _PATH_KEYS]


def likeliest_paths(columns: Sequence[str]) -> list[str]:
    """Return the candidate column whose name most suggests file paths, or several columns in a tie."""
    keys = {name: column_key(name) for name in columns}
    return _first_of(
        [name for name, key in keys.items() if key == "filename"],
        [name for name, key in keys.items() if key in ("imagefilename", "videofilename")],
        [name for name, key in keys.items() if key in _PATH_KEYS and key != "name"],
        list(columns),
    )


def span_columns(rows: Rows) -> tuple[str, str] | None:
    """Return the columns with the start and the end of each row's span, or None if there are none.

    If one column holds both times, the names select its elements, as in `timestamp.0`.
    """
    keys = {name: column_key(name) for name in columns_of(rows)}
    start, end = ([name for name, key in keys.items() if one.fullmatch(key)] for one in (_START, _END))
    if start and end:
        return start[0], end[0]
    for name in (name for name, key in keys.items() if key in ("timestamp", "span", "segment")):
        if any(_PAIR_OF_TIMES.fullmatch(str(row.get(name))) for row in rows):
            return f"{name}.0", f"{name}.1"
    return None


def named_captions(rows: Rows, without: Iterable[str] = ()) -> list[str]:
    """Return the text columns whose names most suggest captions, leaving out the columns in `without`.

    The list has several columns if they tie, and is empty if no name suggests captions.
    """
    keys = {name: column_key(name) for name in _text_columns(rows, without)}
    return _first_of(
        [name for name, key in keys.items() if key in _CAPTIONS],
        [name for name, key in keys.items() if _LIKE_CAPTIONS.fullmatch(key)],
    )


def likeliest_captions(rows: Rows, without: Iterable[str]) -> list[str]:
    """Return the most likely caption columns, chosen by name, or else by holding phrases of several words.

    Columns of labels, names or credits are not chosen.
    """

    def has_phrases(name: str) -> bool:
        # Without a header, column names give no evidence, so shorter phrases are accepted.
        least = 2 if name.isdigit() else 3
        return _mostly(lambda text: len(_WORD.findall(text)) >= least, rows, name)

    return named_captions(rows, without) or list(filter(has_phrases, _text_columns(rows, without)))


def _text_columns(rows: Rows, without: Iterable[str]) -> list[str]:
    others = [name for name in columns_of(rows) if name not in without]
    names = [name for name in others if "caption" in name.lower() or not _NO_CAPTIONS.search(name.lower())]
    return [name for name in names if _mostly(_has_words, rows, name)]


def _has_words(text: str) -> bool:
    return any(map(str.isalpha, text)) and not re.fullmatch(r"https?://\S+|\S+\.(txt|json)", text.strip())


def _mostly(holds: Callable[[str], bool], rows: Rows, name: str) -> bool:
    texts = [text for row in rows for text in texts_in(row.get(name))]
    return 2 * sum(map(holds, texts)) >= len(texts) > 0


def _is_filled(value: Any) -> bool:
    return isinstance(value, str) and bool(value.strip())


def _first_of(*choices: list[str]) -> list[str]:
    return next(filter(None, choices), [])
