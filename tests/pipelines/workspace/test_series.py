"""A training's metrics as arrays: final values, smoothing, and the axes of tokens and time."""

from statistics import fmean

import numpy as np
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.common.training.reporting.progress import read_progress, shown_progress
from nextscale.jobs.common.training.reporting.publish import to_table
from nextscale.jobs.common.training.reporting.run_files import METRICS
from nextscale.jobs.train.step_metrics import by_modality
from nextscale.pipelines.workspace.models.series import Series, count_seconds, count_tokens, read_series


def store(folder, rows):
    (folder / METRICS).parent.mkdir(exist_ok=True)
    pq.write_table(to_table([row | {"step": step} for step, row in enumerate(rows, 1)]), folder / METRICS)
    return str(folder)


@given(st.dictionaries(st.integers(1, 60), st.floats(-9, 9), min_size=1), st.integers(1, 70))
def test_smoothing_is_the_mean_of_the_last_steps_also_with_gaps(curve, window):
    steps = sorted(curve)
    series = Series("loss", np.array(steps), np.array([curve[step] for step in steps]))
    expected = [fmean(curve[one] for one in steps if step - window < one <= step) for step in steps]
    assert series.compute_moving_mean(window) == pytest.approx(expected, abs=1e-6)


def test_a_smoothed_constant_stays_constant_even_after_an_explosion():
    values = np.full(100_000, 0.1)
    values[10] = 1e30
    means = Series("gradient_norm", np.arange(1, 100_001), values).compute_moving_mean(50)
    assert set(means[60:]) == set(means[:10]) == {np.float32(0.1).item()}
    assert means[59] > 1e28


def test_a_training_loss_is_averaged_and_a_held_out_loss_is_not(tmp_path):
    folder = store(tmp_path, [{"loss": n, "loss/held_out": n} for n in range(1, 31)])
    finals = [one.final_value for one in read_series(folder, ["loss", "loss/held_out"]).values()]
    assert finals == [29, 30]
    assert read_series(folder, ["loss"], until=10)["loss"].final_value == 10


def test_image_and_text_losses_are_those_of_the_training(tmp_path):
    coarse, fine = {"loss/scale_1": 2, "tokens/scale_1": 1}, {"loss/scale_2": 5, "tokens/scale_2": 4}
    rows = [coarse | fine, {"loss/text": 3, "tokens/text": 7}, coarse, {"loss/text": float("nan")}]
    found = read_series(store(tmp_path, rows), ["image", "text", "missing"])
    assert {name: one.to_dict() for name, one in found.items()} == {
        "text": {2: by_modality(rows[1])["text"]},
        "image": {1: by_modality(rows[0])["image"], 3: by_modality(rows[2])["image"]},
    }


def test_tokens_are_summed_and_extended_beyond_the_last_checkpoint(tmp_path):
    assert count_tokens(str(tmp_path), np.array([1])) is None
    folder = store(tmp_path, [{"tokens": 10}, {"tokens": 30}])
    assert count_tokens(folder, np.array([1, 2, 4])).tolist() == [10, 40, 80]


def test_times_survive_a_restart_without_the_steps_that_it_repeats(tmp_path):
    folder = str(tmp_path)
    assert count_seconds(folder, np.array([1])) is None
    for steps in ([1, 2, 3, 4], [], [3]):
        with shown_progress(folder) as show:
            for step in steps:
                show(step, 9, {"loss": 1.0, "tokens": 5})
    spent = read_progress(folder).spent_by_step
    assert list(spent) == [1, 2, 3]
    assert count_seconds(folder, np.array([1, 3])).tolist() == [spent[1], spent[3]]
    continued = read_progress(folder).model_copy(update={"spent_by_step": {101: 1, 111: 21}})
    (tmp_path / "progress.json").write_text(continued.model_dump_json())
    assert count_seconds(folder, np.array([101, 111])).tolist() == [201, 221]
    assert count_tokens(folder, np.array([3])).tolist() == [15]
