"""The recipe `paper-7b` against Table 2 of the paper."""

from __future__ import annotations

import pytest

from nextscale.assets import training
from nextscale.infra.yaml_model import load_yaml_model
from nextscale.jobs.recipe import Recipe
from nextscale.model.scales import nearest
from nextscale.pipelines.workspace.home import SHIPPED

TABLE_2 = {
    #                level   rate   millions of documents                                     tokens
    "alignment": ("256", 1e-3, {"t2i": 5, "understanding": 5}, 0.01e12),
    "pretrain_256": ("256", 1e-4, {"text": 662, "t2i": 1891, "understanding": 520, "video": 147}, 3.4e12),
    "pretrain_512": ("512", 1e-4, {"text": 700, "t2i": 345, "edit": 20, "video": 5}, 1.8e12),
    "pretrain_1024": ("1024", 1e-4, {"text": 47, "t2i": 10, "edit": 2, "video": 0.5}, 0.2e12),
    "continued": ("1024", 5e-5, {"text": 47, "t2i": 9, "edit": 2}, 0.2e12),
    "sft": ("1024", 1e-5, {"text": 5, "t2i": 1, "edit": 0.1}, 0.02e12),
}
PICTURES = {"t2i": 1, "understanding": 1, "edit": 2, "video": 2}
"""In a usual document of a family."""
WORDS = 150
"""Usual number of text tokens beside them."""


@pytest.fixture(scope="module")
def recipe() -> Recipe:
    return load_yaml_model(Recipe, str(SHIPPED / "paper-7b.yaml"))


def test_it_has_the_stages_of_the_table(recipe: Recipe) -> None:
    assert list(recipe.stages) == list(TABLE_2)
    for name, (level, rate, documents, tokens) in TABLE_2.items():
        stage = recipe.stages[name]
        assert (stage.level, stage.learning_rate, stage.tokens) == (level, rate, tokens)
        assert {one.family for one in stage.portions.values()} == set(documents)
        assert stage.dialogue == (name == "sft")
        assert (stage.trainable == "new") == (name == "alignment")
        assert stage.scale_reweight == (0.9 if level != "256" else 0)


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
    for family, found in tokens.items():
        assert mixture[family] == pytest.approx(found / total, rel=0.05 if "text" in documents else 0.1)
