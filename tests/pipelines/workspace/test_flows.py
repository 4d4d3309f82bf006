"""A run's summary, the overview and the funnels count every record once, in its own unit."""

from __future__ import annotations

import pyarrow as pa
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.tally import Tally
from nextscale.jobs.curate.show import count_funnel
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.data.flows import Flow, describe_forgotten, find_flows

FLOW = Flow("t2i", "source", "images", ("a", "b", "c"))
FIRST = Counts(total=10, kept=6, rejected={"forgotten": 1, "truncated": 2}, errored=1)


def test_the_flows_of_the_demo_separate_units_and_generated_records() -> None:
    flows = find_flows(job_assets(load_recipe(ALL_FAMILIES)))
    assert [(one.origin, one.unit, one.stages[0], one.stages[-1]) for one in flows] == [
        ("source", "images", "t2i/scored", "t2i/captioned"),
        ("generated", "images", "understanding/written", "understanding/written"),
        ("source", "pairs", "edit/scored", "edit/audited"),
        ("generated", "pairs", "edit/synthetic", "edit/synthetic"),
        ("combined", "pairs", "edit/mixed", "edit/mixed"),
        ("source", "images", "subject/scored", "subject/grouped"),
        ("source", "pairs", "subject/candidates", "subject/confirmed"),
        ("source", "clips", "video/scored", "video/interleaved"),
        ("source", "texts", "text/scored", "text/mixed"),
        ("generated", "images", "thinking/written", "thinking/written"),
    ]


def test_a_tally_has_every_reason_and_keeps_forgotten_records_apart() -> None:
    counts = {"a": FIRST, "b": Counts(total=6, kept=3, rejected={"small": 3})}
    assert FLOW.tally(counts) == ("b", Tally(10, 3, {"small": 3, "truncated": 2}, 1, 1, 0))
    assert FLOW.tally({}) is None


def test_a_tally_adds_up_while_later_stages_are_unfinished_or_stale() -> None:
    unfinished, stale = (FLOW.tally({"a": FIRST, "b": Counts(total=n, kept=n)}) for n in (4, 7))
    assert unfinished == ("b", Tally(10, 4, {"truncated": 2}, 1, 1, 2))
    assert stale == ("a", Tally(10, 6, {"truncated": 2}, 1, 1, 0))


def test_a_funnel_counts_the_records_of_a_stage_that_it_does_not_list() -> None:
    catalogue = pa.table(
        {
            "stage": ["imported", "scored", "scored", "mixed"],
            "status": ["rejected", "errored", "rejected", "kept"],
            "reason": ["empty", "worker_died", "forgotten", None],
        }
    )
    bars = count_funnel(catalogue, "stage", ("scored", "filtered", "mixed"), ("mixed",))
    assert {bar.name: bar.tally() for bar in bars} == {
        "imported": Tally(4, 3, {"empty": 1}, 0, 0, 0),
        "scored": Tally(3, 1, {}, 1, 1, 0),
        "mixed": Tally(1, 1, {}, 0, 0, 0),
    }


def test_forgotten_documents_are_counted_by_family(tmp_path) -> None:
    assert describe_forgotten(str(tmp_path)) == ""
    entry = '{"sample_id": "00000000000000ff", "family": "edit", "records": ["a.png"]}'
    (tmp_path / "forgotten.json").write_text(f'{{"documents": [{entry}]}}')
    assert describe_forgotten(str(tmp_path)).endswith(": edit 1")
