"""The recipe `paper-7b` against Table 2 and section 5 of the paper."""

from __future__ import annotations

import pytest

from nextscale.assets.graph import job_assets
from nextscale.assets.train import training
from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.jobs.recipe import Recipe
from nextscale.model.scales import nearest
from nextscale.pipelines.cli.plan import _describe_unused_families
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

TABLE_2 = {
    #                level   rate   millions of documents                                     tokens
    "alignment": ("256", 1e-3, {"t2i": 5, "understanding": 5}, 0.01e12),
    "pretrain_256": ("256", 1e-4, {"text": 662, "t2i": 1891, "understanding": 520, "video": 147}, 3.4e12),
    "pretrain_512": ("512", 1e-4, {"text": 700, "t2i": 345, "edit": 20, "video": 5}, 1.8e12),
    "pretrain_1024": ("1024", 1e-4, {"text": 47, "t2i": 10, "edit": 2, "video": 0.5}, 0.2e12),
    "continued": ("1024", 5e-5, {"text": 47, "t2i": 9, "edit": 2}, 0.2e12),
    "sft": ("1024", 1e-5, {"text": 5, "t2i": 1, "edit": 0.1}, 0.02e12),
}
COLUMN = {"subject": "edit", "web": "video"}
"""The table's editing column has both kinds of section 5.3, and its interleaved column those of 5.4."""
PICTURES = {"t2i": 1, "understanding": 1, "edit": 2, "video": 2}
"""In a usual document of a family."""
WORDS = 150
"""Usual number of text tokens beside them."""


@pytest.fixture(scope="module")
def recipe() -> Recipe:
    return load_yaml_model(Recipe, str(SHIPPED / "paper-7b.yaml"))


def test_it_has_the_stages_of_the_table(recipe: Recipe) -> None:
    assert [name for name in recipe.stages if name != "reasoning"] == list(TABLE_2)
    for name, (level, rate, documents, tokens) in TABLE_2.items():
        stage = recipe.stages[name]
        assert (stage.level, stage.learning_rate, stage.tokens) == (level, rate, tokens)
        joined = {family for family, column in COLUMN.items() if column in documents}
        assert {one.family for one in stage.portions.values()} == {*documents, *joined}
        assert stage.dialogue == (name == "sft")
        assert (stage.trainable == "new") == (name == "alignment")
        assert stage.scale_reweight == (0.9 if level != "256" else 0)


def test_it_curates_as_section_5_says(recipe: Recipe) -> None:
    edit, subject, video = recipe.curation.edit, recipe.curation.subject, recipe.curation.video
    assert (edit.judge, edit.max_bad, edit.filters.max_size_difference) == ("vlm", 0.05, 0)
    assert edit.synthetic is not None
    assert (subject.min_similarity, subject.max_similarity) == ("auto", "auto")
    assert (video.flow.kind, video.motion.mode) == ("raft", "paper")
    assert video.source_scores.model_dump() == {"min_aesthetic": 4.3, "min_clarity": 0.7, "min_motion": 4}
    assert [one.keep for one in video.classes.values()] == [0.5, 0.5]


def test_reasoning_is_a_short_branch_off_the_table(recipe: Recipe) -> None:
    inputs = {asset.key: asset.inputs for asset in job_assets(recipe)}
    assert "training/continued" in set(inputs["training/reasoning"]) & set(inputs["training/sft"])
    assert "training/sft" in inputs["training/rl"]
    stage = recipe.stages["reasoning"]
    triplet = nearest(recipe.levels[stage.level].schedules(), 1, 1).tokens + WORDS
    assert (stage.mixture, stage.tokens / triplet) == ({"thinking": 1}, pytest.approx(1e6, rel=0.1))


def test_sft_and_no_other_stage_has_the_text_dialogues(recipe: Recipe) -> None:
    parts = recipe.sources.text.parts
    for name, stage in recipe.stages.items():
        if "text" in stage.portions:
            kinds = {parts[one].kind for one in stage.portions["text"].sources}
            assert kinds == ({"messages"} if name == "sft" else {"nemotron_cc", "megamath"})


def test_every_curated_family_is_trained_on(recipe: Recipe) -> None:
    curated = {asset.key.partition("/")[0] for asset in job_assets(recipe) if asset.tokens}
    assert curated == {one.family for stage in recipe.stages.values() for one in stage.portions.values()}
    assert _describe_unused_families(job_assets(recipe)) == []


@pytest.mark.parametrize(
    ("file", "overrides", "unused"),
    [
        ("paper-7b.yaml", ["stages.reasoning.mixture={thinking: 0, t2i: 1}"], ["thinking"]),
        ("paper-7b.yaml", ["curation.edit.in_context={}"], ["in_context"]),
    ],
)
def test_a_family_that_is_not_gets_a_warning(file: str, overrides: list[str], unused: list[str]) -> None:
    warnings = _describe_unused_families(job_assets(load_yaml_model(Recipe, str(SHIPPED / file), overrides)))
    assert [line.split()[0] for line in warnings] == unused


def test_coarse_scales_are_watched_where_pictures_become_larger(recipe: Recipe) -> None:
    checks = {name: training.assets(recipe, name)[0].checks for name in recipe.stages}
    watched = [name for name, found in checks.items() if training.COARSE_LOSS_KEPT in found]
    assert watched == ["pretrain_512", "pretrain_1024"]


@pytest.mark.parametrize("name", TABLE_2)
def test_shares_are_those_of_its_documents(recipe: Recipe, name: str) -> None:
    """Documents with pictures take the tokens that their schedules say; texts have the rest of the total."""
    level, _, documents, total = TABLE_2[name]
    picture = nearest(recipe.levels[level].schedules(), 1, 1).tokens
    tokens = {f: 1e6 * n * (PICTURES[f] * picture + WORDS) for f, n in documents.items() if f in PICTURES}
    if "text" in documents:
        tokens["text"] = total - sum(tokens.values())
        assert 300 < tokens["text"] / (1e6 * documents["text"]) < 2000, "the usual length of a text"
    assert sum(tokens.values()) == pytest.approx(total, rel=0.1)
    mixture = recipe.stages[name].mixture
    assert sum(mixture.values()) == pytest.approx(1, abs=0.002)
    for column, found in tokens.items():
        share = sum(weight for family, weight in mixture.items() if COLUMN.get(family, family) == column)
        assert share == pytest.approx(found / total, rel=0.05 if "text" in documents else 0.1)
