"""An edit is right only if every region is: the changed shapes, the other shapes and the background."""

import itertools
from dataclasses import replace

import pytest

from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.edit_checks import check_edit
from nextscale.jobs.sample_data.scenes.editing.edit import claims, claims_of
from nextscale.jobs.sample_data.scenes.edits import draw_edit
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.sample_data.scenes.world import SIZES, Scene, Shape, random_for, sample_scene
from nextscale.model.exports.folders import find_weights
from nextscale.model.images.tensors import to_images
from nextscale.model.levels import Level

STAR = Shape("star", "red", "small", 0.5, 0.5, SIZES["small"])
CIRCLE = Shape("circle", "blue", "small", 0.2, 0.2, SIZES["small"])
CROSS = Shape("cross", "green", "small", 0.8, 0.5, SIZES["small"])


def list_edits(task, count):
    edits = (draw_edit(sample_scene(5, n), task, random_for(task, 5, n)) for n in itertools.count())
    return list(itertools.islice(filter(None, edits), count))


def passes(edit, image):
    return check_edit(edit.picture_before(64), edit.instruction, edit.picture_after(64), edit.truth, [image])


def show(*shapes):
    return draw(Scene(shapes, "white"), 64)


@pytest.mark.parametrize("task", TASKS)
def test_the_target_passes_and_the_input_does_not(task):
    for edit in list_edits(task, 8):
        assert passes(edit, edit.picture_after(64))
        assert not passes(edit, edit.picture_before(64))


@pytest.mark.integration
@pytest.mark.parametrize("task", ["recolour", "add", "remove", "move"])
def test_the_tokenizers_errors_do_not_make_a_target_wrong(task):
    tokenizer, edits = load_tokenizer(str(find_weights("scenes-v2/decoder"))), list_edits(task, 20)
    (schedule,) = Level(schedule=[1, 2, 3, 4, 6, 8], cell=8).schedules()
    indices_BN = tokenizer.encode(to_tensor([edit.picture_after(64) for edit in edits]), schedule)
    assert sum(map(passes, edits, to_images(tokenizer.decode(indices_BN, schedule)), strict=False)) >= 18


def test_a_new_lighting_must_change_every_shape_and_keep_its_hue():
    for edit in list_edits("lighting", 30):
        target, (first, *others) = edit.picture_after(64), edit.before.shapes
        reach = first.side / 2 + 0.02
        box = [round(64 * (at + way * reach)) for way in (-1, 1) for at in (first.x, first.y)]
        unlit, before = target.copy(), edit.picture_before(64)
        for point in itertools.product(range(box[0], box[2]), range(box[1], box[3])):
            if before.getpixel(point) != before.getpixel((0, 0)):
                unlit.putpixel(point, before.getpixel(point))
        assert not passes(edit, unlit)
        recoloured = replace(first, color="blue" if first.color != "blue" else "red")
        assert not passes(edit, edit.paint(replace(edit.before, shapes=(recoloured, *others)), 64))


def test_the_background_must_have_the_requested_brightness():
    before, truth = show(CIRCLE), claims("lighting", [("circle", None, "small")], "gray")
    half, third = (before.point(lambda value, by=by: value * by) for by in (1 / 2, 2 / 3))
    mixed = third.copy()
    mixed.paste(half.crop((0, 0, 24, 24)))
    for image, is_right in ((half, True), (third, False), (mixed, False)):
        assert check_edit(before, "Halve the brightness of the picture.", half, truth, [image]) is is_right


@pytest.mark.parametrize(
    ("task", "instruction", "target", "right", "wrong"),
    [
        ("remove", "Remove the circle.", [STAR], [replace(STAR, x=0.52)], [replace(STAR, x=0.75)]),
        (
            "add",
            "Add a small green cross on the right.",
            [STAR, CIRCLE, CROSS],
            [STAR, CIRCLE, replace(CROSS, y=0.6)],
            [STAR, CIRCLE, replace(CROSS, y=0.8)],
        ),
        (
            "add",
            "Add a small green cross to the right of the red shape.",
            [STAR, CIRCLE, CROSS],
            [STAR, CIRCLE, replace(CROSS, y=0.8)],
            [STAR, CIRCLE, replace(CROSS, x=0.5, y=0.2)],
        ),
        (
            "move",
            "Move the circle below the star.",
            [STAR, replace(CIRCLE, x=0.5, y=0.82)],
            [STAR, replace(CIRCLE, x=0.8, y=0.82)],
            [replace(STAR, y=0.2), replace(CIRCLE, x=0.5, y=0.82)],
        ),
        (
            "move",
            "Swap the circle and the star.",
            [replace(STAR, x=0.2, y=0.2), replace(CIRCLE, x=0.5, y=0.5)],
            [replace(STAR, x=0.2, y=0.22), replace(CIRCLE, x=0.5, y=0.5)],
            [replace(STAR, x=0.2, y=0.2), replace(CIRCLE, x=0.8, y=0.8)],
        ),
    ],
    ids=["others rest", "added in a cell", "added beside a shape", "moved", "swapped"],
)
def test_a_shape_may_be_only_where_the_instruction_allows(task, instruction, target, right, wrong):
    truth = claims_of(task, Scene(tuple(target), "white"))
    assert verify(show(*wrong), truth).passed, "the list of shapes alone does not reveal the mistake"
    for shapes, is_right in ((right, True), (wrong, False)):
        assert check_edit(show(STAR, CIRCLE), instruction, show(*target), truth, [show(*shapes)]) is is_right
