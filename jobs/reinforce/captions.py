"""Choose training prompts among the captions of the curated images, each with some of its real images.

The choice depends on hashes of the captions and of the sample ids, so adding a few images changes few
prompts. The catalogues are read one at a time.
"""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.splits import SPLIT, VALIDATION
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.t2i.tar_offsets import PictureRef, documents_in
from nextscale.jobs.evaluate.real_images import RealImage
from nextscale.jobs.pack.records import make_salt, shuffle_keys
from nextscale.jobs.pack.stored_sides import HeldOutKeys
from nextscale.jobs.reinforce.settings import CaptionChoice
from nextscale.model.prompts.placeholders import IMAGE_MARK


@dataclass(frozen=True, order=True)
class _Candidate:
    """A curated image that may be chosen. Candidates sort in a random order, by `key`."""

    key: int
    sample_id: int
    folder: str
    unit: str | None
    caption: str


def choose_captions(
    folders: Sequence[str], choice: CaptionChoice, count: int, images_each: int, packs: Sequence[str] = ()
) -> dict[str, list[RealImage]]:
    """Return up to `count` distinct captions in random order, each with up to `images_each` of its images.

    Every distinct caption is equally likely, however many images have it. Forgotten and held-out images are
    ignored, and so are the captions that only such images have.

    Args:
        folders: the output folders of `t2i/captioned`.
        packs: the folders of the packs behind the model, whose held-out images are left out.

    Raises:
        UserError: no caption is left, or a catalogue or a tar is damaged.
    """
    salt = make_salt(choice.seed, "rl captions")
    held_out = HeldOutKeys(packs, choice.held_out, choice.seed)

    def rank(caption: str) -> bytes:
        return hashlib.blake2b(f"{salt}/{caption}".encode(), digest_size=16).digest()

    chosen: dict[str, list[_Candidate]] = {}
    for folder in folders:
        rows = _read_usable_rows(folder, choice, held_out)
        captions = sorted({*chosen, *rows["text"].unique().to_pylist()}, key=rank)[:count]
        chosen = {caption: chosen.get(caption, []) for caption in captions}
        rows = rows.filter(pc.is_in(rows["text"], pa.array(captions, rows["text"].type)))
        for candidate in _list_candidates(rows, folder, salt):
            chosen[candidate.caption].append(candidate)
        chosen = {caption: sorted(some)[:images_each] for caption, some in chosen.items()}
    if not chosen:
        what = "no curated image has a usable caption, apart from held-out and forgotten images"
        raise UserError(what, "reinforcement.prompts", "Add captioned images, or give a list of prompts")
    return _locate_images(chosen)


def choose_classes(
    folders: Sequence[str],
    choice: CaptionChoice,
    captions: Collection[str],
    images_each: int,
    packs: Sequence[str] = (),
) -> tuple[dict[str, str], dict[str, list[RealImage]]]:
    """Return the class of each caption, and up to `images_each` random images of each of these classes.

    A caption's class is the one that most of its images have. A caption is left out if none of its images has
    a class. The other arguments and the errors are those of `choose_captions`.
    """
    salt = make_salt(choice.seed, "rl classes")
    held_out = HeldOutKeys(packs, choice.held_out, choice.seed)
    votes, chosen = {caption: Counter[str]() for caption in captions}, dict[str, list[_Candidate]]()
    for folder in folders:
        rows, classes = _read_usable_rows(folder, choice, held_out), read_classes(folder)
        for candidate, source in zip(
            _list_candidates(rows, folder, salt), rows["source"].to_pylist(), strict=True
        ):
            if class_ := classes[source]:
                chosen.setdefault(class_, []).append(candidate)
                if candidate.caption in votes:
                    votes[candidate.caption][class_] += 1
        chosen = {class_: sorted(some)[:images_each] for class_, some in chosen.items()}
    class_of = {caption: max(sorted(own), key=own.__getitem__) for caption, own in votes.items() if own}
    return class_of, _locate_images({class_: chosen[class_] for class_ in class_of.values()})


def _list_candidates(rows: pa.Table, folder: str, salt: int) -> list[_Candidate]:
    keys = shuffle_keys(rows["sample_id"].to_numpy(), salt).tolist()
    return [
        _Candidate(key, row["sample_id"], folder, row.get("unit"), row["text"])
        for key, row in zip(keys, rows.to_pylist(), strict=True)
    ]


def _read_usable_rows(folder: str, choice: CaptionChoice, held_out: HeldOutKeys) -> pa.Table:
    """Read the catalogue rows of the kept images that are neither forgotten nor held out."""
    uri = storage.join(folder, CATALOGUE)
    with damage_named("the catalogue", uri):
        rows = kept_rows(read_table(uri, ["sample_id", "source", "status", "text", "unit", SPLIT]))
    ids = rows["sample_id"].to_numpy()
    is_trained_on = ~held_out.contain(ids)
    if SPLIT in rows.column_names:
        is_trained_on &= ~pc.equal(rows[SPLIT], VALIDATION).fill_null(False).to_numpy()
    is_forgotten = np.isin(ids, np.array([parse_id(one) for one in choice.forgotten], np.uint64))
    rows = rows.filter(is_trained_on & ~is_forgotten)
    # In a prompt, this mark would stand for an input image.
    return rows.filter(pc.invert(pc.match_substring(rows["text"], IMAGE_MARK)))


def _locate_images(chosen: dict[str, list[_Candidate]]) -> dict[str, list[RealImage]]:
    """Look up the position of each chosen image in its tar."""
    by_folder = defaultdict[str, list[_Candidate]](list)
    for candidate in (one for some in chosen.values() for one in some):
        by_folder[candidate.folder].append(candidate)
    refs: dict[int, PictureRef] = {}
    for folder, some in by_folder.items():
        tars = sorted({f"data/{one.unit}.tar" for one in some if one.unit})
        refs |= {ref.sample_id: ref for ref, _ in documents_in(folder, {one.sample_id for one in some}, tars)}

    def locate(candidate: _Candidate) -> RealImage:
        name = format_id(candidate.sample_id)
        if (ref := refs.get(candidate.sample_id)) is None:
            raise UserError(
                f"its tars lack image {name}", candidate.folder, "Remove the folder and run again"
            )
        return RealImage(name, candidate.caption, ref)

    return {key: [locate(one) for one in some] for key, some in chosen.items()}
