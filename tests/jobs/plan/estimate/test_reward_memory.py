"""Reward models are charged by their size, so a small card is refused only for a large one."""

import pytest
import transformers
from tests.jobs.curate.t2i.published import publish_clip
from tests.published import DINOV2, SIGLIP

from nextscale.assets.execution.model_check import settings_of
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.gpu_cards import Card, Hardware
from nextscale.jobs.plan.estimate.reward_memory import (
    KNOWN_ENCODERS,
    UNKNOWN_BYTES,
    count_tower_parameters,
    estimate_reward_bytes,
)
from nextscale.jobs.plan.preflight.memory import check_memory
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

SIX_GB = Hardware(Card("RTX 2060", 5.6, None, (7, 5)), 1)
TRAINING, COMPARISON = "training/rl", "evaluation/rl/rewards"


@pytest.fixture
def unified(tmp_path):
    """`unified(setting, ...)` returns the recipe for a GPU, and the settings of its jobs that use one."""

    def read(*settings):
        source = [f"sources.t2i.uri={tmp_path}", "expected.t2i.count=200"]
        workspace = draft_with_fit(str(tmp_path / "home"), "unified", [*source, *settings], has_gpu=True)
        on_gpus = [one for one in job_assets(workspace.recipe) if one.resources.gpus != 0]
        return workspace.recipe, settings_of(workspace.project(), on_gpus)

    return read


@pytest.mark.integration
def test_unified_fits_a_card_of_6_gb(unified):
    recipe, jobs = unified()
    warnings = check_memory(recipe, jobs, SIX_GB)
    assert {TRAINING, COMPARISON} <= jobs.keys()
    assert not [line for line in warnings if line.startswith((TRAINING, COMPARISON))]


@pytest.mark.integration
@pytest.mark.parametrize(("reward", "key"), [("dinov2", TRAINING), ("siglip", COMPARISON)])
def test_a_large_reward_model_is_refused(unified, tmp_path, reward, key):
    giant = {
        "hidden_size": 1536,
        "num_hidden_layers": 40,
        "num_attention_heads": 24,
        "intermediate_size": 6144,
    }
    transformers.SiglipConfig(vision_config=giant).save_pretrained(tmp_path / "giant")
    recipe, jobs = unified(f"reinforcement.rewards.{reward}.encoder.model={tmp_path / 'giant'}")
    with pytest.raises(UserError, match=f"{key}: needs about .* more than the RTX 2060"):
        check_memory(recipe, {key: jobs[key]}, SIX_GB)


def test_an_encoder_counts_once_and_its_text_tower_only_if_it_is_used(unified):
    def charge(**kinds):
        rewards = [
            f"reinforcement.rewards.{name}={{kind: {kind}, encoder: {{kind: transformers, model: {SIGLIP}}}}}"
            for name, kind in kinds.items()
        ]
        recipe, jobs = unified(*rewards)
        return estimate_reward_bytes(recipe, jobs[TRAINING])

    assert charge() < charge(a="likeness") < charge(a="clip") == charge(a="clip", b="likeness")


def test_an_encoder_whose_size_cannot_be_read_is_taken_to_be_large(unified):
    recipe, jobs = unified("reinforcement.rewards.dinov2.encoder.model=we/unknown")
    assert estimate_reward_bytes(recipe, jobs[TRAINING]) == UNKNOWN_BYTES


@pytest.mark.integration
def test_the_parameters_of_an_open_clip_model_are_those_of_its_weights(tmp_path):
    vision, text = count_tower_parameters(publish_clip(tmp_path / "clip"))
    stored = (tmp_path / "clip/open_clip_model.safetensors").stat().st_size
    assert 4 * (vision + text) == pytest.approx(stored, rel=0.01)
    assert 0 < vision < text


@pytest.mark.parametrize("name", [DINOV2, SIGLIP])
def test_the_listed_sizes_are_those_of_the_published_models(published, name):
    assert count_tower_parameters(published(name)) == pytest.approx(KNOWN_ENCODERS[name], rel=0.01)
