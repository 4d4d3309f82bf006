"""Find the text that a correction has replaced, after the record's texts have been edited or have moved.

A document's *outline* has a hash for each of its texts, and an empty string for each of its images. A
correction stores the outline that its record had, so that its positions can be translated to a later outline.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.infra.outputs.manifest import digest, read_manifest, read_table
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.curate.content_keys import is_among
from nextscale.jobs.curate.corrections.log import Correction, Outline


def outline_document(document: Document) -> Outline:
    """Return the outline of an uncorrected document."""
    return tuple(digest(one.text)[:12] if isinstance(one, TextSegment) else "" for one in document.segments)


def read_outlines(folders: Iterable[str], ids: Collection[int]) -> dict[int, Outline]:
    """Return the outlines of the documents with some sample ids, from the outputs that hold their tars."""
    found: dict[int, Outline] = {}
    for folder in folders if ids else ():
        rows = read_table(storage.join(folder, CATALOGUE), ["sample_id", "unit"])
        own = rows.filter(is_among(rows["sample_id"], list(set(ids) - found.keys())))
        units = (
            {f"data/{unit}.tar" for unit in own["unit"].to_pylist()} if "unit" in own.column_names else set()
        )
        for path in sorted(units.intersection(read_manifest(folder).paths(".tar"))):
            documents = CuratedTar(folder, path).iter_documents()
            found |= {one.sample_id: outline_document(one) for one in documents if one.sample_id in ids}
    return found


def place_all_texts(
    corrections: Mapping[int, Correction], edited: Collection[int], folders: Iterable[str]
) -> tuple[dict[int, Correction], set[int]]:
    """Move the texts of corrections to their current positions. Also return the ids that have lost a text.

    Args:
        corrections: the corrections by current sample id.
        edited: the ids of the records that have changed since their first correction.
        folders: the outputs with the uncorrected documents.
    """
    outlines = {id_: {step.outline for step in one.steps} - {()} for id_, one in corrections.items()}
    unsure = {id_ for id_, own in outlines.items() if len(own) > (id_ not in edited)}
    placed, lost = dict(corrections), set[int]()
    current = read_outlines(folders, unsure)
    for id_ in unsure:  # A rejected record has no document to compare, so none of its texts is found.
        placed[id_], is_complete = _place_texts(corrections[id_], current.get(id_, ()))
        lost |= set() if is_complete or id_ not in current else {id_}
    return placed, lost


def _place_texts(correction: Correction, outline: Outline) -> tuple[Correction, bool]:
    """Move a correction's texts to their positions in an outline. Also return whether all have been found."""
    texts, lost = dict[int, str](), False
    for step in correction.steps:
        positions = _translate_positions(step.outline, outline) if step.outline else None
        placed = step.texts if positions is None else _move_texts(step.texts, positions)
        # A later action was made on the record as it is now, so it shows that the user has seen the loss.
        lost = len(placed) < len(step.texts) or (lost and step.outline != outline)
        texts |= placed
    return replace(correction, texts=texts), not lost


def _move_texts(texts: Mapping[int, str], positions: Mapping[int, int]) -> dict[int, str]:
    return {positions[at]: text for at, text in texts.items() if at in positions}


def _translate_positions(old: Outline, new: Outline) -> dict[int, int] | None:
    """Map the old position of each text to its new position, or return None if no text has moved.

    A text that was edited keeps its position only if everything else in the document does too.
    """
    before, after = ([one for one in outline if one] for outline in (old, new))
    unique = (at for at, one in enumerate(before) if before.count(one) == after.count(one) == 1)
    positions = {at: after.index(before[at]) for at in unique}
    has_same_shape = list(map(bool, old)) == list(map(bool, new))
    return None if has_same_shape and all(at == now for at, now in positions.items()) else positions
