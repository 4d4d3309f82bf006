"""Guess the roles of a table's columns from their names and first rows, for a table that fits no preset."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from nextscale.jobs.ingest.sources import IMAGE_MARK, Turn
from nextscale.jobs.ingest.sources.mapped.cells import (
    Media,
    as_media,
    cell,
    embeds_image,
    holds_image,
    holds_spans,
    is_url,
    parse_nested,
)
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS
from nextscale.jobs.ingest.sources.settings import Names, as_names
from nextscale.jobs.ingest.sources.survey.presets import Reading
from nextscale.jobs.ingest.sources.tabular.columns import column_key
from nextscale.jobs.ingest.sources.tabular.list_columns import (
    INSTRUCTION_NAMES,
    Rows,
    columns_of,
    likeliest_captions,
    likeliest_paths,
    named_captions,
    path_columns,
    span_columns,
    texts_in,
)
from nextscale.jobs.ingest.sources.turns import is_exchange, is_message, parse_dialogue

BEFORE = re.compile(r"before|source|src|input|orig|control|condition|ref", re.IGNORECASE)
"""The pattern of a column or folder name that suggests the input images of edits."""
AFTER = re.compile(r"after|target|tgt|dst|output|edited|result", re.IGNORECASE)
"""The pattern of a column or folder name that suggests the output images of edits."""
AUXILIARY = re.compile(r"mask|thumb|preview|label|annotation|segment", re.IGNORECASE)
"""The pattern of a column or folder name that suggests images which only describe other images."""

IMAGE_NAME = re.compile(r"(im(age|g)|jpe?g|png|webp|photo)(?!s?[\W_]?(url|emb|hash|id))", re.IGNORECASE)
OTHER_BYTES = re.compile(
    r"audio|speech|video|mp[34]|wav|emb|latent|hash|md5|sha\d|url|caption|te?xt|id$", re.IGNORECASE
)
"""The pattern of the names of binary columns that do not hold images."""

_SPANS = re.compile(r"clips|spans|segments|timestamp", re.IGNORECASE)
_MEDIA_ROLES = ("image", "images", "before", "after", "turns")
_QUESTIONS, _ANSWERS = ("question", "query"), ("answer", "answers", "response")
_CHOSEN = ("correct_choice_idx", "answer_idx", "answer_index", "correct_answer", "label")
_PROMPT_AND_COMPLETION = ("prompt", "completion")


def guess_readings(rows: Rows) -> tuple[list[Reading], list[Reading]]:
    """Guess how a table's rows could be edits, dialogues or videos.

    Returns:
        The readings that the column names or values clearly suggest, best first, and the readings that are
        only possible. A table without a clear reading is probably one of captioned images, URLs or texts.
    """
    # Beside embedded images, a column of paths or URLs only says where the images came from.
    images = [name for name in find_embedded_images(rows) if not AUXILIARY.search(name)]
    images = images or _find_addresses(rows)
    if dialogue := _guess_dialogue(rows, images):
        return [dialogue, *_as_captioned(rows, images[:1])], []
    if len(images) > 1:
        return _guess_edits(rows, images)
    return _guess_videos(rows)


def find_embedded_images(rows: Rows) -> list[str]:
    """Return the columns that hold the content of images, as bytes or in base64, alone or in lists.

    The first bytes of the values decide. A column's name decides if its values were too large to sample, or
    if no column has a known format. Beside paths or URLs, such a name must be as plain as `image`.
    """
    binary = [name for name in columns_of(rows) if _mostly(_is_bytes, rows, name)]
    named = [name for name in binary if IMAGE_NAME.search(name) or not OTHER_BYTES.search(name)]
    unread = [name for name in named if all(row.get(name) in (b"", [b""]) for row in rows)]
    filled = [{name: value for name, value in row.items() if value != b""} for row in rows]
    found = [name for name in columns_of(rows) if name in unread or _mostly(embeds_image, filled, name)]
    if found or not _find_addresses(rows):
        return found or named
    return [name for name in named if IMAGE_NAME.fullmatch(column_key(name).removesuffix("bytes"))]


def guess_captioned(rows: Rows, images: Sequence[str]) -> list[Reading]:
    """Return the readings of a table as captioned images: by each of `images`, and then by its paths."""
    rows = [{name: parse_nested(value) for name, value in row.items()} for row in rows]
    paths = likeliest_paths([name for name in path_columns(rows, PICTURES) if not AUXILIARY.search(name)])
    captions = likeliest_captions(rows, [*images, *paths])
    caption: dict[str, Names] = {"caption": captions[0]} if captions else {}
    return [
        Reading(
            f"images {'in' if name in images else 'named by'} {name!r}", "t2i", {"image": name, **caption}
        )
        for name in (*images, *paths[:1])
    ]


def names_local_images(rows: Rows, name: str) -> bool:
    """Return whether a column holds images or their paths, rather than URLs."""
    return _mostly(lambda value: holds_image(value) and not any(map(is_url, as_media(value))), rows, name)


def with_fetch(reading: Reading, rows: Rows) -> Reading:
    """Add `fetch: {}` to a reading's settings if its images are given by URL."""
    names = [name for role in _MEDIA_ROLES for name in as_names(reading.columns.get(role))]
    values = (cell(row, name) for row in rows for name in names)
    has_urls = any(is_url(one) for value in values for one in (*as_media(value), *_parse(value)[1]))
    return replace(reading, settings={**reading.settings, "fetch": {}}) if has_urls else reading


def _guess_dialogue(rows: Rows, images: list[str]) -> Reading | None:
    history = _called(rows, ["history"])
    listed = [name for name in columns_of(rows) if name not in history and _mostly(_is_dialogue, rows, name)]
    questions, answers = _called(rows, _QUESTIONS), _called(rows, _ANSWERS)
    choices = _find_choice_columns(rows)
    answers += _called(rows, _CHOSEN) if choices else []
    if listed:
        said = [row.get(listed[0]) for row in rows]
        if not (images or IMAGE_MARK in str(said) or any(IMAGE_MARK in str(_parse(one)[0]) for one in said)):
            return None
        # TRL keeps the answer to a `prompt` in a column of its own.
        halves = _called(rows, _PROMPT_AND_COMPLETION)
        turns = halves if listed[0] in halves else listed[:1]
    elif images and questions and answers:
        turns = [*history, questions[0], answers[0]]
    elif len(images) == 1 and (texts := _find_exchange_columns(rows, images)):
        turns = [*history, *texts]
    else:
        return None
    columns: dict[str, Names] = {"turns": _as_setting(turns)}
    columns |= {"images": _as_setting(images)} if images else {}
    columns |= {"choices": _as_setting(choices)} if choices and not listed else {}
    optional = {"system": ("system", "system_prompt"), "subset": ("subset", "data_source")}
    return Reading("dialogues", "understanding", columns | _optional_roles(rows, optional), is_certain=False)


def _find_choice_columns(rows: Rows) -> list[str]:
    """Return the column with a question's list of choices, or the columns `A`, `B` and so on, or none."""
    names = _called(rows, ("choices", "options", "candidates", "answer_choices"))
    lists = [
        name for name in names if _mostly(lambda value: isinstance(parse_nested(value), list), rows, name)
    ]
    letters = sorted(
        name for name in columns_of(rows) if re.fullmatch(r"(?i)((option|choice)[-_ ]?)?[A-H]", name)
    )
    return lists[:1] or (letters if letters[1:] else [])


def _find_exchange_columns(rows: Rows, images: Sequence[str]) -> list[str]:
    """Return the text columns of a question and its answer as TRL or Alpaca names them, or an empty list."""
    for names in (_PROMPT_AND_COMPLETION, ("instruction", "input", "output")):
        found = [name for name in _called(rows, names) if name not in images]
        if {names[0], names[-1]} <= set(map(column_key, found)):
            return found
    return []


def _guess_edits(rows: Rows, images: list[str]) -> tuple[list[Reading], list[Reading]]:
    """Return the clear and the possible readings of a table with several columns of images."""
    outputs = [name for name in images if AFTER.search(name)]
    inputs = [name for name in images if BEFORE.search(name) and name not in outputs]
    named = _called(rows, INSTRUCTION_NAMES)
    is_clear = len(outputs) < 2 and (bool(inputs and outputs) or bool(named and (inputs or outputs)))
    others = [name for name in images if name not in inputs] or images
    after = (outputs or others)[-1]
    before = [name for name in inputs if name != after] or [name for name in images if name != after]
    optional = _optional_roles(rows, {role: (role,) for role in ("task", "subset", "group")})
    readings = [
        Reading(
            "edits",
            "edit",
            {"before": _as_setting(before), "after": after, "instruction": text} | optional,
            is_certain=False,
        )
        for text in named[:1] or likeliest_captions(rows, images)
    ]
    return ([*readings, *_as_captioned(rows, [after])], []) if readings and is_clear else ([], readings)


def _guess_videos(rows: Rows) -> tuple[list[Reading], list[Reading]]:
    """Return the reading of a table that holds videos, or the possible reading of one that lists spans."""
    held = [
        one for one in columns_of(rows) if re.search("(?i)video|mp4", one) and _mostly(_is_bytes, rows, one)
    ]
    listed = likeliest_paths(path_columns(rows, VIDEOS))
    if not held and not listed:
        return [], []
    video, times = (held or listed)[0], span_columns(rows)
    columns: dict[str, Names] = {"video": video}
    columns |= {"caption": captions[0]} if (captions := likeliest_captions(rows, [video])) else {}
    columns |= {"start": times[0], "end": times[1]} if times else {}
    lists = [one for one in columns_of(rows) if _SPANS.search(one) and _mostly(holds_spans, rows, one)]
    if lists and not times:
        texts = [one for one in columns_of(rows) if re.search("(?i)caption|sentence", one)]
        if texts:
            columns.setdefault("caption", texts[0])
        spans = Reading("spans of videos", "video", columns | {"start": lists[0]})
        # A single span per video may also say where an existing clip was cut from.
        if any(holds_spans(value := row.get(lists[0])) and len(parse_nested(value)) > 1 for row in rows):
            return [spans], []
        if not held:
            return [], [spans]
    if held:
        return [Reading("videos", "video", columns)], []
    # A folder source reads spans itself if a video has several. With one row per video, the times may also
    # say where an existing clip was cut from.
    is_open = times and len({str(row.get(video)) for row in rows}) == len(rows)
    return [], [Reading("spans of videos", "video", columns)] if is_open else []


def _as_captioned(rows: Rows, images: Sequence[str]) -> Iterator[Reading]:
    """Yield a reading as captioned images for each of `images`, if a column is named like captions."""
    captions = named_captions(rows, [*images, *_called(rows, INSTRUCTION_NAMES)])
    for image in images if captions else ():
        yield Reading("captioned images", "t2i", {"image": image, "caption": captions[0]})


def _find_addresses(rows: Rows) -> list[str]:
    """Return the columns with the paths or URLs of images, except masks and previews."""
    return [name for name in columns_of(rows) if _holds_addresses(rows, name) and not AUXILIARY.search(name)]


def _holds_addresses(rows: Rows, name: str) -> bool:
    if _mostly(_is_bytes, rows, name):
        return False
    # The URL of an image need not have an extension.
    is_named = re.search("(?i)im(age|g)|photo", name) is not None
    return _mostly(
        lambda value: holds_image(value) or (is_named and any(map(is_url, texts_in(value)))), rows, name
    )


def _is_bytes(value: Any) -> bool:
    return any(isinstance(one, bytes) for one in (value if isinstance(value, list) else [value]))


def _is_dialogue(value: Any) -> bool:
    entries = parse_nested(value)
    if isinstance(entries, dict) and all(isinstance(one, list) for one in entries.values()):
        entries = [entries]
    return isinstance(entries, list) and any(is_message(one) or is_exchange(one) for one in entries[:1])


def _parse(value: Any) -> tuple[Sequence[Turn], Sequence[Media]]:
    """Return the turns in a cell and the images that they name. Both are empty if it holds no dialogue."""
    try:
        return parse_dialogue(value, 0)
    except ValueError:
        return (), ()


def _mostly(holds: Callable[[Any], bool], rows: Rows, name: str) -> bool:
    values = [row[name] for row in rows if row.get(name) not in (None, "", [])]
    return 2 * sum(map(holds, values)) > len(values)


def _called(rows: Rows, names: Sequence[str]) -> list[str]:
    """Return the columns that have one of the names in any spelling, in the order of the names."""
    return [one for name in names for one in columns_of(rows) if column_key(one) == column_key(name)]


def _optional_roles(rows: Rows, names: Mapping[str, tuple[str, ...]]) -> dict[str, Names]:
    return {role: found[0] for role, own in names.items() if (found := _called(rows, own))}


def _as_setting(names: Sequence[str]) -> Names:
    return names[0] if len(names) == 1 else tuple(names)
