"""Turn a table row into drafts, according to the roles of its columns.

The media of these drafts are the bytes, paths or URLs in the row's cells. `media.py` then resolves the paths.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import cycle
from string import ascii_uppercase
from typing import Any, cast

from nextscale.jobs.ingest.sources import (
    STATED_SUBJECT,
    AnyRecord,
    DialogueRecord,
    EditRecord,
    Record,
    TextRecord,
    VideoRecord,
    canonical,
)
from nextscale.jobs.ingest.sources.drafts import Draft, Medium
from nextscale.jobs.ingest.sources.layouts.list_rows import parse_number
from nextscale.jobs.ingest.sources.mapped.cells import (
    Media,
    as_caption,
    as_label,
    as_media,
    cell,
    has_column,
    holds_image,
    holds_spans,
    is_url,
    parse_nested,
    top_column,
)
from nextscale.jobs.ingest.sources.settings import (
    Columns,
    DialogueColumns,
    EditColumns,
    ImageColumns,
    TextColumns,
    TripletColumns,
    VideoColumns,
    as_names,
)
from nextscale.jobs.ingest.sources.table_reader import TableRow
from nextscale.jobs.ingest.sources.tabular.spans import parse_span
from nextscale.jobs.ingest.sources.tabular.values import json_value
from nextscale.jobs.ingest.sources.text_files.delimited import is_table
from nextscale.jobs.ingest.sources.turns import (
    find_objection,
    join_columns,
    parse_dialogue,
    resolve_choice,
)

_RECORD_TYPES: dict[type[Columns], type[AnyRecord]] = {
    ImageColumns: Record,
    TripletColumns: Record,
    EditColumns: EditRecord,
    DialogueColumns: DialogueRecord,
    VideoColumns: VideoRecord,
    TextColumns: TextRecord,
}


def draft_records(row: TableRow, columns: Columns, root: str, views: int = 1, margin: int = 0) -> list[Draft]:
    """Build the drafts of a row's records. A row of several images or spans has several.

    Args:
        row: the row.
        columns: the roles of the table's columns.
        root: the source's folder, below which groups of images are named.
        views: the number of views that lie side by side in each image of an image table.
        margin: the number of pixels to remove from each side of such a view.
    """
    if row.reason:
        return [Draft(_RECORD_TYPES[type(columns)](row.place, reason=row.reason, detail=row.detail))]
    match columns:
        case ImageColumns():
            return list(_draft_images(row, columns, root, views, margin))
        case TripletColumns():
            return [_draft_triplet(row, columns)]
        case EditColumns():
            return [_draft_edit(row, columns)]
        case DialogueColumns():
            return [draft_dialogue(row, columns)]
        case VideoColumns():
            return _draft_videos(row, columns)
    assert isinstance(columns, TextColumns)
    return [_draft_text(row, columns)]


def named_paths(row: TableRow, columns: Columns) -> list[str]:
    """Return the paths of the images or videos in a row. The row need not have its binary values."""
    media: Sequence[Medium | None] = _media_in(row.cells, columns.media_names())
    if isinstance(columns, DialogueColumns) and not any(media):
        media = draft_dialogue(row, columns, null_is_text=True).media
    return [one for one in media if isinstance(one, str) and not is_url(one)]


def draft_dialogue(row: TableRow, columns: DialogueColumns, *, null_is_text: bool = False) -> Draft:
    """Build the draft of a row's dialogue, and reject the dialogue if it has lost an image.

    A row without the columns of images, or with empty lists in them, is a text-only dialogue. With
    `null_is_text`, so is a row whose columns of images are null.
    """
    cells = row.cells
    draft = Draft(DialogueRecord(row.place, subset=as_label(cell(cells, columns.subset)) or ""))
    present = [name for name in as_names(columns.images) if has_column(cells, name)]
    filled = [name for name in present if not _is_null(cell(cells, name))]
    listed = _media_in(cells, filled)
    said = [cell(cells, name) for name in as_names(columns.turns)]
    system = as_caption(cell(cells, columns.system))[0]
    try:
        said = _with_choices(said, _choices_in(cells, columns)) if said[1:] else said
        value = said[0] if len(said) == 1 else join_columns(said)
        turns, inline = parse_dialogue(value, len(listed), system, cells)
    except ValueError as error:
        return draft.reject("no_dialogue", str(error))
    mapped = {top_column(cells, name) for name in columns.names() if "." not in name}
    others = {name: one for name, one in cells.items() if name not in mapped}
    if objection := find_objection(others, turns):
        return draft.reject("no_dialogue", objection)
    if not listed and not inline:
        if other := next((name for name, value in cells.items() if holds_image(value)), None):
            return draft.reject(
                "no_image", f"its image is in {other!a:.100}, which `columns.images` must name"
            )
        if present and not filled and not null_is_text:
            return draft.reject("no_image", f"no image in {present[0]!r}")
    draft = Draft(replace(cast(DialogueRecord, draft.record), turns=turns))
    return _with_media(draft, listed or inline, "no_image", "one of its images is null")


def _choices_in(cells: Mapping[str, Any], columns: DialogueColumns) -> list[str]:
    values = (parse_nested(cell(cells, name)) for name in as_names(columns.choices))
    found = (one for value in values for one in (value if isinstance(value, list) else [value]))
    return [str(one).strip() for one in found if one not in (None, "")]


def _with_choices(said: list[Any], choices: Sequence[str]) -> list[Any]:
    """Append the choices to a question, and replace its answer, the last cell, by the text of that choice.

    Raises:
        ValueError: the answer is none of the choices.
    """
    if not choices:
        return said
    listed = "\n".join(f"{letter}. {text}" for letter, text in zip(cycle(ascii_uppercase), choices))
    return [*said[:-1], listed, resolve_choice(said[-1], choices)]


def _choose_inputs(cells: Mapping[str, Any], names: Sequence[str]) -> list[str]:
    """Return the columns of an edit's inputs. Some rows may use `control`, and others `control_0`."""
    empty = {name for name in names if _is_null(cell(cells, name))}
    for plain in names:
        numbered = {name for name in names if re.fullmatch(rf"{re.escape(plain)}[-_ ]?\d+", name)}
        if numbered and numbered <= empty:
            return [name for name in names if name not in numbered]
        # Beside `image` and `image_2`, an empty `image` is a missing input and not another spelling.
        if plain in empty and any(name.endswith(("0", "1")) for name in numbered):
            return [name for name in names if name != plain]
    return list(names)


def _draft_edit(row: TableRow, columns: EditColumns) -> Draft:
    cells = row.cells
    instruction, problem = as_caption(cell(cells, columns.instruction))
    subset, task, group = (
        as_label(cell(cells, one)) for one in (columns.subset, columns.task, columns.group)
    )
    draft = Draft(EditRecord(row.place, instruction=instruction, subset=subset or "", task=task, group=group))
    names = _choose_inputs(cells, as_names(columns.before))
    # Tables with a column for each input leave the last columns empty in rows that have fewer inputs.
    while len(names) > 1 and _is_null(cell(cells, names[-1])):
        names.pop()
    inputs, outputs = _media_in(cells, names), _media_in(cells, [columns.after])
    if outputs in ([], [None]):
        return draft.reject("no_output", f"no image in {columns.after!r}")
    if len(outputs) > 1:
        return draft.reject("ambiguous", f"{len(outputs)} images in {columns.after!r}")
    if problem:
        return draft.reject("no_instruction", f"{columns.instruction!r} holds no usable text ({problem})")
    missing = f"no image in {' or '.join(map(repr, names))}"
    return _with_media(draft, [*(inputs or [None]), *outputs], "no_image", missing)


def _draft_images(
    row: TableRow, columns: ImageColumns, root: str, views: int, margin: int
) -> Iterator[Draft]:
    """Yield a draft for each image and view of a row. Several images of one row form a group."""
    cells, names = row.cells, as_names(columns.image)
    images = [(one, view) for one in _media_in(cells, names) or [None] for view in range(views)]
    is_single = len(images) == 1
    group = as_label(cell(cells, columns.group))
    subject = as_label(cell(cells, columns.subject))
    shared = Record(
        row.place,
        truth=canonical({STATED_SUBJECT: subject}) if subject else None,
        group=f"{root}/{group}" if group else None if is_single else row.place,
        metadata=canonical(_metadata(row, [*names, *as_names(columns.caption)], with_lists=is_single)),
    )
    captions = _captions_in(cells, columns, len(images))
    for number, ((image, view), said) in enumerate(zip(images, captions, strict=True)):
        caption, problem = as_caption(said)
        place = row.place if is_single else f"{row.place}/{number:04d}"
        record = replace(shared, source=place, caption=caption, caption_problem=problem)
        draft = Draft(record, view=(view, views, margin) if views > 1 else None)
        yield _with_media(draft, [image], "no_image", f"no image in {' or '.join(map(repr, names))}")


def _captions_in(cells: Mapping[str, Any], columns: ImageColumns, images: int) -> list[Any]:
    """Return the caption of each of a row's images. A single text is the caption of all images."""
    said = [cell(cells, name) for name in as_names(columns.caption)]
    if len(said) == 1:
        said = texts if isinstance(texts := parse_nested(said[0]), list) else said * images
    if columns.caption_index is None:
        return [said] if images == 1 else (said + [None] * images)[:images]
    found = parse_nested(cell(cells, columns.caption_index))
    indices = ((found if isinstance(found, list) else [found]) + [None] * images)[:images]
    return [said[int(one)] if str(one).isdecimal() and int(one) < len(said) else None for one in indices]


def _draft_triplet(row: TableRow, columns: TripletColumns) -> Draft:
    instruction, problem = as_caption(cell(row.cells, columns.instruction))
    metadata = _metadata(row, [columns.image, columns.instruction, columns.reasoning])
    metadata["reasoning"] = as_caption(cell(row.cells, columns.reasoning))[0]
    draft = Draft(Record(row.place, None, instruction, problem, metadata=canonical(metadata)))
    return _with_only_medium(draft, row, columns.image, "no_image")


def _draft_videos(row: TableRow, columns: VideoColumns) -> list[Draft]:
    """Build a draft for each span of a row. A list of captions gives each span its own."""
    start, said = cell(row.cells, columns.start), cell(row.cells, columns.caption)
    if columns.end or not holds_spans(start):
        return [_draft_video(row, columns, row.place, said, (start, cell(row.cells, columns.end)))]
    spans, texts = parse_nested(start), parse_nested(said)
    captions = (texts if isinstance(texts, list) else [said] * len(spans)) + [None] * len(spans)
    return [
        _draft_video(row, columns, f"{row.place}/{number:04d}", captions[number], span)
        for number, span in enumerate(spans)
    ]


def _draft_video(row: TableRow, columns: VideoColumns, place: str, said: Any, span: Sequence[Any]) -> Draft:
    caption, problem = as_caption(said)
    metadata = canonical(_metadata(row, [columns.video, *as_names(columns.caption)]))
    record = VideoRecord(place, caption=caption, caption_problem=problem, metadata=metadata)
    try:
        start, end = parse_span(*span)
    except ValueError as error:
        return Draft(record).reject("bad_times", str(error))
    return _with_only_medium(Draft(replace(record, start=start, end=end)), row, columns.video, "no_file")


def _draft_text(row: TableRow, columns: TextColumns) -> Draft:
    text = cell(row.cells, columns.text)
    record = TextRecord(row.place, subset=as_label(cell(row.cells, columns.subset)) or "")
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if not isinstance(text, str):
        return Draft(record).reject("no_text", f"no text in {columns.text!r}")
    return Draft(replace(record, text=text))


def _is_null(value: Any) -> bool:
    """Return whether a cell holds neither an image nor a list."""
    return not isinstance(parse_nested(value), list) and as_media(value) == [None]


def _media_in(cells: Mapping[str, Any], names: Sequence[str]) -> list[Media | None]:
    return [one for name in names for one in as_media(cell(cells, name))]


def _with_only_medium(draft: Draft, row: TableRow, name: str, reason: str) -> Draft:
    """Add the one image or video in a column to a draft, or reject it for `reason` if there is none."""
    media = _media_in(row.cells, [name])
    if len(media) > 1:
        return draft.reject("ambiguous", f"{len(media)} files in {name!r}")
    return _with_media(draft, media or [None], reason, f"nothing in {name!r}")


def _with_media(draft: Draft, media: Sequence[Media | None], reason: str, detail: str) -> Draft:
    """Add images or a video to a draft, or reject the draft with `reason` and `detail` if one is null."""
    if None in media:
        return draft.reject(reason, detail)
    return draft.with_media([one for one in media if one is not None])


def _metadata(row: TableRow, used: Sequence[str], *, with_lists: bool = True) -> dict[str, Any]:
    """Return a row's other columns as JSON values, without nulls and bytes.

    The lists of a row with several images tend to describe all of the images, so they can be left out.
    """
    taken = {top_column(row.cells, name) for name in used}
    values = {name: value for name, value in row.cells.items() if name not in taken}
    if is_table(row.place.rpartition("#")[0]):
        values = {name: parse_number(value) for name, value in values.items() if value}
    return {
        name: value
        for name, value in json_value(values).items()
        if value is not None and (with_lists or not isinstance(value, list))
    }
