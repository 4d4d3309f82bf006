"""Read the image edits of UniWorld-V1, whose `data.txt` lists each JSON file with the folder of its images.

    data/imgedit/add/add_part0,json/imgedit/laion_add_part0_edit.json,true

A JSON file is an array of `{"image": [..], "conversations": [{"from": "human", "value": ..}, ..]}` and forms
one subset. A record is an edit only if its last answer is an image (`<gen_image>`). The output is then the
last path in `image`, and the paths before it are the inputs. All paths are relative to the source's folder.
The third column of `data.txt` tells UniWorld's training how to weight pixels, and is not used here.

The published dataset has no `data.txt`; its users write one. Without it, every JSON file with edits is read,
and its images are taken from the only folder that has them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import PurePosixPath

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.published.image_folders import SAMPLE_ENTRIES, find_folders
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    Files,
    below,
    by_path,
    cut,
    draft_entries,
    find_file,
    folder_of_shard,
    from_root,
    json_entries,
    leaves,
    relative,
    require_inside,
    with_pictures,
)
from nextscale.jobs.ingest.sources.settings import UniWorldSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_reader import TableRow
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.text_files.delimited import open_table

WANTED = "data.txt"
_COLUMNS = ("image_root", "json", "need_weight")

MAX_INDEX_BYTES = 1 << 20
"""The maximum size of `data.txt` in bytes. A longer file is refused."""

_MARK = "<image>"
_ANSWER = ("<gen_image>", _MARK)
_TASKS = {
    "add": "add",
    "remove": "remove",
    "replace": "replace",
    "background": "background",
    "style": "style",
    "transfer": "style",
}
"""The editing task of a subset, keyed by the word in its JSON file's name that indicates the task."""


def list_shards(source: UniWorldSource, files: Sequence[FileInfo]) -> Listing:
    """Split the JSON files that `data.txt` lists into shards. Without it, use every JSON file with edits.

    Raises:
        UserError: `data.txt` has an invalid line, or lists a file that does not exist. Without a `data.txt`,
            this is raised if several folders have the images of a JSON file.
    """
    known = by_path(source.uri, files)
    if WANTED not in known:
        return _without_index(source, known)
    index, indexes = known[WANTED], []
    for path, folder in _subsets(source.uri, index).items():
        json = find_file(path, known)
        if json is None or leaves(source.uri, json):
            raise UserError(f"{path} is not in the source's folder", index.uri, "Correct its line")
        indexes.append(((index, json), _entries(json, str(relative(source.uri, json)), folder, 0)))
    named = {json for (_, json), _ in indexes}
    others = [file.uri for file in files if file.uri.lower().endswith(".json") and file not in named]
    return Listing(
        cut(indexes, known, source.shard_records), ignored=dict.fromkeys(others, "not in data.txt")
    )


def read_drafts(source: UniWorldSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard. A damaged JSON file ends the shard with one `not_json` record."""
    has_index = str(relative(source.uri, shard.files[0])) == WANTED
    json = shard.files[has_index]
    path = str(relative(source.uri, json))
    if has_index:
        subsets = _subsets(source.uri, shard.files[0])
        folder = next((subsets[one] for one in subsets if find_file(one, {path: json})), None)
    else:
        folder = folder_of_shard(source.uri, shard, _entries(json, path, ".", shard.start))
    if folder is None:
        raise UserError(f"{path} is no longer listed", shard.files[0].uri, "Run again to refresh the listing")
    yield from draft_entries(source.uri, shard, _entries(json, path, folder, shard.start))


def _without_index(source: UniWorldSource, known: Files) -> Listing:
    """List a source that has no `data.txt`: shard each JSON file that has edits whose images are found."""
    listing, samples, indexes = Listing(), {}, []
    for path, file in known.items():
        if path.lower().endswith(".json"):
            first = islice(_entries(require_inside(source.uri, file), path, ".", 0), SAMPLE_ENTRIES)
            samples[path] = [name for entry in first for name in entry.pictures]
    for path, folders in find_folders(samples, known).items():
        if len(folders) > 1:
            fix = f"Write a data.txt with a line for each JSON file, such as {folders[0]},{path},true"
            raise UserError(
                f"its images are in several folders: {format_columns(folders)}", known[path].uri, fix
            )
        if folders:
            indexes.append(((known[path],), _entries(known[path], path, folders[0], 0)))
            listing.notes.append(f"{path}: no data.txt; its images are in {folders[0]}")
        elif samples[path]:
            listing.ignored[known[path].uri] = (
                "most of its images were not found; unpack them, or write a data.txt"
            )
        else:
            listing.ignored[known[path].uri] = f"no edit among its first {SAMPLE_ENTRIES} records"
    if not indexes and (path := next((path for path in samples if samples[path]), "")):
        problem = f"there is no data.txt, and no folder has its images, such as {samples[path][0]!r}"
        raise UserError(problem, known[path].uri, "Download and unpack them below the source's folder")
    listing.extend(cut(indexes, known, source.shard_records))
    return listing


def _subsets(uri: str, index: FileInfo) -> dict[str, str]:
    """Parse `data.txt` into a map from each JSON file to its image folder, both relative to the source."""
    if index.bytes > MAX_INDEX_BYTES:
        raise UserError(
            f"more than {MAX_INDEX_BYTES} bytes", index.uri, "It needs one line for each JSON file"
        )
    table = open_table(index.uri, _COLUMNS)
    columns = [table.find(name) for name in _COLUMNS[:2]] if table.has_header else ["1", "2"]
    if not all(columns):
        raise UserError(
            f"{len(table.columns)} columns that are not {','.join(_COLUMNS)}", f"{index.uri}, line 1"
        )
    folders: dict[str, str] = {}
    for row in table.rows():
        where = f"{index.uri}, line {row.line}"
        if len(row.cells) not in (2, 3):
            raise UserError(row.problem or f"{len(row.cells)} columns instead of {','.join(_COLUMNS)}", where)
        cells = [row.cells.get(column or "", "").strip() for column in columns]
        try:
            folder, json = (below(from_root(uri, cell) or cell) for cell in cells)
        except ValueError as error:
            raise UserError(str(error), where, "Use paths relative to the source's folder") from error
        if json in folders:
            raise UserError(f"{json} is listed twice", where, "List each JSON file once")
        folders[json] = folder
    return folders


def _entries(json: FileInfo, path: str, folder: str, start: int) -> Iterator[Entry]:
    """Yield the entries of a JSON file from byte `start` on, with image paths relative to `folder`."""
    name = PurePosixPath(path).with_suffix("")
    found = (_TASKS.get(word) for word in re.split(r"[^a-z]+", name.name.lower()))
    task = next((one for one in found if one), None)
    return json_entries(json, start, partial(_entry, folder=folder, subset=str(name), task=task))


def _entry(row: TableRow, folder: str, subset: str, task: str | None) -> Entry:
    entry = Entry(row.start, row.place, subset=subset, task=task)
    record = row.value if row.reason else row.cells
    try:
        images = record.get("image", [])
        images = images if isinstance(images, list) else [images]
        turns = [(turn["from"], turn["value"]) for turn in record["conversations"]]
        if not all(is_text(part) for turn in turns for part in turn):
            raise ValueError("a turn is not text")
        is_picture = bool(turns) and any(mark in turns[-1][1] for mark in _ANSWER)
        if len(images) < 2 or not is_picture or turns[-1][0] != "gpt":
            answer = "an image" if is_picture else "no image"
            detail = f"{len(images)} images, and the last answer is {answer}"
            return replace(entry, reason="not_an_edit", detail=detail)
        instruction = next((text for speaker, text in reversed(turns) if speaker == "human"), "")
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        return replace(entry, reason="bad_record", detail=f"{type(error).__name__}: {error}"[:200])
    return with_pictures(entry, folder, images, _instruction(instruction))


def _instruction(text: str) -> str:
    """Remove the `<image>` markers around an instruction, and turn markers inside it into `picture N`."""
    parts = [" ".join(part.split()) for part in text.split(_MARK)]
    spoken = [number for number, part in enumerate(parts) if part]
    if len(spoken) < 2:
        return "".join(parts)
    first = spoken[0]
    words = [f"picture {number} {parts[number]}" for number in range(first + 1, len(parts))]
    return " ".join([parts[first], *words]).strip()
