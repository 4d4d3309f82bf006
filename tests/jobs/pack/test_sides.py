"""The held-out side is chosen once for a group of copies, and respects what a model has trained on."""

import io
from functools import cache

import numpy as np
import pytest
from PIL import Image
from tests.copied_images import COPIES, make_image

from nextscale.jobs.common.media.signatures import sign_image
from nextscale.jobs.pack.stored_sides import HeldOutKeys

IMAGES = range(60)
SETTINGS = {"held_out": 0.25, "min_held_out": 0}


@cache
def describe(number, kind):
    """Return the column `contents` of a document with a copy of an image. Each kind has other bytes."""
    signature = sign_image(Image.open(io.BytesIO(COPIES[kind](make_image(number)))))
    key = 1 << 50 | list(COPIES).index(kind) << 20 | number
    return [{"key": key, "is_target": True, "signature": signature}]


@pytest.fixture
def write(write_tokens):
    def do(family, kind, start, numbers=IMAGES, split=lambda _: None):
        """Write one document for each image. Its id is `start` plus the image's number."""

        def known(id_):
            return {"contents": kind and describe(id_ - start, kind), "split": split(id_ - start)}

        return write_tokens(f"p{start}", [[start + one for one in numbers]], family, known=known)

    return do


def numbers_of(ids):
    return {one % 1000 for one in ids}


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("min_held_out", [0, 20])
def test_copies_in_four_families_share_a_side_and_are_drawn_once(pack_sides, write, seed, min_held_out):
    families = zip(("t2i", "edit", "subject", "video"), COPIES, strict=True)
    folders = {family: write(family, kind, 1000 * (n + 1)) for n, (family, kind) in enumerate(families)}
    settings = SETTINGS | {"min_held_out": min_held_out}
    _, _, trained, held_out = pack_sides(folders, seed, **settings)
    assert numbers_of(trained) & numbers_of(held_out) == set()
    assert len(trained | held_out) == 4 * len(IMAGES)
    assert numbers_of(held_out) == numbers_of(pack_sides({"t2i": folders["t2i"]}, seed, **settings)[3])
    assert len(numbers_of(held_out)) >= max(1, min_held_out)


def test_without_their_contents_the_same_copies_are_on_both_sides(pack_sides, write):
    folders = {"t2i": write("t2i", None, 1000), "edit": write("edit", None, 2000)}
    _, _, trained, held_out = pack_sides(folders, **SETTINGS)
    assert numbers_of(trained) & numbers_of(held_out)


def test_a_new_caption_moves_no_image(pack_sides, write):
    before, after = (
        pack_sides({"t2i": write("t2i", "same", start)}, **SETTINGS)[3] for start in (1000, 2000)
    )
    assert numbers_of(before) == numbers_of(after)


@pytest.mark.parametrize("relation", ["earlier", "ancestors"])
def test_a_model_keeps_its_sides_when_copies_replace_its_images(pack_sides, write, relation):
    first, _, trained, held_out = pack_sides({"t2i": write("t2i", "same", 1000)}, **SETTINGS)
    later = {"edit": write("edit", "smaller", 2000)}
    second, _, *sides = pack_sides(
        later, **SETTINGS, **{relation: first if relation == "earlier" else [first]}
    )
    assert [numbers_of(one) for one in sides] == [numbers_of(trained), numbers_of(held_out)]
    assert numbers_of(pack_sides(later, **SETTINGS)[3]) & numbers_of(trained), "a new model has other sides"
    keys = HeldOutKeys([second, first], 0.25, 0)
    assert {one for one in trained | held_out if keys.contain(np.array([one], np.uint64))[0]} == held_out


def test_a_later_stage_that_holds_out_less_trains_on_the_rest(pack_sides, write):
    folders = {"t2i": write("t2i", "same", 1000)}
    first, _, _, held_out = pack_sides(folders, **SETTINGS)
    assert set() < pack_sides(folders, earlier=first, held_out=0.1, min_held_out=0)[3] < held_out
    assert pack_sides(folders, earlier=first, held_out=0, min_held_out=0)[3] == set()


def test_an_ancestor_that_knows_only_ids_lets_no_new_id_be_held_out(pack_sides, write):
    first, _, _, held_out = pack_sides({"t2i": write("t2i", None, 1000)}, **SETTINGS)
    assert pack_sides({"t2i": write("t2i", "same", 2000)}, ancestors=[first], **SETTINGS)[3] == set()
    assert pack_sides({"t2i": write("t2i", "same", 1000)}, ancestors=[first], **SETTINGS)[3] == held_out


def test_a_copy_of_a_validation_image_is_not_trained_on_and_does_not_join_the_split(pack_sides, write):
    photos = write("t2i", "same", 1000, split=lambda number: "validation" if number < 5 else "train")
    edits = write("edit", "mirrored", 2000, split=lambda _: "train")
    _, _, trained, held_out = pack_sides({"t2i": photos, "edit": edits}, **SETTINGS)
    assert held_out == set(range(1000, 1005))
    assert trained == {*range(1005, 1060), *range(2005, 2060)}
