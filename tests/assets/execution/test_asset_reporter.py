"""What a job reports becomes Dagster events: seldom enough to store, and nothing that matters is lost."""

from __future__ import annotations

from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import dagster as dg
import pytest
from PIL import Image

from nextscale.assets.execution.metadata import picture_markdown, reasons_table
from nextscale.assets.execution.reporter import DagsterReporter
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.charts.style import encode_picture

PARTITIONS = dg.StaticPartitionsDefinition(["a"])


class Counter(SilentReporter):
    """Counts what reaches it."""

    figures_seen = 0

    def figures(self, step: int, values: dict[str, float]) -> None:
        self.figures_seen += 1


def observed(report: Any, watch: SilentReporter, partition: str | None) -> list[dg.AssetObservation]:
    """The observations of an asset whose step reports with `report(reporter)`."""

    def step(context) -> None:  # type: ignore[no-untyped-def]
        reporter = DagsterReporter(context, watch)
        report(reporter)
        reporter.close()

    definition = dg.asset(name="made", partitions_def=PARTITIONS if partition else None)(step)
    with dg.DagsterInstance.ephemeral() as instance:
        dg.materialize([definition], instance=instance, partition_key=partition)
        records = instance.fetch_observations(dg.AssetKey("made"), limit=1000).records
        return [record.asset_observation for record in records if record.asset_observation]


@pytest.mark.parametrize("partition", [None, "a"])
def test_a_thousand_figures_are_a_few_observations_and_the_last(
    partition: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=count(step=1e-3).__next__)
    monkeypatch.setattr("nextscale.assets.execution.reporter.time", clock)

    def report(reporter: DagsterReporter) -> None:
        for step in range(1000):
            reporter.figures(step, {"loss": 9.0 - step})

    watch = Counter()
    found = observed(report, watch, partition)
    assert 2 <= len(found) < 20
    assert found[0].metadata["step"].value == 999  # the newest first
    assert found[0].metadata["loss"].value == -990.0
    assert found[0].partition == partition
    assert watch.figures_seen == 1000


def test_a_figure_that_is_seldom_there_is_observed() -> None:
    def report(reporter: DagsterReporter) -> None:
        for step in range(1000):
            reporter.figures(step, {"loss": 1.0} | ({"loss/held_out": 2.0} if step == 500 else {}))

    found = observed(report, SilentReporter(), None)
    assert ["loss/held_out" in one.metadata for one in found].count(True) == 1


def test_a_picture_is_inside_its_observation(tmp_path: Path) -> None:
    uri = Output(str(tmp_path)).picture("sheet", encode_picture(Image.new("RGB", (16, 16))))
    (found,) = observed(lambda reporter: reporter.picture("sheet", uri), SilentReporter(), None)
    assert "data:image/png;base64," in str(found.metadata["picture: sheet"].value)


@pytest.mark.integration
@pytest.mark.parametrize(("side", "kind"), [(16, "png"), (400, "webp"), (1500, "webp")])
def test_pictures_fit_an_event(tmp_path: Path, side: int, kind: str) -> None:
    sheet = encode_picture(Image.effect_noise((side, side), 80).convert("RGB"))
    uri = Output(str(tmp_path)).picture("sheet", sheet)
    text = str(picture_markdown("sheet", uri).value)
    assert len(text) <= 150_000
    assert text.startswith(f"![sheet](data:image/{kind};base64,")
    assert uri.endswith(f"sheet.{kind}")


def test_reasons_are_a_table_with_the_most_frequent_first() -> None:
    table = reasons_table(Counts(total=10, kept=6, rejected={"blurred": 1, "small": 3}))
    assert [row.split(" | ")[:2] for row in table.split("\n")[2:]] == [["| small", "3"], ["| blurred", "1"]]
