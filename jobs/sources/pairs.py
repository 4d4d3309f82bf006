"""Read image edits from two folders whose files are paired by name.

For example, `control/1.png` is the input, `target/1.jpg` the output, and `target/1.txt` the instruction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import PurePosixPath

from nextscale.infra import storage
from nextscale.infra.catalogue import SOURCE_CHANGED
from nextscale.infra.errors import UserError
from nextscale.infra.storage import FileInfo
from nextscale.infra.text import decode_text
from nextscale.jobs.sources import EditRecord
from nextscale.jobs.sources.changed_files import CHANGED_DETAIL, is_missing_file
from nextscale.jobs.sources.edit_files import Entry, Files, by_path, leaves, read_entries
from nextscale.jobs.sources.listing import Listing
from nextscale.jobs.sources.settings import PairsSource
from nextscale.jobs.sources.shards import Shard
from nextscale.jobs.sources.survey.file_types import FileType, file_type

WANTED = "images in a folder of inputs and in a folder of outputs"

_MAX_TEXT_BYTES = 100_000


def list_shards(source: PairsSource, files: Sequence[FileInfo]) -> Listing:
    """Split the pairs into shards, with one record for each image name in either folder.

    An image without its partner becomes a rejected record, and is not left out.

    Raises:
        UserError: one of the two folders has no image.
    """
    known = by_path(source.uri, files)
    groups = list(_by_name(source, known).values())
    for key, folder in (("inputs", source.inputs), ("outputs", source.outputs)):
        if not any(_images(paths, folder) for paths in groups):
            there = ", ".join(sorted({path.partition("/")[0] for path in known if "/" in path})[:5]) or "none"
            raise UserError(
                f"no images in {folder}/", source.uri, f"Set `{key}` to their folder; found: {there}"
            )
    parts = (
        groups[start : start + source.shard_records] for start in range(0, len(groups), source.shard_records)
    )
    return Listing(
        Shard(f"{number:06d}", tuple(known[path] for paths in part for path in paths), len(part))
        for number, part in enumerate(parts)
    )


def read(
    source: PairsSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[EditRecord]:
    """Yield the edit records of a shard, each with its two images and its instruction."""
    known = by_path(source.uri, shard.files)
    entries = (_entry(source, paths, known) for paths in _by_name(source, known).values())
    yield from read_entries(source.uri, shard, entries, max_bytes, wanted)


def _by_name(source: PairsSource, known: Files) -> dict[str, list[str]]:
    """Group the image and text paths of both folders by their name without that folder and the extension."""
    found = defaultdict(list)
    for path in sorted(known):
        for folder in (source.outputs, source.inputs):
            if path.startswith(f"{folder}/") and (_is_image(path) or path.lower().endswith(".txt")):
                found[str(PurePosixPath(path.removeprefix(f"{folder}/")).with_suffix(""))].append(path)
                break
    return {name: paths for name, paths in sorted(found.items()) if any(map(_is_image, paths))}


def _is_image(path: str) -> bool:
    return file_type(path) is FileType.IMAGE


def _images(paths: Sequence[str], folder: str) -> list[str]:
    return [path for path in paths if path.startswith(f"{folder}/") and _is_image(path)]


def _entry(source: PairsSource, paths: Sequence[str], known: Files) -> Entry:
    before, after = _images(paths, source.inputs), _images(paths, source.outputs)
    entry = Entry(0, known[(after or before)[0]].uri, (*before, *after), source.instruction)
    if not after:
        return replace(entry, reason="no_output", detail=f"{source.outputs}/ has no image of this name")
    if len(before) != 1 or len(after) != 1:
        found = (
            f"{source.inputs}/ has {len(before)} images of this name, and {source.outputs}/ has {len(after)}"
        )
        return replace(entry, reason="ambiguous" if before else "no_file", detail=found)
    texts = [path for path in paths if not _is_image(path)]
    text = max(texts, key=lambda path: path.startswith(f"{source.outputs}/"), default=None)
    if text is None:
        return entry
    if leaves(source.uri, known[text]):
        return replace(entry, reason="bad_path", detail=f"{text} is a link out of the source's folder")
    if known[text].bytes > _MAX_TEXT_BYTES:
        return replace(entry, reason="too_many_bytes", detail=f"{text} has over {_MAX_TEXT_BYTES:,} bytes")
    try:
        return replace(
            entry, instruction=decode_text(storage.read_bytes(known[text].uri)).strip() or entry.instruction
        )
    except UnicodeDecodeError:
        return replace(entry, reason="not_utf8", detail=f"{text} is not UTF-8")
    except UserError as error:
        if not is_missing_file(error):
            raise
        return replace(entry, reason=SOURCE_CHANGED, detail=CHANGED_DETAIL)
