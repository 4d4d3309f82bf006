"""Judge by their content whether images with matching names are edits, if their names do not say so.

Folders such as `vorher/` and `nachher/` can be named in any language. Their pairs still look alike, and the
instructions lie beside the results.
"""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from dataclasses import replace
from statistics import StatisticsError, correlation

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.layouts.pair_names import is_pattern
from nextscale.jobs.ingest.sources.names import CAPTIONS, split
from nextscale.jobs.ingest.sources.survey.contents import IMAGES
from nextscale.jobs.ingest.sources.survey.pair_folders import PairFolders
from nextscale.jobs.ingest.sources.survey.recognise import Find

_PAIRS, _MAX_BYTES = 5, 30_000_000
"""The number of pairs that are decoded, and the size of the largest image among them."""
_SIDE = 16
_MIN_CORRELATION = 0.7
"""The correlation of two thumbnails' brightness from which the images are taken to show one scene."""


def weigh_pairs(find: Find, files: Sequence[FileInfo]) -> Find:
    """Return a find of images with its possible reading as edits ranked by a sample of the pairs.

    The edits come first if the pairs look alike and only one side has texts. With only one of these signs,
    the edits stay an alternative, and are marked as likely.

    Args:
        find: any find. It is returned unchanged unless its images have matching names of unclear meaning.
        files: all files below the find's folder.
    """
    edits = next((one for one in find.contents.others if one.kind == "pairs"), None)
    if edits is None or find.contents != IMAGES or not isinstance(dict(edits.columns)["inputs"], str):
        return find
    sides = [name for _, name in edits.columns]
    texts = [file for file in files if split(file.uri)[1] in CAPTIONS]
    first, second = (_index_side(find.folder, side, find.files) for side in sides)
    if not (names := sorted(first.keys() & second.keys())):
        return find
    counts = [len(_index_side(find.folder, side, texts).keys() & set(names)) for side in sides]
    has_instructions = min(counts) == 0 and 2 * max(counts) > len(names)
    sample = names[:: 1 + (len(names) - 1) // _PAIRS]
    are_alike = 2 * sum(_show_one_scene(first[name], second[name]) for name in sample) > len(sample)
    if not (are_alike or has_instructions):
        return find
    before, after = reversed(sides) if has_instructions and counts[0] else sides
    edits = replace(
        edits,
        holds=PairFolders((before,), after, is_clear=False).describe(),
        columns=(("inputs", before), ("outputs", after)),
        is_likely=True,
    )
    others = tuple(one for one in find.contents.others if one.kind != "pairs")
    if are_alike and has_instructions:
        return replace(find, contents=replace(edits, others=(IMAGES, *others)))
    return replace(find, contents=replace(find.contents, others=(*others, edits)))


def _index_side(folder: str, side: str, files: Sequence[FileInfo]) -> dict[str, FileInfo]:
    """Return the files in a subfolder, or those that match a pattern of names, by the name of their edit."""
    start, _, end = (side if is_pattern(side) else f"{side}/*").rpartition("*")
    stems = ((posixpath.splitext(file.uri[len(folder) + 1 :])[0], file) for file in files)
    return {
        stem[len(start) : len(stem) - len(end)]: file
        for stem, file in stems
        if stem.startswith(start) and stem.endswith(end)
    }


def _show_one_scene(first: FileInfo, second: FileInfo) -> bool:
    """Return whether two images have the same size and a similar layout, but are no copies of each other."""
    # Discovery must not load the image decoders.
    from nextscale.jobs.common.media.images import DecodeError, decode_reduced

    if max(first.bytes, second.bytes) > _MAX_BYTES:
        return False
    try:
        decoded = [decode_reduced(storage.read_bytes(file.uri), 4 * _SIDE) for file in (first, second)]
        one, other = (image.resize((_SIDE, _SIDE)) for image, _, _ in decoded)
        similarity = correlation(list(one.convert("L").tobytes()), list(other.convert("L").tobytes()))
    except DecodeError, StatisticsError:  # A blank image has no correlation.
        return False
    is_same_size = decoded[0][1:] == decoded[1][1:]
    return is_same_size and similarity >= _MIN_CORRELATION and one.tobytes() != other.tobytes()
