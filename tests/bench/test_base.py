"""The data of the base model is what its instructions say, and can be written again."""

import random

import numpy as np
import pytest
from PIL import Image, ImageDraw
from tests.jobs.sample_data.example_data.test_example_data import read_files

from bench.base.edits import KINDS_FOR_ANY_IMAGE, compute_edits
from bench.base.photos import Photo, correct_articles, read_photos
from bench.base.scenes import BACKDROPS, Cutout, Scene, find_mask, paint_backdrop
from bench.base.write_data import Material, write_part


def draw_ball():
    image = paint_backdrop("green")
    ImageDraw.Draw(image).ellipse((24, 24, 104, 104), (150, 90, 60))
    return image


def name_colour(pixel):
    return min(BACKDROPS, key=lambda name: np.abs(np.subtract(BACKDROPS[name], pixel)).sum())


@pytest.mark.parametrize(
    ("kind", "changed", "same"),
    [("recolour", (64, 64), (3, 20)), ("background", (3, 20), (64, 64)), ("frame", (3, 20), (64, 64))],
)
def test_a_local_edit_paints_the_named_colour_and_keeps_the_rest(kind, changed, same):
    scene = Scene(draw_ball(), "ball", find_mask(draw_ball()))
    edits = [edit for seed in range(5) for edit in compute_edits(scene, kind, random.Random(seed))]
    assert len(edits) == 20
    for edit in edits:
        assert name_colour(edit.after.getpixel(changed)) in edit.instruction.rstrip(".").split()
        assert edit.after.getpixel(same) == edit.before.getpixel(same)


@pytest.mark.parametrize("kind", KINDS_FOR_ANY_IMAGE)
def test_every_edit_changes_the_image_but_not_its_size(kind):
    edit = next(compute_edits(Scene(draw_ball(), "ball"), kind, random.Random(0)))
    assert (edit.after.size, edit.after.mode) == (edit.before.size, "RGB")
    assert edit.after != edit.before


def test_an_image_without_a_subject_has_no_mask():
    assert find_mask(paint_backdrop("blue")) is None


def test_a_seed_always_gives_the_same_files_and_overwrites_none_of_another_seed(tmp_path):
    draw_ball().save(tmp_path / "1.png")
    cutouts = [Cutout(Image.new("RGBA", (20, 10), "red"), "brick")]
    material = Material(tmp_path, [Photo("1.png", "0 0 1 1", "field", "brown", count="many")], cutouts)

    def write(name, seed):
        write_part(material, material, tmp_path / name, "train", seed, fraction=0.001)
        return read_files(tmp_path / name)

    first, again, other = write("a", 1), write("b", 1), write("c", 2)
    assert first == again
    assert not first.keys() & other.keys()
    assert set(first.values()) != set(other.values())


def test_no_held_out_photo_is_trained_on_even_in_another_folder():
    train, held_out = (
        {photo.file.rpartition("/")[2] for photo in read_photos(split)} for split in ("train", "held-out")
    )
    assert len(train) > len(held_out) >= 100
    assert not train & held_out


def test_articles_suit_their_nouns():
    assert correct_articles("a red shoes on a orange mat by a hat") == "red shoes on an orange mat by a hat"
