"""The points that the charts get for long curves."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.pipelines.pages.test_pages import visit
from tests.unfitted import begin

from nextscale.jobs.common.training.reporting.run_files import METRICS
from nextscale.pipelines.pages.training.charts import MAX_POINTS

pytestmark = pytest.mark.integration

LONG, SHORT = "sft/000000000000000a", "sft/000000000000000b"
LOSSES = np.random.default_rng(0).normal(3, 0.1, 50_000)
LOSSES[[12_344, 30_000, 40_000, 40_001]] = 9, -9, np.nan, np.inf


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    home = tmp_path_factory.mktemp("charts")
    begin(str(home), "demo")
    for run, losses in ((LONG, LOSSES), (SHORT, LOSSES[:500])):
        (home / "checkpoints" / run / "data").mkdir(parents=True)
        table = pa.table({"step": np.arange(1, len(losses) + 1), "loss": losses})
        pq.write_table(table, home / "checkpoints" / run / METRICS)
    with visit(home, read_only=True) as visitor:
        yield lambda run, **query: visitor.get(
            "/training/series", params={"run": run, "metric": "loss"} | query
        )


def test_a_long_curve_keeps_its_spikes_and_its_ends(read):
    points = dict(zip(*read(LONG).json()["values"], strict=True))
    assert len(points) <= MAX_POINTS
    assert (points[12_345], points[30_001]) == (9, -9)
    assert (min(points), max(points)) == (1, 50_000)
    assert all(value == LOSSES[int(step) - 1] for step, value in points.items())


def test_smoothing_depends_on_neither_the_length_nor_the_zoom(read):
    whole = read(SHORT, window=20).json()["smoothed"]
    assert read(LONG, window=20, low=101, high=200).json()["smoothed"] == [one[99:201] for one in whole]
    assert read(SHORT, window=10).json()["smoothed"] != whole


def test_missing_metrics_axes_and_ranges_give_no_points(read):
    assert "values" not in read(LONG, metric="*").json()
    assert [read(LONG, x=x).json()["has_x"] for x in ("steps", "tokens", "minutes")] == [True, False, False]
    assert read(SHORT, low=400, high=100).json()["values"] == [[], []]
    assert read("a/../../000000000000000a").status_code == 404
