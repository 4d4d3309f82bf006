"""A stage that keeps nothing fails or warns, and its advice can be followed."""

import re

import pytest
from stage_outputs import folder_recipe, output_of, verdict_of
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.checks.advice import _HINTS
from nextscale.assets.graph import job_assets
from nextscale.infra.families import FAMILIES, SOURCE_SPECS, import_family_module
from nextscale.pipelines.project import load_recipe

SOURCES = [
    "sources.video={uri: my videos}",
    "sources.text={kind: jsonl, uri: texts}",
    "sources.edit={kind: uniworld, uri: edits}",
    "sources.understanding={kind: llava_onevision, uri: dialogues}",
    "sources.thinking={kind: jsonl, uri: triplets}",
    "curation.thinking={}",
]
RECIPE = folder_recipe(*SOURCES)
IMAGE = {"width": 99, "height": 99, "entropy": 5.0, "sharpness": 50.0, "border": 0.0, "frame": 0.0}
SMALL = IMAGE | {"reason": "small", "width": 40}
EDIT = {"instruction": "add a hat", "width": [99, 99], "height": [99, 99], "compared": 0, "changed": 0.1}
CLIP = {"start": 0.0, "width": 99, "height": 99, "looks_rank": 0.1, "clarity_rank": 0.1}


def advice(tmp_path, key, rows, recipe=RECIPE):
    verdict = verdict_of("not_empty", output_of(tmp_path, recipe, key, rows))
    assert not verdict.passed
    return verdict.why


@pytest.mark.parametrize(
    ("key", "rows", "said"),
    [
        (
            "t2i/filtered",
            [SMALL, SMALL | {"width": 30}, SMALL | {"width": 50}, IMAGE | {"reason": "solid"}],
            "kept none of its 4 records: small 3, solid 1; for example 0.png (small). "
            "Set curation.t2i.filters.min_side=40 (now 64)",
        ),
        (
            "subject/grouped",
            [SMALL | {"sharpness": 0.1239}],
            "min_side=40 (now 64) and curation.subject.filters.min_sharpness=0.12 (now 5)",
        ),
        (
            "subject/candidates",
            [{"reason": "too_similar", "similarity": 0.981}],
            "subject.max_similarity=0.99 ",
        ),
        (
            "subject/candidates",
            [{"reason": "dissimilar", "similarity": -0.111}],
            "subject.min_similarity=-0.12 ",
        ),
        (
            "t2i/captioned",
            [{"reason": "caption_long", "caption": "a", "detail": "2345 characters, the limit is 2000"}],
            "captions.max_characters=2345 ",
        ),
        (
            "t2i/captioned",
            [{"reason": "caption_short", "caption": "ox"}],
            "captions.min_characters=2 (now 3)",
        ),
        (
            "t2i/scored",
            [{"reason": "too_many_pixels", "detail": "20000x10000 pixels, the limit is 100000000"}],
            "curation.t2i.filters.max_pixels=200000000 ",
        ),
        (
            "text/scored",
            [{"reason": "too_many_bytes", "detail": "20000001 bytes, the limit is 10000000"}],
            "curation.text.max_bytes=20000001 ",
        ),
        (
            "edit/size_matched",
            [EDIT | {"reason": "size_mismatch", "width": [99, 198], "height": [99, 198]}],
            "Set curation.edit.filters.max_size_difference=1 (now 0)",
        ),
        (
            "understanding/dialogues",
            [{"reason": "long", "pictures": [{"width": 99, "height": 99}], "characters": 30000}],
            "curation.understanding.dialogues.max_characters=30000 ",
        ),
        (
            "video/filtered",
            [CLIP | {"reason": "short", "end": 1.56}],
            "video.filters.min_seconds=1.5 (now 2)",
        ),
        (
            "video/selected",
            [{"reason": "static", "camera_kind": "static", "change": 0.00129}],
            "Set curation.video.motion.min_change=0.0012 (now 0.004)",
        ),
        (
            "thinking/written",
            [{"reason": "not_chosen"}] * 9 + [{"reason": "no_answer"}],
            "vlm.kind=transformers (now source)",
        ),
        ("video/scored", [{"reason": "not_a_video"}], "sources.video: `nextscale inspect 'my videos'`"),
        ("subject/scored", [{"reason": "corrupt"}], "sources.t2i: `nextscale inspect ./pictures`"),
        ("t2i/captioned", [{"reason": "no_caption"}], "--set vlm.kind=transformers --set vlm.model="),
        ("t2i/scored", [], "there is no record. Correct the data or sources.t2i"),
        # No allowed value would keep these.
        ("edit/size_matched", [EDIT | {"reason": "no_instruction", "instruction": ""}], "inspect edits`"),
        ("t2i/filtered", [IMAGE | {"reason": "blurred", "sharpness": float("nan")}], "inspect ./pictures`"),
        ("t2i/scored", [{"reason": "corrupt", "source": "a\x1b[2J\n.png"}], r"a\x1b[2J\n.png (corrupt)"),
    ],
)
def test_the_commonest_reason_leads_to_its_fix(tmp_path, key, rows, said):
    why = advice(tmp_path, key, rows)
    assert said in why
    if settings := re.findall(r"(curation\.\S+=\S+) \(now", why):
        assert folder_recipe(*SOURCES, *settings) != RECIPE


def test_the_scores_of_a_source_lead_to_their_limit(tmp_path):
    recipe = folder_recipe(*SOURCES, "curation.video={}")
    rows = [{"reason": "low_motion", "metadata": '{"motion_score": 1.25}'}]
    assert advice(tmp_path, "video/scored", rows, recipe).endswith("source_scores.min_motion=1.2 (now 4)")


HINTS = [("t2i", name, hint) for name, hint in _HINTS.items()]
HINTS += [(one, *pair) for one in FAMILIES for pair in import_family_module(one, "glossary").HINTS.items()]


@pytest.mark.parametrize(("family", "name", "hint"), HINTS, ids=[name for _, name, _ in HINTS])
def test_every_hint_names_settings_that_exist(tmp_path, family, name, hint):
    is_missing = family in SOURCE_SPECS and family not in RECIPE.sources.given()
    source = [f"sources.{family}.uri=x"] if is_missing and SOURCE_SPECS[family].default_kind else []
    more = ["curation.edit.in_context={}"] if family == "in_context" else source
    recipe = folder_recipe(*SOURCES, *more) if more else RECIPE
    own = [one.key for one in job_assets(recipe) if one.key.startswith(f"{family}/")]
    key, _, reason = name.partition(" ") if "/" in name else (own[0], "", name)
    why = advice(tmp_path, key, [{"reason": reason or "unheard_of"}], recipe)
    assert hint.partition("{")[0] in why
    assert not re.search(r"\{\w", why)


def test_every_curation_stage_has_both_checks():
    stages = [one for one in job_assets(load_recipe(ALL_FAMILIES)) if one.group.startswith("curation_")]
    without = [
        one.key for one in stages if not {"keeps_records", "not_empty"} <= {c.name for c in one.checks}
    ]
    assert without == ["edit/subsets"]  # which only lists subsets


@pytest.mark.parametrize(("other", "passed"), [(None, True), ([IMAGE], True), ([SMALL], False), ([], False)])
def test_one_drop_may_be_empty_but_not_all(tmp_path, other, passed):
    scored = output_of(tmp_path / "scored", RECIPE, "t2i/scored", [{"reason": "corrupt"}])
    inputs = {"t2i/scored": [scored.folder]}
    others = [
        other if other is None else output_of(tmp_path / "other", RECIPE, "t2i/filtered", other, (), inputs)
    ]
    output = output_of(tmp_path / "own", RECIPE, "t2i/filtered", [SMALL], others)
    assert verdict_of("keeps_records", output).passed is passed
    assert not verdict_of("not_empty", output).passed


def test_a_stage_without_input_is_not_to_blame(tmp_path):
    grouped = output_of(tmp_path / "in", RECIPE, "subject/grouped", [{"reason": "alone"}])
    output = output_of(
        tmp_path / "out", RECIPE, "subject/candidates", [], (), {"subject/grouped": [grouped.folder]}
    )
    assert verdict_of("not_empty", output).passed


def mixing(family):
    return f"stages.pretrain_256.mixture={{t2i: 1, {family}: 1}}"


@pytest.mark.parametrize(
    ("key", "overrides", "passed"),
    [
        ("subject/confirmed", [], True),
        ("subject/confirmed", [mixing("subject")], False),
        ("subject/confirmed", ["sources.subject={uri: albums}"], False),
        ("edit/mixed", [], True),
        ("edit/synthetic", [mixing("edit")], False),
        ("edit/synthetic", [mixing("edit"), *SOURCES], True),
        ("understanding/written", [], True),
        ("video/interleaved", SOURCES, False),
    ],
)
def test_only_what_the_project_needs_must_keep_something(tmp_path, key, overrides, passed):
    output = output_of(tmp_path, folder_recipe(*overrides), key, [{"reason": "vlm_refused"}])
    assert verdict_of("keeps_records", output).passed is passed
