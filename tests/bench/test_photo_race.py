"""The comparison on photographs gives every model the same trials, and its distance detects a difference."""

import math

import pytest
import torch

from bench.baselines import photo_race_rules as rules
from bench.quality.photo_judges import measure_kernel_distance


@pytest.mark.parametrize("name", rules.MODELS)
@pytest.mark.parametrize("best_rate", [1e-4, 1])
def test_every_model_gets_five_trials_of_training_and_four_of_sampling(name, best_rate):
    def run_trial(settings):
        return {"loss": abs(settings["width"] - 96) + abs(math.log(settings["rate"] / best_rate))}

    found = rules.search(name, run_trial)
    assert len({(trial["width"], trial["rate"]) for trial in found["trials"]}) == len(found["trials"]) == 5
    assert len(rules.list_samplings(name)) == 4
    # The final training gets the best rate, and the size above the best one.
    best = min(found["trials"], key=lambda trial: trial["loss"])
    assert (found["chosen"]["rate"], found["chosen"]["width"]) == (best["rate"], 128)
    assert best["rate"] == found["trials"][0]["rate"] * (2 if best_rate == 1 else 1 / 4)


@pytest.mark.parametrize("count", [30, 100])
def test_the_kernel_distance_is_zero_on_average_for_one_distribution_at_any_sample_size(count):
    generator = torch.Generator().manual_seed(0)

    def measure_mean(shift, spread):
        pairs = [torch.randn(2, count, 16, generator=generator) for _ in range(50)]
        return sum(measure_kernel_distance(one * spread + shift, other) for one, other in pairs) / len(pairs)

    assert abs(measure_mean(shift=0, spread=1)) < 0.02
    assert measure_mean(shift=0.5, spread=1) > 0.5
    assert measure_mean(shift=0, spread=0.1) > 0.1  # A model without variety is penalised too.
