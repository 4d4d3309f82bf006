"""Read image edits from two folders whose files are paired by name.

For example, `control/1.png` is the input, `target/1.jpg` the output, and `target/1.txt` the instruction.
Several inputs are numbered, as in `control/1_0.png` and `control/1_1.png`. Like the caption of an image, the
instruction can also come from a list such as `metadata.csv`, or from a `.json` sidecar. Pairs such as
`1_before.png` and `1_after.png` are read as if they were in two folders (see `layouts/pair_names.py`).
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import PurePosixPath
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.files.text import decode_text
from nextscale.jobs.ingest.sources import UNREADABLE, EditRecord, json_caption
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.layouts.lists import Lists
from nextscale.jobs.ingest.sources.layouts.pair_names import is_pattern, sort_into_folders
from nextscale.jobs.ingest.sources.layouts.paths import Tree
from nextscale.jobs.ingest.sources.layouts.sidecars import parse_sidecar
from nextscale.jobs.ingest.sources.listings.entries import facts_of, is_lost_row
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, split
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    Files,
    by_path,
    draft_edit,
    leaves,
    relative,
)
from nextscale.jobs.ingest.sources.selection.split_names import is_split
from nextscale.jobs.ingest.sources.settings import FolderSource, PairsSource, as_names
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type
from nextscale.jobs.ingest.sources.tabular.list_columns import INSTRUCTION_NAMES

WANTED = "images in a folder of inputs and in a folder of outputs"

NUMBERED = re.compile(r"_(\d+)\Z", re.ASCII)
"""The pattern of the number that ends the name of one of several inputs."""

_MAX_TEXT_BYTES = 100_000
_SIDECAR_KEYS = (*INSTRUCTION_NAMES, "prompt", "caption", "text")


def list_shards(source: PairsSource, files: Sequence[FileInfo]) -> Listing:
    """Split the pairs into shards, with one record for each image name in either folder.

    An image without its partner becomes a rejected record, and is not left out. So does a row of a list that
    names no image.

    Raises:
        UserError: one of the two folders has no image, or a list is unusable; see `Lists.read`.
    """
    known, listing = _index_files(source, files), Listing()
    named = list(_by_name(source, known).values())
    for key, folder in (*(("inputs", one) for one in as_names(source.inputs)), ("outputs", source.outputs)):
        if not any(_images(paths, folder) for paths in named):
            there = ", ".join(sorted({path.partition("/")[0] for path in known if "/" in path})[:5]) or "none"
            if is_pattern(folder):
                fix = "Give `inputs` and `outputs` each a path without its extension, with one * for the name"
                raise UserError(f"no image is named like {folder}", source.uri, fix)
            raise UserError(
                f"no images in {folder}/", source.uri, f"Set `{key}` to their folder; found: {there}"
            )
    groups = [[known[path] for path in _select_files(source, paths)] for paths in named]
    if _reads_metadata(source):
        lists = _read_lists(source, named, known, listing)
        groups = [list(map(lists.described, group)) for group in groups] + [[row] for row in lists.lost]
    listing.extend(cut_into_shards(source, groups))
    return listing


def cut_into_shards(source: PairsSource, edits: Sequence[Sequence[FileInfo]]) -> list[Shard]:
    """Put the files of each edit into shards of `shard_records` edits."""
    parts = (edits[n : n + source.shard_records] for n in range(0, len(edits), source.shard_records))
    return [
        Shard(f"{number:06d}", tuple(file for own in part for file in own), len(part))
        for number, part in enumerate(parts)
    ]


def group_files(source: PairsSource, shard: Shard) -> list[list[FileInfo]]:
    """Return the files of each edit of a shard. This is the inverse of `cut_into_shards`."""
    known = _index_files(source, [file for file in shard.files if not is_lost_row(file)])
    edits = [[known[path] for path in paths] for paths in _by_name(source, known).values()]
    return edits + [[file] for file in shard.files if is_lost_row(file)]


def find_output(source: PairsSource, edit: Sequence[FileInfo]) -> FileInfo:
    """Return the file after which an edit is named: its output, or its first image if it has no output."""
    images = [file for file in edit if _is_image(file.uri)] or edit
    if is_pattern(source.outputs):
        known = _index_files(source, images)
        return next((known[path] for path in _images(list(known), source.outputs)), images[0])
    root = storage.absolute(source.uri).rstrip("/")
    return next((file for file in images if f"/{source.outputs}/" in file.uri[len(root) :]), images[0])


def read_drafts(source: PairsSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield a draft for each edit of a shard. Finishing it reads its instruction."""
    known = _index_files(source, [file for file in shard.files if "reason" not in facts_of(file)])

    def finish(paths: Sequence[str]) -> Draft:
        entry, files = _entry(source, paths, known), [known[path] for path in paths]
        pictures = tuple(str(relative(source.uri, known[path])) for path in entry.pictures)
        return draft_edit(replace(entry, pictures=pictures), source.uri, by_path(source.uri, files))

    for paths in _by_name(source, known).values():
        after, inputs = _sort_images(source, paths)
        record = EditRecord(known[next(chain(after, *inputs.values()))].uri)
        yield Draft(record, finish=partial(finish, paths), files=tuple(known[path] for path in paths))
    for file in shard.files:
        if "reason" in (facts := facts_of(file)):
            yield Draft(EditRecord(file.uri, reason=facts["reason"], detail=facts["detail"]))


def _index_files(source: PairsSource, files: Sequence[FileInfo]) -> Files:
    """Return files by their path below the source. `train/target/1.png` gets the path `target/train/1.png`.

    A dataset with both folders in each split is then read like one with the splits in both folders.
    """
    folders, known = (source.outputs, *as_names(source.inputs)), by_path(source.uri, files)
    starts = tuple(f"{folder}/" for folder in folders)
    if any(path.startswith(starts) for path in known):
        return known
    if all(map(is_pattern, folders)):
        moved = sort_into_folders(known, folders)
        return {moved.get(path, path): file for path, file in known.items()}

    def move_split(path: str) -> str:
        first, _, rest = path.partition("/")
        start = next((one for one in starts if rest.startswith(one)), None) if is_split(first) else None
        return f"{start}{first}/{rest.removeprefix(start)}" if start else path

    return {move_split(path): file for path, file in known.items()}


def _by_name(source: PairsSource, known: Files) -> dict[str, list[str]]:
    """Group the images, text files and sidecars of both folders by the name of the edit that they belong to.

    That name is the path without the folder and the extension. An input such as `a_0.png` belongs to the
    output `a`, unless there is an output `a_0`.
    """
    names, folders = {}, (source.outputs, *as_names(source.inputs))
    for path in sorted(known):
        folder = next((one for one in folders if path.startswith(f"{one}/")), None)
        if folder and (_is_image(path) or split(path)[1] in (*CAPTIONS, "json")):
            names[path] = str(PurePosixPath(path.removeprefix(f"{folder}/")).with_suffix(""))
    images = {name for path, name in names.items() if _is_image(path)}
    outputs = {names[path] for path in _images(list(names), source.outputs)}
    found = defaultdict(list)
    for path, name in names.items():
        if not _is_image(path) and name not in images and _is_image(name):  # An example is `a.png.txt`.
            name = name.rpartition(".")[0]
        elif _is_image(path) and name not in outputs and NUMBERED.sub("", name) in outputs:
            name = NUMBERED.sub("", name)
        found[name].append(path)
    return {name: paths for name, paths in sorted(found.items()) if any(map(_is_image, paths))}


def _reads_metadata(source: PairsSource) -> bool:
    """Return whether instructions may come from lists and sidecars."""
    is_told = bool(source.image_key or source.caption_key)
    return source.caption_key != "" and (is_told or source.instruction is None)


def _select_files(source: PairsSource, paths: Sequence[str]) -> list[str]:
    """Select the files of an edit that are read: its images, and its text files of the preferred ending."""
    endings = {split(path)[1] for path in paths}
    used = [ending for ending in CAPTIONS if ending in endings][:1]
    used += ["json"] if _reads_metadata(source) and (source.caption_key or not used) else []
    return [path for path in paths if _is_image(path) or split(path)[1] in used]


def _read_lists(source: PairsSource, groups: Sequence[list[str]], known: Files, listing: Listing) -> Lists:
    """Read the lists that give instructions for the outputs, or else for the inputs, and note their use."""
    root = storage.absolute(source.uri).rstrip("/")
    as_folder = FolderSource(uri=source.uri, image_key=source.image_key, caption_key=source.caption_key)
    grouped = {path for paths in groups for path in paths}
    others = [file for path, file in known.items() if path not in grouped]
    captioned = {known[path].uri for paths in groups if _texts(paths, CAPTIONS) for path in paths}
    has_sidecars = any(_texts(paths, ["json"]) for paths in groups)

    def read_for(folder: str, notes: Listing) -> Lists:
        tree = Tree(root, (known[path] for paths in groups for path in _images(paths, folder)))
        lists = Lists(as_folder, PICTURES, tree, captioned, INSTRUCTION_NAMES)
        lists.read(others, notes, has_sidecars)
        return lists

    # A bare file name fits both folders, so they are tried one after the other.
    for folder in (source.outputs, *as_names(source.inputs)):
        with suppress(UserError):
            if (lists := read_for(folder, notes := Listing())).has_rows:
                listing.notes, listing.companions, listing.ignored = (
                    notes.notes,
                    notes.companions,
                    notes.ignored,
                )
                return lists
    return read_for(source.outputs, listing)


def _is_image(path: str) -> bool:
    return file_type(path) is FileType.IMAGE


def _images(paths: Sequence[str], folder: str) -> list[str]:
    return [path for path in paths if path.startswith(f"{folder}/") and _is_image(path)]


def _texts(paths: Sequence[str], endings: Sequence[str]) -> list[str]:
    return [path for path in paths if split(path)[1] in endings]


def _sort_images(source: PairsSource, paths: Sequence[str]) -> tuple[list[str], dict[str, list[str]]]:
    """Return an edit's outputs, and its inputs in order for each folder of inputs."""
    after = _images(paths, source.outputs)
    number = partial(_input_number, outputs=after)
    return after, {folder: sorted(_images(paths, folder), key=number) for folder in as_names(source.inputs)}


def _entry(source: PairsSource, paths: Sequence[str], known: Files) -> Entry:
    after, inputs = _sort_images(source, paths)
    number = partial(_input_number, outputs=after)
    before = [path for own in inputs.values() for path in own]
    rows = (json.loads(facts_of(known[path]).get("metadata") or "{}") for path in (*after, *before))
    place, cells = known[(after or before)[0]].uri, next(filter(None, rows), None)
    entry = Entry(0, place, (*before, *after), source.instruction, cells=cells)
    if not after:
        return replace(entry, reason="no_output", detail=f"{source.outputs}/ has no image of this name")
    for folder, own in inputs.items():
        if len(after) != 1 or not own or len(set(map(number, own))) < len(own):
            found = f"{folder}/ has {len(own)} images of this name, and {source.outputs}/ has {len(after)}"
            return replace(entry, reason="ambiguous" if own else "no_file", detail=found)
    for facts in (facts_of(known[path]) for path in (*after, *before)):
        if facts.get("caption_problem"):
            return replace(entry, reason="no_instruction", detail=f"{facts['caption_problem']} in its row")
        if facts.get("caption"):
            task = json.loads(facts.get("metadata") or "{}").get("task")
            return replace(entry, instruction=facts["caption"], task=json_caption(task)[0])
    return _with_own_instruction(entry, source, paths, known)


def _input_number(path: str, outputs: Sequence[str]) -> int:
    """Return the number that ends an input's name, or -1 if the input has the name of its output."""
    stem = PurePosixPath(path).stem
    found = NUMBERED.search(stem)
    return int(found[1]) if found and outputs and stem != PurePosixPath(outputs[0]).stem else -1


def _with_own_instruction(entry: Entry, source: PairsSource, paths: Sequence[str], known: Files) -> Entry:
    """Add the instruction from an edit's sidecar, or else from its text file.

    If both folders have such a file, the file beside the output is used.
    """
    for endings in (["json"], CAPTIONS):
        path = max(_texts(paths, endings), key=lambda one: one.startswith(f"{source.outputs}/"), default=None)
        found = _read_instruction(source, path, known[path]) if path else {}
        if found.get("reason") or found.get("instruction"):
            return replace(entry, **found)
    return entry


def _read_instruction(source: PairsSource, path: str, file: FileInfo) -> dict[str, Any]:
    """Read a text file or sidecar, and return the fields of `Entry` that it gives, or a reason and detail."""
    if leaves(source.uri, file):
        return {"reason": "bad_path", "detail": f"{path} is a link out of the source's folder"}
    if file.bytes > _MAX_TEXT_BYTES:
        return {"reason": "too_many_bytes", "detail": f"{path} has over {_MAX_TEXT_BYTES:,} bytes"}
    try:
        data = storage.read_bytes(file.uri)
        if split(path)[1] in CAPTIONS:
            return {"instruction": decode_text(data).strip()}
    except UnicodeDecodeError:
        return {"reason": "not_utf8", "detail": f"{path} is not UTF-8"}
    if UNREADABLE in (values := parse_sidecar(data)):
        return {"reason": "not_json", "detail": f"{path} is not a JSON object"}
    keys = [source.caption_key] if source.caption_key else _SIDECAR_KEYS
    texts = (json_caption(values.get(key))[0] for key in keys)
    task = json_caption(values.get("task"))[0]
    return {"instruction": next(filter(None, texts), None), "task": task, "cells": values}
