"""The checks of the tasks accept true results, and reject copies, other scenes and missing parts."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nextscale.jobs.sample_data.scenes import checks
from nextscale.jobs.sample_data.scenes.captions import caption
from nextscale.jobs.sample_data.scenes.claims import parse_claims
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.find import Found, Region, find_shapes
from nextscale.jobs.sample_data.scenes.riddles import riddle
from nextscale.jobs.sample_data.scenes.tasks import (
    list_tasks,
    make_counts,
    make_next_frames,
    make_subjects,
)
from nextscale.jobs.sample_data.scenes.text_checks import check_continuation
from nextscale.jobs.sample_data.scenes.texts import write_text
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.verify import judge
from nextscale.jobs.sample_data.scenes.videos import STEP, sample_video
from nextscale.jobs.sample_data.scenes.world import CENTRES, SIZES, Scene, Shape, place_name, sample_scene

STAR = Shape("star", "red", "medium", 0.5, 0.5, SIZES["medium"])
CIRCLE = Shape("circle", "blue", "small", 0.2, 0.2, SIZES["small"])


def show(*shapes):
    return draw(Scene(shapes, "white"), 64)


def is_true_of(truth, shapes, background):
    regions = tuple(Region(one.kind, one.color, one.size, one.x, one.y, 1.0) for one in shapes)
    return all(claim.passed for claim in judge(Found(background, regions), truth))


@settings(max_examples=60)
@given(st.integers(0, 2**31))
def test_captions_and_solutions_hold_for_their_scene_but_not_with_a_shape_more_or_less(seed):
    scene = sample_scene(seed, 0, groups=0.2)
    solution = checks.parse_solution(riddle(truth_of(scene), seed, 0)[1])
    for truth in (parse_claims(caption(scene, seed, 0)), solution):
        assert is_true_of(truth, scene.shapes, scene.background)
        assert not is_true_of(truth, scene.shapes[1:], scene.background)
        assert not is_true_of(truth, (*scene.shapes, STAR), scene.background)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("a red star below a circle", True),
        ("a red star above a circle", False),
        ("a circle, and below it a red star", True),
        ("a red star, and below it a circle", False),
        ("a circle at the top left and a star on a white background", True),
        ("a circle at the top and a star", False),
        ("a large circle and a star", False),
        ("a circle and a star on a black background", False),
        ("a star and a red star", False),
        ("a circle, a star and five crosses", False),
        ("a circle and a star on a white background on a black background", False),
    ],
)
def test_a_description_is_right_only_if_every_claim_holds(text, holds):
    assert checks.check_description(show(STAR, CIRCLE), [text]) is holds


@pytest.mark.parametrize(
    ("after", "is_right"),
    [
        ((replace(STAR, x=0.75), CIRCLE), True),
        ((STAR, CIRCLE), False),
        ((replace(STAR, y=0.75), CIRCLE), False),
        ((replace(STAR, x=0.75, kind="cross"), CIRCLE), False),
        ((replace(STAR, x=0.75),), False),
        ((replace(STAR, x=0.75, side=SIZES["small"]), CIRCLE), False),
        ((replace(STAR, x=0.75), replace(CIRCLE, y=0.8)), False),
    ],
)
def test_in_a_next_frame_the_named_shape_moves_and_the_others_rest(after, is_right):
    text = "The red star moves to the right."
    assert checks.check_next_frame(show(STAR, CIRCLE), text, [show(*after)]) is is_right


def test_a_story_needs_its_own_shape_and_a_true_text():
    first, second = show(STAR), show(replace(STAR, y=0.25))
    assert checks.check_story("star", "red", "white", [first, "The red star moves up.", second])
    assert not checks.check_story("star", "red", "white", [first, "The red star moves down.", second])
    assert not checks.check_story("star", "blue", "white", [first, "The red star moves up.", second])
    assert not checks.check_story("star", "red", "white", [first, "The red star moves up."])
    assert not checks.check_story("star", "red", "black", [first, "The red star moves up.", second])
    assert not checks.check_story("star", "red", "white", [first, "The red star moves up.", "No.", second])


def test_a_next_frame_keeps_its_background():
    moved = draw(Scene((replace(STAR, y=0.25),), "black"), 64)
    assert not checks.check_next_frame(show(STAR), "The red star moves up.", [moved])


@pytest.mark.parametrize(
    ("reasoning", "is_right"),
    [
        ("Blood is red, a shape with ten edges is a star: a red star on a white background.", True),
        ("Grass is red, a shape with ten edges is a star: a red star on a white background.", False),
        ("Blood is red, a shape with four arms is a star: a red star on a white background.", False),
        ("Blood is red, a shape with ten edges is a star: a red cross on a white background.", False),
        ("Blood is red, a shape with ten edges is a star: a red star on a gray background.", False),
        ("", False),
    ],
)
def test_a_riddle_needs_true_reasoning_besides_the_right_image(reasoning, is_right):
    assert checks.check_riddle(parse_claims("a red star"), [reasoning, show(STAR)]) is is_right


def test_true_reasoning_and_true_captions_pass():
    for number in range(40):
        scene = sample_scene(5, number)
        image, (_, reasoning) = draw(scene, 64), riddle(truth_of(scene), 5, number)
        assert checks.check_riddle(checks.parse_solution(reasoning), [reasoning, image])
        assert checks.check_description(image, [caption(scene, 5, number)])


@settings(max_examples=100)
@given(st.integers(0, 2**31), st.integers(10, 600))
def test_a_true_text_passes_wherever_it_is_cut_off(seed, length):
    written = write_text(seed, 0)
    if written.flaw is None:
        start, number = checks.split_at_count(written.text)
        assert check_continuation(start, number, [written.text[len(start) :][:length]])


@pytest.mark.parametrize(
    ("continuation", "is_right"),
    [
        ("two shapes in the picture. There is nothing green in it.", True),
        ("two shapes in the picture. There is nothing red in it.", False),
        ("two shapes in the picture. There is nothing red in", False),
        ("three shapes in the picture.", False),
        ("two shapes in the picture. The answer is three.", False),
        ("two shapes. The blue circle is below the red star.", True),
        ("two shapes. The blue circle is above the red star.", False),
        ("two shapes. The pink cross is above the red star.", False),
        ("two shapes. There is a pink cross too.", False),
        ("two shapes.\nHere is a small picture. It shows a pink cross. There is nothing red in it.", True),
        ("two shapes.\nIt shows a pink cross. That makes two shapes.", False),
    ],
)
def test_a_continued_text_is_right_only_if_every_claim_holds(continuation, is_right):
    start = "It shows a red star and a blue circle. The red star is above the blue circle. That makes"
    assert check_continuation(start, "two", [continuation]) is is_right


@pytest.mark.parametrize("task", list_tasks(["recolour", "background"]), ids=lambda task: task.name)
def test_no_task_is_solved_by_nothing_or_by_repeating_the_input(task):
    examples = task.make_examples(5, 3)
    assert len(examples) == 3
    for example in examples:
        assert not example.check([])
        assert not example.check([*example.question, *example.answer_start])


def test_the_true_next_frame_passes_and_the_control_expects_the_same_frame():
    first, second = make_next_frames(5, 2)
    true = [draw(sample_video(5, number, STEP).after, 64) for number in range(2)]
    control = first.with_image_of(second)
    assert control.answer_start == [second.answer_start[0], first.answer_start[1]]
    assert [control.check([image]) for image in true] == [True, False]


def test_a_subject_is_right_only_with_the_shape_of_the_input_image():
    (example,) = make_subjects(5, 1)
    image, text = example.question
    (seen,) = find_shapes(image).regions
    x, y = next((x, y) for x in CENTRES for y in CENTRES if f"at the {place_name(x, y)} on" in text)
    shape = Shape(seen.kind, seen.color, seen.size, x, y, SIZES[seen.size])
    background = text.partition(" background")[0].split()[-1]
    assert seen.kind not in text
    assert seen.color not in text
    assert example.check([draw(Scene((shape,), background), 64)])
    other = replace(shape, kind="star" if shape.kind != "star" else "cross")
    assert not example.check([draw(Scene((other,), background), 64)])


def test_a_count_is_the_number_of_shapes_that_the_text_lists():
    for example in make_counts(5, 20):
        (text,) = example.answer_start
        count = sum(clause.count for clause in parse_claims(text.split(". ")[1]).include)
        verdicts = [example.check([f" {word}."]) for word in ("one", "two", "three", "four")]
        assert verdicts == [number == count for number in range(1, 5)]
