"""Each rule of each family below, at and above its limit, with numbers worked out by hand."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pytest

from nextscale.infra.config.section import Section
from nextscale.jobs.curate.edit import rules as edit
from nextscale.jobs.curate.edit.settings import EditFilters
from nextscale.jobs.curate.pictures import rules as pictures
from nextscale.jobs.curate.pictures.settings import Captions, Filters
from nextscale.jobs.curate.rules import Rule, judge
from nextscale.jobs.curate.subject import rules as subject
from nextscale.jobs.curate.subject.settings import CandidateSettings, SubjectCuration
from nextscale.jobs.curate.t2i import rules as t2i
from nextscale.jobs.curate.t2i.settings import Selection
from nextscale.jobs.curate.text import rules as text
from nextscale.jobs.curate.text.settings import TextFilters
from nextscale.jobs.curate.thinking import rules as thinking
from nextscale.jobs.curate.thinking.settings import ThinkingFilters
from nextscale.jobs.curate.understanding import rules as understanding
from nextscale.jobs.curate.understanding.settings import Dialogues
from nextscale.jobs.curate.video import rules as video
from nextscale.jobs.curate.video.settings import PaperMotion, ResidualMotion, SourceScores, VideoFilters

Row = dict[str, Any]

PICTURE = {
    "width": 100,
    "height": 100,
    "entropy": 5.0,
    "sharpness": 50.0,
    "contrast": 50.0,
    "colourfulness": 50.0,
    "border": 0.0,
    "frame": 0.0,
}
PICTURE_LIMITS = Filters(
    min_side=50, max_aspect=2, min_entropy=3, min_sharpness=9, max_border=0.25, max_frame=0.125
)
EDIT = {"instruction": "add a cat", "width": [80, 80], "height": [60, 60], "compared": 0, "changed": 0.5}
EDIT_LIMITS = EditFilters(
    min_characters=5,
    max_characters=12,
    min_side=40,
    max_aspect_difference=0.25,
    max_size_difference=0.5,
    min_changed=0.125,
)
TEXT = {
    "characters": 500,
    "words": 90,
    "word_length": 5.0,
    "symbols": 0.0,
    "alphabetic": 1.0,
    "stop_words": 9,
    "bullet_lines": 0.0,
    "ellipsis_lines": 0.0,
    "repeated_lines": 0.0,
    "top_phrase": 0.0,
}
TEXT_LIMITS = TextFilters(
    min_characters=100,
    max_characters=1000,
    min_words=20,
    min_word_length=3,
    max_word_length=10,
    max_symbols=0.125,
    min_alphabetic=0.75,
    min_stop_words=2,
    max_bullet_lines=0.75,
    max_ellipsis_lines=0.25,
    max_repeated_lines=0.375,
    max_top_phrase=0.5,
)
DIALOGUE = {"pictures": [{"width": 90, "height": 70}], "characters": 30}
DIALOGUE_LIMITS = Dialogues(min_side=40, max_characters=100)
TRIPLET = {"instruction": "a b c", "reasoning": "d e f g h i j"}
TRIPLET_LIMITS = ThinkingFilters(
    min_instruction=5, max_instruction=9, min_reasoning=9, max_reasoning=15, min_new_words=4
)
SCORED = {"aesthetic_score": 9.0, "clarity_score": 0.9, "motion_score": 9.0}
CLIP = {"start": 1.0, "end": 9.0, "width": 90, "height": 90, "looks_rank": 0.1, "clarity_rank": 0.1}
CLIP_LIMITS = VideoFilters(min_seconds=2, min_side=40, max_looks_rank=0.25, max_clarity_rank=0.5)
MOVING = {"camera_kind": "pan", "change": 0.5, "magnitude": 0.1, "direction_variance": 0.5}
TINY = {"width": 9, "height": 9}
PAIR_LIMITS = CandidateSettings(min_similarity=0.5, max_similarity=0.75, pairs_per_picture=1)


def words(letters: int) -> Row:
    """An instruction of so many letters."""
    return {"instruction": "x" * letters}


# Family, reason, what is within the limit, what is at it, what is beyond it.
CASES: list[tuple[str, str, Row, Row, Row]] = [
    ("pictures", "small", {"height": 51}, {"height": 50}, {"height": 49}),
    ("pictures", "small", {"width": 51}, {"width": 50}, {"width": 49}),
    ("pictures", "aspect", {"width": 199}, {"width": 200}, {"width": 201}),
    ("pictures", "aspect", {"height": 199}, {"height": 200}, {"height": 201}),
    ("pictures", "solid", {"entropy": 3.1}, {"entropy": 3.0}, {"entropy": 2.9}),
    ("pictures", "blurred", {"sharpness": 9.1}, {"sharpness": 9.0}, {"sharpness": 8.9}),
    ("pictures", "border", {"border": 0.24}, {"border": 0.25}, {"border": 0.26}),
    ("pictures", "frame", {"frame": 0.12}, {"frame": 0.125}, {"frame": 0.13}),
    ("selection", "low_aesthetic", {"aesthetic": 5.1}, {"aesthetic": 5.0}, {"aesthetic": 4.9}),
    (
        "edit",
        "no_instruction",
        {"instruction": "a b c d e f"},
        {"instruction": "a b c"},
        {"instruction": "a b"},
    ),
    (
        "edit",
        "instruction_long",
        {"instruction": "x" * 11},
        {"instruction": "x" * 12},
        {"instruction": "x" * 13},
    ),
    ("edit", "small", {"height": [41, 41]}, {"height": [40, 40]}, {"height": [39, 39]}),
    ("edit", "size_mismatch", {"width": [80, 99]}, {"width": [80, 100]}, {"width": [80, 101]}),
    (
        "edit",
        "size_mismatch",
        {"width": [80, 118], "height": [60, 88]},
        {"width": [80, 120], "height": [60, 90]},
        {"width": [80, 122], "height": [60, 92]},
    ),
    ("edit", "unchanged", {"changed": 0.13}, {"changed": 0.125}, {"changed": 0.12}),
    ("text", "short", {"characters": 101}, {"characters": 100}, {"characters": 99}),
    ("text", "long", {"characters": 999}, {"characters": 1000}, {"characters": 1001}),
    ("text", "few_words", {"words": 21}, {"words": 20}, {"words": 19}),
    ("text", "symbols", {"symbols": 0.12}, {"symbols": 0.125}, {"symbols": 0.13}),
    ("text", "not_words", {"alphabetic": 0.76}, {"alphabetic": 0.75}, {"alphabetic": 0.74}),
    ("text", "word_length", {"word_length": 3.1}, {"word_length": 3.0}, {"word_length": 2.9}),
    ("text", "word_length", {"word_length": 9.9}, {"word_length": 10.0}, {"word_length": 10.1}),
    ("text", "no_stop_words", {"stop_words": 3}, {"stop_words": 2}, {"stop_words": 1}),
    ("text", "bullets", {"bullet_lines": 0.74}, {"bullet_lines": 0.75}, {"bullet_lines": 0.76}),
    ("text", "ellipses", {"ellipsis_lines": 0.24}, {"ellipsis_lines": 0.25}, {"ellipsis_lines": 0.26}),
    ("text", "repeated_lines", {"repeated_lines": 0.37}, {"repeated_lines": 0.375}, {"repeated_lines": 0.38}),
    ("text", "repeated_phrase", {"top_phrase": 0.49}, {"top_phrase": 0.5}, {"top_phrase": 0.51}),
    (
        "understanding",
        "small",
        {"pictures": [{"width": 41, "height": 90}]},
        {"pictures": [{"width": 40, "height": 90}]},
        {"pictures": [{"width": 90, "height": 90}, {"width": 39, "height": 90}]},
    ),
    (
        "understanding",
        "small",
        {"pictures": []},
        {"pictures": None},
        {"pictures": [{"width": 9, "height": 9}]},
    ),
    ("understanding", "long", {"characters": 99}, {"characters": 100}, {"characters": 101}),
    (
        "thinking",
        "no_instruction",
        {"instruction": "x" * 6},
        {"instruction": "图xx"},
        {"instruction": "x" * 4},
    ),
    (
        "thinking",
        "instruction_long",
        {"instruction": "x" * 8},
        {"instruction": "x" * 9},
        {"instruction": "x" * 10},
    ),
    (
        "thinking",
        "no_reasoning",
        {"reasoning": "d e f g hi"},
        {"reasoning": "d e f g h"},
        {"reasoning": "d e f gh"},
    ),
    (
        "thinking",
        "reasoning_long",
        {"reasoning": "d e f g h i jk"},
        {"reasoning": "d e f g h i jkl"},
        {"reasoning": "d e f g h i jklm"},
    ),
    (
        "thinking",
        "only_repeats",
        {"reasoning": "A, b: d e f g h"},
        {"reasoning": "A, b. d e f g"},
        {"reasoning": "A, b! d e f f"},
    ),
    ("subject", "dissimilar", {"similarity": 0.51}, {"similarity": 0.5}, {"similarity": 0.49}),
    ("subject", "too_similar", {"similarity": 0.74}, {"similarity": 0.75}, {"similarity": 0.76}),
    ("scores", "low_aesthetic", {"aesthetic_score": 4.4}, {"aesthetic_score": 4.3}, {"aesthetic_score": 4.2}),
    ("scores", "low_clarity", {"clarity_score": 0.71}, {"clarity_score": 0.7}, {"clarity_score": 0.69}),
    ("scores", "low_motion", {"motion_score": 4.1}, {"motion_score": 4.0}, {"motion_score": 3.9}),
    ("video", "short", {"end": 3.1}, {"end": 3.0}, {"end": 2.9}),
    ("video", "small", {"height": 41}, {"height": 40}, {"height": 39}),
    ("video", "plain", {"looks_rank": 0.24}, {"looks_rank": 0.25}, {"looks_rank": 0.26}),
    ("video", "unclear", {"clarity_rank": 0.4}, {"clarity_rank": 0.5}, {"clarity_rank": 0.6}),
    (
        "residual",
        "static",
        {"camera_kind": "static", "change": 0.26},
        {"camera_kind": "static", "change": 0.25},
        {"camera_kind": "static", "change": 0.24},
    ),
    ("residual", "camera_motion", {"change": 0.26}, {"change": 0.25}, {"change": 0.24}),
    ("paper", "static", {"magnitude": 0.06}, {"magnitude": 0.05}, {"magnitude": 0.04}),
    (
        "paper",
        "camera_motion",
        {"direction_variance": 0.0, "magnitude": 0.2},
        {"direction_variance": 0.25},
        {"direction_variance": 0.24},
    ),
]

FAMILIES: dict[str, tuple[Sequence[Rule], Section, Row]] = {
    "pictures": (pictures.RULES, PICTURE_LIMITS, PICTURE),
    "selection": (t2i.SELECTION, Selection(min_aesthetic=5), {"aesthetic": 7.0}),
    "edit": (edit.RULES, EDIT_LIMITS, EDIT),
    "text": (text.RULES, TEXT_LIMITS, TEXT),
    "understanding": (understanding.RULES, DIALOGUE_LIMITS, DIALOGUE),
    "thinking": (thinking.TEXT_RULES, TRIPLET_LIMITS, TRIPLET),
    "subject": (subject.RULES, PAIR_LIMITS, {"similarity": 0.6}),
    "scores": (video.SOURCE_RULES, SourceScores(), SCORED),
    "video": (video.RULES, CLIP_LIMITS, CLIP),
    "residual": (video.MOTION_RULES["residual"], ResidualMotion(min_change=0.25), MOVING),
    "paper": (
        video.MOTION_RULES["paper"],
        PaperMotion(min_magnitude=0.05, min_direction_variance=0.25),
        MOVING,
    ),
}


@pytest.mark.parametrize(("family", "reason", "within", "limit", "beyond"), CASES)
def test_a_record_at_its_limit_stays_and_one_beyond_goes(
    family: str, reason: str, within: Row, limit: Row, beyond: Row
) -> None:
    rules, limits, fine = FAMILIES[family]
    missing = {rule.measure for rule in rules if isinstance(rule.measure, str)} - fine.keys()
    assert not missing, f"the record of {family!r} in FAMILIES needs a value within the limit for {missing}"
    records = pa.Table.from_pylist([fine, fine | within, fine | limit, fine | beyond])
    reasons, details = judge(records, rules, limits)
    assert reasons == [None, None, None, reason]
    assert details[:3] == [None] * 3
    assert ", the limit is " in str(details[3])


def test_every_rule_is_tried() -> None:
    tried = {(family, reason) for family, reason, *_ in CASES}
    known = {(family, rule.reason) for family, (rules, *_) in FAMILIES.items() for rule in rules}
    assert known == tried, f"CASES has none for {known - tried}"


def test_the_first_reason_counts_and_says_by_how_much() -> None:
    records = pa.Table.from_pylist([PICTURE | {"width": 20, "entropy": 0.12345}])
    assert judge(records, pictures.RULES, PICTURE_LIMITS) == (["small"], ["20, the limit is 50"])
    wide = PICTURE_LIMITS.model_copy(update={"min_side": 1, "max_aspect": 9})
    assert judge(records, pictures.RULES, wide) == (["solid"], ["0.1235, the limit is 3"])


def test_no_limit_rejects_nothing_and_what_is_no_number_goes() -> None:
    records = pa.table({"aesthetic": [-1e9, float("nan")]})
    assert judge(records, t2i.SELECTION, Selection())[0] == [None, None]
    assert judge(records, t2i.SELECTION, Selection(min_aesthetic=-1e10))[0] == [None, "low_aesthetic"]


@pytest.mark.parametrize(
    ("section", "limits"),
    [
        (Captions, {"min_characters": 9, "max_characters": 8}),
        (EditFilters, {"min_characters": 9, "max_characters": 8}),
        (SubjectCuration, {"min_similarity": 0.9, "max_similarity": 0.8}),
        (TextFilters, {"min_word_length": 11}),
    ],
)
def test_limits_that_nothing_can_meet_are_refused(section: type[Section], limits: dict[str, float]) -> None:
    with pytest.raises(ValueError, match=r"min_(\w+) is above max_\1: "):
        section.model_validate(limits)
